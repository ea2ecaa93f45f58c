//! The huge keys on which this node is behind. Whoever meets a later head posts it, and the puller fetches the rest.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::dynamo::handover::PartitionSet;
use crate::dynamo::key::{Key, Partition};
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
    /// For each partition that this node gains: the epoch of that move, and its debts in it.
    debts: BTreeMap<Partition, (u64, MoveDebts)>,
    /// The epoch of the ring that this node had at its start. It may have had debts in a move that began until then.
    started_in: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct PostedPull {
    /// The highest stamp that was posted.
    wanted: WriteStamp,
    is_running: bool,
    /// Whether one call has not been enough.
    is_long: bool,
}

/// An incoming owner that still copies a huge key acknowledges its writes without storing them. Otherwise a move of two
/// owners would stop those writes. Each such acknowledgement is a *debt*.
#[derive(Debug, Clone, Copy, Default)]
struct MoveDebts {
    has_any: bool,
    takes_no_more: bool,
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

    pub fn note_long(&self, key: &Key) {
        if let Some(pull) = self.lock().keys.get_mut(key) {
            pull.is_long = true;
        }
    }

    pub fn is_long(&self, key: &Key) -> bool {
        self.lock().keys.get(key).is_some_and(|it| it.is_long)
    }

    /// Posts the copy that replaces a damaged record, or its end.
    pub fn note_repair(&self, key: Option<&Key>) {
        self.lock().repaired = key.map(Key::detached);
    }

    /// The partitions that have a long pull or such a copy.
    pub fn far_behind(&self) -> PartitionSet {
        let state = self.lock();
        let long = state.keys.iter().filter(|(_, it)| it.is_long);
        let keys = long.map(|(key, _)| key).chain(&state.repaired);
        keys.map(|key| key.hash().partition()).collect()
    }

    /// The number of open pulls.
    pub fn open(&self) -> usize {
        let state = self.lock();
        state.keys.len() + state.repaired.iter().len()
    }

    pub fn counts(&self) -> &PullCounts {
        &self.0.figures
    }

    /// Notes the epoch of the ring that the node has found on its disk.
    pub fn start_in(&self, epoch: u64) {
        self.lock().started_in = epoch;
    }

    /// Notes a debt in the move of this epoch. Returns `false` if the partition takes no more.
    pub fn owe(&self, partition: Partition, move_epoch: u64) -> bool {
        self.with_debts(partition, move_epoch, |debts| {
            debts.has_any |= !debts.takes_no_more;
            !debts.takes_no_more
        })
    }

    /// Takes no more debts in the move of this epoch, and returns whether there may be any.
    pub fn close_debts(&self, partition: Partition, move_epoch: u64) -> bool {
        self.with_debts(partition, move_epoch, |debts| {
            debts.takes_no_more = true;
            debts.has_any
        })
    }

    fn with_debts(
        &self,
        partition: Partition,
        move_epoch: u64,
        job: impl FnOnce(&mut MoveDebts) -> bool,
    ) -> bool {
        let mut state = self.lock();
        let has_any = move_epoch <= state.started_in;
        let new = (
            move_epoch,
            MoveDebts {
                has_any,
                takes_no_more: false,
            },
        );
        let known = state.debts.entry(partition).or_insert(new);
        if known.0 < move_epoch {
            *known = new;
        }
        job(&mut known.1)
    }

    fn lock(&self) -> MutexGuard<'_, PostedPulls> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
