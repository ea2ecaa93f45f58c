//! Runs the jobs of an executor on other threads.

use std::future::pending;
use std::sync::Arc;

use tokio::sync::Semaphore;

use super::saver::StoredRows;
use crate::shard::{ShardJob, ShardJobOutcome, ShardSurroundings};
use crate::threads::spawn_blocking;

/// The most jobs that run at once. Each batch in flight has at most one that waits.
const RUNNING_JOBS: usize = 16;

pub struct ShardJobRunner {
    pub(super) stored: StoredRows,
    around: Box<dyn Fn() -> Box<dyn ShardSurroundings + Send>>,
    threads: Arc<Semaphore>,
}

impl ShardJobRunner {
    pub fn new(
        stored: StoredRows,
        around: impl ShardSurroundings + Clone + Send + 'static,
    ) -> Self {
        Self {
            stored,
            around: Box::new(move || Box::new(around.clone())),
            threads: Semaphore::new(RUNNING_JOBS).into(),
        }
    }

    pub(super) fn run(&self, job: ShardJob) -> impl Future<Output = ShardJobOutcome> + use<> {
        let (stored, around) = (self.stored.clone(), (self.around)());
        let threads = self.threads.clone();
        async move {
            let _thread = threads.acquire().await;
            match spawn_blocking(move || job.run(Box::new(stored), around)).await {
                Ok(outcome) => outcome,
                // The node is ending, by a stop or by the job's panic.
                Err(_) => pending().await,
            }
        }
    }
}
