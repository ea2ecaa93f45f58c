//! What one replica, the minter, does with a client's write to one key.

use super::{
    Actor, Body, Clock, Context, Dot, Reason, Remembered, RequestId, Sibling, State, sync,
};
use crate::dynamo::node_id::Incarnation;
use crate::mutant::Mutant;

/// The kind of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteKind {
    /// Refused when a live value is known.
    Create,
    /// Supersedes what its clock saw; else becomes a sibling.
    Put,
    /// Replaces the seen values with a tombstone.
    Delete,
}

/// A client's write on its way to the minter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mint {
    /// The kind of write.
    pub kind: WriteKind,
    /// Every write its client has seen: the clock it sent, or what a quorum read just saw.
    pub seen: Clock,
    /// Whether to refuse it if there are values beside those that the client has seen.
    pub exact: bool,
    /// The new value; [`Body::Tombstone`] for a delete.
    pub body: Body,
    /// The request that asks for it.
    pub request: RequestId,
    /// The reason to remember the request after its value is replaced, if any.
    pub remember: Option<Reason>,
    /// The result of the read before the write, if any. It is merged first, so that a stale minter
    /// decides as the quorum would.
    pub merged: Option<Box<State>>,
}

/// The limits on a record's values after a client's write. Merges are unlimited, since their values
/// were acknowledged already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Bounds {
    /// How many live values there may be.
    pub values: usize,
    /// How many bytes they may have together.
    pub bytes: usize,
    /// The current time in milliseconds since 1970. Expired values do not count.
    pub now: u64,
}

impl Bounds {
    /// No limits, at a time when nothing has expired.
    pub const NONE: Self = Self {
        values: usize::MAX,
        bytes: usize::MAX,
        now: 0,
    };
}

/// A write that was applied, now or by an earlier attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decided {
    /// The record's new state, to be persisted before it is sent, unless it [`State::may_go_ahead`].
    pub state: State,
    /// The minter's actor for this record from now on; local, never sent.
    pub minted: Option<Actor>,
    /// The clock of the answer: the client's clock and this write.
    pub answer: Clock,
    /// The write's dot.
    pub dot: Dot,
}

/// Why nothing was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refused {
    /// A create found a live value, or an exact write one that its client has not seen.
    AlreadyExists(State),
    /// A delete found no live value and nothing new in its clock.
    NothingToDelete(State),
    /// The values would be too many, or too long together.
    TooManySiblings(State),
    /// The request's id was used for something else.
    RequestReused,
}

/// Applies a write to the minter's record. `minted` is this node's actor for the record, if it has
/// one. Otherwise `open_epoch` is called, at most once, for a new one. A new actor is also needed
/// when `mint.seen` knows writes of the old one that the record lacks, since they would cover this
/// write. A write that grows a record beyond the bounds is refused; a merge is not.
///
/// # Errors
/// [`Refused`], and then nothing has changed.
pub fn decide(
    record: &State,
    minted: Option<Actor>,
    mint: &Mint,
    bounds: Bounds,
    open_epoch: impl FnOnce() -> Actor,
) -> Result<Decided, Refused> {
    let mut state = match &mint.merged {
        Some(merged) => sync(record, merged),
        None => record.clone(),
    };
    if let Some(earlier) = state.written_by(mint.request.id) {
        return replay(state, minted, mint, earlier);
    }
    let mut answer = with_other_attempts(&state, &mint.seen);
    let (is_live, has_unseen) = {
        let shown = state.at(bounds.now);
        let is_unseen = |(sibling, _): &(&Sibling, _)| !answer.seen.covers(sibling.dot);
        (
            shown.is_live(),
            mint.exact && shown.live().iter().any(is_unseen),
        )
    };
    match mint.kind {
        _ if has_unseen => return Err(Refused::AlreadyExists(state)),
        WriteKind::Create if is_live => return Err(Refused::AlreadyExists(state)),
        WriteKind::Delete if !is_live && state.context.covers_all(&mint.seen.seen) => {
            return Err(Refused::NothingToDelete(state));
        }
        WriteKind::Create | WriteKind::Put | WriteKind::Delete => {}
    }
    let seen = &answer.seen;
    // A tombstone holds no information beyond its dot, which the context keeps. The new sibling
    // replaces it, so that tombstones never pile up.
    let survives = |s: &Sibling| s.body.value().is_some() && !seen.covers(s.dot);
    if mint.kind != WriteKind::Delete && exceeds(bounds, &state, survives, &mint.body) {
        return Err(Refused::TooManySiblings(state));
    }
    let in_order = |actor: &Actor| {
        seen.highest(*actor) <= state.context.highest(*actor)
            || Mutant::EpochNotReopened.is_chosen()
    };
    let actor = minted.filter(in_order).unwrap_or_else(open_epoch);
    let dot = Dot {
        actor,
        n: state.context.highest(actor) + 1,
    };
    state.siblings.retain(survives);
    state.siblings.push(Sibling {
        dot,
        body: mint.body.clone(),
        request: mint.request,
    });
    state.siblings.sort_unstable_by_key(|s| s.dot);
    state.context.join(seen);
    state.context.add(dot);
    state.learn(&answer.remembered);
    if let Some(reason) = mint.remember {
        state.remember(mint.request.id, reason);
    }
    answer.seen.add(dot);
    answer.name(own_in_doubt(mint, dot).as_slice());
    answer.keep_latest_requests();
    answer.limit(&state);
    Ok(Decided {
        state,
        minted: Some(actor),
        answer,
        dot,
    })
}

/// Whether the new value and the surviving ones exceed the limits. A write that reduces the number
/// of values passes, as does one that increases neither number nor size. So every merge passes.
fn exceeds(bounds: Bounds, state: &State, survives: impl Fn(&Sibling) -> bool, new: &Body) -> bool {
    let live = state.live();
    let before: usize = live.iter().map(|(_, value)| value.len()).sum();
    let left = live.iter().filter(|(sibling, _)| survives(sibling));
    let (values, bytes) = left.fold((1, new.length()), |(values, bytes), (_, value)| {
        (values + 1, bytes + value.len())
    });
    values > live.len() && values > bounds.values
        || values >= live.len() && bytes > before && bytes > bounds.bytes
}

/// Whether an incoming context knows a write of this node that the node itself does not. The store
/// was then rolled back, and its incarnation must not mint again.
#[must_use]
pub fn is_amnesia(
    me: Incarnation,
    next_epoch: u64,
    minted: Option<Actor>,
    known: &Context,
    incoming: &Context,
) -> bool {
    incoming
        .actors()
        .filter(|actor| actor.incarnation == me)
        .any(|actor| {
            let ahead = Some(actor) == minted && incoming.highest(actor) > known.highest(actor);
            actor.epoch >= next_epoch || ahead
        })
}

/// Answers a retry of an applied request. Its clock must not cover newer writes that the quorum
/// read has found, or the client's next put would overwrite them unseen.
fn replay(
    mut state: State,
    minted: Option<Actor>,
    mint: &Mint,
    earlier: Remembered,
) -> Result<Decided, Refused> {
    if earlier.request.fingerprint != mint.request.fingerprint {
        return Err(Refused::RequestReused);
    }
    if let Some(reason) = mint.remember {
        state.remember(mint.request.id, reason);
    }
    let (own, others): (Vec<&Sibling>, Vec<&Sibling>) =
        (state.siblings.iter()).partition(|s| s.request.id == mint.request.id);
    let newer: Vec<Dot> = others.iter().map(|s| s.dot).collect();
    let mut answer = Clock::from(mint.seen.seen.before(&newer));
    for dot in own.iter().map(|s| s.dot).chain([earlier.dot]) {
        answer.seen.add(dot);
        answer.name(own_in_doubt(mint, dot).as_slice());
    }
    let carried = mint.seen.remembered.iter();
    let carried: Vec<&Remembered> = carried.filter(|r| answer.seen.covers(r.dot)).collect();
    answer.name(carried);
    answer.keep_latest_requests();
    answer.limit(&state);
    Ok(Decided {
        state,
        minted,
        answer,
        dot: earlier.dot,
    })
}

/// The entry for this write in the answer's clock, if it may have another attempt.
fn own_in_doubt(mint: &Mint, dot: Dot) -> Option<Remembered> {
    mint.remember.map(|reason| Remembered {
        dot,
        reason,
        request: mint.request,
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
