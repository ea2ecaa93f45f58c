//! The work that a leader hands to other threads, since it may wait for the disk: walks, and loads of cold rows.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

use super::ShardMachine;
use crate::cold::ColdRows;
use crate::protocol::{BatchAttempt, BatchName, ShardBatch, ToLeader};
use crate::request::ShardSurroundings;
use crate::rows::{RowChanges, SavedRows};
use crate::snapshot::{EndedWalk, StartedWalk};

/// Each snapshot adds a layer to the rows, so further walks wait.
const MOST_SNAPSHOTS: usize = 8;

/// Any thread may run it. Its outcome must return to the machine.
pub struct ShardJob(JobStart);

pub struct ShardJobOutcome(JobEnd);

enum JobStart {
    Walk(Box<StartedWalk>),
    Load(LoadingBatch, ColdRows),
}

enum JobEnd {
    Walk(EndedWalk),
    Load(LoadingBatch, RowChanges),
}

struct LoadingBatch {
    link: u64,
    name: BatchName,
    attempt: BatchAttempt,
    batch: Arc<ShardBatch>,
    /// The count of checkpoints when the load began. A further one may have replaced the rows.
    checkpoints: u64,
}

#[derive(Default)]
pub(super) struct ShardJobs {
    unstarted: Vec<ShardJob>,
    /// The batches that have not run since their load began, by their links. Each has whether it was cancelled.
    pub(super) loading: BTreeMap<(u64, BatchName), bool>,
    pub(super) checkpoints: u64,
    /// No snapshot is taken while a checkpoint waits for the end of the others.
    pub(super) is_checkpoint_waiting: bool,
    is_disk_slow: bool,
}

impl ShardJob {
    pub fn run(
        self,
        rows: Box<dyn SavedRows>,
        around: Box<dyn ShardSurroundings>,
    ) -> ShardJobOutcome {
        ShardJobOutcome(match self.0 {
            JobStart::Walk(walk) => JobEnd::Walk(walk.run(rows, around)),
            JobStart::Load(batch, cold) => JobEnd::Load(batch, cold.load(&*rows)),
        })
    }
}

impl ShardMachine {
    /// Only a slow disk is worth a look for cold keys, and the way to another thread and back.
    pub fn set_disk_slow(&mut self, is_slow: bool) {
        self.jobs.is_disk_slow = is_slow;
    }

    /// The attempt as which a batch runs now. `None` if it comes again when its rows are loaded.
    pub(super) fn unless_cold(
        &mut self,
        (link, name): (u64, BatchName),
        attempt: BatchAttempt,
        batch: &Arc<ShardBatch>,
    ) -> Option<BatchAttempt> {
        match self.jobs.loading.remove(&(link, name)) {
            Some(true) => return Some(BatchAttempt::Cancelled),
            None if self.jobs.is_disk_slow => {}
            Some(false) | None => return Some(attempt),
        }
        let request = self.keys.0.borrow();
        let Some(cold) = ColdRows::of(batch, &request.state.data, request.memory.cache) else {
            return Some(attempt);
        };
        let loading = LoadingBatch {
            link,
            name,
            attempt,
            batch: batch.clone(),
            checkpoints: self.jobs.checkpoints,
        };
        self.jobs.loading.insert((link, name), false);
        (self.jobs.unstarted).push(ShardJob(JobStart::Load(loading, cold)));
        None
    }

    /// The jobs that [`Self::advance`] has left.
    pub fn take_jobs(&mut self) -> Vec<ShardJob> {
        while !self.jobs.is_checkpoint_waiting
            && let Some(run) = &mut self.run
            && self.keys.0.borrow().state.data.rows.snapshots() < MOST_SNAPSHOTS
            && let Some(walk) = run.leader.walks.pop_front()
        {
            let walk = walk.start(&mut self.keys.0.borrow_mut(), self.random.u64(..));
            (self.jobs.unstarted).push(ShardJob(JobStart::Walk(walk.into())));
        }
        take(&mut self.jobs.unstarted)
    }

    /// Returns whether a checkpoint was refused because of a snapshot, and must be asked for again.
    pub fn end_job(&mut self, outcome: ShardJobOutcome) -> bool {
        match outcome.0 {
            JobEnd::Walk(walk) => self.end_walk(walk),
            JobEnd::Load(batch, rows) => self.end_load(batch, rows),
        }
        self.jobs.is_checkpoint_waiting
    }

    /// All links end with their run, so an open one shows that nothing in the snapshot was taken back.
    fn end_walk(&mut self, mut walk: EndedWalk) {
        self.request().state.data.rows.end_snapshots();
        if let Some(run) = &mut self.run
            && self.links.contains_key(&walk.address.link)
        {
            walk.delete_expired(&mut self.keys.0.borrow_mut());
            run.leader.serve_waiters();
            run.leader.answer_walk(walk.address, walk.answer);
        }
    }

    fn end_load(&mut self, loaded: LoadingBatch, rows: RowChanges) {
        if loaded.checkpoints == self.jobs.checkpoints {
            self.request().state.data.rows.cache_loaded(rows);
        }
        if self.jobs.loading.contains_key(&(loaded.link, loaded.name)) {
            let message = ToLeader::Batch(loaded.name, loaded.attempt, loaded.batch);
            self.inbox.push_back((loaded.link, message));
        }
    }
}
