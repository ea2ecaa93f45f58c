//! The keys that an operator should look at: those near a size limit, and lists that are popped without a strong rule.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use crate::dynamo::key::Key;
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX, HUGE_ENTRIES_BYTES, HUGE_ENTRIES_MAX};
use crate::wire::split::SplitState;

/// The most keys of each kind.
const MOST_KEYS: usize = 16;

/// A key is forgotten after this time without a post.
const KEPT_TIME: Duration = Duration::from_hours(1);

/// The share of a limit from which a key is near it.
const NEAR_PERCENT: usize = 50;

/// Each key has a number, and the time of its latest post.
type PostedKeys = BTreeMap<Key, (u64, Instant)>;

#[derive(Debug, Default)]
pub struct KeyBoard {
    near_limit: Mutex<PostedKeys>,
    /// Spares the store a lock for each write.
    has_near_limit: AtomicBool,
    popped: Mutex<PostedKeys>,
}

fn lock(keys: &Mutex<PostedKeys>) -> MutexGuard<'_, PostedKeys> {
    keys.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Sets a key's number. A new key takes the place of the one whose post is the oldest.
fn post(keys: &mut PostedKeys, key: &Key, number: impl FnOnce(u64) -> u64) {
    if let Some(posted) = keys.get_mut(key) {
        *posted = (number(posted.0), Instant::now());
        return;
    }
    let oldest = keys.iter().min_by_key(|(_, (_, at))| *at);
    if let Some((oldest, _)) = oldest.filter(|_| keys.len() >= MOST_KEYS) {
        keys.remove(&oldest.clone());
    }
    keys.insert(key.detached(), (number(0), Instant::now()));
}

fn recent(keys: &Mutex<PostedKeys>) -> Vec<(Key, u64)> {
    let mut keys = lock(keys);
    keys.retain(|_, (_, at)| at.elapsed() < KEPT_TIME);
    let all = keys.iter().map(|(key, (number, _))| (key.clone(), *number));
    all.collect()
}

impl KeyBoard {
    /// Notes a write of this node's store, with the head of the record if that is large.
    pub fn note_write(&self, key: &Key, head: Option<&SplitState>) {
        let percent = head.map_or(0, |it| {
            let (entries, bytes) = if it.is_paged() {
                (HUGE_ENTRIES_MAX, HUGE_ENTRIES_BYTES)
            } else {
                (ENTRIES_MAX, ENTRIES_BYTES)
            };
            (100 * it.totals.count() / entries).max(100 * it.totals.bytes / bytes)
        });
        if percent < NEAR_PERCENT && !self.has_near_limit.load(Relaxed) {
            return;
        }
        let mut keys = lock(&self.near_limit);
        if percent < NEAR_PERCENT {
            keys.remove(key);
        } else {
            post(&mut keys, key, |_| percent as u64);
        }
        self.has_near_limit.store(!keys.is_empty(), Relaxed);
    }

    /// The recently written keys that have at least half of a limit, each with its share in percent.
    pub fn near_limit(&self) -> Vec<(Key, u64)> {
        recent(&self.near_limit)
    }

    /// Counts a pop of a list that is not strong.
    pub fn note_pop(&self, key: &Key) {
        post(&mut lock(&self.popped), key, |pops| pops + 1);
    }

    /// The lists that have had such a pop recently, each with the number of those pops.
    pub fn popped(&self) -> Vec<(Key, u64)> {
        recent(&self.popped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_board_keeps_only_the_latest_keys_and_forgets_them() {
        let board = KeyBoard::default();
        let key = |n: usize| Key::new(bytes::Bytes::from(format!("{n:02}"))).unwrap();
        for n in (0..MOST_KEYS).chain([0, MOST_KEYS]) {
            board.note_pop(&key(n));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        let popped = board.popped();
        assert_eq!(popped.len(), MOST_KEYS);
        assert_eq!(popped[..2], [(key(0), 2), (key(2), 1)]);
        tokio::time::advance(KEPT_TIME).await;
        assert_eq!(board.popped(), []);
    }
}
