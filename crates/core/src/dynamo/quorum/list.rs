//! Counting the replies to a list, which needs a read quorum for every partition at once.

use bytes::Bytes;

use super::{Shortfall, needed_of};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;

/// The node serves reads of a partition as one of its owners.
pub const SERVES: u8 = 1;
/// It is an owner that has handed the partition's reads over to the incoming owners.
pub const FLIPPED: u8 = 2;
/// It serves reads as an incoming owner.
pub const SERVES_NEXT: u8 = 4;

/// The quorum of one page.
#[derive(Debug)]
pub struct ListQuorum<'a> {
    ring: &'a Ring,
    /// R.
    needed: usize,
    replies: Vec<ListVote>,
    /// Fallbacks may stand in for these.
    failed: Vec<NodeId>,
}

/// What a reply counts for.
#[derive(Debug)]
struct ListVote {
    node: NodeId,
    roles: Bytes,
    with_hints: bool,
}

/// Whether a node's roles, one byte for each partition, include one of the wanted ones.
pub fn has_role(roles: &[u8], wanted: u8, partition: Partition) -> bool {
    let role = roles.get(partition.index());
    role.is_some_and(|role| role & wanted != 0)
}

impl<'a> ListQuorum<'a> {
    /// Needs R owners of each partition.
    pub fn new(ring: &'a Ring, needed: usize) -> Self {
        let (replies, failed) = (Vec::new(), Vec::new());
        Self {
            ring,
            needed,
            replies,
            failed,
        }
    }

    /// How many of these nodes have to be asked, in their order, if all of them answer.
    pub fn enough(&self, order: &[NodeId]) -> usize {
        let suffices = |count: &usize| {
            let asked = order.get(..*count).unwrap_or_default();
            self.ring.placements.iter().all(|row| {
                let owners = row.owners.iter().filter(|id| asked.contains(id));
                owners.count() >= needed_of(self.needed, &row.owners)
            })
        };
        (1..order.len()).find(suffices).unwrap_or(order.len())
    }

    /// Notes the reply of a node, and returns the roles in which it counts. A second reply counts only
    /// for the partitions that the node has received since its first one.
    pub fn add(&mut self, node: NodeId, mut roles: Bytes, mut with_hints: bool) -> Bytes {
        if let Some(first) = self.replies.iter().find(|reply| reply.node == node) {
            let both = roles.iter().zip(&first.roles);
            roles = both.map(|(now, was)| now & !was & SERVES_NEXT).collect();
            with_hints = false;
        }
        self.replies.push(ListVote {
            node,
            roles: roles.clone(),
            with_hints,
        });
        roles
    }

    /// Whether so many owners of a partition at rest are all that have replied, and a quorum.
    pub fn is_unanimous(&self, partition: Partition, agreeing: usize) -> bool {
        let row = self.ring.placement(partition);
        agreeing == self.count(SERVES, partition)
            && agreeing >= needed_of(self.needed, &row.owners)
            && row.incoming.is_none()
    }

    /// Whether the node has replied.
    pub fn has_replied(&self, node: &NodeId) -> bool {
        self.replies.iter().any(|reply| reply.node == *node)
    }

    /// Notes that a node does not answer.
    pub fn fail(&mut self, node: NodeId) {
        self.failed.push(node);
    }

    /// The nodes that have not answered.
    pub fn failed(&self) -> &[NodeId] {
        &self.failed
    }

    /// A partition that too few have answered for, if there is one.
    pub fn shortfall(&self) -> Option<Shortfall> {
        Partition::all().find_map(|partition| self.lacks(partition))
    }

    /// As in a read, the current owners answer for a moving partition. The incoming owners answer
    /// instead if the current ones confirm the handover.
    fn lacks(&self, partition: Partition) -> Option<Shortfall> {
        let row = self.ring.placement(partition);
        let short = |owners, roles| self.short_of(partition, owners, roles);
        let now = short(&row.owners, SERVES)?;
        let Some(incoming) = &row.incoming else {
            return Some(now);
        };
        short(incoming, SERVES_NEXT).or_else(|| short(&row.owners, SERVES | FLIPPED))
    }

    fn short_of(&self, partition: Partition, owners: &[NodeId], roles: u8) -> Option<Shortfall> {
        let needed = needed_of(self.needed, owners);
        let mut got = self.count(roles, partition);
        let absent = owners.iter().filter(|id| self.failed.contains(id)).count();
        // Fallbacks alone know only the keys that were written while the owners were away.
        if (1..needed).contains(&got) && absent > 0 {
            let fallbacks = self.ring.fallbacks(partition);
            let stands_in = |reply: &&ListVote| reply.with_hints && fallbacks.contains(&reply.node);
            got += self.replies.iter().filter(stands_in).count().min(absent);
        }
        (got < needed).then_some(Shortfall { needed, got })
    }

    fn count(&self, roles: u8, partition: Partition) -> usize {
        let replies = self.replies.iter();
        replies
            .filter(|reply| has_role(&reply.roles, roles, partition))
            .count()
    }
}
