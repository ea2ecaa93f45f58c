//! The messages in which nodes describe themselves.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, ClusterId, Departed, Departure, Level, Member};

/// The refusal for a removed node.
pub const NO_MEMBER: &str = "its data directory no longer belongs to a member";

/// The lifecycle state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum NodeState {
    /// Not a member of a ring.
    New,
    /// A member that owns nothing yet: it pulls the partitions it gains.
    Pending,
    /// A member that serves.
    Ready,
    /// Leaving the cluster, after it has finished its work.
    Leaving,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::New => "NEW",
            Self::Pending => "PENDING",
            Self::Ready => "READY",
            Self::Leaving => "LEAVING",
        })
    }
}

/// Identifies a node's ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingStamp {
    pub cluster: ClusterId,
    pub epoch: u64,
}

/// A node's description of itself, in a greeting or its reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The sender.
    pub from: Member,
    pub state: NodeState,
    /// The ring that it has, member or not.
    pub ring: Option<RingStamp>,
    /// The founding that it has promised to take part in, its own or another's.
    pub founding: Option<Founding>,
    /// The epoch for which it has pulled everything it gains.
    pub pulled: Option<u64>,
    /// The NEW nodes that it has recently been in contact with.
    pub news: Vec<Member>,
    /// Its store holds no record: if its name is taken, it may be that member with a lost disk.
    #[serde(default)]
    pub fresh: bool,
    /// Its support for feature levels.
    #[serde(default, skip_serializing_if = "LevelReport::is_absent")]
    pub level: LevelReport,
}

/// A node's support for levels. They are [numbers](Level::number), because a later release may
/// report a level that this one does not know.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelReport {
    /// The highest level that its program reads.
    pub reads: u8,
    /// Programs below this level refuse its data directory.
    pub marked: u8,
}

impl LevelReport {
    /// Whether it is that of a release without levels.
    pub fn is_absent(&self) -> bool {
        *self == Self::default()
    }

    pub(super) fn reads(self, level: Level) -> bool {
        self.reads >= level.number()
    }

    pub(super) fn is_marked(self, level: Level) -> bool {
        self.marked >= level.number()
    }
}

/// Why a greeting is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// Another data directory has this name.
    NameTaken {
        name: NodeId,
        /// The peer address of the node that has it.
        holder: String,
    },
    /// A member has this name and another data directory, which the caller may have lost. The check
    /// whether that member still runs has not ended, so the caller must ask again.
    NameContested {
        name: NodeId,
        /// The peer address of the member that has it.
        holder: String,
    },
    /// Another process answers for this member, from another copy of its data directory.
    Copied {
        /// The member.
        name: NodeId,
        /// The peer address at which it answers.
        original: String,
    },
    /// The member does not answer at its old address, and may have run there since this copy was
    /// taken.
    Outdated {
        /// The member.
        name: NodeId,
        /// Its last known peer address.
        last_at: String,
    },
    /// The two belong to different clusters, which never merge.
    OtherCluster {
        /// The peer address of the node that refuses.
        at: String,
        cluster: ClusterId,
    },
    /// This data directory belongs to a former member.
    Departed {
        name: NodeId,
        /// How it left.
        how: Departure,
        /// The epoch since which it is no member.
        epoch: u64,
        /// Its hints may be older than tombstones that have been reaped.
        #[serde(default)]
        outdated: bool,
    },
    /// The node is not a member, and its data directory holds records. They may be older than
    /// tombstones that were reaped.
    NotEmpty { name: NodeId },
}

impl Refusal {
    /// Whether the node has left or was replaced as planned, and exits normally.
    pub fn is_farewell(&self) -> bool {
        let good = [Departure::Left, Departure::Replaced];
        matches!(self, Self::Departed { how, .. } if good.contains(how))
    }

    /// Whether the node's data directory is a copy of one that another process uses, or may use again.
    pub fn is_of_copy(&self) -> bool {
        matches!(self, Self::Copied { .. } | Self::Outdated { .. })
    }

    pub(super) fn departed(gone: &Departed) -> Self {
        Self::Departed {
            name: gone.id.clone(),
            how: gone.how,
            epoch: gone.epoch,
            outdated: false,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NameTaken { name, holder } => write!(
                f,
                "the name {name} is used by the node at {holder}, which has a different data \
                 directory"
            ),
            Self::NameContested { name, holder } => write!(
                f,
                "checking whether the node at {holder} still runs as {name}"
            ),
            Self::Copied { name, original } => write!(
                f,
                "the node at {original} is running as {name}, and this data directory is a copy \
                 of that node's. To run copies as a separate cluster: quorate cluster separate \
                 NAME --data-dir DIR"
            ),
            Self::Outdated { name, last_at } => write!(
                f,
                "{name} last ran at {last_at}, and may have kept running there after this copy of \
                 its data directory was made. To run copies as a separate cluster: quorate \
                 cluster separate NAME --data-dir DIR"
            ),
            Self::OtherCluster { at, cluster } => write!(
                f,
                "the node at {at} belongs to another cluster, {cluster}; to join that cluster as \
                 a new member, without the local data: quorate cluster rejoin --data-dir DIR"
            ),
            Self::Departed {
                name, how, epoch, ..
            } => write!(
                f,
                "{name} {how} the cluster in epoch {epoch}, and {NO_MEMBER}; to bring it back \
                    as a new member: quorate cluster rejoin --data-dir DIR"
            ),
            Self::NotEmpty { name } => write!(
                f,
                "{name} is not a member, and its data directory holds records; to join without \
                 them: quorate cluster rejoin --data-dir DIR"
            ),
        }
    }
}

/// A cluster about to be founded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Founding {
    /// The founding node.
    pub founder: NodeId,
    /// Rises when the founder gives up on a node that does not answer.
    pub attempt: u64,
    /// The new cluster's id. It is unique to the founder, and the same in all its attempts.
    pub cluster: ClusterId,
    /// N.
    pub replicas: usize,
    /// The first members, by name.
    pub members: Vec<Member>,
    /// The feature level that all of them read.
    #[serde(default, skip_serializing_if = "Level::is_plain")]
    pub level: Level,
}

/// Why a node does not promise a founding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FoundRefusal {
    /// There is a ring to join.
    RingExists,
    /// It has promised another, which may still be completed.
    Promised(Box<Founding>),
    /// The founding names another data directory.
    NotNamed,
}

impl Founding {
    /// The change that makes the first ring.
    pub fn change(&self) -> Change {
        Change::Found {
            cluster: self.cluster,
            replicas: self.replicas,
            members: self.members.clone(),
        }
    }

    pub(super) fn names(&self, member: &Member) -> bool {
        self.members.iter().any(|m| same_node(m, member))
    }

    /// Whether this member is the founder, with the data directory that it founds with.
    pub(super) fn is_by(&self, member: &Member) -> bool {
        self.founder == member.id && self.names(member)
    }
}

/// Whether both have the same name and data directory. Addresses may differ.
pub(super) fn same_node(a: &Member, b: &Member) -> bool {
    a.id == b.id && a.data_id == b.data_id
}
