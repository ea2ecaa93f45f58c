//! Replica operations between nodes: one POST or frame carries a batch of them, MessagePack with named
//! fields. States and clocks travel as the bytes that `wire::state` makes.

#![expect(
    clippy::ref_option_ref,
    reason = "the signature that serde_bytes asks for"
)]

mod size;

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::state::{StateError, decode_state, encode_state};
use super::trace::TraceId;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::{MemberNumber, OwnerSet};
use crate::dynamo::version::{Body, Clock, Mint, Reason, RequestId, State, WriteKind};

/// Major version of the peer protocol; a node refuses peers of another one.
pub const PROTOCOL: &str = "1";
/// The minor version. Nodes understand lower ones, and ignore unknown fields of higher ones. A
/// feature that cannot be ignored is a capability.
pub const PROTOCOL_MINOR: u32 = 1;
/// The header that names the calling node. Any holder of the secret may claim any name.
pub const FROM_HEADER: &str = "x-quorate-from";
/// Understands changes of members that give nothing to some, or begin in the middle of a move.
pub const SPARES: &str = "spare";
/// Speaks TLS with other nodes if the cluster has a secret.
pub const TLS: &str = "tls";
/// Identifies its process in every call, so that copies of its data directory are detected.
pub const LIVES: &str = "life";
/// Lists its keys at [`KEYS_PATH`].
pub const LISTS: &str = "list";
/// Refuses an exact write if there are values that its client has not seen.
pub const EXACT: &str = "exact";
/// Keeps until when a value lasts.
pub const EXPIRY: &str = "expiry";
/// Takes batches over a WebSocket at [`BATCH_PATH`].
pub const STREAMS: &str = "stream";
/// Where a node takes batches.
pub const BATCH_PATH: &str = "/peer/v1/batch";
/// Where a node lists its keys.
pub const KEYS_PATH: &str = "/peer/v1/keys";

/// Many operations of one node for another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Batch {
    /// The epoch of the sender's ring.
    pub epoch: u64,
    /// What to do, in order.
    pub ops: Vec<Op>,
    /// Mints whose replies, in earlier batches, have reached their coordinators.
    pub heard: Vec<u128>,
}

/// One operation and the time left for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Op {
    /// Which record.
    pub key: Key,
    /// The role in which the node is addressed.
    pub set: OwnerSet,
    /// The time until the caller's deadline.
    pub left: Duration,
    /// The request that it is part of.
    pub trace: Option<TraceId>,
    /// What to do.
    pub action: Action,
}

/// A replica operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Give the state.
    Read,
    /// Merge this encoded state.
    Write(Bytes),
    /// Apply a client's write.
    Mint(Mint),
}

/// The answer to a [`Batch`]: one result an operation, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchReply {
    /// The epoch of the answering node's ring.
    pub epoch: u64,
    /// One an operation.
    pub results: Vec<Result<Done, Fault>>,
}

/// The result of a replica operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    /// The state, encoded.
    Read(Option<Bytes>),
    /// Merged and durable.
    Written,
    /// Minted and durable: the new state encoded, the clock of the answer, the live siblings, and
    /// whether the new value is the list of those before.
    Minted(Bytes, Clock, usize, bool),
    /// Refused; the state, encoded.
    AlreadyExists(Bytes),
    /// Refused; the state, encoded.
    NothingToDelete(Bytes),
    /// Refused; the state, encoded.
    TooManySiblings(Bytes),
    /// Refused.
    RequestReused,
}

/// Why bytes are not a message.
#[derive(Debug, thiserror::Error)]
pub enum PeerMessageError {
    /// Not MessagePack of this shape.
    #[error("malformed peer message: {0}")]
    Malformed(#[from] rmp_serde::decode::Error),
    /// A key that no client could have written.
    #[error("a peer message names an invalid key")]
    Key,
    /// A clock or state that does not decode.
    #[error("a peer message holds an invalid clock: {0}")]
    State(#[from] StateError),
}

#[derive(Serialize, Deserialize)]
struct BatchDto<'a> {
    epoch: u64,
    #[serde(borrow)]
    ops: Vec<OpDto<'a>>,
    /// Sixteen bytes each.
    #[serde(
        default,
        with = "serde_bytes",
        skip_serializing_if = "<[u8]>::is_empty"
    )]
    heard: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct OpDto<'a> {
    #[serde(with = "serde_bytes")]
    key: &'a [u8],
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    incoming: bool,
    /// The place of the owner that the node stands in for, in the list of the epoch's members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    stands_for: Option<u16>,
    left_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    trace: Option<&'a str>,
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Option::is_none")]
    state: Option<&'a [u8]>,
    #[serde(default, borrow, skip_serializing_if = "Option::is_none")]
    mint: Option<MintDto<'a>>,
}

#[derive(Serialize, Deserialize)]
struct MintDto<'a> {
    kind: WriteKind,
    #[serde(with = "serde_bytes")]
    seen: Vec<u8>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    exact: bool,
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Option::is_none")]
    value: Option<&'a [u8]>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    expires: Option<u64>,
    #[serde(with = "serde_bytes")]
    request: [u8; 16],
    fingerprint: u64,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    remember: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    doubtful: bool,
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Option::is_none")]
    merged: Option<Vec<u8>>,
}

#[derive(Serialize, Deserialize)]
struct ReplyDto<'a> {
    epoch: u64,
    #[serde(borrow)]
    results: Vec<ResultDto<'a>>,
}

/// The verdict of an operation. Results and faults share one set of names.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(untagged)]
enum ResultKind {
    Done(DoneKind),
    Fault(Fault),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum DoneKind {
    Read,
    Written,
    Minted,
    AlreadyExists,
    NothingToDelete,
    TooManySiblings,
    RequestReused,
}

#[derive(Serialize, Deserialize)]
struct ResultDto<'a> {
    verdict: ResultKind,
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Option::is_none")]
    state: Option<&'a [u8]>,
    #[serde(default, with = "serde_bytes", skip_serializing_if = "Option::is_none")]
    clock: Option<Vec<u8>>,
    #[serde(default, skip_serializing_if = "is_zero")]
    siblings: usize,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    wraps: bool,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "the signature serde asks for"
)]
fn is_zero(n: &usize) -> bool {
    *n == 0
}

impl Batch {
    /// The message as bytes.
    ///
    /// # Errors
    /// Only if the encoder fails, which a vector as its target does not.
    pub fn encode(&self) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        let ops = self.ops.iter().map(Op::to_dto).collect();
        rmp_serde::to_vec_named(&BatchDto {
            epoch: self.epoch,
            ops,
            heard: self.heard.iter().flat_map(|id| id.to_be_bytes()).collect(),
        })
    }

    /// Reads a message; values and states are slices of it.
    pub fn decode(bytes: &Bytes) -> Result<Self, PeerMessageError> {
        let dto: BatchDto<'_> = rmp_serde::from_slice(bytes)?;
        let ops = dto.ops.into_iter().map(|op| Op::from_dto(op, bytes));
        Ok(Self {
            epoch: dto.epoch,
            ops: ops.collect::<Result<_, _>>()?,
            heard: dto
                .heard
                .as_chunks()
                .0
                .iter()
                .copied()
                .map(u128::from_be_bytes)
                .collect(),
        })
    }
}

impl Op {
    fn to_dto(&self) -> OpDto<'_> {
        let (state, mint) = match &self.action {
            Action::Read => (None, None),
            Action::Write(state) => (Some(&state[..]), None),
            Action::Mint(mint) => (None, Some(mint_to_dto(mint))),
        };
        OpDto {
            key: self.key.as_bytes(),
            incoming: self.set == OwnerSet::Incoming,
            stands_for: match self.set {
                OwnerSet::Current | OwnerSet::Incoming => None,
                OwnerSet::Fallback(MemberNumber(place)) => Some(place),
            },
            left_ms: u64::try_from(self.left.as_millis()).unwrap_or(u64::MAX),
            trace: self.trace.as_ref().map(TraceId::as_str),
            state,
            mint,
        }
    }

    fn from_dto(dto: OpDto<'_>, message: &Bytes) -> Result<Self, PeerMessageError> {
        // A copy of the key: it outlives the message in maps and queues, and is short.
        let key = Key::new(Bytes::copy_from_slice(dto.key)).or(Err(PeerMessageError::Key))?;
        let action = match (dto.mint, dto.state) {
            (Some(mint), _) => Action::Mint(mint_from_dto(mint, message)?),
            (None, Some(state)) => Action::Write(message.slice_ref(state)),
            (None, None) => Action::Read,
        };
        let set = match (dto.stands_for, dto.incoming) {
            (Some(place), _) => OwnerSet::Fallback(MemberNumber(place)),
            (None, true) => OwnerSet::Incoming,
            (None, false) => OwnerSet::Current,
        };
        Ok(Self {
            key,
            set,
            left: Duration::from_millis(dto.left_ms),
            trace: dto.trace.and_then(TraceId::new),
            action,
        })
    }
}

impl BatchReply {
    /// The message as bytes.
    ///
    /// # Errors
    /// Only if the encoder fails, which a vector as its target does not.
    pub fn encode(&self) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        let results = self.results.iter().map(result_to_dto).collect();
        rmp_serde::to_vec_named(&ReplyDto {
            epoch: self.epoch,
            results,
        })
    }

    /// Reads a message; states are slices of it.
    pub fn decode(bytes: &Bytes) -> Result<Self, PeerMessageError> {
        let dto: ReplyDto<'_> = rmp_serde::from_slice(bytes)?;
        let results = dto.results.into_iter().map(|r| result_from_dto(r, bytes));
        Ok(Self {
            epoch: dto.epoch,
            results: results.collect::<Result<_, _>>()?,
        })
    }
}

fn mint_to_dto(mint: &Mint) -> MintDto<'_> {
    MintDto {
        kind: mint.kind,
        seen: encode_clock(&mint.seen),
        exact: mint.exact,
        value: mint.body.value().map(|value| &value[..]),
        expires: mint.body.expires(),
        request: mint.request.id.to_be_bytes(),
        fingerprint: mint.request.fingerprint,
        remember: mint.remember.is_some(),
        doubtful: mint.remember == Some(Reason::Doubtful),
        merged: mint
            .merged
            .as_ref()
            .map(|state| encode_state(state).to_vec()),
    }
}

fn mint_from_dto(dto: MintDto<'_>, message: &Bytes) -> Result<Mint, PeerMessageError> {
    let value = dto.value.map(|value| message.slice_ref(value));
    Ok(Mint {
        kind: dto.kind,
        seen: decode_clock(dto.seen)?,
        exact: dto.exact,
        body: Body::of(value, dto.expires),
        request: RequestId {
            id: u128::from_be_bytes(dto.request),
            fingerprint: dto.fingerprint,
        },
        remember: match (dto.remember, dto.doubtful) {
            (false, _) => None,
            (true, false) => Some(Reason::Keyed),
            (true, true) => Some(Reason::Doubtful),
        },
        merged: dto
            .merged
            .map(|state| decode_state(&Bytes::from(state)).map(Box::new))
            .transpose()?,
    })
}

fn result_to_dto(result: &Result<Done, Fault>) -> ResultDto<'_> {
    let (mut clock, mut siblings, mut wraps) = (None, 0, false);
    let done = result.as_ref().map(|done| match done {
        Done::Read(state) => (DoneKind::Read, state.as_deref()),
        Done::Written => (DoneKind::Written, None),
        Done::Minted(state, answer, live, is_list) => {
            (clock, siblings, wraps) = (Some(encode_clock(answer)), *live, *is_list);
            (DoneKind::Minted, Some(&state[..]))
        }
        Done::AlreadyExists(state) => (DoneKind::AlreadyExists, Some(&state[..])),
        Done::NothingToDelete(state) => (DoneKind::NothingToDelete, Some(&state[..])),
        Done::TooManySiblings(state) => (DoneKind::TooManySiblings, Some(&state[..])),
        Done::RequestReused => (DoneKind::RequestReused, None),
    });
    let (verdict, state) = match done {
        Ok((kind, state)) => (ResultKind::Done(kind), state),
        Err(fault) => (ResultKind::Fault(*fault), None),
    };
    ResultDto {
        verdict,
        state,
        clock,
        siblings,
        wraps,
    }
}

fn result_from_dto(
    dto: ResultDto<'_>,
    message: &Bytes,
) -> Result<Result<Done, Fault>, PeerMessageError> {
    let kind = match dto.verdict {
        ResultKind::Done(kind) => kind,
        ResultKind::Fault(fault) => return Ok(Err(fault)),
    };
    let state = dto.state.map(|state| message.slice_ref(state));
    let or_empty = |state: Option<Bytes>| state.unwrap_or_else(|| encode_state(&State::default()));
    Ok(Ok(match kind {
        DoneKind::Read => Done::Read(state),
        DoneKind::Written => Done::Written,
        DoneKind::Minted => {
            let clock = dto.clock.map(decode_clock).transpose()?;
            let clock = clock.unwrap_or_default();
            Done::Minted(or_empty(state), clock, dto.siblings, dto.wraps)
        }
        DoneKind::AlreadyExists => Done::AlreadyExists(or_empty(state)),
        DoneKind::NothingToDelete => Done::NothingToDelete(or_empty(state)),
        DoneKind::TooManySiblings => Done::TooManySiblings(or_empty(state)),
        DoneKind::RequestReused => Done::RequestReused,
    }))
}

/// Encodes a clock as a state without siblings.
fn encode_clock(clock: &Clock) -> Vec<u8> {
    encode_state(&State {
        context: clock.seen.clone(),
        siblings: Vec::new(),
        remembered: clock.remembered.clone(),
    })
    .to_vec()
}

fn decode_clock(bytes: Vec<u8>) -> Result<Clock, StateError> {
    let state = decode_state(&Bytes::from(bytes))?;
    Ok(Clock {
        seen: state.context,
        remembered: state.remembered,
    })
}

#[cfg(test)]
mod tests;
