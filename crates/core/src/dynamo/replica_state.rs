//! What a node holds of each partition, whether it may serve it, and what happens to it next.
//!
//! | state | owner? | serves reads | takes writes | meaning |
//! |---|---|---|---|---|
//! | `Absent` | no | no | no | no records here |
//! | `Held`: `Outdated` | yes, or about to be | no | only as hints | the records come from an earlier time and go first |
//! | `Held`: `Filling` | yes, or about to be | no | yes | the records are being pulled from the other owners |
//! | `Held`: `Own` | yes | yes | yes | the normal case |
//! | `Held`: `Complete` | yes, or about to be | yes | yes | in a move: enough of its owners were pulled from |
//! | `Retired` | no | no | no | an old copy, kept for a while |
//!
//! Near the end of a move, a previous owner promises to stop serving reads; see [`Reads`]. [`View`]
//! combines the states with the current ring and admits operations. [`ReplicaState::next`] is the
//! only transition function.

mod queries;
#[cfg(test)]
pub(crate) mod tests;

use std::cmp::Ordering;
use std::sync::Arc;

use super::key::{PARTITIONS, Partition};
use super::node_id::NodeId;
use super::quorum::Fault;
use super::ring::{Member, OwnerSet, Placement, Ring};

/// The state of a node's replica of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReplicaState {
    /// Nothing.
    #[default]
    Absent,
    /// It is a current or incoming owner. The fields say how complete its records are, and whether
    /// it still serves reads.
    Held(Records, Reads),
    /// Other nodes own the partition. The old copy is not served.
    Retired {
        /// Whether it may have writes that the owners lack, as after a network partition. The whole
        /// copy is then sent to them.
        unsent: bool,
    },
}

/// How complete an owner's records are.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Records {
    /// They come from an earlier ownership or a rolled-back store, and may hold values whose
    /// tombstones were reaped since.
    Outdated,
    /// Some writes that this node has acknowledged are missing.
    Filling,
    /// All that this node has acknowledged as an owner is here.
    Own,
    /// Everything that was acknowledged before the move is here.
    Complete,
}

/// Whether a previous owner still serves reads during a move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reads {
    /// It does.
    Served,
    /// It has promised to refuse them.
    Refused,
    /// It refuses them, and a new owner has pulled all its records.
    HandedOver,
}

/// What can happen to the copy of a partition.
#[derive(Debug, Clone, Copy)]
pub enum ReplicaEvent<'a> {
    /// A newer ring comes into force.
    Ring(NewRing<'a>),
    /// The old records are gone, or an owner keeps them because the others may lack some.
    Settled,
    /// Everything that a lost or rolled-back store had acknowledged is here again.
    Recovered,
    /// The records were pulled from enough previous owners.
    Pulled,
    /// A new owner asks this one to refuse reads from now on.
    ReadsEnd {
        /// Whether it has pulled all records from here.
        handed_over: bool,
    },
    /// The owners have all that the old copy holds.
    Sent,
    /// The store was found to be rolled back.
    RolledBack,
}

/// The effect of a newer ring on one partition.
#[derive(Debug, Clone, Copy)]
pub struct NewRing<'a> {
    /// The partition's owners under the ring before, if there was one.
    pub before: Option<&'a Placement>,
    /// Whether the move under way is the same one.
    pub same_move: bool,
    /// The history of the node's store.
    pub store: StoreHistory,
}

/// The history of a node's store, as far as a ring shows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreHistory {
    /// Nothing.
    Intact,
    /// The ring's member of this name has another data directory.
    Foreign,
    /// It was a foreign one, and the ring makes it the member's: the member's disk was lost.
    Lost,
    /// It was rolled back, and may have had this ring before.
    RolledBack,
}

impl ReplicaState {
    /// The state after an event, given the partition's `row` in the current ring. `None` if the
    /// event is invalid in this state.
    pub fn next(self, event: ReplicaEvent, row: &Placement, me: &NodeId) -> Option<Self> {
        use Records::{Complete, Filling, Outdated, Own};
        let (owns, moves) = (row.owners.contains(me), row.incoming.is_some());
        Some(match (event, self) {
            (ReplicaEvent::Ring(new), _) => self.under(new, row, me),
            (ReplicaEvent::Settled, Self::Held(Outdated, reads)) => Self::Held(Filling, reads),
            (ReplicaEvent::Settled, Self::Retired { .. }) => Self::Absent,
            (ReplicaEvent::Recovered, Self::Held(Filling, reads)) if owns => Self::Held(Own, reads),
            (ReplicaEvent::Pulled, Self::Held(Filling | Own | Complete, reads)) => {
                Self::Held(Complete, reads)
            }
            (ReplicaEvent::ReadsEnd { handed_over }, Self::Held(records, reads))
                if owns && moves =>
            {
                let end = if handed_over {
                    Reads::HandedOver
                } else {
                    Reads::Refused
                };
                Self::Held(records, reads.max(end))
            }
            (ReplicaEvent::Recovered | ReplicaEvent::Pulled | ReplicaEvent::ReadsEnd { .. }, _) => {
                return None;
            }
            (ReplicaEvent::Sent | ReplicaEvent::RolledBack, Self::Retired { .. }) => {
                Self::Retired { unsent: false }
            }
            (ReplicaEvent::RolledBack, Self::Held(..)) => {
                Self::Held(Outdated, Self::forgotten(owns && moves))
            }
            (ReplicaEvent::Settled | ReplicaEvent::Sent | ReplicaEvent::RolledBack, _) => self,
        })
    }

    /// A store that has lost its promises may have promised to refuse reads of a moving partition.
    const fn forgotten(gives: bool) -> Reads {
        if gives { Reads::Refused } else { Reads::Served }
    }

    fn under(self, new: NewRing, row: &Placement, me: &NodeId) -> Self {
        use Records::{Complete, Filling, Outdated, Own};
        let owned = new.before.is_some_and(|before| before.owners.contains(me));
        if !row.involves(me) {
            return match self {
                Self::Held(records, reads) => Self::Retired {
                    unsent: owned
                        && reads != Reads::HandedOver
                        && records != Outdated
                        && !matches!(new.store, StoreHistory::Foreign | StoreHistory::Lost),
                },
                Self::Absent | Self::Retired { .. } => self,
            };
        }
        let (owns, gains) = (row.owners.contains(me), row.is_gained_by(me));
        let (records, reads) = match self {
            Self::Held(records, reads) if new.same_move => (records, reads),
            Self::Held(Outdated, _) if owned || gains => (Outdated, Reads::Served),
            Self::Held(Filling, _) if owned && owns => (Filling, Reads::Served),
            // A copy that was never pulled from is as good as an owner's: no tombstone of its
            // partition was reaped since. If all owners were forgotten, an old copy is better than
            // none.
            Self::Retired { unsent: false } if gains => (Outdated, Reads::Served),
            Self::Absent | Self::Held(..) | Self::Retired { .. } => {
                (if owns { Own } else { Filling }, Reads::Served)
            }
        };
        let gives = owns && row.incoming.is_some();
        match new.store {
            StoreHistory::Lost => Self::Held(records.min(Filling), Self::forgotten(gives)),
            StoreHistory::RolledBack => {
                // The rollback has lost its earlier state under this ring.
                let had = owned || matches!(self, Self::Held(Complete, _));
                let records = if owns && !had { Outdated } else { records };
                let reads = if new.same_move {
                    reads
                } else {
                    Self::forgotten(gives)
                };
                Self::Held(records, reads)
            }
            StoreHistory::Intact | StoreHistory::Foreign => Self::Held(records, reads),
        }
    }
}

/// The ring in force and this node's part in it, at one moment.
#[derive(Debug, Clone)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "different steps set these flags"
)]
pub struct View {
    /// This node.
    pub me: NodeId,
    /// The last committed ring this node knows.
    pub ring: Option<Arc<Ring>>,
    /// The state of each partition.
    replicas: Vec<ReplicaState>,
    /// The members that last left or were replaced. Each exits after it has delivered its hints.
    pub parting: Vec<Member>,
    /// The last epoch in which this node has agreed that deletes be forgotten.
    pub reaped: u64,
    /// Whether the ring's member of this name has another data directory. This node is then not
    /// yet, or no longer, that member.
    pub stranger: bool,
    /// Whether other nodes have yet to confirm that the store was not rolled back. Until then this
    /// node decides nothing and serves no reads.
    pub doubtful: bool,
    /// Whether the store was rolled back. The node may then receive a ring again and not remember
    /// its actions under it.
    pub forgetful: bool,
    /// Whether this node must not vote on the next ring, because the rollback may have erased its earlier votes.
    pub is_vote_suspended: bool,
}

impl View {
    /// The view of a node that has no ring yet.
    pub fn without_ring(me: NodeId) -> Self {
        Self {
            me,
            ring: None,
            replicas: vec![ReplicaState::Absent; usize::from(PARTITIONS)],
            parting: Vec::new(),
            reaped: 0,
            stranger: false,
            doubtful: false,
            forgetful: false,
            is_vote_suspended: false,
        }
    }

    /// The view under a newer ring. `data_id` names the node's data directory.
    #[must_use]
    pub fn under(&self, ring: Arc<Ring>, data_id: u64) -> Self {
        let member = ring.member(&self.me);
        let stranger = member.is_some_and(|member| member.data_id != data_id);
        let store = match (self.stranger, self.forgetful) {
            (true, _) if stranger => StoreHistory::Foreign,
            (true, _) => StoreHistory::Lost,
            (false, true) => StoreHistory::RolledBack,
            (false, false) => StoreHistory::Intact,
        };
        let before = self.ring.as_deref();
        let same_move = before.is_some_and(|before| ring.goes_on_from(before));
        let mut next = Self {
            stranger,
            ..self.clone()
        };
        for partition in Partition::all() {
            let new = NewRing {
                before: before.map(|before| before.placement(partition)),
                same_move,
                store,
            };
            let state = self.replica(partition);
            next.set(
                partition,
                state.under(new, ring.placement(partition), &self.me),
            );
        }
        next.ring = Some(ring);
        next
    }

    /// The view after an event on a partition; `None` if the event is invalid.
    pub fn after(&self, event: ReplicaEvent, partition: Partition) -> Option<Self> {
        let row = self.ring.as_ref()?.placement(partition);
        let state = self.replica(partition).next(event, row, &self.me)?;
        let mut next = self.clone();
        next.set(partition, state);
        Some(next)
    }

    /// What this node holds of a partition.
    pub fn replica(&self, partition: Partition) -> ReplicaState {
        self.replicas
            .get(partition.index())
            .copied()
            .unwrap_or_default()
    }

    /// Replaces what this node holds of a partition, as it was stored.
    pub fn set(&mut self, partition: Partition, state: ReplicaState) {
        if let Some(replica) = self.replicas.get_mut(partition.index()) {
            *replica = state;
        }
    }

    /// Whether this node has stopped serving reads of the partition as its previous owner.
    pub fn is_flipped(&self, partition: Partition) -> bool {
        matches!(self.replica(partition), ReplicaState::Held(_, reads) if reads > Reads::Served)
    }

    /// Whether everything acknowledged before the move under way is here.
    pub fn is_complete(&self, partition: Partition) -> bool {
        self.records(partition) == Some(Records::Complete)
    }

    /// Whether this node owns the partition and lacks records that it has acknowledged.
    #[inline]
    pub fn is_recovering(&self, partition: Partition) -> bool {
        let lacks_some = self
            .records(partition)
            .is_some_and(|has| has <= Records::Filling);
        lacks_some && self.owns(partition)
    }

    /// Whether this node owns the partition, and its records come from an older store.
    pub fn is_rolled_back(&self, partition: Partition) -> bool {
        self.has_old_copy(partition) && self.owns(partition)
    }

    /// Whether this node's records of an owned or incoming partition are outdated and must be
    /// discarded.
    pub fn has_old_copy(&self, partition: Partition) -> bool {
        self.records(partition) == Some(Records::Outdated)
    }

    fn records(&self, partition: Partition) -> Option<Records> {
        match self.replica(partition) {
            ReplicaState::Held(records, _) => Some(records),
            ReplicaState::Absent | ReplicaState::Retired { .. } => None,
        }
    }

    fn owns(&self, partition: Partition) -> bool {
        let owners = self
            .ring
            .as_ref()
            .map(|ring| &ring.placement(partition).owners);
        owners.is_some_and(|owners| owners.contains(&self.me))
    }

    /// Checks that the caller is at this node's epoch.
    pub fn check_epoch(&self, epoch: u64) -> Result<(), Fault> {
        match epoch.cmp(&self.epoch()) {
            Ordering::Less => Err(Fault::StaleRing),
            Ordering::Greater => Err(Fault::RingBehind),
            Ordering::Equal => Ok(()),
        }
    }

    /// Whether this node may merge a state that was sent under this epoch: as a current or incoming
    /// owner, or as a fallback. Any member may hold a hint for another one.
    pub fn admit_write(
        &self,
        partition: Partition,
        epoch: u64,
        set: OwnerSet,
    ) -> Result<(), Fault> {
        let placement = self.placement(partition, epoch)?;
        let (admitted, ready) = match set {
            OwnerSet::Current | OwnerSet::Incoming => (
                placement.involves(&self.me),
                !self.stranger && !self.has_old_copy(partition),
            ),
            OwnerSet::Fallback(_) => (self.keeps_for_another(set), self.trusts_its_hints()),
        };
        match (admitted, ready) {
            (false, _) => Err(Fault::NotOwner),
            (true, false) => Err(Fault::NotReady),
            (true, true) => Ok(()),
        }
    }

    /// Whether this node may decide. It must be allowed to merge, and its rollback check must be
    /// done. An owner of the partition does not decide as a fallback.
    pub fn admit_decision(
        &self,
        partition: Partition,
        epoch: u64,
        set: OwnerSet,
    ) -> Result<(), Fault> {
        if self.doubtful {
            return Err(Fault::NotReady);
        }
        self.admit_write(partition, epoch, set)?;
        match set {
            OwnerSet::Current | OwnerSet::Incoming => Ok(()),
            OwnerSet::Fallback(_) => self.admit_fallback(self.placement(partition, epoch)?, set),
        }
    }

    /// Whether this node may answer a read under an epoch: as an owner in the addressed set, unless
    /// it has promised otherwise, or as a fallback.
    pub fn admit_read(&self, partition: Partition, epoch: u64, set: OwnerSet) -> Result<(), Fault> {
        let placement = self.placement(partition, epoch)?;
        if let OwnerSet::Fallback(_) = set {
            self.admit_fallback(placement, set)?;
            return self.trusts_its_hints().then_some(()).ok_or(Fault::NotReady);
        }
        if !placement.set(set).unwrap_or_default().contains(&self.me) {
            return Err(Fault::NotOwner);
        }
        if self.stranger || self.doubtful || self.is_recovering(partition) {
            return Err(Fault::NotReady);
        }
        let lacks_some = placement.is_gained_by(&self.me) && !self.is_complete(partition);
        match set {
            OwnerSet::Current if self.is_flipped(partition) => Err(Fault::Flipped),
            OwnerSet::Incoming if lacks_some => Err(Fault::NotReady),
            OwnerSet::Current | OwnerSet::Incoming | OwnerSet::Fallback(_) => Ok(()),
        }
    }

    /// Whether this owner counts for the majorities of the partition's strong keys. One that may have lost promises or
    /// records does not. An incoming owner counts while it fills, since a majority of the current owners is needed too.
    pub fn votes_on(&self, partition: Partition) -> bool {
        !self.stranger
            && !self.doubtful
            && !self.has_old_copy(partition)
            && !self.is_recovering(partition)
    }

    /// Whether this node may act as a fallback for an owner. It must not be an owner itself.
    fn admit_fallback(&self, placement: &Placement, set: OwnerSet) -> Result<(), Fault> {
        let target = self.stands_for(set);
        let is_owner = target.is_some_and(|target| placement.involves(target));
        let may = is_owner && self.keeps_for_another(set) && !placement.involves(&self.me);
        may.then_some(()).ok_or(Fault::NotOwner)
    }

    fn keeps_for_another(&self, set: OwnerSet) -> bool {
        let is_member = |ring: &Arc<Ring>| ring.member(&self.me).is_some();
        self.ring.as_ref().is_some_and(is_member)
            && self
                .stands_for(set)
                .is_some_and(|target| *target != self.me)
    }

    fn placement(&self, partition: Partition, epoch: u64) -> Result<&Placement, Fault> {
        self.check_epoch(epoch)?;
        let ring = self.ring.as_ref().ok_or(Fault::NotOwner)?;
        Ok(ring.placement(partition))
    }
}
