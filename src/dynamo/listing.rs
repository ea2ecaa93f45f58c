//! Listing keys. Each node returns its live keys of all partitions, in byte order. [`Survey`]
//! decides which replies are enough, and merges them. The client gets a [`Page`].
//!
//! An acknowledged key is on W owners, so R owners cannot all miss it. If their replies agree on a
//! key, a read would give the same result. Any other key is a [`Candidate`], and a quorum read
//! decides whether it is live.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::key::{Key, KeyHash, MAX_KEY_BYTES, Partition};
use super::node_id::NodeId;
use super::quorum::Shortfall;
use super::ring::Ring;
use super::version::ValueType;
use crate::mutant::Mutant;

/// The node serves reads of a partition as one of its owners.
pub const SERVES: u8 = 1;
/// It is an owner that has handed the partition's reads over to the incoming owners.
pub const FLIPPED: u8 = 2;
/// It serves reads as an incoming owner.
pub const SERVES_NEXT: u8 = 4;

/// Which keys a list is about.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// Only keys with this prefix.
    pub prefix: Bytes,
    /// The number of leading bytes that are not searched for the delimiter.
    pub base: usize,
    /// Only keys after this one; it need not exist.
    pub after: Option<Bytes>,
    /// A key with this delimiter after the base is folded into the prefix that ends with it. Empty
    /// disables folding.
    pub delimiter: Bytes,
}

/// Asks a node for its keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCall {
    /// The epoch of the sender's ring.
    pub epoch: u64,
    /// Which keys.
    pub range: KeyRange,
    /// The most keys to return.
    pub limit: usize,
    /// Whether the node's hints are included.
    pub with_hints: bool,
    /// Whether only [`KeyReply::estimate`] is wanted. A node asks that of itself alone.
    #[serde(skip)]
    pub estimate: bool,
    /// Milliseconds until the caller's deadline.
    pub left_ms: u64,
}

/// A node's keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReply {
    /// The node's roles for each partition: [`SERVES`], [`FLIPPED`], [`SERVES_NEXT`].
    pub roles: Bytes,
    /// Whether its hints are included.
    pub with_hints: bool,
    /// The keys with a value, in byte order. Of the keys that fold into one prefix, only the first
    /// is included.
    pub keys: Vec<KeyFound>,
    /// The last key that the node has looked at; `None` if there are no more.
    pub until: Option<Bytes>,
    /// About how many keys all nodes together have in the range.
    #[serde(skip)]
    pub estimate: Option<u64>,
}

/// A key with a value on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFound {
    /// The key.
    pub key: Bytes,
    /// Equal records have equal digests; 0 if the record cannot be read.
    pub digest: u64,
    /// How many values it has.
    pub siblings: usize,
    /// Bytes of these values.
    pub bytes: u64,
    /// The expiry time of each value; empty if none expires.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expiries: Vec<Option<u64>>,
    /// The type of each value; empty if all are plain.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub types: Vec<Option<ValueType>>,
}

/// A key that may have a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The key.
    pub key: Key,
    /// The prefix that it is folded into.
    pub prefix: Option<Bytes>,
    /// What all replies agree on; `None` if it has to be read.
    pub agreed: Option<KeyFound>,
}

impl KeyRange {
    /// The key after which the range begins; `None` if it begins with the first key.
    #[must_use]
    pub fn start(&self) -> Option<Key> {
        let after = self.after.clone().and_then(|after| Key::new(after).ok());
        after.max(last_before(&self.prefix))
    }

    /// Continues after the end of a page: after a key, or after all keys of a prefix.
    pub fn go_on(&mut self, next: Bytes) {
        let last = match self.folded(&next) {
            Some(prefix) if prefix == next => last_of(prefix),
            Some(_) | None => None,
        };
        self.after = Some(last.map_or(next, |last| last.as_bytes().clone()));
    }

    /// The prefix that the key is folded into, if any.
    #[must_use]
    pub fn folded<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let (rest, delimiter) = (key.get(self.base..)?, &self.delimiter[..]);
        let is_it = |part: &[u8]| part == delimiter;
        // `windows` panics on a length of 0.
        let at = rest.windows(delimiter.len().max(1)).position(is_it)?;
        key.get(..self.base + at + delimiter.len())
    }
}

/// The last possible key with this prefix.
#[must_use]
pub fn last_of(prefix: &[u8]) -> Option<Key> {
    let mut last = prefix.to_vec();
    last.resize(MAX_KEY_BYTES, u8::MAX);
    Key::new(last.into()).ok()
}

/// The last possible key before all keys with this prefix.
fn last_before(prefix: &[u8]) -> Option<Key> {
    let (last, front) = prefix.split_last()?;
    match last.checked_sub(1) {
        Some(before) => last_of(&[front, &[before]].concat()),
        None => Key::new(Bytes::copy_from_slice(front)).ok(),
    }
}

impl KeyReply {
    fn is(&self, roles: u8, partition: Partition) -> bool {
        let role = self.roles.get(partition.index());
        role.is_some_and(|role| role & roles != 0)
    }
}

/// The replies to one call.
#[derive(Debug)]
pub struct Survey<'a> {
    ring: &'a Ring,
    /// R.
    needed: usize,
    replies: Vec<(NodeId, KeyReply)>,
    /// Fallbacks may stand in for these.
    failed: Vec<NodeId>,
}

impl<'a> Survey<'a> {
    /// Needs R owners of each partition.
    #[must_use]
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
    #[must_use]
    pub fn enough(&self, order: &[NodeId]) -> usize {
        let suffices = |count: &usize| {
            let asked = order.get(..*count).unwrap_or_default();
            self.ring.placements.iter().all(|row| {
                let owners = row.owners.iter().filter(|id| asked.contains(id));
                owners.count() >= self.needed_of(&row.owners)
            })
        };
        (1..order.len()).find(suffices).unwrap_or(order.len())
    }

    /// Notes the reply of a node. A second reply counts only for the partitions that the node has
    /// received since its first one.
    pub fn add(&mut self, node: NodeId, mut reply: KeyReply) {
        if let Some((_, first)) = self.replies.iter().find(|(id, _)| *id == node) {
            let roles = reply.roles.iter().zip(&first.roles);
            reply.roles = roles.map(|(now, was)| now & !was & SERVES_NEXT).collect();
            reply.with_hints = false;
        }
        self.replies.push((node, reply));
    }

    /// Whether the node has replied.
    #[must_use]
    pub fn has_replied(&self, node: &NodeId) -> bool {
        self.replies.iter().any(|(id, _)| id == node)
    }

    /// Notes that a node does not answer.
    pub fn fail(&mut self, node: NodeId) {
        self.failed.push(node);
    }

    /// A partition that too few have answered for, if there is one.
    #[must_use]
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
        let needed = self.needed_of(owners);
        let mut got = self.count(roles, partition);
        let absent = owners.iter().filter(|id| self.failed.contains(id)).count();
        if got < needed && absent > 0 {
            let fallbacks = self.ring.fallbacks(partition);
            let stands_in =
                |(id, reply): &&(NodeId, KeyReply)| reply.with_hints && fallbacks.contains(id);
            got += self.replies.iter().filter(stands_in).count().min(absent);
        }
        (got < needed).then_some(Shortfall { needed, got })
    }

    fn needed_of(&self, owners: &[NodeId]) -> usize {
        self.needed.clamp(1, owners.len().max(1))
    }

    fn count(&self, roles: u8, partition: Partition) -> usize {
        let replies = self.replies.iter();
        replies.filter(|(_, r)| r.is(roles, partition)).count()
    }

    /// The candidates up to the last key that every node has scanned, and that key; `None` at the
    /// end of the range.
    #[must_use]
    pub fn merged(&self, range: &KeyRange) -> (Vec<Candidate>, Option<Bytes>) {
        let replies = || self.replies.iter().map(|(_, reply)| reply);
        let until = replies().filter_map(|reply| reply.until.as_ref()).min();
        let mut found: Vec<(&KeyFound, &KeyReply)> = replies()
            .flat_map(|reply| reply.keys.iter().map(move |found| (found, reply)))
            .filter(|(found, _)| until.is_none_or(|until| found.key <= *until))
            .collect();
        found.sort_by(|(a, _), (b, _)| a.key.cmp(&b.key));
        let mut candidates: Vec<Candidate> = Vec::new();
        for same in found.chunk_by(|(a, _), (b, _)| a.key == b.key) {
            let key = same.first().map(|(found, _)| found.key.clone());
            let Some(key) = key.and_then(|key| Key::new(key).ok()) else {
                continue;
            };
            let prefix = range.folded(key.as_bytes());
            let last = candidates.last().and_then(|last| last.prefix.as_deref());
            if prefix.is_none() || prefix != last {
                candidates.push(Candidate {
                    agreed: self.agreed(same),
                    prefix: prefix.map(|prefix| key.as_bytes().slice_ref(prefix)),
                    key,
                });
            }
        }
        (candidates, until.cloned())
    }

    /// The key's summary, if R owners have the same record and no reply differs.
    fn agreed(&self, same: &[(&KeyFound, &KeyReply)]) -> Option<KeyFound> {
        let (found, _) = same.first()?;
        let partition = KeyHash::of(&found.key).partition();
        let (row, serving) = (
            self.ring.placement(partition),
            self.count(SERVES, partition),
        );
        let with_it = same.iter().filter(|(_, reply)| reply.is(SERVES, partition));
        let is_agreed = found.digest != 0
            && same.iter().all(|(other, _)| other.digest == found.digest)
            && with_it.count() == serving
            && serving >= self.needed_of(&row.owners)
            && row.incoming.is_none();
        (is_agreed || Mutant::FirstNodeLists.is_chosen()).then(|| (*found).clone())
    }
}

/// Keys and prefixes in their order, as a client gets them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T> {
    /// The entries of the unfolded keys.
    pub keys: Vec<T>,
    /// The prefixes of the folded keys.
    pub prefixes: Vec<Bytes>,
    /// The key or prefix after which the next page begins; `None` on the last page.
    pub next: Option<Bytes>,
    /// The estimated number of keys from this page on, if requested and available.
    pub estimate: Option<u64>,
}

impl<T> Default for Page<T> {
    fn default() -> Self {
        let (keys, prefixes) = (Vec::new(), Vec::new());
        Self {
            keys,
            prefixes,
            next: None,
            estimate: None,
        }
    }
}

impl<T> Page<T> {
    /// How many keys and prefixes there are.
    #[must_use]
    pub fn count(&self) -> usize {
        self.keys.len() + self.prefixes.len()
    }

    /// Adds a candidate, with its entry if it is live. Returns whether the page may continue. It
    /// may not after a deleted folded key, because the nodes have skipped the rest of its prefix.
    pub fn take(&mut self, candidate: &Candidate, found: Option<T>) -> bool {
        match (&candidate.prefix, found) {
            (None, found) => self.keys.extend(found),
            (Some(prefix), Some(_)) => self.prefixes.push(prefix.clone()),
            (Some(_), None) => return false,
        }
        true
    }

    /// Ends the page after this key, or at the end of the range. Refuses a key that a client would
    /// mistake for a prefix that is still to come.
    pub fn end(&mut self, range: &KeyRange, end: Option<&Bytes>) -> bool {
        self.next = match end.and_then(|end| range.folded(end)) {
            Some(prefix) if self.prefixes.last().is_some_and(|last| last == prefix) => {
                self.prefixes.last().cloned()
            }
            Some(prefix) if Some(prefix) == end.map(|end| &end[..]) => return false,
            Some(_) | None => end.cloned(),
        };
        true
    }
}
