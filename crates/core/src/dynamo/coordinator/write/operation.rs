//! A client's write, and what follows from it alone: whether it reads first, which owner decides it,
//! and what that owner is asked.

use crate::dynamo::command::KeyCommand;
use crate::dynamo::coordinator::Failure;
use crate::dynamo::coordinator::WriteAnswer;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Acks;
use crate::dynamo::record::Condition;
use crate::dynamo::record::{Body, State, tag_of};
use crate::dynamo::ring::Ring;
use crate::dynamo::update::AppliedWrite;
use crate::dynamo::update::{
    DecideRequest, PriorRead, RefusalKind, WriteKind, WriteOp, WriteRefusal,
};
use crate::dynamo::version::{Clock, Reason, RequestId};

/// The lifetime of a change that makes its key permanent.
pub const FOREVER: u64 = u64::MAX;

/// One operation on one key.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct WriteOperation {
    pub key: Key,
    pub op: WriteOp,
    /// The client's clock. Without one, a put or a delete replaces every value.
    pub clock: Option<Clock>,
    /// The precondition.
    pub condition: Condition,
    /// The lifetime in milliseconds.
    pub ttl_ms: Option<u64>,
    /// Identifies the write if its client may send it again.
    pub request: Option<RequestId>,
    /// Whether such a repetition is recognised even after the value has been replaced.
    pub remember: bool,
    /// Whether the answer may hold only an excerpt of the record.
    pub accepts_excerpt: bool,
    /// Whether the write restores an exported record. Such a record may exceed the usual limits as a result of merges.
    pub restores: bool,
    /// Whether the write ignores expiry rules. The value then keeps the expiry that the write gives it, or has none.
    pub ignores_rules: bool,
    /// Whether the write may add to its key even when space has run out. A full disk accepts it within
    /// a small allowance.
    ///
    /// For example, the write to the target of a `RENAME` has this flag, since the source is deleted next.
    pub has_allowance: bool,
    /// Whether its condition only spares the values that the deciding owner knows, as in an import. A racing write then
    /// becomes a sibling, and both succeed.
    pub may_race: bool,
}

impl WriteOperation {
    /// A write without clock, condition, lifetime or id. Commands return results, and so are brief.
    pub fn new(key: Key, op: WriteOp) -> Self {
        Self {
            accepts_excerpt: matches!(op, WriteOp::Commands(_)),
            key,
            op,
            clock: None,
            condition: Condition::Any,
            ttl_ms: None,
            request: None,
            remember: true,
            restores: false,
            ignores_rules: false,
            has_allowance: false,
            may_race: false,
        }
    }

    /// Turns a clock that was read from a counter, a set or a map into its condition.
    #[must_use]
    pub fn with_clock_as_condition(mut self) -> Self {
        if let Some(tag) = self.clock.as_ref().and_then(|clock| clock.tag) {
            (self.clock, self.condition) = (None, self.condition.and_exactly(tag));
        }
        self
    }

    /// When the value expires if it is written at `now`, by its own wish and the ring's rule.
    pub(super) fn expiry(&self, ring: &Ring, now: u64) -> Option<u64> {
        let given = match &self.op {
            WriteOp::Create(body) | WriteOp::Put(body) => body.expires(),
            WriteOp::Change(change) => change.expires,
            WriteOp::Delete | WriteOp::Commands(_) => return None,
        };
        let wanted = self.ttl_ms.map(|ttl| now.saturating_add(ttl));
        self.under_rule(ring, now, wanted.or(given))
    }

    fn under_rule(&self, ring: &Ring, now: u64, wanted: Option<u64>) -> Option<u64> {
        let expiry = if self.ignores_rules {
            wanted
        } else {
            ring.expiry_of(self.key.as_bytes(), now, wanted)
        };
        expiry.filter(|expiry| *expiry < u64::MAX)
    }

    /// Whether it is decided by a time.
    pub(super) fn needs_time(&self, ring: &Ring) -> bool {
        self.expiry(ring, 0).is_some()
    }

    /// Turns the lifetime into a moment. Returns `now` if the deciding owner may count it anew.
    pub(super) fn fix_expiry(&mut self, ring: &Ring, now: u64) -> Option<u64> {
        let expires = self.expiry(ring, now);
        let latest = (self.op.change()).and_then(|_| self.under_rule(ring, now, Some(u64::MAX)));
        let given = match &mut self.op {
            WriteOp::Create(body) | WriteOp::Put(body) => {
                std::mem::replace(body, body.until(expires)).expires()
            }
            WriteOp::Change(change) => {
                change.latest = latest;
                std::mem::replace(&mut change.expires, expires)
            }
            WriteOp::Commands(commands) => {
                for command in commands {
                    command.count_from(now);
                }
                None
            }
            WriteOp::Delete => None,
        };
        given.is_none().then_some(now)
    }

    /// Whether it deletes whatever its key holds at `now`. Fallbacks alone cannot do that.
    pub(super) fn deletes_all(&self, now: u64) -> bool {
        let mut commands = self.op.commands().iter();
        let deletes = self.op == WriteOp::Delete && self.clock.is_none();
        deletes || commands.any(|command| command.deletes(now))
    }

    /// Whether it can be decided on an excerpt of a large record. A tag stands for all entries.
    pub(super) fn takes_excerpt(&self) -> bool {
        self.accepts_excerpt && self.condition == Condition::Any
    }

    pub(super) fn is_remembered(&self) -> bool {
        self.request.is_some() && self.remember
    }

    /// Only a put with a clock and no condition needs no quorum read. One that may be a repetition
    /// needs it to find the earlier attempt.
    pub(super) fn reads_first(&self) -> bool {
        self.op.kind() != WriteKind::Put || self.depends_on_record() || self.request.is_some()
    }

    /// Whether a comparison of contexts can stand for that read. A create or a condition is often
    /// refused, and a read answers that at once.
    pub(super) fn may_compare(&self) -> bool {
        self.clock.is_none() && !self.is_conditional()
    }

    fn is_conditional(&self) -> bool {
        self.condition != Condition::Any || self.op.kind() == WriteKind::Create
    }

    /// Whether a majority of the owners must [confirm](crate::dynamo::update::confirm) it.
    pub(super) fn is_exclusive(&self) -> bool {
        // A change that only needs the key to exist merges with all others, so a session stays writable in a cut.
        let merges = self.condition == Condition::SomeValue && self.op.kind() == WriteKind::Change;
        self.is_conditional() && !merges && !self.may_race
    }

    /// Whether only owners count for it in every mode. A plain create may count fallbacks, since it must stay writable.
    pub(super) fn needs_owners(&self) -> bool {
        self.is_exclusive() && self.condition != Condition::Any
    }

    /// Whether its answer would say that the key has no value, if it found none. A write that adds something does not.
    pub(super) fn reports_absence(&self) -> bool {
        let may_read = |it: &KeyCommand| it.is_read() || matches!(it, KeyCommand::Lua(_));
        let reads_first = self.op.commands().first().is_some_and(may_read);
        let is_change = self.op.kind() == WriteKind::Change;
        is_change && (reads_first || !self.op.may_grow())
            || !self.condition.holds(&State::default())
    }

    /// Whether its answer would be wrong if it took its key for absent.
    pub(super) fn depends_on_value(&self) -> bool {
        self.op.kind() == WriteKind::Change || self.is_conditional()
    }

    fn depends_on_record(&self) -> bool {
        self.clock.is_none() || self.is_conditional()
    }

    /// Whether the key's first reachable owner must decide it (P14). Any owner may decide a write
    /// whose clock says what it replaces. So may it a put that requires an absent value, as an
    /// import sends it: unlike a create, that accepts a conflict.
    pub(super) fn is_ordered(&self) -> bool {
        let accepts_conflict =
            self.op.kind() == WriteKind::Put && self.condition == Condition::NoValue;
        self.depends_on_record() && !accepts_conflict
    }

    /// Whether it replaces whatever its deciding owner holds.
    pub(super) fn replaces_all(&self) -> bool {
        self.is_ordered()
            && self.clock.is_none()
            && matches!(self.op, WriteOp::Put(_) | WriteOp::Delete)
    }

    /// The write for its deciding owner, after this read at the cluster's time `now`. `anonymous`
    /// identifies it if its client did not.
    pub(super) fn to_decide(
        &self,
        anonymous: RequestId,
        read: PriorRead,
        now: u64,
    ) -> DecideRequest {
        let seen = match (&self.clock, self.op.kind(), read.state()) {
            (Some(clock), ..) => clock.clone(),
            (None, WriteKind::Change, _) => Clock::default(),
            (None, WriteKind::Put, Some(read)) => Clock::of(read),
            (None, WriteKind::Create, Some(read)) => read.expired(now).into(),
            (None, ..) => read.context().cloned().unwrap_or_default().into(),
        };
        let mut op = self.op.clone();
        if let WriteOp::Change(change) = &mut op {
            change.renews |= self.ttl_ms.is_some();
        }
        let mut write = DecideRequest::new(op, seen, self.request.unwrap_or(anonymous));
        // Such a condition names the values that a whole value or a delete must replace.
        write.exact = matches!(self.condition, Condition::Exactly(_)) && self.op.change().is_none();
        write.terms.condition = self.condition.clone();
        write.terms.restores = self.restores;
        write.remember = self.is_remembered().then_some(Reason::Keyed);
        (write.read, write.takes_excerpt) = (read, self.takes_excerpt());
        write
    }

    /// The answer to a write that these replicas hold.
    pub(in crate::dynamo) fn answer(
        &self,
        applied: AppliedWrite,
        anonymous: RequestId,
        acks: Acks,
    ) -> WriteAnswer {
        let is_only_value = applied.siblings == 1 && *self.op.body() != Body::Tombstone;
        WriteAnswer {
            clock: applied.answer,
            siblings: applied.siblings,
            wraps: applied.wraps,
            tag: is_only_value.then(|| tag_of([self.request.unwrap_or(anonymous)])),
            state: applied.state,
            returned: applied.returned,
            acks,
        }
    }

    /// The answer to a refusal. It shows the judged state as a reader sees it at `now`.
    pub fn refusal(&self, mut refusal: WriteRefusal, acks: Acks, now: u64) -> Failure {
        let is_create = self.op.kind() == WriteKind::Create && self.condition == Condition::Any;
        if refusal.kind == RefusalKind::ConditionFailed && is_create {
            refusal.kind = RefusalKind::AlreadyExists;
        }
        Failure::Refused(refusal.shown_at(now), acks)
    }
}
