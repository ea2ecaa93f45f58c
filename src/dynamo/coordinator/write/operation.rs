//! A client's write, and what follows from it alone: whether it reads first, which owner decides it,
//! and what that owner is asked.

use crate::dynamo::coordinator::Failure;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Acks;
use crate::dynamo::ring::Ring;
use crate::dynamo::version::{
    Body, Clock, Condition, Mint, Reason, Refused, RequestId, State, Terms, WriteKind,
};

/// One operation on one key.
#[derive(Debug, Clone)]
pub struct WriteOperation {
    /// The key.
    pub key: Key,
    /// The kind of write.
    pub kind: WriteKind,
    /// The client's clock. Without one, a put or a delete replaces every value.
    pub clock: Option<Clock>,
    /// The precondition.
    pub condition: Condition,
    /// The new value, or a tombstone.
    pub body: Body,
    /// The value's lifetime in seconds.
    pub ttl: Option<u64>,
    /// Identifies all attempts of the write.
    pub request: RequestId,
    /// Whether its client may send it again.
    pub may_repeat: bool,
    /// Whether a repetition is recognised even after the value has been replaced.
    pub is_remembered: bool,
    /// W.
    pub needed: usize,
    /// Whether only owners count.
    pub is_strict: bool,
}

impl WriteOperation {
    /// When the value expires if it is written at `now`, by its own wish and the ring's rule.
    pub(super) fn expiry(&self, ring: &Ring, now: u64) -> Option<u64> {
        self.body.value()?;
        let wanted = self.ttl.map(|ttl| now + ttl * 1000).or(self.body.expires());
        ring.expiry_of(self.key.as_bytes(), now, wanted)
    }

    /// Whether the condition names the values that the key must have.
    pub(super) fn is_exact(&self) -> bool {
        matches!(self.condition, Condition::Exactly(_))
    }

    /// Only a put with a clock and no condition needs no quorum read. One that may be a repetition
    /// needs it to find the earlier attempt.
    pub(super) fn reads_first(&self) -> bool {
        self.kind != WriteKind::Put || self.depends_on_record() || self.may_repeat
    }

    fn depends_on_record(&self) -> bool {
        self.clock.is_none() || self.condition != Condition::Any || self.kind == WriteKind::Create
    }

    /// Whether the key's first reachable owner must decide it (P14). Any owner may decide a write
    /// whose clock says what it replaces. So may it a put that requires an absent value, as an
    /// import sends it: unlike a create, that accepts a conflict.
    pub(super) fn is_ordered(&self) -> bool {
        let accepts_conflict = self.kind == WriteKind::Put && self.condition == Condition::NoValue;
        self.depends_on_record() && !accepts_conflict
    }

    /// Whether it replaces whatever its deciding owner holds.
    pub(super) fn replaces_all(&self) -> bool {
        self.is_ordered() && self.clock.is_none() && self.kind != WriteKind::Create
    }

    /// The write for its minter, after this read at the cluster's time `now`.
    pub(super) fn as_mint(&self, read: Option<&State>, now: u64) -> Mint {
        let seen = match (self.kind, &self.clock, read) {
            (_, Some(clock), _) => clock.clone(),
            (WriteKind::Delete, None, Some(read)) => Clock::from(read.context.clone()),
            (WriteKind::Put, None, Some(read)) => Clock::of(read),
            (WriteKind::Create, None, Some(read)) => Clock::from(read.expired(now)),
            (_, None, None) => Clock::default(),
        };
        Mint {
            kind: self.kind,
            seen,
            exact: self.is_exact(),
            terms: Terms {
                condition: self.condition.clone(),
                replaces_until: None,
            },
            body: self.body.clone(),
            request: self.request,
            remember: self.is_remembered.then_some(Reason::Keyed),
            merged: read.cloned().map(Box::new),
        }
    }

    /// The answer to a refusal. It shows the judged state as a reader sees it at `now`.
    pub(super) fn refusal(&self, refused: Refused, acks: Acks, now: u64) -> Failure {
        let shown = |state: State| state.at(now).into_owned();
        match refused {
            Refused::AlreadyExists(state) if self.condition == Condition::Any => {
                Failure::AlreadyExists(shown(state), acks)
            }
            Refused::AlreadyExists(state) => Failure::ConditionFailed(shown(state), acks),
            Refused::NothingToDelete(state) => Failure::NotFound(Clock::of(&state), acks),
            Refused::TooManySiblings(state) => Failure::TooManySiblings(shown(state), acks),
            Refused::RequestReused => Failure::RequestReused,
        }
    }
}
