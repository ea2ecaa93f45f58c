//! Listing keys. Each node returns its live keys of all partitions, in byte order. [`Survey`]
//! merges the replies. The client gets a [`Page`].
//!
//! An acknowledged key is on W owners, so R owners cannot all miss it. If their replies agree on a
//! key, a read would give the same result. Any other key is a [`Candidate`], and a quorum read
//! decides whether it is live.

mod merge;
pub mod sweep;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::sweep::{LowestKeys, RingPosition, RingSweep};
use super::key::{Key, KeyHash, MAX_KEY_BYTES, longest_key};
use super::node_id::NodeId;
use super::quorum::{ListQuorum, SERVES, has_role};
use super::record::ValueType;
use super::ring::Ring;

/// A page ends once its values have this size.
pub const LISTED_BYTES: u64 = 4 << 20;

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
    /// Lists in the order of the ring instead, and ignores the other fields.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sweep: Option<RingSweep>,
}

/// Asks a node for its keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCall {
    /// The epoch of the sender's ring.
    pub epoch: u64,
    /// Which keys.
    pub range: KeyRange,
    /// The prefixes of a sweep. They do not overlap.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub within: Vec<Bytes>,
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
    /// The node's roles for each partition: [`SERVES`] and the flags beside it.
    pub roles: Bytes,
    /// Whether its hints are included.
    pub with_hints: bool,
    /// The keys with a value, in byte order unless this is a sweep. Of the keys that fold into one
    /// prefix, only the first is included.
    pub keys: Vec<KeyFound>,
    /// The last key that the node has looked at; `None` if there are no more.
    pub until: Option<Bytes>,
    /// In a sweep, the first position that the reply does not cover; `None` if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub swept_to: Option<RingPosition>,
    /// About how many keys all nodes together have in the range.
    #[serde(skip)]
    pub estimate: Option<u64>,
}

/// A key with a value on one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyFound {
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
    pub key: Key,
    /// The prefix that it is folded into.
    pub prefix: Option<Bytes>,
    /// What all replies agree on; `None` if it has to be read.
    pub agreed: Option<KeyFound>,
    /// The largest size that a reply gives it.
    pub bytes: u64,
}

impl KeyRange {
    /// The key after which the range begins; `None` if it begins with the first key.
    pub fn start(&self) -> Option<Key> {
        let after = self.after.as_ref().and_then(|after| {
            let is_cut = after.len() == MAX_KEY_BYTES && after.ends_with(&[u8::MAX]);
            let last = self.folded(after).filter(|_| is_cut).and_then(last_of);
            last.or_else(|| Key::new(after.clone()).ok())
        });
        after.max(last_before(&self.prefix))
    }

    /// Continues after the end of a page: after a key, or after all keys of a prefix.
    pub fn go_on(&mut self, next: Bytes) {
        let last = match self.folded(&next) {
            Some(prefix) if prefix == next => last_of(prefix),
            Some(_) | None => None,
        };
        // Release 0.3 reads no longer key.
        let length = next.len().max(MAX_KEY_BYTES);
        self.after = Some(last.map_or(next, |last| last.as_bytes().slice(..length)));
    }

    /// The prefix that the key is folded into, if any.
    pub fn folded<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let (rest, delimiter) = (key.get(self.base..)?, &self.delimiter[..]);
        let is_it = |part: &[u8]| part == delimiter;
        // `windows` panics on a length of 0.
        let at = rest.windows(delimiter.len().max(1)).position(is_it)?;
        key.get(..self.base + at + delimiter.len())
    }
}

/// The last possible key with this prefix.
pub fn last_of(prefix: &[u8]) -> Option<Key> {
    let mut last = prefix.to_vec();
    last.resize(longest_key(prefix), u8::MAX);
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

/// The replies to one call.
#[derive(Debug)]
pub struct Survey<'a> {
    /// Whether they are enough.
    pub quorum: ListQuorum<'a>,
    replies: Vec<KeyReply>,
}

impl<'a> Survey<'a> {
    /// Needs R owners of each partition.
    pub fn new(ring: &'a Ring, needed: usize) -> Self {
        let (quorum, replies) = (ListQuorum::new(ring, needed), Vec::new());
        Self { quorum, replies }
    }

    /// Notes the reply of a node.
    pub fn add(&mut self, node: NodeId, mut reply: KeyReply) {
        reply.roles = self.quorum.add(node, reply.roles, reply.with_hints);
        self.replies.push(reply);
    }

    /// The candidates up to the last key that every node has scanned, and that key; `None` at the
    /// end of the range.
    pub fn merged(&self, range: &KeyRange) -> (Vec<Candidate>, Option<Bytes>) {
        let replies = || self.replies.iter();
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
                    bytes: same.iter().map(|(it, _)| it.bytes).max().unwrap_or(0),
                    prefix: prefix.map(|prefix| key.as_bytes().slice_ref(prefix)),
                    key,
                });
            }
        }
        (candidates, until.cloned())
    }

    /// The first candidates of a sweep, in the part of the ring that every node has scanned.
    pub fn swept(&self, limit: usize) -> LowestKeys<Candidate> {
        let end = self.replies.iter().filter_map(|reply| reply.swept_to).min();
        let mut lowest = LowestKeys::new(limit, end);
        for candidate in self.merged(&KeyRange::default()).0 {
            lowest.offer(RingPosition::of(candidate.key.as_bytes()), candidate);
        }
        lowest
    }

    /// The key's summary, if R owners have the same record and no reply differs.
    fn agreed(&self, same: &[(&KeyFound, &KeyReply)]) -> Option<KeyFound> {
        let (found, _) = same.first()?;
        let partition = KeyHash::of(&found.key).partition();
        let with_it = same
            .iter()
            .filter(|(_, reply)| has_role(&reply.roles, SERVES, partition));
        let is_agreed = found.digest != 0
            && same.iter().all(|(other, _)| other.digest == found.digest)
            && self.quorum.is_unanimous(partition, with_it.count());
        is_agreed.then(|| (*found).clone())
    }
}

/// Keys and prefixes in their order, as a client gets them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// The entries of the unfolded keys.
    pub keys: Vec<T>,
    /// The prefixes of the folded keys.
    pub prefixes: Vec<Bytes>,
    /// The key or prefix after which the next page begins; `None` on the last page.
    pub next: Option<Bytes>,
    /// In a sweep, the position at which the next page begins; `None` on the last page.
    pub next_position: Option<RingPosition>,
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
            next_position: None,
            estimate: None,
        }
    }
}

impl<T> Page<T> {
    /// How many keys and prefixes there are.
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
