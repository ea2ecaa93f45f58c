//! The types that `openraft` works with, and their stored forms. No stored form depends on that crate's own.

use std::collections::{BTreeMap, BTreeSet};
use std::{fmt, io};

use bytes::{Buf, Bytes};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, MembershipOf, SnapshotMetaOf, StoredMembershipOf, VoteOf,
};
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};
use openraft::{EntryPayload, StoredMembership};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::shard::{ReplicaHome, ShardRoster};

openraft::declare_raft_types!(
    pub(super) RaftTypes:
        D = Proposed,
        R = (),
        Node = ReplicaHome,
        LeaderId = LeaderId<u64, u64>,
);

pub(super) type RaftEntry = EntryOf<RaftTypes>;
pub(super) type EntryId = LogIdOf<RaftTypes>;
pub(super) type RaftVote = VoteOf<RaftTypes>;
/// An entry's id, and the voters as of that entry.
pub(super) type LogPlace = SnapshotMetaOf<RaftTypes>;
pub(super) type RaftMembership = MembershipOf<RaftTypes>;

/// The kinds of entries.
const BLANK: u8 = 0;
const PROPOSED: u8 = 1;
const VOTERS: u8 = 2;

/// The memory that an entry takes beside its payload.
const ENTRY_OVERHEAD: usize = 128;

/// The payload of an executor's entry.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Proposed(pub(super) Bytes);

impl fmt::Display for Proposed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The term and the index of an entry.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct StoredId(pub(super) u64, pub(super) u64);

impl From<EntryId> for StoredId {
    fn from(id: EntryId) -> Self {
        Self(id.leader_id.term, id.index)
    }
}

impl From<StoredId> for EntryId {
    fn from(StoredId(term, index): StoredId) -> Self {
        Self::new(CommittedLeaderId::new(term), index)
    }
}

/// The voters, and the homes of all replicas.
#[derive(Serialize, Deserialize)]
struct StoredMembers {
    voters: BTreeSet<u64>,
    homes: BTreeMap<u64, ReplicaHome>,
}

impl StoredMembers {
    fn of(membership: &RaftMembership) -> Self {
        Self {
            voters: membership.voter_ids().collect(),
            homes: (membership.nodes().map(|(id, home)| (*id, home.clone()))).collect(),
        }
    }

    fn membership(self) -> io::Result<RaftMembership> {
        RaftMembership::new(vec![self.voters], self.homes).map_err(io::Error::other)
    }
}

pub(super) fn membership_of(roster: &ShardRoster) -> io::Result<RaftMembership> {
    let replicas = StoredMembers {
        voters: roster.voters.keys().copied().collect(),
        homes: (roster.replicas().map(|(id, home)| (id, home.clone()))).collect(),
    };
    replicas.membership()
}

/// The roster of an entry, with the shard and the generation of another one.
pub(super) fn roster_of(
    entry: &StoredMembershipOf<RaftTypes>,
    like: &ShardRoster,
) -> Option<ShardRoster> {
    let stored = StoredMembers::of(entry.membership());
    let (voters, learners) =
        (stored.homes.into_iter()).partition(|(id, _)| stored.voters.contains(id));
    Some(ShardRoster {
        since: entry.log_id().as_ref()?.index,
        voters,
        learners,
        ..*like
    })
}

/// An entry without its index.
pub(super) struct EntryParts {
    pub(super) term: u64,
    pub(super) kind: u8,
    pub(super) body: Bytes,
}

impl EntryParts {
    pub(super) fn of(entry: &RaftEntry) -> Self {
        let (kind, body) = match &entry.payload {
            EntryPayload::Blank => (BLANK, Bytes::new()),
            EntryPayload::Normal(Proposed(payload)) => (PROPOSED, payload.clone()),
            EntryPayload::Membership(voters) => (VOTERS, pack(&StoredMembers::of(voters))),
        };
        let term = entry.log_id.leader_id.term;
        Self { term, kind, body }
    }

    pub(super) fn at(self, index: u64) -> io::Result<RaftEntry> {
        let payload = match self.kind {
            BLANK => EntryPayload::Blank,
            PROPOSED => EntryPayload::Normal(Proposed(self.body)),
            VOTERS => EntryPayload::Membership(unpack::<StoredMembers>(&self.body)?.membership()?),
            kind => return Err(io::Error::other(format!("unknown kind of entry {kind}"))),
        };
        let log_id = StoredId(self.term, index).into();
        Ok(RaftEntry { log_id, payload })
    }

    pub(super) fn encode(&self) -> Bytes {
        let parts: [&[u8]; 3] = [&self.term.to_be_bytes(), &[self.kind], &self.body];
        parts.concat().into()
    }

    pub(super) fn decode(mut stored: Bytes) -> io::Result<Self> {
        Ok(Self {
            term: stored.try_get_u64()?,
            kind: stored.try_get_u8()?,
            body: stored,
        })
    }
}

/// The memory that an entry takes.
pub(super) fn weight(entry: &RaftEntry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Proposed(payload)) => ENTRY_OVERHEAD + payload.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_OVERHEAD,
    }
}

/// What a log keeps beside its entries.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct LogNote {
    /// The random id of the replica. It is lost together with the log.
    pub(super) replica: u64,
    vote: Option<StoredVote>,
    /// The last entry that was cut.
    pub(super) cut: Option<StoredId>,
    pub(super) rows: StoredRowsState,
}

/// What the stored rows are to the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum StoredRowsState {
    /// They have all entries up to their checkpoint.
    Whole,
    /// They are being replaced by those of another replica. Only the row that names a checkpoint is valid.
    Partial,
    /// They and the log's entries belong to a former id, and must be removed.
    Void,
    /// They are from a backup, and the log is empty. Whether they count depends on the other members.
    Restored,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct StoredVote {
    term: u64,
    candidate: u64,
    has_won: bool,
}

impl LogNote {
    pub(super) fn of_replica(replica: u64) -> Self {
        Self {
            replica,
            vote: None,
            cut: None,
            rows: StoredRowsState::Whole,
        }
    }

    /// The index of the first entry that was not cut.
    pub(super) fn after_cut(&self) -> u64 {
        self.cut.map_or(0, |StoredId(_, index)| index + 1)
    }

    pub(super) fn vote(&self) -> Option<RaftVote> {
        self.vote.map(|vote| RaftVote {
            leader_id: LeaderId {
                term: vote.term,
                voted_for: vote.candidate,
            },
            committed: vote.has_won,
        })
    }

    pub(super) fn set_vote(&mut self, vote: &RaftVote) {
        self.vote = Some(StoredVote {
            term: vote.leader_id.term,
            candidate: vote.leader_id.voted_for,
            has_won: vote.committed,
        });
    }
}

#[derive(Serialize, Deserialize)]
struct StoredPlace {
    entry: Option<StoredId>,
    voters_since: Option<StoredId>,
    replicas: StoredMembers,
}

pub(super) fn encode_place(place: &LogPlace) -> Bytes {
    pack(&StoredPlace {
        entry: place.last_log_id.map(Into::into),
        voters_since: place.last_membership.log_id().map(Into::into),
        replicas: StoredMembers::of(place.last_membership.membership()),
    })
}

pub(super) fn decode_place(stored: &[u8]) -> io::Result<LogPlace> {
    let place: StoredPlace = unpack(stored)?;
    let voters = place.replicas.membership()?;
    Ok(LogPlace {
        last_log_id: place.entry.map(Into::into),
        last_membership: StoredMembership::new(place.voters_since.map(Into::into), voters),
    })
}

/// The index of the first entry that the rows of a checkpoint lack, from its stored place.
pub fn checkpoint_end(place: &[u8]) -> io::Result<u64> {
    let place: StoredPlace = unpack(place)?;
    Ok(place.entry.map_or(0, |StoredId(_, index)| index + 1))
}

/// The effects in a stored entry of the log. The entries of Raft itself have none.
pub fn stored_effects(stored: Bytes) -> io::Result<Option<Bytes>> {
    let parts = EntryParts::decode(stored)?;
    Ok((parts.kind == PROPOSED).then_some(parts.body))
}

/// Encodes plain data as `MessagePack` with named fields, which cannot fail.
pub(super) fn pack(value: &impl Serialize) -> Bytes {
    rmp_serde::to_vec_named(value).unwrap_or_default().into()
}

pub(super) fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    rmp_serde::from_slice(bytes).map_err(io::Error::other)
}
