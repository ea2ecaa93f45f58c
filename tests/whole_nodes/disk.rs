//! A disk that outlives its node, and the engine on it. The disk is a list of all commits, so it can lose the latest
//! ones, or return to any earlier state.

mod restored;
mod shard;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use quorate::dynamo::key::{Key, Partition};
use quorate::dynamo::node_id::NodeId;
use quorate::node::OpenedStore;
use quorate::storage::{
    Disk, Engine, EngineError, EngineSnapshot, Entry, KeySource, MemoryEngine, MomentJob, Mutation,
    Place, Space, Sync, Visitor,
};
use quorate::wire::split::RowSizes;

use self::shard::ShardCommit;
pub use self::shard::ShardDamage;
use crate::scheduler::{scheduler, up_to};

const MIB: u64 = 1 << 20;

/// With less free space, a disk counts as full. The real engine has the same least reserve.
const RESERVE: u64 = 32 * MIB;

/// The longest sync of a slow disk. A read takes a tenth of a sync.
const SLOW_SYNC: Duration = Duration::from_millis(300);

#[derive(Clone, Default)]
pub struct SimulatedDisk(Arc<Mutex<DiskState>>);

#[derive(Default)]
pub struct DiskState {
    commits: Vec<DiskCommit>,
    /// The first number changes when the directory is copied, and the second when the machine boots.
    place: (u64, u64),
    /// The usual time of a sync.
    pub sync_time: Duration,
    /// The time that a scan waits before it reads. By default it does not wait.
    pub scan_time: Duration,
    /// The same for each read of the rows of a shard.
    pub shard_read_time: Duration,
    /// The space that an entry of a shard's log takes. The more it is, the sooner a replica must copy rows.
    pub entry_bytes: u64,
    pub shard_damage: Option<ShardDamage>,
    /// Whether the next sync of a shard's log fails.
    pub fails_log_sync: bool,
    pub is_slow: bool,
    /// The free bytes while another program fills the disk.
    pub left: Option<u64>,
}

/// The files that are synced apart from each other.
#[derive(Clone, Copy, PartialEq)]
enum DiskPart {
    Records,
    ShardLog,
    ShardRows,
}

enum DiskChange {
    Records(Vec<Mutation>),
    Shard(ShardCommit),
}

struct DiskCommit {
    part: DiskPart,
    change: DiskChange,
    /// Whether it is sure to survive a loss of power.
    is_synced: bool,
}

/// One run's engine.
struct SimulatedEngine {
    records: MemoryEngine,
    disk: SimulatedDisk,
    /// The keys that were stored before this run, and have not been read from the disk since.
    uncached: Mutex<BTreeSet<Key>>,
}

impl SimulatedDisk {
    pub fn state(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock().unwrap()
    }

    pub fn open(&self) -> OpenedStore {
        let (state, records) = (self.state(), MemoryEngine::default());
        for changes in state.batches() {
            records.commit(changes.clone(), Sync::Os).unwrap();
        }
        let stored = state.batches().flatten().filter_map(|change| {
            let Mutation::Put(_, key, _) = change else {
                return None;
            };
            Some(key.clone())
        });
        let engine = SimulatedEngine {
            records,
            disk: self.clone(),
            uncached: Mutex::new(stored.collect()),
        };
        OpenedStore {
            engine: Arc::new(engine),
            directory: None,
            sizes: RowSizes::DEFAULT,
            place: Place::without_files(state.place.0, state.place.1),
        }
    }

    /// Syncs the commits that one part has so far.
    fn sync(&self, part: DiskPart) {
        let written = self.state().age();
        self.work(1);
        let mut state = self.state();
        let commits = state.commits.iter_mut().take(written).rev();
        let of_part = commits.filter(|it| it.part == part);
        for commit in of_part.take_while(|it| !it.is_synced) {
            commit.is_synced = true;
        }
    }

    /// Blocks the calling thread for this part of a sync.
    fn work(&self, part: u32) {
        let state = self.state();
        let time = state.sync_time
            + up_to(if state.is_slow {
                SLOW_SYNC
            } else {
                state.sync_time
            });
        drop(state);
        scheduler().sleep(time / part);
    }
}

impl DiskState {
    fn push(&mut self, part: DiskPart, change: DiskChange) {
        self.commits.push(DiskCommit {
            part,
            change,
            is_synced: false,
        });
    }

    /// The commits of the records.
    fn batches(&self) -> impl Iterator<Item = &Vec<Mutation>> {
        self.commits.iter().filter_map(|it| match &it.change {
            DiskChange::Records(changes) => Some(changes),
            DiskChange::Shard(_) => None,
        })
    }

    /// The number of commits so far.
    pub fn age(&self) -> usize {
        self.commits.len()
    }

    /// Keeps the synced commits, and any number of the next ones of each part.
    pub fn lose_power(&mut self) {
        for part in [DiskPart::Records, DiskPart::ShardLog, DiskPart::ShardRows] {
            let is_open = |it: &DiskCommit| it.part == part && !it.is_synced;
            let open = self.commits.iter().filter(|it| is_open(it)).count();
            if open > 0 || part == DiskPart::Records {
                let mut kept = 0..fastrand::usize(0..=open);
                self.commits
                    .retain(|it| !is_open(it) || kept.next().is_some());
            }
        }
        self.keep(self.age());
        self.place.1 += 1;
    }

    /// Replaces the content by a copy of the directory at that age, or by a snapshot of the whole disk.
    pub fn restore(&mut self, age: usize, is_snapshot: bool) {
        self.keep(age);
        *(if is_snapshot {
            &mut self.place.1
        } else {
            &mut self.place.0
        }) += 1;
    }

    /// Another program fills the disk to its last byte or only into the reserve, or frees the space again.
    pub fn set_full(&mut self, is_full: bool) {
        self.left = is_full.then(|| if fastrand::bool() { 0 } else { 24 * MIB });
    }

    fn keep(&mut self, commits: usize) {
        self.commits.truncate(commits);
        for commit in &mut self.commits {
            commit.is_synced = true;
        }
    }
}

fn takes_space(change: &Mutation) -> bool {
    matches!(
        change,
        Mutation::Put(..) | Mutation::PutHint(..) | Mutation::Row(.., Some(_))
    )
}

impl Engine for SimulatedEngine {
    fn get(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError> {
        if !self.is_cached(partition, key) {
            self.disk.work(10);
            self.uncached.lock().unwrap().remove(key);
        }
        self.records.get(partition, key)
    }

    fn is_cached(&self, _: Partition, key: &Key) -> bool {
        !self.uncached.lock().unwrap().contains(key)
    }

    fn at_one_moment(&self, job: MomentJob<'_>) -> Result<(), EngineError> {
        self.records.at_one_moment(job)
    }

    fn scan(
        &self,
        source: &KeySource,
        prefix: &[u8],
        after: Option<&Key>,
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        let time = self.disk.state().scan_time;
        if !time.is_zero() {
            scheduler().sleep(time);
        }
        self.records.scan(source, prefix, after, visit)
    }

    fn hint(&self, target: &NodeId, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.records.hint(target, key)
    }

    fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<Vec<Entry>, EngineError> {
        self.records.hints(target, after, limit)
    }

    fn hint_targets(&self) -> Result<Vec<NodeId>, EngineError> {
        self.records.hint_targets()
    }

    fn meta(&self, name: &'static str) -> Result<Option<Bytes>, EngineError> {
        self.records.meta(name)
    }

    fn snapshot(&self) -> Result<EngineSnapshot, EngineError> {
        self.records.snapshot()
    }

    /// Other threads run during the sync. They do not see the changes yet, and may kill the node. They also run
    /// once the changes are visible, before the store keeper learns of that.
    fn commit(&self, changes: Vec<Mutation>, sync: Sync) -> Result<(), EngineError> {
        if self.disk.state().left == Some(0) && changes.iter().any(takes_space) {
            return Err(EngineError::Full);
        }
        let commit = DiskChange::Records(changes.clone());
        self.disk.state().push(DiskPart::Records, commit);
        if sync == Sync::Disk {
            self.sync()?;
        }
        self.records.commit(changes, sync)?;
        scheduler().give_way();
        Ok(())
    }

    fn sync(&self) -> Result<(), EngineError> {
        self.disk.sync(DiskPart::Records);
        Ok(())
    }

    fn bytes(&self) -> u64 {
        self.records.bytes()
    }

    fn disk(&self) -> Option<Disk> {
        let left = self.disk.state().left;
        Some(Disk {
            space: left.map_or(Space::Ample, |_| Space::Full),
            free: left.unwrap_or(100_000 * MIB),
            reserve: RESERVE,
        })
    }
}
