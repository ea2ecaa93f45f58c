//! Reads of the keys that other sites share.

use bytes::Bytes;

use super::LocalRecords;
use crate::actors::view::site_board::SiteBoard;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::quorum::Fault;
use crate::storage::KeySource;
use crate::wire::split::{SplitState, is_head, state_digest};
use crate::wire::state::decode_state;

impl LocalRecords {
    /// The links to other sites.
    pub fn sites(&self) -> &SiteBoard {
        &self.sites
    }

    /// The number that stands for a key's record in the digests; 0 if it has none that can be read.
    pub fn digest(&self, key: &Key) -> u64 {
        let digest = |stored: Bytes| {
            if is_head(&stored) {
                return Some(SplitState::decode(&stored).ok()?.digest(key.as_bytes()));
            }
            Some(state_digest(
                key.as_bytes(),
                &decode_state(&stored).ok()?,
                &stored,
            ))
        };
        self.stored(key)
            .ok()
            .flatten()
            .and_then(digest)
            .unwrap_or(0)
    }

    /// At most `limit` wanted keys of a partition that have a prefix, after the given key. `wanted` also
    /// gets the encoded state, or the head of a large record.
    pub fn keys_under(
        &self,
        (partition, prefix): (Partition, &str),
        (after, limit): (Option<&Key>, usize),
        wanted: impl Fn(&[u8], &[u8]) -> bool,
    ) -> Result<Vec<Key>, Fault> {
        let mut keys = Vec::new();
        self.visit_heads(
            &KeySource::Records(partition),
            (prefix.as_bytes(), after),
            |key, state| {
                if state.is_some_and(|state| wanted(key, state)) {
                    keys.extend(Key::new(Bytes::copy_from_slice(key)));
                }
                keys.len() < limit
            },
        )?;
        Ok(keys)
    }
}
