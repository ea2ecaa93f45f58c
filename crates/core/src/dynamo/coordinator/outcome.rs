//! How a request ends.

use std::borrow::Cow;

use bytes::Bytes;

use crate::dynamo::command::Returned;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Shortfall};
use crate::dynamo::record::{State, ValueType};
use crate::dynamo::shard_scope::ShardRefusal;
use crate::dynamo::sites::SiteRefusal;
use crate::dynamo::update::WriteRefusal;
use crate::dynamo::usage::CacheRefusal;
use crate::dynamo::version::Clock;

/// A read that met its quorum. A state without live values is a 404, with its clock.
#[derive(Debug, Clone)]
pub struct ReadAnswer {
    /// The merged state of the replies.
    pub state: State,
    /// The replicas that answered.
    pub acks: Acks,
    /// Whether the state is known to be at a quorum of owners. Only the read before a write says.
    pub is_settled: bool,
}

impl ReadAnswer {
    /// The answer to a client's read.
    pub fn of(state: State, acks: Acks) -> Self {
        Self {
            state,
            acks,
            is_settled: false,
        }
    }

    /// Fails if the answer has only the head of a huge key, in the place of what the read has asked for.
    pub fn complete(self) -> Result<Self, Failure> {
        self.state
            .withheld()
            .map_or(Ok(self), |of| Err(Failure::Huge(of)))
    }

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
#[derive(Debug, Clone, Default)]
pub struct WriteAnswer {
    /// Covers the client's clock and this write.
    pub clock: Clock,
    /// Live values a read would now show, as far as the deciding owner knows.
    pub siblings: usize,
    /// Whether the new value is the list of the previous values.
    pub wraps: bool,
    /// The [`State::tag`] of the new value, if it is the only one.
    pub tag: Option<u64>,
    /// The record after the write, encoded.
    pub state: Bytes,
    /// The results of its commands.
    pub returned: Vec<Returned>,
    /// The replicas that acknowledged.
    pub acks: Acks,
}

/// Whether a failed write may become visible later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Applied {
    /// It never will.
    No,
    /// It may, at most once and never in part.
    Unknown,
}

/// Why a request failed.
#[derive(Debug, Clone)]
pub enum Failure {
    /// The key does not allow the write. The refusal has the state that a read would show.
    Refused(WriteRefusal, Acks),
    /// Too few replicas responded. The owners that are known to have failed are named.
    QuorumNotMet(Shortfall, Applied, Vec<NodeId>),
    /// A create or a conditional write is stored, and has raced another write. Too few owners have confirmed it.
    Contested(Shortfall),
    /// The key is strong, and no majority of its owners has answered. The silent ones are named.
    NoMajority(Shortfall, Applied, Vec<NodeId>),
    /// The client has asked for a strong key, and this one is not.
    NotStrong,
    /// The key is a huge value of this type, and the request needs more of it than one may take.
    Huge(ValueType),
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
    /// The cache that the key belongs to refuses writes for now. The write was not sent to any replica.
    CacheFull(CacheRefusal),
    /// The cluster takes no writes until its feature level has risen, which waits for this member.
    AwaitsLevel(NodeId),
    /// The key is shared with other sites, and this one does not run the request.
    Site(SiteRefusal),
    /// This site has the write, and the deadline passed before enough others had it.
    SitesLate,
    /// The request concerns keys on the shard, which does not support it.
    OnShard(ShardRefusal),
    /// The key is closed for a move, or is in the other engine. Nothing was done, and the node sends the request again.
    Moved,
}

impl From<ShardRefusal> for Failure {
    fn from(why: ShardRefusal) -> Self {
        Self::OnShard(why)
    }
}

impl Failure {
    /// The failure for a missed quorum. Its list of the owners that did not answer is still empty.
    pub fn short_of(shortfall: Shortfall, applied: Applied) -> Self {
        Self::QuorumNotMet(shortfall, applied, Vec::new())
    }

    /// A phrase that names the owners that did not answer, if the failure is a missed quorum.
    pub fn silence(&self) -> Option<String> {
        let (Self::QuorumNotMet(.., silent) | Self::NoMajority(.., silent)) = self else {
            return None;
        };
        let names: Vec<_> = silent.iter().map(NodeId::as_str).collect();
        (!names.is_empty()).then(|| format!("no answer from {}", names.join(", ")))
    }

    /// The stable error code.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Refused(refusal, _) => refusal.kind.code(),
            Self::QuorumNotMet(..) | Self::Contested(_) | Self::NoMajority(..) => "quorum_not_met",
            Self::NotStrong => "not_strong",
            Self::Huge(_) => "huge_key",
            Self::DeadlineExceeded(_) | Self::SitesLate => "deadline_exceeded",
            Self::Overloaded => "overloaded",
            Self::Site(SiteRefusal::TooFewSites(_) | SiteRefusal::NotShared) | Self::OnShard(_) => {
                "parameter_invalid"
            }
            Self::NotServing
            | Self::TimeUnknown
            | Self::Site(_)
            | Self::AwaitsLevel(_)
            | Self::Moved => "not_ready",
            Self::StorageFull(_) | Self::CacheFull(_) => "storage_full",
        }
    }

    /// The same for a call that changes nothing, whatever has become of it.
    #[must_use]
    pub fn without_effect(mut self) -> Self {
        if let Self::QuorumNotMet(_, applied, _)
        | Self::NoMajority(_, applied, _)
        | Self::DeadlineExceeded(applied)
        | Self::StorageFull(applied) = &mut self
        {
            *applied = Applied::No;
        }
        self
    }

    /// Whether the request may still become visible.
    pub fn applied(&self) -> Applied {
        match self {
            Self::QuorumNotMet(_, applied, _)
            | Self::NoMajority(_, applied, _)
            | Self::DeadlineExceeded(applied)
            | Self::StorageFull(applied) => *applied,
            Self::Contested(_) | Self::SitesLate => Applied::Unknown,
            Self::Refused(..)
            | Self::Overloaded
            | Self::NotServing
            | Self::TimeUnknown
            | Self::Site(_)
            | Self::Huge(_)
            | Self::NotStrong
            | Self::Moved
            | Self::OnShard(_)
            | Self::CacheFull(_)
            | Self::AwaitsLevel(_) => Applied::No,
        }
    }
}
