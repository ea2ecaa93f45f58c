//! Quorum counting: replica outcomes in, one decision out, and then the follow-up work.

mod list;
mod read;
mod write;

pub use list::{FLIPPED, ListQuorum, SERVES, SERVES_NEXT, has_role};
pub use read::{ReadQuorum, WriteBack};
pub use write::WriteQuorum;

use super::node_id::NodeId;
use super::record::ValueType;

/// How many of these owners a quorum of R or W needs.
fn needed_of(wanted: usize, owners: &[NodeId]) -> usize {
    wanted.clamp(1, owners.len().max(1))
}

/// Why a replica operation failed. Only after [`Fault::Broken`] and [`Fault::TimedOut`] may it have
/// been applied unseen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fault {
    /// The request was made with an older ring than the replica's.
    StaleRing,
    /// The replica has an older ring and could not take the newer one.
    RingBehind,
    /// The replica does not own the partition in the set that was asked.
    NotOwner,
    /// The replica is an incoming owner and does not hold the partition yet.
    NotReady,
    /// The partition has flipped to its incoming owners: ask them.
    Flipped,
    /// The replica, or the connection to it, is at its limit.
    Overloaded,
    /// The operation was not run, because the reply to its batch was full.
    Postponed,
    /// The replica's disk is full.
    StorageFull,
    /// The replica keeps as many hints for other nodes as it may.
    HintsFull,
    /// The record is damaged. The replica refuses reads and writes of it until it is repaired.
    Damaged,
    /// The replica lacks writes that an excerpt builds on.
    Behind,
    /// The record takes this many bytes, which is more than the caller has room for.
    NoRoom(u32),
    /// The record is a huge value of this type, and the request needs more of it than one may take.
    Huge(ValueType),
    /// The replica is behind on a huge record, and fetches what it lacks by itself.
    Pulling,
    /// The owner has stored an exclusive write durably, and does not [confirm](super::update::confirm) it.
    Objects(Objection),
    /// Nothing could be sent.
    Unreachable,
    /// The request was sent and the connection broke.
    Broken,
    /// The request was sent and no answer came in time.
    TimedOut,
}

/// Why an owner does not confirm an exclusive write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Objection {
    /// The owner knows a write that the condition was not judged on.
    Rival,
    /// The owner has lost records, and may have confirmed a rival before that.
    Recovering,
}

impl Fault {
    /// Whether the replica may still have applied the request.
    pub fn may_have_applied(self) -> bool {
        matches!(self, Self::Broken | Self::TimedOut)
    }

    /// Whether the replica did not respond at all.
    pub fn is_silence(self) -> bool {
        matches!(self, Self::Unreachable | Self::Broken | Self::TimedOut)
    }

    /// Whether the replica is there, and may serve the same request a moment later.
    pub fn is_busy(self) -> bool {
        matches!(self, Self::Overloaded | Self::Postponed | Self::NoRoom(_))
    }

    /// Whether a newer ring, or the other owner set, may answer what this one could not.
    pub fn is_about_the_ring(self) -> bool {
        matches!(
            self,
            Self::StaleRing | Self::Flipped | Self::NotOwner | Self::NotReady
        )
    }
}

/// Whether a quorum is still open, met, or out of reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// More outcomes are needed.
    Wait,
    /// Enough replicas agree.
    Done,
    /// The outcomes still to come cannot be enough.
    Failed(Shortfall),
}

/// How far a quorum got.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Shortfall {
    /// Replicas that had to agree.
    pub needed: usize,
    /// Replicas that did.
    pub got: usize,
}

impl Shortfall {
    /// An answer needs one owner, and only fallbacks have replied.
    pub const NO_OWNER: Self = Self { needed: 1, got: 0 };
}

/// The replicas that contributed to an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
pub struct Acks {
    /// Owners; during a move, the previous owners.
    pub home: usize,
    /// Incoming owners, during a move. A node in both sets counts in both. `None` if only the
    /// previous owners form the quorum, as in a read before the flip.
    pub incoming: Option<usize>,
    /// Fallbacks that hold a hint for an owner that did not acknowledge itself.
    pub hinted: usize,
}

impl Acks {
    /// Whether one of the replicas is an owner, old or new.
    pub fn has_owner(self) -> bool {
        self.home + self.incoming.unwrap_or(0) > 0
    }
}
