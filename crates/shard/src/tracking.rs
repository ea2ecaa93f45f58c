//! What a request of a client with `CLIENT TRACKING` has done to each key. Only the leader knows the keys of a script.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::effect::ShardKeyName;
use crate::request::{RequestStop, RunningRequest};

/// The memory of a key in a report, without its name.
const KEY_BYTES: usize = 64;

/// The keys of one request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedReport {
    /// The count of writes at the request's end. Only a later [notice](crate::ShardNotice) is news to its client.
    pub moment: u64,
    pub has_flushed: bool,
    /// By their records.
    pub keys: BTreeMap<Bytes, TrackedUse>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrackedUse {
    pub is_read: bool,
    pub is_written: bool,
}

/// The report of the running request.
pub(crate) struct TrackedDraft {
    author: u64,
    pub(crate) keys: BTreeMap<Bytes, TrackedUse>,
    pub(crate) bytes: usize,
}

impl TrackedDraft {
    pub(crate) fn by(author: u64) -> Self {
        Self {
            author,
            keys: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl RunningRequest {
    /// Runs a client's own work on these keys, and notes it if the request is tracked.
    pub(crate) fn tracked<T>(
        &mut self,
        database: u8,
        keys: &[&[u8]],
        is_read: impl FnOnce() -> bool,
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let Some(mut draft) = self.notes.tracked.take() else {
            return work(self);
        };
        let names = keys.iter().map(|key| {
            let key = Bytes::copy_from_slice(key);
            // An expiry is not the client's work, so it comes first.
            self.open(ShardKeyName { database, key }).name
        });
        let names = Vec::from_iter(names);
        let writes = self.state.data.totals.writes;
        self.sign_notices(Some(draft.author));
        let result = work(self);
        self.sign_notices(None);
        let is_read = is_read();
        let is_written = self.state.data.totals.writes > writes;
        for name in names.iter().filter(|_| is_read || is_written) {
            let known = draft.keys.entry(name.record()).or_insert_with(|| {
                draft.bytes += KEY_BYTES + name.key.len();
                TrackedUse::default()
            });
            known.is_read |= is_read;
            known.is_written |= is_written;
        }
        if draft.bytes > self.memory.request {
            self.stop(RequestStop::ManyTrackedKeys);
        }
        self.notes.tracked = Some(draft);
        result
    }

    fn sign_notices(&mut self, author: Option<u64>) {
        if let Some(log) = &mut self.state.notices {
            log.author = author;
        }
    }
}
