//! What one replica, the deciding owner, does with a client's write to one key.

use bytes::Bytes;

use super::{Claim, DecideRequest, PriorRead, RefusalKind, WriteKind, WriteOp, WriteRefusal};
use crate::dynamo::command::Returned;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Body, Item, OtherValues, Sibling, State, TimeAndLimits, sync};
use crate::dynamo::version::ShardVersion;
use crate::dynamo::version::{Clock, Context, Dot, Reason, Remembered, WriterId};

/// A write that was applied, now or by an earlier attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decided {
    /// The record's new state, to be persisted before it is sent, unless it [`State::may_send_before_sync`].
    pub state: State,
    /// The deciding owner's writer for this record from now on; local, never sent.
    pub own_writer: Option<WriterId>,
    /// The clock of the answer: the client's clock and this write.
    pub answer: Clock,
    /// The write's dot.
    pub dot: Dot,
    /// Whether it is a delete that has found only expired values. Its answer is that of a refusal.
    pub found_nothing: bool,
    /// Whether an earlier attempt has applied the write.
    pub is_repeated: bool,
}

impl Decided {
    /// The [`AppliedWrite::returned`] of this write.
    pub fn returned(&self) -> Vec<Returned> {
        Vec::from_iter(self.found_nothing.then_some(Returned::Number(0)))
    }
}

/// The deciding owner's report of an applied write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedWrite {
    /// The record's new state, encoded, for the other owners.
    pub state: Bytes,
    /// Whether that is only an excerpt of a large record.
    pub is_excerpt: bool,
    /// The clock of the answer.
    pub answer: Clock,
    /// Live values in the new state.
    pub siblings: usize,
    /// Whether the new value is the list of the previous values, as a read shows it.
    pub wraps: bool,
    /// The results of its commands; for a delete that has found only expired values, the number 0.
    pub returned: Vec<Returned>,
    /// For an exclusive write.
    pub claim: Option<Claim>,
}

impl AppliedWrite {
    /// The report of a call that leaves nothing to replicate.
    pub fn unchanged(returned: Vec<Returned>) -> Self {
        Self {
            state: Bytes::new(),
            is_excerpt: false,
            answer: Clock::default(),
            siblings: 0,
            wraps: false,
            returned,
            claim: None,
        }
    }

    /// The deciding owner's own outcome in the quorum, once it has synced the write.
    pub fn confirmation(&self) -> Result<(), Fault> {
        let objection = self.claim.and_then(|claim| claim.objection);
        objection.map_or(Ok(()), |why| Err(Fault::Objects(why)))
    }
}

/// Applies a write to the deciding owner's record. `own_writer` is this node's writer for the record, if it has
/// one. Otherwise `new_writer` is called, at most once, for a new one. A new writer is also needed
/// when `write.seen` knows writes of the old one that the record lacks, since they would cover this
/// write. A write that grows a record beyond the bounds is refused; a merge is not.
pub fn decide(
    record: &State,
    own_writer: Option<WriterId>,
    write: &DecideRequest,
    bounds: TimeAndLimits,
    new_writer: impl FnOnce() -> WriterId,
) -> Result<Decided, WriteRefusal> {
    let mut state = known(record, write);
    if let Some(earlier) = state.written_by(write.request.id) {
        return replay(state, own_writer, write, earlier);
    }
    let bounds = bounds.after(&state);
    let mut answer = judge(&state, write, bounds)?;
    if let WriteOp::Create(body) | WriteOp::Put(body) = &write.op {
        make_room(&state, (body, &write.read), bounds, &mut answer)?;
    }
    let seen = &answer.seen;
    let in_order = |writer: &WriterId| seen.highest(*writer) <= state.context.highest(*writer);
    let writer = own_writer.filter(in_order).unwrap_or_else(new_writer);
    let dot = Dot {
        writer,
        n: state.context.highest(writer) + 1,
    };
    let found_nothing = write.op == WriteOp::Delete && finds_nothing(&state, write, bounds.now);
    let expired_stamp = remove(&mut state, (write, seen), dot, bounds);
    if let WriteOp::Change(change) = &write.op {
        let applied = change.apply(&mut state, dot, bounds, |it| {
            write.terms.expiry_at(bounds.now, it)
        });
        applied.map_err(|why| RefusalKind::Unfit(why).of(known(record, write)))?;
        state.remember_all(own_in_doubt(write, dot).into_iter().collect());
    } else {
        let mut request = write.request;
        // Like a refusal, such a delete is judged anew if it is repeated.
        request.id = if found_nothing {
            !request.id
        } else {
            request.id
        };
        let body = write.op.body();
        let expires = write.terms.expiry_at(bounds.now, body.expires());
        state.siblings.push(Sibling {
            dot,
            body: body.until(expires),
            request,
            written: body.value().map_or(expired_stamp, |_| bounds.written),
        });
        state.siblings.sort_unstable_by_key(|s| s.dot);
    }
    state.entries.sort_lifetimes();
    state.ledger = None;
    state.context.join(seen);
    state.context.add(dot);
    state.learn(&answer.remembered);
    if let Some(reason) = write.remember {
        state.remember(write.request.id, reason);
    }
    answer.tag = None;
    answer.seen.add(dot);
    let own = own_in_doubt(write, dot).filter(|_| !found_nothing);
    answer.name(own.as_slice());
    answer.keep_latest_requests();
    answer.limit(&state);
    Ok(Decided {
        state,
        own_writer: Some(writer),
        answer,
        dot,
        found_nothing,
        is_repeated: false,
    })
}

/// Removes what the write `dot` replaces, and after a read the items that have expired. Every write
/// replaces the tombstones, since the context keeps their dots. Returns the
/// [timestamp](State::expired_stamp) of the expired values, for a new tombstone.
fn remove(
    state: &mut State,
    (write, replaced): (&DecideRequest, &Context),
    dot: Dot,
    at: TimeAndLimits,
) -> u64 {
    let has_read = write.read != PriorRead::Skipped || write.op.kind() == WriteKind::Change;
    let expired_by = (write.terms.expired_by).unwrap_or(if has_read { at.now } else { 0 });
    let is_tombstone = write.op.change().is_none() && *write.op.body() == Body::Tombstone;
    let stamp = is_tombstone.then(|| state.stamp_of_expired(at.now));
    let (lives, read) = (state.lives(), write.read.state());
    (state.siblings).retain(|s| s.body.value().is_some() && !replaced.covers(s.dot));
    let is_gone = |item: &Item| replaced.covers(item.dot) || lives.expiry_of(item) <= expired_by;
    state
        .entries
        .remove(is_gone, read.map(|read| &read.entries));
    let ended = lives.last_expired(at.now);
    state.prune_lifetimes(replaced, ended, dot);
    stamp.max(write.terms.removal_stamp).unwrap_or(0)
}

/// Checks that the new value fits beside those that stay. Expired values that are in the way are
/// replaced too, but only after a read: this replica alone may have missed a renewal.
fn make_room(
    state: &State,
    (body, read): (&Body, &PriorRead),
    bounds: TimeAndLimits,
    replaced: &mut Clock,
) -> Result<(), WriteRefusal> {
    let is_full = |replaced: &Clock| exceeds(bounds, state, |s| !replaced.seen.covers(s.dot), body);
    if *read != PriorRead::Skipped && is_full(replaced) {
        replaced.seen.join(&state.expired(bounds.now));
    }
    if is_full(replaced) {
        return Err(RefusalKind::TooManySiblings.of(state.clone()));
    }
    Ok(())
}

/// The record, together with what the read before the write has found.
pub fn known(record: &State, write: &DecideRequest) -> State {
    match write.read.state() {
        Some(merged) if !merged.is_excerpt() => sync(record, merged),
        Some(_) | None => record.clone(),
    }
}

/// Judges a write against a state, and returns the clock of what it replaces. This is the only
/// place where conditions, creates and deletes are judged.
pub fn judge(
    state: &State,
    write: &DecideRequest,
    bounds: TimeAndLimits,
) -> Result<Clock, WriteRefusal> {
    let (now, change) = (bounds.now, write.op.change());
    let replaces_all = write.terms.replaces_all(now)
        || write.replaces_unread()
        || change.is_some_and(|change| change.others == OtherValues::Go);
    let replaced = if replaces_all {
        with_other_attempts(state, &Clock::of(state))
    } else if change.is_some() {
        // The expiry that the change states must not bring back what has expired.
        with_other_attempts(state, &state.expired(now).into())
    } else {
        with_other_attempts(state, &write.seen)
    };
    let shown = state.at(now);
    let has_others = || {
        let plain = shown.live().into_iter().map(|(sibling, _)| sibling.dot);
        let mut dots = plain.chain(shown.entries.items.iter().map(|item| item.dot));
        dots.any(|dot| !replaced.seen.covers(dot))
    };
    // A value that has been on the shard has a new dot, so the client may have seen it although its clock covers nothing.
    let misses_moved_value = || {
        let mut dots = state.live_siblings().map(|it| it.dot).peekable();
        !replaced.seen.is_empty()
            && dots.peek().is_some()
            && dots.all(|it| ShardVersion::of_dot(it).is_some() && !replaced.seen.covers(it))
    };
    let fails = !write.terms.condition.holds(&shown)
        || write.op.kind() == WriteKind::Delete && misses_moved_value()
        || write.exact && has_others()
        || write.op.kind() == WriteKind::Create && shown.is_live();
    if fails {
        return Err(RefusalKind::ConditionFailed.of(state.clone()));
    }
    // What seems expired may have been renewed elsewhere, which must not undo a delete.
    let removes_expired = || {
        let values = state.siblings.iter().filter(|s| s.body.value().is_some());
        let items = state.entries.items.iter().map(|item| item.dot);
        let mut dots = values.map(|s| s.dot).chain(items);
        state.is_live() && dots.any(|dot| replaced.seen.covers(dot))
    };
    let needs_value = match write.op.kind() {
        WriteKind::Delete => !shown.is_live() && !removes_expired(),
        WriteKind::Change => change.is_some_and(|change| change.edit.is_none()),
        WriteKind::Create | WriteKind::Put => false,
    };
    if needs_value && finds_nothing(state, write, now) {
        return Err(WriteRefusal::not_found(state.clone()));
    }
    Ok(replaced)
}

/// Whether the key has no value, and the write's clock knows of none that the record lacks.
fn finds_nothing(state: &State, write: &DecideRequest, now: u64) -> bool {
    !state.at(now).is_live() && state.context.covers_all(&write.seen.seen)
}

/// Whether the new value and the surviving ones exceed the limits. A write that reduces the number
/// of values passes, as does one that increases neither number nor size. So every merge passes.
fn exceeds(
    bounds: TimeAndLimits,
    state: &State,
    survives: impl Fn(&Sibling) -> bool,
    new: &Body,
) -> bool {
    let ((mut live, mut before), (mut values, mut bytes)) = ((0, 0), (1, new.length()));
    for sibling in state.live_siblings() {
        let length = sibling.body.value().map_or(0, Bytes::len);
        (live, before) = (live + 1, before + length);
        if survives(sibling) {
            (values, bytes) = (values + 1, bytes + length);
        }
    }
    values > live && values > bounds.values
        || values >= live && bytes > before && bytes > bounds.bytes
}

/// Whether an incoming context knows a write of this node that the node itself does not. The store
/// was then rolled back, and its incarnation must not decide again.
pub fn is_amnesia(
    me: Incarnation,
    next_ordinal: u64,
    own_writer: Option<WriterId>,
    known: &Context,
    incoming: &Context,
) -> bool {
    incoming
        .writers()
        .filter(|writer| writer.incarnation == me)
        .any(|writer| {
            let ahead =
                Some(writer) == own_writer && incoming.highest(writer) > known.highest(writer);
            writer.ordinal >= next_ordinal || ahead
        })
}

/// Answers a retry of an applied request. Its clock must not cover newer writes that the quorum
/// read has found, or the client's next put would overwrite them unseen.
pub(super) fn replay(
    mut state: State,
    own_writer: Option<WriterId>,
    write: &DecideRequest,
    earlier: Remembered,
) -> Result<Decided, WriteRefusal> {
    if earlier.request.fingerprint != write.request.fingerprint {
        return Err(WriteRefusal::from(RefusalKind::RequestReused));
    }
    if let Some(reason) = write.remember {
        state.remember(write.request.id, reason);
        state.ledger = None;
    }
    let (own, others): (Vec<&Sibling>, Vec<&Sibling>) =
        (state.siblings.iter()).partition(|s| s.request.id == write.request.id);
    let newer: Vec<Dot> = (others.iter().map(|s| s.dot).chain(state.entries.dots())).collect();
    let mut answer = Clock::from(write.seen.seen.before(&newer));
    for dot in own.iter().map(|s| s.dot).chain([earlier.dot]) {
        answer.seen.add(dot);
        answer.name(own_in_doubt(write, dot).as_slice());
    }
    let carried = write.seen.remembered.iter();
    let carried: Vec<&Remembered> = carried.filter(|r| answer.seen.covers(r.dot)).collect();
    answer.name(carried);
    answer.keep_latest_requests();
    answer.limit(&state);
    Ok(Decided {
        state,
        own_writer,
        answer,
        dot: earlier.dot,
        found_nothing: false,
        is_repeated: true,
    })
}

/// The entry for this write in the answer's clock, if it may have another attempt.
fn own_in_doubt(write: &DecideRequest, dot: Dot) -> Option<Remembered> {
    write.remember.map(|reason| Remembered {
        dot,
        reason,
        request: write.request,
    })
}

/// A sibling of which there is another attempt.
fn in_doubt(sibling: &Sibling) -> Remembered {
    Remembered {
        dot: sibling.dot,
        reason: Reason::Doubtful,
        request: sibling.request,
    }
}

/// Extends a clock to the other attempts of the requests that it covers, since a reader sees them
/// as one value. Obsolete attempts are covered too, before the evidence for them is forgotten.
fn with_other_attempts(state: &State, clock: &Clock) -> Clock {
    let mut out = clock.clone();
    let is_seen = |s: &&Sibling| clock.seen.covers(s.dot) || clock.knows(s.request);
    for sibling in state.siblings.iter().filter(is_seen) {
        let twins = state
            .siblings
            .iter()
            .filter(|s| s.request == sibling.request);
        twins.for_each(|s| out.seen.add(s.dot));
    }
    for sibling in state
        .siblings
        .iter()
        .filter(|s| state.is_obsolete_attempt(s))
    {
        out.seen.add(sibling.dot);
        out.name([&in_doubt(sibling)]);
    }
    out
}
