//! Queries about this node and its replicas under the current ring.

use std::sync::Arc;

use super::{ReplicaState, View};
use crate::dynamo::key::Key;
use crate::dynamo::key::Partition;
use crate::dynamo::membership::lifecycle::NodeState;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::quorum::{FLIPPED, SERVES, SERVES_NEXT};
use crate::dynamo::ring::{Departure, Level, OwnerSet, Ring};
use crate::dynamo::ring::{FIRST_KEY_TABLE, KeyEngineKind, KeyTable};
use crate::dynamo::sites::Linking;

impl View {
    /// This node's state as operators see it. A leaving node is LEAVING although it still serves.
    pub fn state(&self, own: NodeState) -> NodeState {
        match &self.ring {
            Some(ring) if ring.is_leaving(&self.me) => NodeState::Leaving,
            Some(_) | None => own,
        }
    }

    /// The ring under which this node coordinates requests. `None` if it was forgotten, or removed
    /// while it was down. A node that left normally coordinates until it exits.
    pub fn ring_to_serve(&self) -> Option<&Arc<Ring>> {
        let is_out = |ring: &Ring| {
            let departed = ring.membership.departed.iter().rev();
            let how = departed.filter(|gone| gone.id == self.me).map(|g| g.how);
            let is_out = |how| how == Departure::Forgotten || self.doubtful;
            ring.member(&self.me).is_none() && how.take(1).any(is_out)
        };
        self.ring.as_ref().filter(|ring| !is_out(ring))
    }

    /// Whether the node is a former member whose hints may predate reaped tombstones.
    pub fn is_outdated(&self, name: &str) -> bool {
        let Some(ring) = &self.ring else { return false };
        if ring.members.iter().any(|member| member.id.as_str() == name) {
            return false;
        }
        let mut departed = ring.membership.departed.iter().rev();
        let last = departed.find(|gone| gone.id.as_str() == name);
        last.is_some_and(|gone| gone.epoch <= self.reaped)
    }

    /// The partitions of which this node has lost records that it has acknowledged.
    pub fn recovering(&self) -> impl Iterator<Item = Partition> + '_ {
        Partition::all().filter(|partition| self.is_recovering(*partition))
    }

    /// The partitions of this node whose records come from an older store.
    pub fn rolled_back(&self) -> impl Iterator<Item = Partition> + '_ {
        Partition::all().filter(|partition| self.is_rolled_back(*partition))
    }

    /// The retired partitions, and whether each may have writes that the owners lack.
    pub fn retired(&self) -> impl Iterator<Item = (Partition, bool)> + '_ {
        Partition::all().filter_map(|partition| match self.replica(partition) {
            ReplicaState::Retired { unsent } => Some((partition, unsent)),
            ReplicaState::Absent | ReplicaState::Held(..) => None,
        })
    }

    /// Whether both nodes currently own the partition, so that their replicas should be equal.
    /// Incoming owners are filled by the move. False while this node may have lost records of it.
    pub fn shares(&self, partition: Partition, other: &NodeId) -> bool {
        self.ring.as_ref().is_some_and(|ring| {
            let owners = &ring.placement(partition).owners;
            owners.contains(&self.me) && owners.contains(other)
        }) && !self.stranger
            && !self.doubtful
            && !self.is_recovering(partition)
    }

    /// Whether this node owns the partition, has all of it, and it is not moving.
    pub fn holds_at_rest(&self, partition: Partition) -> bool {
        !self.is_moving(partition) && self.shares(partition, &self.me)
    }

    /// The owner that answers for a whole partition: the first deciding owner that this node `reaches`. An owner that
    /// `lacks_writes` is chosen only if all reachable owners lack writes.
    pub fn leader(
        &self,
        partition: Partition,
        reaches: impl Fn(&NodeId) -> bool,
        lacks_writes: impl Fn(&NodeId) -> bool,
    ) -> Option<&NodeId> {
        let ring = self.ring.as_ref()?;
        let deciders = ring.deciders(&ring.placement(partition).owners);
        let present = deciders.filter(|id| reaches(id));
        present.min_by_key(|id| lacks_writes(id))
    }

    /// Whether this node's records of the partition may be counted. They may not if the store was or may have been
    /// rolled back, or if the ring knows this member with another data directory.
    pub fn may_count(&self, partition: Partition) -> bool {
        !self.stranger && !self.doubtful && !self.is_rolled_back(partition)
    }

    /// Whether this node has lost records, or may have.
    pub fn has_losses(&self) -> bool {
        self.stranger || self.doubtful || self.recovering().next().is_some()
    }

    /// Whether the partition's records may be removed: this node does not own them, and no other
    /// node needs them.
    pub fn may_clear(&self, partition: Partition) -> bool {
        let is_sent = self.replica(partition) == ReplicaState::Retired { unsent: false };
        is_sent || (self.has_old_copy(partition) && !self.owns(partition))
    }

    /// Whether this node gains the partition and has yet to discard an old copy of it. It then keeps
    /// writes as hints for itself, so that they need not wait.
    pub fn holds_back_writes(&self, partition: Partition) -> bool {
        self.has_old_copy(partition) && !self.owns(partition) && self.trusts_its_hints()
    }

    /// Whether hints may be delivered and added. After a possible rollback they may hold values
    /// whose tombstones were reaped.
    pub fn trusts_its_hints(&self) -> bool {
        !self.stranger && !self.doubtful && self.rolled_back().next().is_none()
    }

    /// Whether the partition is moving to other owners.
    pub fn is_moving(&self, partition: Partition) -> bool {
        let is_moving = |ring: &Arc<Ring>| ring.placement(partition).incoming.is_some();
        self.ring.as_ref().is_some_and(is_moving)
    }

    /// The roles in which this node lists a partition's keys.
    pub fn roles(&self, partition: Partition) -> u8 {
        let admitted = |set| self.admit_read(partition, self.epoch(), set);
        let now = match admitted(OwnerSet::Current) {
            Ok(()) => SERVES,
            Err(Fault::Flipped) => FLIPPED,
            Err(_) => 0,
        };
        let next = admitted(OwnerSet::Incoming).map_or(0, |()| SERVES_NEXT);
        now | next
    }

    /// The member that a request to a fallback is about; `None` for a request to an owner.
    pub fn stands_for(&self, set: OwnerSet) -> Option<&NodeId> {
        match (set, &self.ring) {
            (OwnerSet::Fallback(number), Some(ring)) => ring.numbered(number).map(|m| &m.id),
            (OwnerSet::Fallback(_), None) | (OwnerSet::Current | OwnerSet::Incoming, _) => None,
        }
    }

    /// The era since which a key is strong; `None` if it is not.
    pub fn strong_since(&self, key: &Key) -> Option<u64> {
        self.ring.as_ref()?.strong_since(key.as_bytes())
    }

    #[inline]
    pub fn is_strong(&self, key: &Key) -> bool {
        (self.ring.as_ref()).is_some_and(|ring| ring.is_strong(key.as_bytes()))
    }

    /// Whether the ring's level allows no shard yet.
    #[inline]
    pub fn awaits_shard(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| !ring.has_shard())
    }

    /// See [`Ring::engine_of`].
    #[inline]
    pub fn engine_of(&self, key: &[u8]) -> Option<KeyEngineKind> {
        (self.ring.as_ref()).map_or_else(|| FIRST_KEY_TABLE.engine_of(key), |it| it.engine_of(key))
    }

    /// See [`Ring::has_closed_keys`].
    pub fn has_closed_keys(&self, prefix: &[u8]) -> bool {
        (self.ring.as_ref()).is_some_and(|ring| ring.has_closed_keys(prefix))
    }

    /// See [`Ring::key_table`].
    #[inline]
    pub fn key_table(&self) -> &KeyTable {
        (self.ring.as_ref()).map_or(&FIRST_KEY_TABLE, |ring| ring.key_table())
    }

    /// See [`Ring::has_given_up`].
    #[inline]
    pub fn has_given_up(&self, key: &[u8]) -> bool {
        (self.ring.as_ref()).is_some_and(|ring| ring.has_given_up(key))
    }

    /// Whether other sites have the key too.
    pub fn is_shared(&self, key: &Key) -> bool {
        self.linking().is_some_and(|it| it.shares(key.as_bytes()))
    }

    /// The ring's feature level; the first one before there is a ring.
    pub fn level(&self) -> Level {
        self.ring.as_ref().map_or(Level::Plain, |ring| ring.level())
    }

    /// See [`Ring::awaits_level`].
    pub fn awaits_level(&self) -> bool {
        self.ring.as_ref().is_some_and(|ring| ring.awaits_level())
    }

    /// The cluster's part in a list of sites, if it is one.
    pub fn linking(&self) -> Option<&Linking> {
        self.ring.as_ref()?.membership.linking.as_deref()
    }

    /// The ring's epoch; 0 before there is one.
    pub fn epoch(&self) -> u64 {
        self.ring.as_ref().map_or(0, |ring| ring.epoch)
    }
}
