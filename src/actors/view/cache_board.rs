//! When the clients of the shard have last used its cached keys.

use crate::shard::{UsePage, UseTable};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use slog::{Logger, info, warn};

use crate::dynamo::usage::CacheRefusal;

/// The default memory of a board, which is also its minimum.
const DEFAULT_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
pub struct CacheBoard {
    /// The keys that this node has removed because their last value had expired.
    pub expired: AtomicU64,
    bytes: AtomicUsize,
    /// The table of last uses. It is allocated at the first use, so it takes no memory in a cluster
    /// without cache rules. Its times are the shard's counts of writes.
    uses: OnceLock<UseTable>,
}

impl CacheBoard {
    /// Sets the memory for the table of uses.
    pub fn set_memory(&self, bytes: usize) {
        self.bytes.store(bytes, Relaxed);
    }

    /// The memory in bytes that [`Self::set_memory`] has set, but at least `DEFAULT_BYTES`.
    pub fn memory(&self) -> usize {
        self.bytes.load(Relaxed).max(DEFAULT_BYTES)
    }

    pub fn uses(&self) -> &UseTable {
        self.uses.get_or_init(|| UseTable::new(self.memory()))
    }

    /// All uses that this node knows.
    pub fn use_pages(&self) -> impl Iterator<Item = UsePage> {
        self.uses.get().into_iter().flat_map(UseTable::pages)
    }

    /// Adds uses that another node, or an earlier run of this one, has noted.
    pub fn keep_uses(&self, page: &UsePage) {
        if page.is_of_shard {
            self.uses().merge(page);
        }
    }
}

/// Logs that a cache's refusal of writes has begun, changed or ended.
pub fn log_refusal(log: &Logger, prefix: &str, refusal: Option<CacheRefusal>) {
    if let Some(why) = refusal {
        warn!(log, "a cache refuses writes"; "event.action" => "cache-full",
            "quorate.cache.prefix" => prefix, "error.message" => %why);
    } else {
        info!(log, "a cache accepts writes again"; "event.action" => "cache-writable",
            "quorate.cache.prefix" => prefix);
    }
}
