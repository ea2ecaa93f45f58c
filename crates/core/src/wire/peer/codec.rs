//! Batches and their replies as bytes. Fields with their default value are left out.

mod change;

use std::time::Duration;

use std::sync::Arc;

use bytes::Bytes;
use serde::Deserialize;
use serde::de::value::{Error as NameError, StrDeserializer};

use super::{Action, AppliedWrite, Batch, BatchReply, DecideReply, Done, Op, PeerMessageError};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Body, Condition, State, Wanted};
use crate::dynamo::ring::{MemberNumber, OwnerSet};
use crate::dynamo::update::{
    Claim, DecideRequest, PriorRead, RefusalKind, WriteConditions, WriteKind, WriteOp, WriteRefusal,
};
use crate::dynamo::version::{Clock, Reason, RequestId, WriterId};
use crate::wire::pack::{Malformed, MapWriter, Unpacker};
use crate::wire::state::{
    append_parts, decode_context, decode_state, decode_state_or_excerpt, encode_context,
    encode_state, is_excerpt,
};
use crate::wire::trace::TraceId;

/// The states in a reply up to this size are all slices of it.
const SHARED_REPLY_BYTES: usize = 64 * 1024;

type Decoded<T> = Result<T, PeerMessageError>;

impl Batch {
    /// The message as bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.ops.iter().map(|op| 32 + op.action.size()).sum());
        let mut map = MapWriter::new(&mut out);
        map.number("epoch", self.epoch);
        map.list("ops", &self.ops, write_op);
        if !self.confirmed.is_empty() {
            let ids: Vec<_> = self.confirmed.iter().map(|id| id.to_be_bytes()).collect();
            map.bytes("heard", Some(ids.as_flattened()));
        }
        map.flag("ahead", self.ahead);
        out
    }

    /// Reads a message; values and states are slices of it.
    pub fn decode(message: &Bytes) -> Decoded<Self> {
        let (mut epoch, mut ops, mut confirmed, mut ahead) = (None, None, &[][..], false);
        Unpacker(message).map(|input, name| {
            match name {
                b"epoch" => epoch = Some(input.number()?),
                b"ops" => ops = Some(input.list(|input| read_op(input, message))?),
                b"heard" => confirmed = input.bytes()?,
                b"ahead" => ahead = input.flag()?,
                _ => input.skip()?,
            }
            Decoded::Ok(())
        })?;
        let confirmed = confirmed.as_chunks().0.iter().copied();
        Ok(Self {
            epoch: epoch.ok_or(Malformed)?,
            ops: ops.ok_or(Malformed)?,
            confirmed: confirmed.map(u128::from_be_bytes).collect(),
            ahead,
        })
    }
}

impl BatchReply {
    /// The message as bytes.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(self.results.iter().flatten().map(Done::size).sum());
        let mut map = MapWriter::new(&mut out);
        map.number("epoch", self.epoch);
        map.list("results", &self.results, write_result);
        out
    }

    /// Reads a message.
    pub fn decode(message: &Bytes) -> Decoded<Self> {
        let (mut epoch, mut results) = (None, None);
        Unpacker(message).map(|input, name| {
            match name {
                b"epoch" => epoch = Some(input.number()?),
                b"results" => results = Some(input.list(|input| read_result(input, message))?),
                _ => input.skip()?,
            }
            Decoded::Ok(())
        })?;
        Ok(Self {
            epoch: epoch.ok_or(Malformed)?,
            results: results.ok_or(Malformed)?,
        })
    }
}

fn write_op(out: &mut Vec<u8>, op: &Op) {
    let mut map = MapWriter::new(out);
    map.bytes("key", Some(op.key.as_bytes()));
    match op.set {
        OwnerSet::Current => {}
        OwnerSet::Incoming => map.flag("incoming", true),
        OwnerSet::Fallback(MemberNumber(owner)) => map.number("stands_for", u64::from(owner)),
    }
    let left = u64::try_from(op.left.as_millis()).unwrap_or(u64::MAX);
    map.number("left_ms", left);
    if let Some(trace) = &op.trace {
        map.text("trace", trace.as_str());
    }
    map.number("room", op.room.map(|bytes| bytes as u64));
    map.flag("allowance", op.has_allowance);
    write_claimant(&mut map, op.claimant);
    match &op.action {
        Action::Read(Wanted::Whole) => {}
        Action::Refused => map.flag("strong", true),
        Action::Read(Wanted::Entries(names)) => map.value("names", names),
        Action::Read(Wanted::Ranks(names, queries)) => map.value("ranks", (names, queries)),
        Action::Read(Wanted::Samples(names, samples)) => map.value("samples", (names, samples)),
        Action::Read(Wanted::Part(after)) => map.bytes("part", Some(after)),
        Action::Read(Wanted::Since(known)) => map.bytes("since", Some(encode_context(known))),
        Action::Read(Wanted::Context) => map.flag("context", true),
        Action::Read(Wanted::Base) => map.flag("base", true),
        Action::Write(state) => map.bytes("state", Some(state)),
        Action::Decide(write) => write_request_to_decide(map.map("mint"), write),
    }
}

fn read_op(input: &mut Unpacker<'_>, message: &Bytes) -> Decoded<Op> {
    let (mut key, mut left, mut trace, mut room) = (None, None, None, None);
    let (mut incoming, mut stands_for, mut action) = (false, None, Action::Read(Wanted::Whole));
    let mut is_refused = false;
    let mut has_allowance = false;
    let mut claimant = None;
    input.map(|input, name| {
        match name {
            b"allowance" => has_allowance = input.flag()?,
            b"claimant" => claimant = Some(read_claimant(input)?),
            b"key" => key = Some(input.bytes()?),
            b"incoming" => incoming = input.flag()?,
            b"strong" => is_refused = input.flag()?,
            b"stands_for" => stands_for = input.value()?,
            b"left_ms" => left = Some(Duration::from_millis(input.number()?)),
            b"trace" => trace = TraceId::new(input.text()?),
            b"room" => room = usize::try_from(input.number()?).ok(),
            b"names" => {
                let names = input.list(|input| input.bytes().map(|it| message.slice_ref(it)))?;
                action = Action::Read(Wanted::Entries(names));
            }
            b"ranks" => {
                let (names, queries) = input.value()?;
                action = Action::Read(Wanted::Ranks(names, queries));
            }
            b"samples" => {
                let (names, samples) = input.value()?;
                action = Action::Read(Wanted::Samples(names, samples));
            }
            b"part" => action = Action::Read(Wanted::Part(message.slice_ref(input.bytes()?))),
            b"since" => action = Action::Read(Wanted::Since(decode_context(input.bytes()?)?)),
            b"context" => action = input.flag().map(|_| Action::Read(Wanted::Context))?,
            b"base" => action = input.flag().map(|_| Action::Read(Wanted::Base))?,
            b"state" => action = Action::Write(message.slice_ref(input.bytes()?)),
            // Its commands may be unknown here.
            b"mint" if is_refused => input.skip()?,
            b"mint" => action = read_request_to_decide(input, message)?,
            _ => input.skip()?,
        }
        Decoded::Ok(())
    })?;
    // A copy of the key: it outlives the message in maps and queues, and is short.
    let key = Key::new(Bytes::copy_from_slice(key.ok_or(Malformed)?));
    Ok(Op {
        key: key.or(Err(PeerMessageError::Key))?,
        set: match (stands_for, incoming) {
            (Some(owner), _) => OwnerSet::Fallback(MemberNumber(owner)),
            (None, true) => OwnerSet::Incoming,
            (None, false) => OwnerSet::Current,
        },
        left: left.ok_or(Malformed)?,
        trace,
        room,
        has_allowance,
        claimant,
        action: if is_refused { Action::Refused } else { action },
    })
}

fn write_claimant(map: &mut MapWriter<'_>, claimant: Option<WriterId>) {
    if let Some(writer) = claimant {
        map.value("claimant", (writer.incarnation, writer.ordinal));
    }
}

fn read_claimant(input: &mut Unpacker<'_>) -> Decoded<WriterId> {
    let (incarnation, ordinal) = input.value()?;
    Ok(WriterId {
        incarnation,
        ordinal,
    })
}

fn write_request_to_decide(mut map: MapWriter<'_>, write: &DecideRequest) {
    let body = write.op.body();
    map.value("kind", write.op.kind());
    map.bytes_of("seen", |out| append_clock(out, &write.seen));
    map.flag("exact", write.exact);
    if write.terms.condition != Condition::Any {
        map.value("condition", &write.terms.condition);
    }
    map.number("replaces_until", write.terms.replaces_until);
    map.number("deadline", write.terms.deadline);
    map.number("counted_from", write.terms.counted_from);
    map.bytes("value", body.value());
    map.number("expires", body.expires());
    map.bytes("media", body.media());
    match &write.op {
        WriteOp::Change(change) => change::write(map.map("change"), change),
        WriteOp::Commands(commands) => map.value("commands", commands),
        WriteOp::Create(_) | WriteOp::Put(_) | WriteOp::Delete => {}
    }
    map.bytes("request", Some(write.request.id.to_be_bytes()));
    map.number("fingerprint", write.request.fingerprint);
    map.flag("remember", write.remember.is_some());
    map.flag("doubtful", write.remember == Some(Reason::Doubtful));
    match &write.read {
        PriorRead::Skipped => {}
        PriorRead::Compared(known) => map.bytes_of("compared", |out| {
            append_parts(out, known, &[], &[]);
        }),
        PriorRead::Merged(state) => map.bytes("merged", Some(encode_state(state))),
    }
    map.flag("excerpt", write.takes_excerpt);
    map.flag("restores", write.terms.restores);
    map.flag("exclusive", write.terms.is_exclusive);
}

fn read_request_to_decide(input: &mut Unpacker<'_>, message: &Bytes) -> Decoded<Action> {
    let (mut kind, mut seen, mut id, mut fingerprint) = (None, None, None, None);
    let (mut value, mut expires, mut change, mut media) = (None, None, None, None);
    let (mut exact, mut remember, mut doubtful, mut is_refused) = (false, false, false, false);
    let (mut terms, mut read, mut takes_excerpt) =
        (WriteConditions::default(), PriorRead::Skipped, false);
    input.map(|input, name| {
        match name {
            b"kind" => kind = Some(input.value()?),
            b"seen" => seen = Some(decode_clock(&message.slice_ref(input.bytes()?))?),
            b"exact" => exact = input.flag()?,
            b"condition" => terms.condition = input.value()?,
            b"replaces_until" => terms.replaces_until = Some(input.number()?),
            b"counted_from" => terms.counted_from = Some(input.number()?),
            b"deadline" => terms.deadline = Some(input.number()?),
            b"value" => value = Some(message.slice_ref(input.bytes()?)),
            b"expires" => expires = Some(input.number()?),
            b"media" => media = Some(message.slice_ref(input.bytes()?)),
            b"change" => change = Some(WriteOp::Change(change::read(input, message)?.into())),
            b"commands" if is_refused => input.skip()?,
            b"commands" => change = Some(WriteOp::Commands(input.value()?)),
            b"request" => id = input.bytes()?.try_into().ok().map(u128::from_be_bytes),
            b"fingerprint" => fingerprint = Some(input.number()?),
            b"remember" => remember = input.flag()?,
            b"doubtful" => doubtful = input.flag()?,
            b"merged" => {
                let state = decode_state_or_excerpt(&message.slice_ref(input.bytes()?))?;
                read = PriorRead::Merged(Box::new(state));
            }
            b"compared" => read = PriorRead::Compared(decode_context(input.bytes()?)?),
            b"excerpt" => takes_excerpt = input.flag()?,
            b"exclusive" => terms.is_exclusive = input.flag()?,
            b"restores" => terms.restores = input.flag()?,
            b"lock" | b"strong" => is_refused = input.skip().map(|()| true)?,
            _ => input.skip()?,
        }
        Decoded::Ok(())
    })?;
    if is_refused {
        return Ok(Action::Refused);
    }
    Ok(Action::Decide(Arc::new(DecideRequest {
        op: match kind.ok_or(Malformed)? {
            WriteKind::Change => change.ok_or(Malformed)?,
            kind @ (WriteKind::Create | WriteKind::Put | WriteKind::Delete) => {
                WriteOp::whole(kind, Body::of(value, expires).with_media(media))
            }
        },
        seen: seen.ok_or(Malformed)?,
        exact,
        terms,
        request: RequestId {
            id: id.ok_or(Malformed)?,
            fingerprint: fingerprint.ok_or(Malformed)?,
        },
        remember: match (remember, doubtful) {
            (false, _) => None,
            (true, false) => Some(Reason::Keyed),
            (true, true) => Some(Reason::Doubtful),
        },
        read,
        takes_excerpt,
    })))
}

/// Results and faults share one set of names, the verdicts.
fn write_result(out: &mut Vec<u8>, result: &Result<Done, Fault>) {
    let mut map = MapWriter::new(out);
    let (verdict, state) = match result {
        Err(Fault::NoRoom(bytes)) => {
            map.value("bytes", bytes);
            ("no_room", None)
        }
        Err(Fault::Huge(of)) => {
            map.value("type", of);
            ("huge", None)
        }
        Err(Fault::Objects(why)) => {
            map.value("objection", why);
            ("objects", None)
        }
        Err(fault) => return map.value("verdict", fault),
        Ok(Done::Read(state)) => ("read", state.as_ref()),
        Ok(Done::Written) => ("written", None),
        Ok(Done::Decide(DecideReply::Applied(applied))) => ("minted", Some(&applied.state)),
        Ok(Done::Decide(DecideReply::Unsynced(applied))) => ("unsynced", Some(&applied.state)),
        Ok(Done::Decide(DecideReply::Refused(refusal, state))) => match &refusal.kind {
            RefusalKind::ConditionFailed | RefusalKind::AlreadyExists => {
                ("already_exists", Some(state))
            }
            RefusalKind::NotFound(_) => ("nothing_to_delete", Some(state)),
            RefusalKind::TooManySiblings => ("too_many_siblings", Some(state)),
            RefusalKind::Unfit(why) => {
                map.value("why", why);
                ("unfit", Some(state))
            }
            RefusalKind::RequestReused => {
                ("request_reused", Some(state).filter(|it| !it.is_empty()))
            }
        },
    };
    map.text("verdict", verdict);
    map.bytes("state", state);
    if let Ok(Done::Decide(DecideReply::Applied(applied) | DecideReply::Unsynced(applied))) = result
    {
        map.bytes_of("clock", |out| append_clock(out, &applied.answer));
        map.number(
            "siblings",
            (applied.siblings > 0).then_some(applied.siblings as u64),
        );
        map.flag("wraps", applied.wraps);
        if !applied.returned.is_empty() {
            map.value("returned", &applied.returned);
        }
        write_claimant(&mut map, applied.claim.map(|claim| claim.writer));
        if let Some(why) = applied.claim.and_then(|claim| claim.objection) {
            map.value("objection", why);
        }
    }
}

fn read_result(input: &mut Unpacker<'_>, message: &Bytes) -> Decoded<Result<Done, Fault>> {
    let (mut verdict, mut state, mut clock, mut number) = (None, None, Clock::default(), 0);
    let (mut siblings, mut wraps, mut why, mut returned) = (0, false, None, Vec::new());
    let (mut of, mut claimant, mut objection) = (None, None, None);
    input.map(|input, name| {
        match name {
            b"verdict" => verdict = Some(input.text()?),
            b"state" => state = Some(part_of(message, input.bytes()?)),
            b"clock" => clock = decode_clock(&message.slice_ref(input.bytes()?))?,
            b"siblings" => siblings = input.number()?.try_into().or(Err(Malformed))?,
            b"bytes" => number = input.value()?,
            b"type" => of = Some(input.value()?),
            b"why" => why = Some(input.value()?),
            b"returned" => returned = input.value()?,
            b"claimant" => claimant = Some(read_claimant(input)?),
            b"objection" => objection = Some(input.value()?),
            b"wraps" => wraps = input.flag()?,
            _ => input.skip()?,
        }
        Decoded::Ok(())
    })?;
    let applied = |state: Option<Bytes>| AppliedWrite {
        is_excerpt: state.as_deref().is_some_and(is_excerpt),
        state: or_empty(state),
        answer: clock,
        siblings,
        wraps,
        returned,
        claim: claimant.map(|writer| Claim { writer, objection }),
    };
    Ok(Ok(match verdict.ok_or(Malformed)? {
        b"read" => Done::Read(state),
        b"written" => Done::Written,
        b"minted" => Done::Decide(DecideReply::Applied(applied(state))),
        b"unsynced" => Done::Decide(DecideReply::Unsynced(applied(state))),
        b"already_exists" => return Ok(refused(|it| RefusalKind::ConditionFailed.of(it), state)),
        b"nothing_to_delete" => return Ok(refused(WriteRefusal::not_found, state)),
        b"too_many_siblings" => {
            return Ok(refused(|it| RefusalKind::TooManySiblings.of(it), state));
        }
        b"unfit" => {
            let kind = RefusalKind::Unfit(why.ok_or(Malformed)?);
            return Ok(refused(|it| kind.of(it), state));
        }
        b"request_reused" => {
            let refusal = RefusalKind::RequestReused.into();
            Done::Decide(DecideReply::Refused(refusal, state.unwrap_or_default()))
        }
        // An owner of release 0.7.0 has applied nothing, and leaves the write to the next one.
        b"locked" | b"handed_over" => return Ok(Err(Fault::Unreachable)),
        b"huge" => return Ok(Err(Fault::Huge(of.ok_or(Malformed)?))),
        b"objects" => return Ok(Err(Fault::Objects(objection.ok_or(Malformed)?))),
        b"no_room" => return Ok(Err(Fault::NoRoom(number))),
        fault => {
            let name = StrDeserializer::<NameError>::new(str::from_utf8(fault).unwrap_or(""));
            return Ok(Err(Fault::deserialize(name).or(Err(Malformed))?));
        }
    }))
}

fn or_empty(state: Option<Bytes>) -> Bytes {
    state.unwrap_or_else(|| encode_state(&State::default()))
}

/// A state that cannot be read fails only its own operation.
fn refused(make: impl FnOnce(State) -> WriteRefusal, state: Option<Bytes>) -> Result<Done, Fault> {
    let encoded = or_empty(state);
    let judged = decode_state_or_excerpt(&encoded).or(Err(Fault::Damaged))?;
    Ok(Done::Decide(DecideReply::Refused(make(judged), encoded)))
}

/// A slice keeps the whole message in memory, for as long as a slow client takes to read its value.
/// So a small part of a large message is copied.
fn part_of(message: &Bytes, part: &[u8]) -> Bytes {
    if message.len() > SHARED_REPLY_BYTES.max(2 * part.len()) {
        Bytes::copy_from_slice(part)
    } else {
        message.slice_ref(part)
    }
}

/// Encodes a clock as a state without siblings.
pub(in crate::wire) fn encode_clock(clock: &Clock) -> Bytes {
    let mut out = Vec::new();
    append_clock(&mut out, clock);
    out.into()
}

fn append_clock(out: &mut Vec<u8>, clock: &Clock) {
    append_parts(out, &clock.seen, &[], &clock.remembered);
}

pub(in crate::wire) fn decode_clock(bytes: &Bytes) -> Decoded<Clock> {
    let state = decode_state(bytes)?;
    Ok(Clock {
        seen: state.context,
        remembered: state.remembered,
        tag: None,
    })
}
