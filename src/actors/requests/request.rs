//! Client requests and their answers: the contract between `http` and the coordinators.

use std::borrow::Cow;
use std::sync::Arc;

use actix::Message;
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::dynamo::key::Key;
use crate::dynamo::listing::{KeyRange, Page};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Shortfall};
use crate::dynamo::ring::Ring;
use crate::dynamo::version::{Body, Clock, Condition, RequestId, State, WriteKind};
use crate::metrics::operations::Outcome;
use crate::wire::trace::TraceId;

/// The options of one request.
#[derive(Debug, Clone)]
pub struct Options {
    /// Replaces R or W for this request; clamped to the number of owners.
    pub quorum: Option<usize>,
    /// Owners only, and fresh reads.
    pub strict: bool,
    /// Follows the request through every node and log line.
    pub trace: TraceId,
    /// The authenticated user, if any.
    pub user: Option<Arc<str>>,
}

/// A client's read.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<ReadAnswer, Failure>")]
pub struct Read {
    /// The key.
    pub key: Key,
    /// The request's options.
    pub options: Options,
}

/// A client's create, put or delete.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<WriteAnswer, Failure>")]
pub struct Write {
    /// The key.
    pub key: Key,
    /// The kind of write.
    pub kind: WriteKind,
    /// The client's clock. Without one, a put or a delete replaces what a quorum read sees.
    pub clock: Option<Clock>,
    /// The precondition.
    pub condition: Condition,
    /// The raw JSON value; a tombstone exactly for a delete.
    pub body: Body,
    /// The value's lifetime in seconds, from the moment at which the write is coordinated.
    pub ttl: Option<u64>,
    /// From the `Idempotency-Key`, if it has one.
    pub request: Option<RequestId>,
    /// Whether a retry of that request is still recognised after its value has been replaced.
    pub remember: bool,
    /// The request's options.
    pub options: Options,
}

/// A read that met its quorum. A state without live values is a 404, with its clock.
#[derive(Debug, Clone)]
pub struct ReadAnswer {
    /// The merged state of the replies.
    pub state: State,
    /// The replicas that answered.
    pub acks: Acks,
}

impl Write {
    /// When the value expires if it is written at `now`, by its own wish and the ring's rule.
    #[must_use]
    pub fn expiry(&self, ring: &Ring, now: u64) -> Option<u64> {
        self.body.value()?;
        let wanted = self.ttl.map(|ttl| now + ttl * 1000).or(self.body.expires());
        ring.expiry_of(self.key.as_bytes(), now, wanted)
    }
}

impl ReadAnswer {
    /// Hides the expired values.
    #[must_use]
    pub fn without_expired(mut self, now: u64) -> Self {
        if let Cow::Owned(shown) = self.state.at(now) {
            self.state = shown;
        }
        self
    }
}

/// A write that met its quorum.
#[derive(Debug, Clone)]
pub struct WriteAnswer {
    /// Covers the client's clock and this write.
    pub clock: Clock,
    /// Live values a read would now show, as far as the minter knows.
    pub siblings: usize,
    /// Whether the new value is the list of the previous values.
    pub wraps: bool,
    /// The [`State::tag`] of the new value, if it is the only one.
    pub tag: Option<u64>,
    /// The replicas that acknowledged.
    pub acks: Acks,
}

/// A client's request for a page of keys.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<ListAnswer, Failure>")]
pub struct List {
    /// Which keys.
    pub range: KeyRange,
    /// The prefixes that the client may read: sorted, and not overlapping.
    pub within: Vec<Bytes>,
    /// The most keys and prefixes on a page.
    pub limit: usize,
    /// Whether the values are wanted too.
    pub with_values: bool,
    /// Whether [`Page::estimate`] is wanted.
    pub with_estimate: bool,
    /// A page shows each key as a read with these options would.
    pub options: Options,
}

/// A page that met its quorum.
pub type ListAnswer = Page<Listed>;

/// A key that has a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The key.
    pub key: Key,
    /// How many values it has.
    pub siblings: usize,
    /// Bytes of these values.
    pub bytes: u64,
    /// The expiry time of each value; empty if none expires.
    pub expiries: Vec<Option<u64>>,
    /// The values themselves, if they are wanted.
    pub state: Option<State>,
}

/// Takes a coordinator's one answer, on the coordinator's thread.
pub struct AnswerTo<T>(Box<dyn FnOnce(Result<T, Failure>)>);

impl<T> AnswerTo<T> {
    pub(super) fn new(take: impl FnOnce(Result<T, Failure>) + 'static) -> Self {
        Self(Box::new(take))
    }

    pub(super) fn send(self, answer: Result<T, Failure>) {
        self.0(answer);
    }
}

impl<T: 'static> From<oneshot::Sender<Result<T, Failure>>> for AnswerTo<T> {
    fn from(sender: oneshot::Sender<Result<T, Failure>>) -> Self {
        Self::new(|answer| drop(sender.send(answer)))
    }
}

/// Whether a failed write may become visible later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// It never will.
    No,
    /// It may, at most once and never in part.
    Unknown,
}

/// Why a request failed.
#[derive(Debug, Clone)]
pub enum Failure {
    /// A create found a live value: the state a read would show.
    AlreadyExists(State, Acks),
    /// The precondition does not hold; the state a read would show.
    ConditionFailed(State, Acks),
    /// A delete found no value; the record's clock.
    NotFound(Clock, Acks),
    /// The siblings would be too many, or too long together: the state to merge.
    TooManySiblings(State, Acks),
    /// The `Idempotency-Key` was used for a different request.
    RequestReused,
    /// Too few replicas agreed.
    QuorumNotMet(Shortfall, Applied),
    /// The deadline passed.
    DeadlineExceeded(Applied),
    /// This node has as many requests in flight as it allows; nothing was sent.
    Overloaded,
    /// This node is not, or no longer, a serving member of a ring.
    NotServing,
    /// The request depends on an expiry, and this node does not know the cluster's time.
    TimeUnknown,
    /// The disks of too many owners are full.
    StorageFull(Applied),
    /// This member's version lacks a capability that the request needs.
    MemberTooOld(NodeId),
}

impl Failure {
    /// Removes the values, for a client that may not read them. The clock stays, so that it can
    /// overwrite them.
    #[must_use]
    pub fn without_values(self) -> Self {
        let mut failure = self;
        if let Self::AlreadyExists(state, _)
        | Self::ConditionFailed(state, _)
        | Self::TooManySiblings(state, _) = &mut failure
        {
            state.siblings.clear();
        }
        failure
    }

    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::AlreadyExists(..) => "already_exists",
            Self::ConditionFailed(..) => "condition_failed",
            Self::NotFound(..) => "not_found",
            Self::TooManySiblings(..) => "too_many_siblings",
            Self::RequestReused => "idempotency_key_reused",
            Self::QuorumNotMet(..) => "quorum_not_met",
            Self::DeadlineExceeded(_) => "deadline_exceeded",
            Self::Overloaded => "overloaded",
            Self::NotServing | Self::TimeUnknown => "not_ready",
            Self::StorageFull(_) => "storage_full",
            Self::MemberTooOld(_) => "member_too_old",
        }
    }

    /// The outcome for the metrics.
    #[must_use]
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::AlreadyExists(..) => Outcome::AlreadyExists,
            Self::ConditionFailed(..) => Outcome::ConditionFailed,
            Self::NotFound(..) => Outcome::NotFound,
            Self::TooManySiblings(..) => Outcome::TooManySiblings,
            Self::RequestReused => Outcome::RequestReused,
            Self::QuorumNotMet(..) => Outcome::QuorumNotMet,
            Self::DeadlineExceeded(_) => Outcome::DeadlineExceeded,
            Self::Overloaded => Outcome::Overloaded,
            Self::NotServing | Self::TimeUnknown => Outcome::NotServing,
            Self::StorageFull(_) => Outcome::StorageFull,
            Self::MemberTooOld(_) => Outcome::MemberTooOld,
        }
    }

    /// Whether the request may still become visible.
    #[must_use]
    pub fn applied(&self) -> Applied {
        match self {
            Self::QuorumNotMet(_, applied)
            | Self::DeadlineExceeded(applied)
            | Self::StorageFull(applied) => *applied,
            Self::AlreadyExists(..)
            | Self::ConditionFailed(..)
            | Self::NotFound(..)
            | Self::TooManySiblings(..)
            | Self::RequestReused
            | Self::Overloaded
            | Self::NotServing
            | Self::TimeUnknown
            | Self::MemberTooOld(_) => Applied::No,
        }
    }
}
