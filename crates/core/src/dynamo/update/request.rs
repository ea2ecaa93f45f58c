//! A client's write as its deciding owner gets it. Both protocols translate into a [`WriteOp`].

use bytes::Bytes;

use crate::dynamo::command::KeyCommand;
use crate::dynamo::record::{
    Body, Condition, Edit, LONG_REQUEST_STEPS, ONLY_EXPIRED, OtherValues, State, ValueChange,
};
use crate::dynamo::version::{Clock, Context, Reason, RequestId};

/// What a write does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WriteOp {
    /// Stores a value, and is refused if the key has one.
    Create(Body),
    /// Replaces what its clock has seen, and becomes a sibling of the rest.
    Put(Body),
    /// Replaces what its clock has seen by a tombstone.
    Delete,
    /// Edits a counter, a set or a map, or renews the key. It is applied whole, or not at all.
    Change(Box<ValueChange>),
    /// Runs commands in order. Each becomes a put, a delete or a change, and may be refused alone.
    Commands(Vec<KeyCommand>),
}

/// A [`WriteOp`] as requests, logs and metrics name it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WriteKind {
    Create,
    Put,
    Delete,
    /// A change, or commands.
    Change,
}

/// A client's write on its way to the deciding owner.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DecideRequest {
    pub op: WriteOp,
    /// Every write its client has seen: the clock it sent, or what the read before it saw.
    pub seen: Clock,
    /// Whether to refuse it if there are values beside those that it replaces.
    pub exact: bool,
    /// What the record must hold, and what else the write replaces.
    pub terms: WriteConditions,
    /// The request that asks for it.
    pub request: RequestId,
    /// The reason to remember the request after its value is replaced, if any.
    pub remember: Option<Reason>,
    pub read: PriorRead,
    /// Whether the reply may hold only an excerpt of a large record.
    pub takes_excerpt: bool,
}

/// What a coordinator has learned from other owners, so that a stale one decides as a quorum would.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PriorRead {
    /// Nothing: the client's clock says what the write replaces.
    Skipped,
    /// The writes that R − 1 other owners know. The deciding owner completes the quorum if it knows them too.
    Compared(Context),
    /// The result of a quorum read. A whole state is merged first.
    Merged(Box<State>),
}

/// The part of a write that depends on the record at the moment of its decision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteConditions {
    /// The precondition.
    pub condition: Condition,
    /// For a write without a clock: it replaces every value if it is decided by this moment of the
    /// cluster's time. A later attempt replaces only what its coordinator had read, since its
    /// client may have got an answer meanwhile.
    pub replaces_until: Option<u64>,
    /// For a change: the moment of the cluster's time at which its coordinator stops waiting.
    pub deadline: Option<u64>,
    /// For a relative lifetime: the cluster's time from which the coordinator has counted it.
    pub counted_from: Option<u64>,
    /// For the removal of expired values: the moment up to which they go. It never leaves its node.
    pub expired_by: Option<u64>,
    /// Set for the removal of a whole key in a batch: the timestamp of the tombstone, or 0. This field
    /// is never sent to another node.
    pub removal_stamp: Option<u64>,
    /// Whether the wider limits of an import apply.
    pub restores: bool,
    /// Whether the coordinator needs a [`Claim`](super::Claim), since the owners must confirm the write.
    pub is_exclusive: bool,
}

impl WriteOp {
    /// The create or the put of a value, or else a delete.
    pub fn whole(kind: WriteKind, body: Body) -> Self {
        match kind {
            WriteKind::Create => Self::Create(body),
            WriteKind::Put => Self::Put(body),
            WriteKind::Delete | WriteKind::Change => Self::Delete,
        }
    }

    pub fn kind(&self) -> WriteKind {
        match self {
            Self::Create(_) => WriteKind::Create,
            Self::Put(_) => WriteKind::Put,
            Self::Delete => WriteKind::Delete,
            Self::Change(_) | Self::Commands(_) => WriteKind::Change,
        }
    }

    /// Whether it may be sent to an owner, or to the next one, after an attempt that may have been
    /// applied. Two attempts of a change would both count.
    pub fn may_be_repeated(&self) -> bool {
        self.kind() != WriteKind::Change
    }

    /// The whole value that it stores; a tombstone if there is none.
    pub fn body(&self) -> &Body {
        match self {
            Self::Create(body) | Self::Put(body) => body,
            Self::Delete | Self::Change(_) | Self::Commands(_) => &Body::Tombstone,
        }
    }

    pub fn change(&self) -> Option<&ValueChange> {
        if let Self::Change(change) = self {
            return Some(change);
        }
        None
    }

    pub fn commands(&self) -> &[KeyCommand] {
        if let Self::Commands(commands) = self {
            return commands;
        }
        &[]
    }

    /// The members or fields that it names; `None` if it surely reads or replaces all.
    pub fn names(&self) -> Option<Vec<&Bytes>> {
        match self {
            Self::Change(change) if change.others != OtherValues::Go => {
                Some(change.names().collect())
            }
            Self::Commands(commands) if commands.contains(&KeyCommand::Read) => None,
            Self::Commands(commands) => Some(
                commands
                    .iter()
                    .filter_map(|one| one.entries(0))
                    .flatten()
                    .collect(),
            ),
            Self::Create(_) | Self::Put(_) | Self::Delete | Self::Change(_) => None,
        }
    }

    /// Whether it has so many commands or entries that other keys should not wait for them.
    pub fn is_long(&self) -> bool {
        let steps = |command: &KeyCommand| {
            if let KeyCommand::Edit(edit) | KeyCommand::EditIfNew(edit) = command {
                edit.steps.len()
            } else if let KeyCommand::Score(change) = command {
                change.members.len()
            } else if let KeyCommand::Restore(content) | KeyCommand::RestoreIfAbsent(content) =
                command
            {
                content.count().max(1)
            } else if let KeyCommand::Pop(most, _) | KeyCommand::PopRanks(most, _) = command {
                (*most).clamp(1, LONG_REQUEST_STEPS + 1)
            } else if let KeyCommand::List(command) = command {
                command.steps().clamp(1, LONG_REQUEST_STEPS + 1)
            } else {
                1
            }
        };
        let edited = self.change().map_or(0, |change| change.names().count());
        edited + self.commands().iter().map(steps).sum::<usize>() > LONG_REQUEST_STEPS
    }

    /// Whether it may add to its key, and not only read it or remove from it.
    pub fn may_grow(&self) -> bool {
        match self {
            Self::Create(_) | Self::Put(_) => true,
            Self::Delete => false,
            Self::Change(change) => change.edit.as_ref().is_some_and(|it| !it.only_removes()),
            Self::Commands(commands) => commands.iter().any(KeyCommand::may_grow),
        }
    }

    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        match self {
            Self::Create(_) | Self::Put(_) | Self::Delete => self.body().length(),
            Self::Change(change) => change.edit.as_ref().map_or(0, Edit::size),
            Self::Commands(commands) => commands.iter().map(KeyCommand::size).sum(),
        }
    }
}

impl PriorRead {
    /// The state that a quorum read has found.
    pub fn state(&self) -> Option<&State> {
        if let Self::Merged(state) = self {
            return Some(state);
        }
        None
    }

    /// The writes that it has found.
    pub fn context(&self) -> Option<&Context> {
        match self {
            Self::Skipped => None,
            Self::Compared(context) => Some(context),
            Self::Merged(state) => Some(&state.context),
        }
    }

    /// Whether the deciding owner is one of the read's quorum.
    pub fn counts_decider(&self) -> bool {
        matches!(self, Self::Compared(_))
    }

    /// Whether it has only named the writes that it has found, and has not brought them.
    fn is_summary(&self) -> bool {
        self.counts_decider() || self.state().is_some_and(State::is_excerpt)
    }
}

impl DecideRequest {
    /// A write with no terms and no read before it.
    pub fn new(op: WriteOp, seen: Clock, request: RequestId) -> Self {
        Self {
            op,
            seen,
            exact: false,
            terms: WriteConditions::default(),
            request,
            remember: None,
            read: PriorRead::Skipped,
            takes_excerpt: false,
        }
    }

    /// Whether it is [long](WriteOp::is_long), or brings a state with as many entries.
    pub fn is_long(&self) -> bool {
        let mut states = self.read.state().into_iter();
        self.op.is_long() || states.any(|it| it.entries.items.len() > LONG_REQUEST_STEPS)
    }

    /// The names to decide it on, if it needs no more of a large record.
    pub fn names(&self) -> Option<Vec<&Bytes>> {
        let needs_no_merge = self.takes_excerpt && self.read.is_summary();
        needs_no_merge.then(|| self.op.names())?
    }

    /// Whether it removes all entries that it does not name or none of them, and needs no state merged.
    pub fn treats_entries_alike(&self, record: &State, now: u64) -> bool {
        let seen = &self.seen.seen;
        let replaces_all = self.replaces_unread() || self.terms.replaces_all(now);
        self.terms.condition == Condition::Any
            && self.read.state().is_none_or(State::is_excerpt)
            && (replaces_all || seen.is_empty() || seen.covers_all(&record.context))
    }

    /// Whether an owner with this context must refuse it at `now`, until a quorum read brings the
    /// record. The owner is stale, or it is too late to replace values that no read has seen.
    pub fn needs_whole_read(&self, record: &Context, now: u64) -> bool {
        let is_stale = !self.read.context().is_none_or(|it| record.covers_all(it));
        let is_late = self.replaces_unread() && !self.terms.replaces_all(now);
        self.read.is_summary() && is_stale || is_late
    }

    /// Whether it replaces every value, although its coordinator has read none of them.
    pub fn replaces_unread(&self) -> bool {
        self.read.counts_decider() && self.op.kind() != WriteKind::Change
    }
}

impl WriteConditions {
    /// Whether a change must be refused at `now`, which is 0 if the time is unknown. Its client has
    /// had an answer, and may since have written what the change would remove.
    pub fn is_too_late(&self, now: u64) -> bool {
        self.deadline.is_some_and(|deadline| now > deadline)
    }

    /// Whether a write without a clock is decided in time to replace every value.
    pub(super) fn replaces_all(&self, now: u64) -> bool {
        let is_in_time = |until: u64| (1..=until).contains(&now);
        self.replaces_until.is_some_and(is_in_time)
    }

    /// An expiry of the write, counted from its decision at `now`. Only a write that cannot be decided
    /// after its answer is counted anew, or a late attempt would outlive what its client was told.
    pub(super) fn expiry_at(&self, now: u64, expiry: Option<u64>) -> Option<u64> {
        let is_timely = now > 0 && (self.deadline.is_some() || self.replaces_all(now));
        match self.counted_from.filter(|_| is_timely) {
            Some(from) => expiry.map(|expiry| now.saturating_add(expiry.saturating_sub(from))),
            None => expiry,
        }
    }
}

impl State {
    /// The write that removes exactly the values that have expired at `now`, if any have. It is a put
    /// of a tombstone, because a delete would answer that it has found nothing.
    pub fn removal_of_expired(&self, now: u64, id: u128) -> Option<DecideRequest> {
        self.expiry_times().find(|expiry| *expiry <= now)?;
        let over = self.expired(now);
        let is_all = over == self.context && self.entries.is_empty();
        let fingerprint = if is_all { ONLY_EXPIRED } else { 0 };
        let (op, request) = (WriteOp::Put(Body::Tombstone), RequestId { id, fingerprint });
        let mut write = DecideRequest::new(op, over.into(), request);
        write.terms.expired_by = Some(now);
        Some(write)
    }

    /// A delete of all writes that this state knows. The tombstone hides concurrent values that were written before
    /// `stamp`, just as the deleted value hid them.
    pub fn removal_of_all(&self, stamp: u64, id: u128) -> DecideRequest {
        let request = RequestId { id, fingerprint: 0 };
        let mut write = DecideRequest::new(WriteOp::Delete, self.context.clone().into(), request);
        write.terms.removal_stamp = Some(stamp);
        write
    }
}
