//! Which keys a node wants to hear of, and which of its watchers want a key.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The most prefixes of an interest, and their greatest length. Every call to a member carries them.
pub(super) const MAX_PREFIXES: usize = 64;
const PREFIX_BYTES: usize = 64;

/// Sorted prefixes that do not overlap. They cover every watched key, and may cover more.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Interest(pub(super) Vec<Bytes>);

impl Interest {
    /// Whether nothing is watched.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn prefixes(&self) -> &[Bytes] {
        &self.0
    }

    /// Whether the key begins with one of the prefixes.
    pub fn covers(&self, key: &[u8]) -> bool {
        let before = self.0.partition_point(|prefix| &prefix[..] <= key);
        let nearest = before.checked_sub(1).and_then(|at| self.0.get(at));
        nearest.is_some_and(|prefix| key.starts_with(prefix))
    }

    /// Adds a prefix, and returns whether it is new. At the limit, the two most similar prefixes are
    /// replaced by their common part.
    pub fn widen(&mut self, prefix: &Bytes) -> bool {
        if self.covers(prefix) {
            return false;
        }
        let prefix = prefix.slice(..prefix.len().min(PREFIX_BYTES));
        self.0.retain(|known| !known.starts_with(&prefix));
        let at = self.0.partition_point(|known| *known < prefix);
        self.0.insert(at, prefix);
        if self.0.len() > MAX_PREFIXES {
            let neighbours = self.0.iter().zip(self.0.iter().skip(1));
            let common = neighbours.map(|(a, b)| a.slice(..common_length(a, b)));
            let longest = common.max_by_key(Bytes::len).unwrap_or_default();
            self.widen(&longest);
        }
        true
    }
}

/// The entries of the map whose names are prefixes of the key.
pub fn prefixes_of<'a, V>(
    map: &'a BTreeMap<Bytes, V>,
    key: &'a [u8],
) -> impl Iterator<Item = &'a V> {
    let mut bound = Bound::Included(key);
    std::iter::from_fn(move || {
        loop {
            let (name, value) = map
                .range::<[u8], _>((Bound::Unbounded, bound))
                .next_back()?;
            if key.starts_with(name) {
                bound = Bound::Excluded(&name[..]);
                return Some(value);
            }
            bound = Bound::Included(key.get(..common_length(name, key))?);
        }
    })
}

fn common_length(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}
