//! The tracking clients of a node, the keys that they have cached, and how they are told of a change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::dynamo::key::Key;
use crate::dynamo::watch::{TrackedKeys, prefixes_of};
use crate::limits::PoolCharge;
use crate::resp::client::{Tracking, name_in};
use crate::security::tokens::Grant;

#[derive(Debug)]
pub(super) struct TrackerState {
    pub(super) table: TrackedKeys,
    pub(super) charge: PoolCharge,
    pub(super) trackings: BTreeMap<u64, Arc<Tracking>>,
    /// The clients with `BCAST`, by their prefixes.
    pub(super) listeners: BTreeMap<Bytes, BTreeSet<u64>>,
    pub(super) is_wanted: bool,
    pub(super) last_number: u64,
    /// The moment of the latest flush on the shard of which the clients were told.
    pub(super) last_flush: u64,
    /// That of the latest notice.
    pub(super) last_notice: u64,
}

impl TrackerState {
    /// The clients that listen to a prefix of the key, and may read it.
    pub(super) fn listeners_of(&self, key: &Key) -> Vec<u64> {
        let may_read = |number: &u64| {
            let mut callers = self
                .trackings
                .get(number)
                .into_iter()
                .flat_map(|it| &it.caller);
            callers.all(|it| it.may(Grant::Read, key.as_bytes()))
        };
        prefixes_of(&self.listeners, &name_in(key))
            .flatten()
            .copied()
            .filter(may_read)
            .collect()
    }

    /// Invalidates a key that these clients have cached.
    pub(super) fn tell(&self, key: &Key, clients: &[u64]) {
        clients
            .iter()
            .filter_map(|it| self.trackings.get(it))
            .for_each(|it| it.tell_cached(key));
    }

    /// Names each cached key, and then tells clients to forget all keys. Some clients act only on names.
    pub(super) fn invalidate_all(&mut self, is_meant: impl Fn(&Tracking) -> bool) {
        for (key, clients) in self.table.clear() {
            self.tell(&key, &clients);
        }
        self.trackings
            .values()
            .filter(|it| is_meant(it))
            .for_each(|it| it.tell(None));
    }
}
