//! The huge keys on which this node is behind. Whoever meets a later head posts it, and the puller fetches the rest.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::dynamo::key::Key;
use crate::dynamo::version::WriteStamp;

/// Cheap to clone; the clones share their keys.
#[derive(Debug, Clone, Default)]
pub struct PullBoard(Arc<SharedPulls>);

#[derive(Debug, Default)]
struct SharedPulls {
    state: Mutex<PostedPulls>,
    arrived: Notify,
    figures: PullCounts,
}

/// What this node has done for huge keys since its start.
#[derive(Debug, Default)]
pub struct PullCounts {
    pub replayed_bytes: AtomicU64,
    pub copied_bytes: AtomicU64,
    pub copies: AtomicU64,
    /// The generations that wait for the sweep now.
    pub garbage: AtomicU64,
}

#[derive(Debug, Default)]
struct PostedPulls {
    keys: BTreeMap<Key, PostedPull>,
    /// The key whose damaged record is being replaced by a copy.
    repaired: Option<Key>,
}

#[derive(Debug, Clone, Copy, Default)]
struct PostedPull {
    /// The highest stamp that was posted.
    wanted: WriteStamp,
    is_running: bool,
}

impl PullBoard {
    /// Posts a stamp that another node has.
    pub fn note(&self, key: &Key, stamp: WriteStamp) {
        let mut state = self.lock();
        let pull = state.keys.entry(key.detached()).or_default();
        pull.wanted = pull.wanted.max(stamp);
        self.0.arrived.notify_one();
    }

    /// The next key to pull. The caller reports the end by [`Self::end`].
    pub async fn next(&self) -> Key {
        loop {
            let arrived = self.0.arrived.notified();
            if let Some((key, pull)) = self.lock().keys.iter_mut().find(|(_, it)| !it.is_running) {
                pull.is_running = true;
                return key.clone();
            }
            arrived.await;
        }
    }

    /// The highest stamp that was posted for a key; `None` if no pull of it is open.
    pub fn wanted(&self, key: &Key) -> Option<WriteStamp> {
        self.lock().keys.get(key).map(|it| it.wanted)
    }

    /// Ends a pull, unless a stamp above `tried` has been posted. Returns whether it has ended.
    pub fn end(&self, key: &Key, tried: WriteStamp) -> bool {
        let mut state = self.lock();
        let has_ended = state.keys.get(key).is_none_or(|it| it.wanted <= tried);
        if has_ended {
            state.keys.remove(key);
        }
        has_ended
    }

    /// Posts the copy that replaces a damaged record, or its end.
    pub fn note_repair(&self, key: Option<&Key>) {
        self.lock().repaired = key.map(Key::detached);
    }

    /// The number of open pulls.
    pub fn open(&self) -> usize {
        let state = self.lock();
        state.keys.len() + state.repaired.iter().len()
    }

    pub fn counts(&self) -> &PullCounts {
        &self.0.figures
    }

    fn lock(&self) -> MutexGuard<'_, PostedPulls> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
