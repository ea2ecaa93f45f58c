//! The fields of a strong key's state: `stamp`, `horizon` and `receipts`.

use std::sync::Arc;

use bytes::Bytes;

use crate::dynamo::version::{Ledger, Term, WriteStamp};
use crate::wire::pack::{Malformed, MapWriter, Unpacker};

pub(in crate::wire) fn stamp_out(WriteStamp { term, count }: WriteStamp) -> [u64; 3] {
    [term.era, term.number, count]
}

pub(in crate::wire) fn stamp_in([era, number, count]: [u64; 3]) -> WriteStamp {
    let term = Term { era, number };
    WriteStamp { term, count }
}

pub(super) fn write(map: &mut MapWriter<'_>, ledger: &Ledger) {
    map.triple("stamp", stamp_out(ledger.stamp));
    map.bytes(
        "horizon",
        (ledger.horizon > 0).then_some(ledger.horizon.to_be_bytes()),
    );
    map.bytes("receipts", Some(&ledger.receipts));
}

/// The ledger with these fields of the encoded state `whole`.
pub(super) fn of(
    whole: &Bytes,
    stamp: [u64; 3],
    horizon: Option<&[u8]>,
    receipts: &[u8],
) -> Option<Arc<Ledger>> {
    let horizon = match horizon {
        Some(bytes) => Some(u128::from_be_bytes(bytes.try_into().ok()?)).filter(|it| *it > 0)?,
        None => 0,
    };
    Some(Arc::new(Ledger {
        stamp: stamp_in(stamp),
        horizon,
        receipts: whole.slice_ref(receipts),
    }))
}

/// The stamp of an encoded state, excerpt or head, without reading its values. Bytes that are none of these have none.
pub fn decode_stamp(bytes: &[u8]) -> WriteStamp {
    let (mut input, mut stamp) = (Unpacker(bytes), WriteStamp::NONE);
    // An excerpt and a head are rows that end with the state.
    if let Ok(parts) = Unpacker(bytes).row() {
        let _checked_below = input
            .row()
            .and_then(|_| (1..parts).try_for_each(|_| input.skip()));
    }
    let _ended_early = input.map(|input, name| match name {
        b"stamp" => {
            stamp = stamp_in(input.triple()?);
            Err(Malformed)
        }
        b"entries" => Err(Malformed),
        _ => input.skip(),
    });
    stamp
}
