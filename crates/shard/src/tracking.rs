//! What a request of a client with `CLIENT TRACKING` has done to each key. Only the leader knows the keys of a script.

use bytes::Bytes;

use crate::effect::ShardKeyName;
use crate::request::{RequestStop, RunningRequest};
use crate::tracked_report::TrackedUse;

/// The memory of a key in a report, without its name.
const KEY_BYTES: usize = 64;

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
