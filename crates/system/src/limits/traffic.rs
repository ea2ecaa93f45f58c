//! The bytes in flight on a node, by the stage that a request has reached.
//!
//! Each stage has its own pool, and a request waits only for later stages than those it holds. So
//! requests never wait for each other in a circle.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use super::memory::{MemoryBudget, MemoryPressure};
use super::pool::{BytePool, PoolCharge};
use super::unsent::UnsentAnswers;
use super::{MANY_ANSWER_BYTES, PRESSURE_BYTES, VALUE_BYTES};

/// A list with values reserves memory as this many reads do.
const READS_OF_A_LIST: usize = 16;

/// With each small record, the recent size falls by itself divided by this.
const DECAY: usize = 256;

/// The recent size falls no lower. A node with only small records then writes no shared counter.
const SMALL_RECORD: usize = 1024;

/// The pools of a node, and what it knows about the size of its records.
#[derive(Debug)]
pub struct Traffic {
    /// The memory from which the limits follow.
    pub memory: MemoryBudget,
    /// The commands that Redis transactions have queued.
    pub transactions: BytePool,
    /// Request bodies, Redis pipelines and batches of other nodes, until they are answered.
    pub requests: BytePool,
    /// The large ones of those batches. They wait only for this pool.
    pub batches: BytePool,
    /// The replies to batches, until they are sent. When it is full, replies hold fewer reads.
    pub batch_replies: BytePool,
    /// Answers that requests for many keys are collecting.
    collections: BytePool,
    /// The same for Redis commands, whose size is not reserved in advance.
    pub replies: BytePool,
    /// The records of the operations that are being coordinated.
    pub operations: BytePool,
    /// Answers that their clients have not taken yet.
    pub answers: UnsentAnswers,
    /// The same for streams and waiting requests.
    pub events: UnsentAnswers,
    /// What idle connections and watchers keep only to save work later. Nothing waits for this pool:
    /// when it is full, they give their memory up.
    pub retained: BytePool,
    /// The size of the largest recent record. A new node assumes large ones.
    recent: AtomicUsize,
    /// The resident memory of the process; zero if it is not measured.
    resident: AtomicU64,
}

impl Default for Traffic {
    fn default() -> Self {
        Self::new(MemoryBudget::default())
    }
}

impl Traffic {
    /// Divides the budget's bytes in flight. The pools of Redis, of watchers and of replies to batches add
    /// almost a half, for which the budget has room under `other`.
    pub fn new(memory: MemoryBudget) -> Self {
        let eighth = usize::try_from(memory.in_flight / 8).unwrap_or(usize::MAX / 8);
        let answers = UnsentAnswers::new(2 * eighth, 8 * eighth);
        Self {
            memory,
            transactions: BytePool::new(eighth / 2),
            requests: BytePool::new(2 * eighth),
            batches: BytePool::new(2 * eighth),
            batch_replies: BytePool::new(eighth),
            collections: BytePool::new(eighth),
            replies: BytePool::new(eighth),
            operations: BytePool::new(3 * eighth),
            events: answers.for_watchers(eighth),
            answers,
            retained: BytePool::new(usize::try_from(memory.total / 8).unwrap_or(usize::MAX)),
            recent: AtomicUsize::new(VALUE_BYTES),
            resident: AtomicU64::new(0),
        }
    }

    /// The bytes that are held or reserved now.
    pub fn used(&self) -> usize {
        self.pools().into_iter().map(BytePool::used).sum()
    }

    /// Notes the resident memory of the process, and reduces the pools while it is under pressure.
    pub fn saw_resident(&self, bytes: u64) {
        let before = self.pressure();
        self.resident.store(bytes, Relaxed);
        if self.pressure() != before {
            for pool in self
                .pools()
                .into_iter()
                .chain([&self.retained, &self.batches])
            {
                pool.set_reduced(self.is_under_pressure());
            }
        }
    }

    /// The pressure at the last measurement.
    pub fn pressure(&self) -> MemoryPressure {
        self.memory.pressure(self.resident.load(Relaxed))
    }

    /// Whether the pressure is high or critical.
    pub fn is_under_pressure(&self) -> bool {
        self.room() == 0
    }

    /// The bytes that the node can add before it is under pressure.
    pub fn room(&self) -> u64 {
        self.memory.room(self.resident.load(Relaxed))
    }

    /// This limit, or a lower one while the node is under pressure.
    pub fn tightened(&self, limit: usize) -> usize {
        if self.is_under_pressure() {
            limit.min(PRESSURE_BYTES)
        } else {
            limit
        }
    }

    fn pools(&self) -> [&BytePool; 8] {
        [
            &self.transactions,
            &self.requests,
            &self.replies,
            &self.batch_replies,
            &self.collections,
            &self.operations,
            &self.answers.pool,
            &self.events.pool,
        ]
    }

    /// Notes the size of a record that was read or written. An update may be lost in a race.
    pub fn saw_record(&self, bytes: usize) {
        let recent = self.recent_record();
        let now = bytes.max(recent - recent / DECAY).max(SMALL_RECORD);
        if now != recent {
            self.recent.store(now, Relaxed);
        }
    }

    /// The size to expect of the next records.
    pub fn recent_record(&self) -> usize {
        self.recent.load(Relaxed)
    }

    /// Waits for room to collect a page of a list with at most this many values.
    pub async fn collect_page(&self, values: usize) -> PoolCharge {
        self.collect(READS_OF_A_LIST.min(values), MANY_ANSWER_BYTES)
            .await
    }

    /// Waits for room to collect the records of this many keys, in an answer of at most `most` bytes.
    pub async fn collect(&self, keys: usize, most: usize) -> PoolCharge {
        let each = self.recent_record() - SMALL_RECORD;
        let bytes = keys.saturating_mul(each).min(most);
        // The answer is a second copy.
        self.collections.reserve(2 * bytes).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::poll_immediate;

    use super::*;

    #[tokio::test]
    async fn under_pressure_pools_are_smaller_and_its_end_wakes_those_that_wait() {
        let traffic = Traffic::default();
        let _held = traffic.requests.charge(16 * VALUE_BYTES);
        assert!(traffic.requests.try_reserve(VALUE_BYTES).is_some());
        traffic.saw_resident(traffic.room());
        assert_eq!(traffic.tightened(usize::MAX), PRESSURE_BYTES);
        assert!(traffic.operations.try_reserve(usize::MAX / 2).is_some());
        let mut waiting = std::pin::pin!(traffic.requests.reserve(VALUE_BYTES));
        assert!(poll_immediate(&mut waiting).await.is_none());
        traffic.saw_resident(0);
        assert!(poll_immediate(&mut waiting).await.is_some());
        assert_eq!(traffic.tightened(usize::MAX), usize::MAX);
    }
}
