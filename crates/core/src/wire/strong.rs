//! The messages about strong keys that are no ordinary states: an owner's copy, a receipt's reply, an intent's effects,
//! and a relayed batch.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::pack::{Malformed, RowWriter, Unpacker};
use super::peer::{AppliedWrite, decode_clock, encode_clock};
use super::state::{stamp_in, stamp_out};
use crate::dynamo::command::KeyCommand;
use crate::dynamo::coordinator::CopyHeader;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::version::{Clock, Term};

/// Where a node takes a [`TermCall`](crate::dynamo::terms::TermCall).
pub const TERMS_PATH: &str = "/peer/v1/terms";

/// Where a node takes a [`RelayCall`].
pub const RELAY_PATH: &str = "/peer/v1/relay";

/// Asks an owner to pass a batch on to a holder that the caller cannot reach. The answer is the holder's encoded reply,
/// or the fault of the call to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RelayCall {
    pub to: NodeId,
    /// The encoded batch.
    pub batch: Bytes,
    pub left_ms: u64,
}

/// The reply to a read in the role `Strong`. The state is left out if the key is absent.
pub fn encode_copy(header: CopyHeader, state: Option<&[u8]>) -> Bytes {
    let (state, Term { era, number }) = (state.unwrap_or_default(), header.promise);
    let mut out = Vec::with_capacity(64 + state.len());
    RowWriter::new(&mut out, 3)
        .triple([era, number, header.is_first_hand.into()])
        .triple(stamp_out(header.stamp))
        .bytes(state);
    out.into()
}

/// The parts of such a reply.
pub fn decode_copy(reply: &Bytes) -> Result<(CopyHeader, Option<Bytes>), Malformed> {
    let mut input = Unpacker(reply);
    input.row()?;
    let [era, number, first_hand] = input.triple()?;
    let header = CopyHeader {
        promise: Term { era, number },
        stamp: stamp_in(input.triple()?),
        is_first_hand: first_hand == 1,
    };
    let state = Some(input.bytes()?).filter(|it| !it.is_empty());
    Ok((header, state.map(|it| reply.slice_ref(it))))
}

/// What a receipt keeps of a holder's reply, which is all but the state.
pub fn encode_receipt(applied: &AppliedWrite) -> Vec<u8> {
    let has_clock = applied.answer != Clock::default();
    let clock = has_clock.then(|| encode_clock(&applied.answer));
    let mut out = Vec::with_capacity(64);
    RowWriter::new(&mut out, 4)
        .bytes(&clock.unwrap_or_default())
        .number(applied.siblings as u64)
        .number(applied.wraps.into())
        .value(&applied.returned);
    out
}

/// The reply in a receipt, with an empty state.
pub fn decode_receipt(reply: &[u8]) -> Result<AppliedWrite, Malformed> {
    let mut input = Unpacker(reply);
    input.row()?;
    let clock = Some(input.bytes()?).filter(|it| !it.is_empty());
    let clock = clock.map(|it| decode_clock(&Bytes::copy_from_slice(it)));
    Ok(AppliedWrite {
        state: Bytes::new(),
        is_excerpt: false,
        answer: clock.transpose().or(Err(Malformed))?.unwrap_or_default(),
        siblings: input.number()?.try_into().or(Err(Malformed))?,
        wraps: input.number()? == 1,
        returned: input.value()?,
        claim: None,
    })
}

/// The effects of a transaction, as its intent holds them.
pub fn encode_effects(effects: &[KeyCommand]) -> Bytes {
    let mut out = Vec::new();
    RowWriter::new(&mut out, 1).value(effects);
    out.into()
}

pub fn decode_effects(effects: &[u8]) -> Result<Vec<KeyCommand>, Malformed> {
    let mut input = Unpacker(effects);
    input.row()?;
    input.value()
}
