//! A client's write, and what follows from it alone: whether it reads first, which owner decides it,
//! and what that owner is asked.

use crate::dynamo::coordinator::Failure;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Acks;
use crate::dynamo::ring::{Level, Ring};
use crate::dynamo::version::{
    Body, Clock, Condition, DecideRequest, KeyCommand, Reason, Refused, RequestId, State, Terms,
    ValueChange, WriteKind, names_of,
};

/// The lifetime of a change that makes its key permanent.
pub const FOREVER: u64 = u64::MAX;

/// One operation on one key.
#[derive(Debug, Clone)]
pub struct WriteOperation {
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
    /// The lifetime in milliseconds.
    pub ttl_ms: Option<u64>,
    /// Identifies the write if its client may send it again.
    pub request: Option<RequestId>,
    /// Whether such a repetition is recognised even after the value has been replaced.
    pub remember: bool,
    /// Whether the answer may hold only an excerpt of the record.
    pub is_brief: bool,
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
            ttl_ms: None,
            request: None,
            remember: true,
            is_brief: false,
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
            is_brief: true,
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
        if self.change.is_none() && self.body == Body::Tombstone {
            return None;
        }
        let wanted = self.ttl_ms.map(|ttl| now.saturating_add(ttl));
        let expiry = ring.expiry_of(self.key.as_bytes(), now, wanted.or(self.given_expiry()));
        expiry.filter(|expiry| *expiry < u64::MAX)
    }

    fn given_expiry(&self) -> Option<u64> {
        let of_change = self.change.as_ref().and_then(|change| change.expires);
        of_change.or(self.body.expires())
    }

    /// Whether it is decided by a time, or by commands that an earlier release may have to run.
    pub(super) fn needs_time(&self, ring: &Ring) -> bool {
        self.expiry(ring, 0).is_some()
            || ring.level() < Level::Lifetimes && self.commands.iter().any(KeyCommand::has_time)
    }

    /// Makes its commands read whole values, since earlier releases know no other read.
    pub(super) fn widen_reads(&mut self) {
        let reads = self.commands.iter_mut().filter(|command| command.is_read());
        reads.for_each(|read| *read = KeyCommand::Read);
    }

    /// Turns the lifetime into a moment. Returns `now` if the deciding owner may count it anew.
    pub(super) fn fix_expiry(&mut self, ring: &Ring, now: u64) -> Option<u64> {
        let (expires, is_relative) = (self.expiry(ring, now), self.given_expiry().is_none());
        for command in &mut self.commands {
            command.count_from(now);
        }
        self.body = self.body.until(expires);
        if let Some(change) = &mut self.change {
            let latest = ring.expiry_of(self.key.as_bytes(), now, Some(u64::MAX));
            (change.expires, change.latest) = (expires, latest.filter(|expiry| *expiry < u64::MAX));
        }
        is_relative.then_some(now)
    }

    /// Whether it deletes whatever its key holds at `now`. Fallbacks alone cannot do that.
    pub(super) fn deletes_all(&self, now: u64) -> bool {
        let mut commands = self.commands.iter();
        let deletes = self.kind == WriteKind::Delete && self.clock.is_none();
        deletes || commands.any(|command| command.deletes(now))
    }

    /// Whether it can be decided on an excerpt of a large record. A tag stands for all entries.
    pub(super) fn takes_excerpt(&self) -> bool {
        self.is_brief
            && self.condition == Condition::Any
            && names_of(self.change.as_deref(), &self.commands).is_some()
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
    fn is_exact(&self) -> bool {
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

    /// The write for its deciding owner, after this read at the cluster's time `now`. `anonymous`
    /// identifies it if its client did not.
    pub(super) fn to_decide(
        &self,
        anonymous: RequestId,
        read: Option<&State>,
        now: u64,
    ) -> DecideRequest {
        let seen = match (self.kind, &self.clock, read) {
            (_, Some(clock), _) => clock.clone(),
            (WriteKind::Delete, None, Some(read)) => Clock::from(read.context.clone()),
            (WriteKind::Put, None, Some(read)) => Clock::of(read),
            (WriteKind::Create, None, Some(read)) => Clock::from(read.expired(now)),
            (WriteKind::Change, None, _) | (_, None, None) => Clock::default(),
        };
        DecideRequest {
            kind: self.kind,
            seen,
            exact: self.is_exact(),
            terms: Terms {
                condition: self.condition.clone(),
                commands: self.commands.clone(),
                change: self.change.clone().map(|mut change| {
                    change.renews |= self.ttl_ms.is_some();
                    change
                }),
                ..Terms::default()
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
