//! A client's request on its way to the key's home in another site, and the answer on its way back.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::peer::{Action, Batch, Op, decode_clock, encode_clock};
use super::state::{decode_state_or_excerpt, encode_state};
use super::trace::TraceId;
use crate::dynamo::command::Returned;
use crate::dynamo::coordinator::{Applied, Failure, ReadAnswer, WriteAnswer, WriteOperation};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Shortfall};
use crate::dynamo::record::{Unfit, ValueType, Wanted};
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::sites::SiteRefusal;
use crate::dynamo::update::{DecideRequest, RefusalKind, WriteRefusal};
use crate::dynamo::version::{Clock, Reason};

/// The answer of the home could not be read.
const GARBLED: Failure = Failure::DeadlineExceeded(Applied::Unknown);

/// A read or a write.
#[derive(Debug, Clone)]
pub enum HomeRequest {
    Read(Key, Wanted),
    Write(Box<WriteOperation>),
}

/// A [`HomeRequest`] with its options.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub struct HomeCall {
    /// A batch of one operation, as between nodes. The next fields hold what that lacks.
    operation: Bytes,
    has_clock: bool,
    tag: Option<u64>,
    has_id: bool,
    ttl_ms: Option<u64>,
    /// Whether the write ignores expiry rules.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    ignores_rules: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_race: bool,
    pub quorum: Option<usize>,
    pub is_strict: bool,
    /// How many sites must hold a write.
    pub sites: usize,
}

/// The outcome of a [`HomeCall`]. States and clocks are encoded.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HomeAnswer {
    Read(Bytes, Acks),
    Written {
        clock: (Bytes, Option<u64>),
        siblings: usize,
        wraps: bool,
        tag: Option<u64>,
        state: Bytes,
        returned: Vec<Returned>,
        acks: Acks,
    },
    AlreadyExists(Bytes, Acks),
    ConditionFailed(Bytes, Acks),
    NotFound((Bytes, Option<u64>), Acks),
    TooManySiblings(Bytes, Acks),
    Unfit(Unfit, Acks),
    RequestReused,
    QuorumNotMet(Shortfall, Applied),
    DeadlineExceeded(Applied),
    Overloaded,
    NotServing,
    StorageFull(Applied),
    MemberTooOld(NodeId),
    Site(SiteRefusal),
    SitesLate,
    /// Only a site that knows strong keys gets this, since their rule is in the list.
    NoMajority(Shortfall, Applied, Vec<NodeId>),
    /// Only a shared key on the shard can be huge.
    Huge(ValueType),
}

impl HomeCall {
    /// The call for a request, with default options.
    pub fn new(request: HomeRequest, trace: TraceId) -> Self {
        let mut call = Self::default();
        let (key, action) = match request {
            HomeRequest::Read(key, wanted) => (key, Action::Read(wanted)),
            HomeRequest::Write(it) => {
                (call.has_clock, call.has_id) = (it.clock.is_some(), it.request.is_some());
                let clock = it.clock.unwrap_or_default();
                (call.tag, call.ttl_ms) = (clock.tag, it.ttl_ms);
                (call.ignores_rules, call.may_race) = (it.ignores_rules, it.may_race);
                let mut write = DecideRequest::new(it.op, clock, it.request.unwrap_or_default());
                (write.terms.condition, write.takes_excerpt) = (it.condition, it.accepts_excerpt);
                write.terms.restores = it.restores;
                write.remember = it.remember.then_some(Reason::Keyed);
                (it.key, Action::Decide(write.into()))
            }
        };
        let op = Op {
            key,
            set: OwnerSet::Current,
            left: Duration::ZERO,
            trace: Some(trace),
            room: None,
            has_allowance: false,
            claimant: None,
            action,
        };
        let batch = Batch {
            epoch: 0,
            ops: vec![op],
            confirmed: Vec::new(),
            ahead: false,
        };
        call.operation = batch.encode().into();
        call
    }

    /// The request; `None` if the call is malformed.
    pub fn request(&self) -> Option<(HomeRequest, TraceId)> {
        let Op {
            key, action, trace, ..
        } = Batch::decode(&self.operation).ok()?.ops.pop()?;
        let write = match action {
            Action::Read(wanted) => return Some((HomeRequest::Read(key, wanted), trace?)),
            Action::Write(_) | Action::Refused => return None,
            Action::Decide(write) => Arc::unwrap_or_clone(write),
        };
        let clock = Clock {
            tag: self.tag,
            ..write.seen
        };
        let operation = WriteOperation {
            key,
            op: write.op,
            clock: self.has_clock.then_some(clock),
            condition: write.terms.condition,
            ttl_ms: self.ttl_ms,
            request: self.has_id.then_some(write.request),
            remember: write.remember.is_some(),
            accepts_excerpt: write.takes_excerpt,
            restores: write.terms.restores,
            ignores_rules: self.ignores_rules,
            has_allowance: false,
            may_race: self.may_race,
        };
        Some((HomeRequest::Write(operation.into()), trace?))
    }
}

impl From<ReadAnswer> for HomeAnswer {
    fn from(found: ReadAnswer) -> Self {
        Self::Read(encode_state(&found.state), found.acks)
    }
}

impl From<WriteAnswer> for HomeAnswer {
    fn from(it: WriteAnswer) -> Self {
        Self::Written {
            clock: (encode_clock(&it.clock), it.clock.tag),
            siblings: it.siblings,
            wraps: it.wraps,
            tag: it.tag,
            state: it.state,
            returned: it.returned,
            acks: it.acks,
        }
    }
}

impl From<Failure> for HomeAnswer {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Refused(WriteRefusal { kind, state }, acks) => match kind {
                RefusalKind::AlreadyExists => Self::AlreadyExists(encode_state(&state), acks),
                RefusalKind::ConditionFailed => Self::ConditionFailed(encode_state(&state), acks),
                RefusalKind::NotFound(clock) => {
                    Self::NotFound((encode_clock(&clock), clock.tag), acks)
                }
                RefusalKind::TooManySiblings => Self::TooManySiblings(encode_state(&state), acks),
                RefusalKind::Unfit(why) => Self::Unfit(why, acks),
                RefusalKind::RequestReused => Self::RequestReused,
            },
            Failure::QuorumNotMet(shortfall, applied, _) => Self::QuorumNotMet(shortfall, applied),
            Failure::NoMajority(shortfall, applied, silent) => {
                Self::NoMajority(shortfall, applied, silent)
            }
            Failure::DeadlineExceeded(applied) => Self::DeadlineExceeded(applied),
            Failure::Overloaded => Self::Overloaded,
            Failure::Huge(of) => Self::Huge(of),
            Failure::NotServing
            | Failure::TimeUnknown
            | Failure::NotStrong
            | Failure::Moved
            | Failure::OnShard(_) => Self::NotServing,
            Failure::StorageFull(applied) => Self::StorageFull(applied),
            Failure::CacheFull(_) => Self::StorageFull(Applied::No),
            Failure::AwaitsLevel(member) => Self::MemberTooOld(member),
            Failure::Site(why) => Self::Site(why),
            Failure::SitesLate => Self::SitesLate,
            Failure::Contested(shortfall) => Self::QuorumNotMet(shortfall, Applied::Unknown),
        }
    }
}

impl HomeAnswer {
    /// The outcome of a read.
    pub fn of_read(self) -> Result<ReadAnswer, Failure> {
        let Self::Read(state, acks) = self else {
            return Err(self.failure().unwrap_or(GARBLED));
        };
        Ok(ReadAnswer::of(
            decode_state_or_excerpt(&state).or(Err(GARBLED))?,
            acks,
        ))
    }

    /// The outcome of a write.
    pub fn of_write(self) -> Result<WriteAnswer, Failure> {
        let Self::Written {
            clock,
            siblings,
            wraps,
            tag,
            state,
            returned,
            acks,
        } = self
        else {
            return Err(self.failure().unwrap_or(GARBLED));
        };
        let clock = tagged_clock(&clock).ok_or(GARBLED)?;
        Ok(WriteAnswer {
            clock,
            siblings,
            wraps,
            tag,
            state,
            returned,
            acks,
        })
    }

    fn failure(self) -> Option<Failure> {
        let bare = |kind: RefusalKind, acks| Failure::Refused(kind.into(), acks);
        let judged = |kind: RefusalKind, bytes, acks| {
            let state = decode_state_or_excerpt(&bytes).ok()?;
            Some(Failure::Refused(kind.of(state), acks))
        };
        Some(match self {
            Self::Read(..) | Self::Written { .. } => return None,
            Self::AlreadyExists(it, acks) => judged(RefusalKind::AlreadyExists, it, acks)?,
            Self::ConditionFailed(it, acks) => judged(RefusalKind::ConditionFailed, it, acks)?,
            Self::NotFound(clock, acks) => {
                bare(RefusalKind::NotFound(tagged_clock(&clock)?.into()), acks)
            }
            Self::TooManySiblings(it, acks) => judged(RefusalKind::TooManySiblings, it, acks)?,
            Self::Unfit(why, acks) => bare(RefusalKind::Unfit(why), acks),
            Self::RequestReused => bare(RefusalKind::RequestReused, Acks::default()),
            Self::QuorumNotMet(shortfall, applied) => Failure::short_of(shortfall, applied),
            Self::NoMajority(shortfall, applied, silent) => {
                Failure::NoMajority(shortfall, applied, silent)
            }
            Self::DeadlineExceeded(applied) => Failure::DeadlineExceeded(applied),
            Self::Overloaded => Failure::Overloaded,
            Self::NotServing => Failure::NotServing,
            Self::StorageFull(applied) => Failure::StorageFull(applied),
            Self::MemberTooOld(member) => Failure::AwaitsLevel(member),
            Self::Site(why) => Failure::Site(why),
            Self::SitesLate => Failure::SitesLate,
            Self::Huge(of) => Failure::Huge(of),
        })
    }
}

fn tagged_clock((bytes, tag): &(Bytes, Option<u64>)) -> Option<Clock> {
    Some(Clock {
        tag: *tag,
        ..decode_clock(bytes).ok()?
    })
}
