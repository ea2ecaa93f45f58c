//! A client's write, and what follows from it alone: whether it reads first, which owner decides it,
//! and what that owner is asked.

use crate::dynamo::coordinator::Failure;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Acks;
use crate::dynamo::ring::{Level, Ring};
use crate::dynamo::version::{
    Body, Clock, Condition, KeyCommand, Mint, Reason, Refused, RequestId, State, Terms,
    ValueChange, WriteKind,
};

/// The `ttl` of a change that makes its key permanent.
pub const FOREVER: u64 = u64::MAX;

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
    /// The new value; a tombstone for a delete or a change.
    pub body: Body,
    /// What a write of the kind [`WriteKind::Change`] does.
    pub change: Option<Box<ValueChange>>,
    /// Or the commands that it runs instead.
    pub commands: Vec<KeyCommand>,
    /// The lifetime in seconds, from the moment at which the write is coordinated.
    pub ttl: Option<u64>,
    /// Identifies the write if its client may send it again.
    pub request: Option<RequestId>,
    /// Whether such a repetition is recognised even after the value has been replaced.
    pub remember: bool,
}

impl WriteOperation {
    /// A write of a whole value or a delete, without clock, condition, lifetime or id.
    #[must_use]
    pub fn new(key: Key, kind: WriteKind, body: Body) -> Self {
        Self {
            key,
            kind,
            clock: None,
            condition: Condition::Any,
            body,
            change: None,
            commands: Vec::new(),
            ttl: None,
            request: None,
            remember: true,
        }
    }

    /// The same for a change.
    #[must_use]
    pub fn of_change(key: Key, change: ValueChange) -> Self {
        Self {
            change: Some(Box::new(change)),
            ..Self::new(key, WriteKind::Change, Body::Tombstone)
        }
    }

    /// The same for commands.
    #[must_use]
    pub fn of_commands(key: Key, commands: Vec<KeyCommand>) -> Self {
        Self {
            commands,
            ..Self::new(key, WriteKind::Change, Body::Tombstone)
        }
    }

    /// Turns a clock that was read from a counter, a set or a map into its condition.
    pub(super) fn with_clock_as_condition(mut self) -> Self {
        if let Some(tag) = self.clock.as_ref().and_then(|clock| clock.tag) {
            (self.clock, self.condition) = (None, self.condition.and_exactly(tag));
        }
        self
    }

    /// When the value expires if it is written at `now`, by its own wish and the ring's rule.
    pub(super) fn expiry(&self, ring: &Ring, now: u64) -> Option<u64> {
        let own = match &self.change {
            Some(change) => change.expires,
            None => self.body.value().map(|_| self.body.expires())?,
        };
        let wanted = self
            .ttl
            .map(|ttl| now.saturating_add(ttl.saturating_mul(1000)));
        let end = ring.expiry_of(self.key.as_bytes(), now, wanted.or(own));
        end.filter(|end| *end < u64::MAX)
    }

    /// Turns the lifetime into a moment.
    pub(super) fn fix_expiry(&mut self, ring: &Ring, now: u64) {
        let expires = self.expiry(ring, now);
        self.body = self.body.until(expires);
        if let Some(change) = &mut self.change {
            let latest = ring.expiry_of(self.key.as_bytes(), now, Some(u64::MAX));
            (change.expires, change.latest) = (expires, latest.filter(|end| *end < u64::MAX));
        }
    }

    /// The least feature level at which members can take part in it.
    pub(super) fn level(&self) -> Level {
        if self.kind == WriteKind::Change || self.body.media().is_some() {
            Level::Operations
        } else {
            Level::Plain
        }
    }

    /// Whether the condition names the values that a whole value or a delete must replace.
    pub(super) fn is_exact(&self) -> bool {
        matches!(self.condition, Condition::Exactly(_)) && self.change.is_none()
    }

    pub(super) fn is_remembered(&self) -> bool {
        self.request.is_some() && self.remember
    }

    /// Only a put with a clock and no condition needs no quorum read. One that may be a repetition
    /// needs it to find the earlier attempt.
    pub(super) fn reads_first(&self) -> bool {
        self.kind != WriteKind::Put || self.depends_on_record() || self.request.is_some()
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
        self.is_ordered()
            && self.clock.is_none()
            && matches!(self.kind, WriteKind::Put | WriteKind::Delete)
    }

    /// The write for its minter, after this read at the cluster's time `now`. `anonymous`
    /// identifies it if its client did not.
    pub(super) fn as_mint(&self, anonymous: RequestId, read: Option<&State>, now: u64) -> Mint {
        let seen = match (self.kind, &self.clock, read) {
            (_, Some(clock), _) => clock.clone(),
            (WriteKind::Delete, None, Some(read)) => Clock::from(read.context.clone()),
            (WriteKind::Put, None, Some(read)) => Clock::of(read),
            (WriteKind::Create, None, Some(read)) => Clock::from(read.expired(now)),
            (WriteKind::Change, None, _) | (_, None, None) => Clock::default(),
        };
        Mint {
            kind: self.kind,
            seen,
            exact: self.is_exact(),
            terms: Terms {
                condition: self.condition.clone(),
                replaces_until: None,
                commands: self.commands.clone(),
                deadline: None,
                change: self.change.clone().map(|mut change| {
                    change.renews |= self.ttl.is_some();
                    change
                }),
            },
            body: self.body.clone(),
            request: self.request.unwrap_or(anonymous),
            remember: self.is_remembered().then_some(Reason::Keyed),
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
            Refused::NothingToDelete(state) => Failure::NotFound(Clock::of(&shown(state)), acks),
            Refused::Unfit(why, _) => Failure::Unfit(why, acks),
            Refused::TooManySiblings(state) => Failure::TooManySiblings(shown(state), acks),
            Refused::RequestReused => Failure::RequestReused,
        }
    }
}
