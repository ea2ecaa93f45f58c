//! The records of this node that are known to be damaged. Readers and the writer find them, and
//! `RecordRepair` repairs them.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::dynamo::key::Key;

/// The most damaged records that are tracked. Any further one is found again by its next reader.
const REMEMBERED: usize = 65_536;

/// The damaged records of a node; cheap to clone, and shared by all its threads.
#[derive(Debug, Clone, Default)]
pub struct DamageBoard(Arc<DamageState>);

#[derive(Debug, Default)]
struct DamageState {
    known: Mutex<DamagedKeys>,
    arrived: Notify,
    found: AtomicU64,
    mended: AtomicU64,
}

#[derive(Debug, Default)]
struct DamagedKeys {
    keys: BTreeSet<Key>,
    queue: VecDeque<Key>,
    /// Those whose repair has begun.
    closed: BTreeSet<Key>,
}

impl DamageBoard {
    /// Registers a damaged record, and returns whether it was added.
    pub fn met(&self, key: &Key) -> bool {
        let mut known = self.known();
        if known.keys.len() >= REMEMBERED || known.keys.contains(key) {
            return false;
        }
        // The key may be a slice of a whole request, which it must not keep in memory.
        let key = key.detached();
        known.keys.insert(key.clone());
        known.queue.push_back(key);
        self.0.found.fetch_add(1, Ordering::Relaxed);
        self.0.arrived.notify_one();
        true
    }

    /// The next damaged record. The caller reports the outcome by [`Self::done`] or
    /// [`Self::postpone`].
    pub async fn next(&self) -> Key {
        loop {
            let arrived = self.0.arrived.notified();
            let next = self.known().queue.pop_front();
            if let Some(key) = next {
                return key;
            }
            arrived.await;
        }
    }

    /// Makes the store treat a large record as damaged until it is [done](Self::done), also where its rows are intact. Its
    /// repair would otherwise replace the writes that the store acknowledges meanwhile.
    pub fn close(&self, key: &Key) {
        self.known().closed.insert(key.detached());
    }

    pub fn is_closed(&self, key: &Key) -> bool {
        self.found() > 0 && self.known().closed.contains(key)
    }

    /// Lets the store write a record again, which it has just replaced.
    pub fn reopen(&self, key: &Key) {
        self.known().closed.remove(key);
    }

    /// Removes a record that is repaired, or no longer belongs to this node.
    pub fn done(&self, key: &Key, mended: bool) {
        let mut known = self.known();
        known.keys.remove(key);
        known.closed.remove(key);
        drop(known);
        self.0.mended.fetch_add(mended.into(), Ordering::Relaxed);
    }

    /// Moves a record whose repair failed to the end of the queue.
    pub fn postpone(&self, key: Key) {
        self.known().queue.push_back(key);
        self.0.arrived.notify_one();
    }

    /// How many damaged records were found since the start.
    pub fn found(&self) -> u64 {
        self.0.found.load(Ordering::Relaxed)
    }

    /// How many of them were repaired.
    pub fn mended(&self) -> u64 {
        self.0.mended.load(Ordering::Relaxed)
    }

    fn known(&self) -> MutexGuard<'_, DamagedKeys> {
        self.0.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fake::key;

    #[actix::test]
    async fn a_damaged_record_is_found_once_and_handed_out_until_it_is_mended() {
        let board = DamageBoard::default();
        assert!(board.met(&key("a")));
        assert!(!board.met(&key("a")), "known");
        assert!(board.met(&key("b")));
        let first = board.next().await;
        assert_eq!(first, key("a"));
        board.postpone(first);
        assert_eq!(board.next().await, key("b"));
        assert!(!board.met(&key("b")), "somebody is at it");
        board.done(&key("b"), true);
        assert_eq!(board.next().await, key("a"));
        board.done(&key("a"), false);
        assert_eq!((board.found(), board.mended()), (2, 1));
        assert!(board.met(&key("b")), "damaged once more");
    }
}
