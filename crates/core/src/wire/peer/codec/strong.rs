//! The part of a write to decide that only the holder of a strong key gets.

use bytes::Bytes;

use super::Decoded;
use crate::dynamo::update::StrongCall;
use crate::dynamo::version::Term;
use crate::wire::pack::{Malformed, MapWriter, Unpacker};
use crate::wire::state::{decode_state_or_excerpt, encode_state};

pub(super) fn write(mut map: MapWriter<'_>, call: &StrongCall) {
    map.triple(
        "term",
        [call.term.era, call.term.number, call.attempt.into()],
    );
    map.bytes("id", Some(call.id.to_be_bytes()));
    map.bytes("compared", call.compared.as_ref().map(encode_state));
    map.flag("settled", call.is_settled);
    let ids: Vec<_> = call.confirmed.iter().map(|id| id.to_be_bytes()).collect();
    map.bytes(
        "confirmed",
        Some(ids.as_flattened()).filter(|it| !it.is_empty()),
    );
}

pub(super) fn read(input: &mut Unpacker<'_>, message: &Bytes) -> Decoded<StrongCall> {
    let mut call = StrongCall::default();
    input.map(|input, name| {
        match name {
            b"term" => {
                let [era, number, attempt] = input.triple()?;
                call.term = Term { era, number };
                call.attempt = attempt.try_into().or(Err(Malformed))?;
            }
            b"id" => call.id = u128::from_be_bytes(input.bytes()?.try_into().or(Err(Malformed))?),
            b"compared" => {
                call.compared = Some(decode_state_or_excerpt(&message.slice_ref(input.bytes()?))?);
            }
            b"settled" => call.is_settled = input.flag()?,
            b"confirmed" => {
                let ids = input.bytes()?.as_chunks().0.iter().copied();
                call.confirmed = ids.map(u128::from_be_bytes).collect();
            }
            _ => input.skip()?,
        }
        Decoded::Ok(())
    })?;
    Ok(call)
}
