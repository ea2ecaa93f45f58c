//! The gate that every ordered write must pass, and that a handover closes. All threads of a node share it.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32};

use serde::{Deserialize, Serialize};

use crate::dynamo::key::{PARTITIONS, Partition};
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::OwnerSet;
use crate::dynamo::update::DecideRequest;

/// The bit of a partition's word that marks the partition as closed. The other bits count the partition's passes.
const CLOSED: u32 = 1 << 31;

/// Some partitions, with one bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionSet([u64; PARTITIONS as usize / 64]);

impl PartitionSet {
    pub const ALL: Self = Self([u64::MAX; _]);

    pub fn contains(&self, partition: Partition) -> bool {
        let word = self.0.get(partition.index() / 64);
        word.is_some_and(|word| word >> (partition.index() % 64) & 1 == 1)
    }

    pub fn insert(&mut self, partition: Partition) {
        if let Some(word) = self.0.get_mut(partition.index() / 64) {
            *word |= 1 << (partition.index() % 64);
        }
    }

    pub fn iter(self) -> impl Iterator<Item = Partition> {
        Partition::all().filter(move |partition| self.contains(*partition))
    }
}

impl FromIterator<Partition> for PartitionSet {
    fn from_iter<T: IntoIterator<Item = Partition>>(partitions: T) -> Self {
        let mut set = Self::default();
        for partition in partitions {
            set.insert(partition);
        }
        set
    }
}

/// Counts the ordered writes that a node coordinates, and holds new ones back during a handover.
#[derive(Debug)]
pub struct WriteGate {
    partitions: Vec<Arc<AtomicU32>>,
    decides: AtomicBool,
}

/// A pass for one partition. While the pass exists, no planned step changes the partition's deciding owner.
#[derive(Debug)]
pub struct GatePass(Arc<AtomicU32>);

/// The default gate is open, and its node decides writes.
impl Default for WriteGate {
    fn default() -> Self {
        Self {
            partitions: Partition::all().map(|_| Arc::default()).collect(),
            decides: AtomicBool::new(true),
        }
    }
}

impl WriteGate {
    /// Returns a pass for the partition, or `None` while a handover keeps the partition closed.
    #[expect(clippy::indexing_slicing, reason = "each partition has a word")]
    pub fn enter(&self, partition: Partition) -> Option<GatePass> {
        let word = &self.partitions[partition.index()];
        let counted = word.try_update(SeqCst, SeqCst, |it| (it < CLOSED).then_some(it + 1));
        counted.ok().map(|_| GatePass(word.clone()))
    }

    /// Checks that this node may decide a write as an owner. A holder decides until another owner has taken its term.
    pub fn admit(&self, set: OwnerSet, write: &DecideRequest) -> Result<(), Fault> {
        let is_exempt = write.insists || matches!(set, OwnerSet::Fallback(_) | OwnerSet::Strong);
        if self.decides() || is_exempt {
            return Ok(());
        }
        Err(Fault::HandedOver)
    }

    /// Whether this node decides the writes of its partitions. If not, it leaves them to the next owners.
    pub fn decides(&self) -> bool {
        self.decides.load(SeqCst)
    }

    pub(super) fn set_decides(&self, decides: bool) {
        self.decides.store(decides, SeqCst);
    }

    /// Closes these partitions, and opens all others.
    pub(super) fn close_only(&self, closed: PartitionSet) {
        for (partition, word) in Partition::all().zip(&self.partitions) {
            if closed.contains(partition) {
                word.fetch_or(CLOSED, SeqCst);
            } else {
                word.fetch_and(!CLOSED, SeqCst);
            }
        }
    }

    /// Whether these partitions are closed, and have no pass left.
    pub(super) fn is_drained(&self, partitions: PartitionSet) -> bool {
        let mut words = Partition::all().zip(&self.partitions);
        words
            .all(|(partition, word)| !partitions.contains(partition) || word.load(SeqCst) == CLOSED)
    }
}

impl GatePass {
    /// Whether a handover waits for this pass to be dropped.
    pub fn is_awaited(&self) -> bool {
        self.0.load(SeqCst) >= CLOSED
    }
}

impl Drop for GatePass {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}
