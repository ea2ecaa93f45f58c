//! Keeps a stopping node serving until its clients have confirmed the elements that they have popped (P22).

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// How long a stopping node waits for its pops to be settled. A client confirms within a second.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// The pops of all connections of a node.
#[derive(Debug, Default)]
pub struct PopBoard {
    open: watch::Sender<()>,
    is_stopping: AtomicBool,
}

impl PopBoard {
    /// Each receiver of this sender keeps a stopping node serving.
    pub fn open_pops(&self) -> watch::Sender<()> {
        self.open.clone()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    /// Admits no further pop, and waits until the earlier ones are settled.
    pub(super) async fn drain(&self) {
        self.is_stopping.store(true, Relaxed);
        let _settled_or_late = timeout(DRAIN_TIME, self.open.closed()).await;
    }
}
