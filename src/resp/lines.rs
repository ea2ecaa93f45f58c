//! The lines in which the blocked clients of this node wait for their keys.
//!
//! The notices of watches wake a line. Of the clients that take something, only the first tries, and after its success
//! the next one. So a line costs the same however many clients wait in it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

use crate::actors::watch::hub::{WatchHub, WatchRegistration};
use crate::dynamo::key::Key;

/// A line also tries at this interval, for missed notices and for elements that are overdue.
const TRY_EVERY: Duration = Duration::from_secs(1);

/// A line stays for so many intervals after its last client, since most workers return every second. Clients that only
/// read also try once in so many.
const KEPT_INTERVALS: u32 = 5;

/// The most lines of a node.
pub(super) const MOST_LINES: usize = 100_000;

/// A key, and the consumer group that waits for it.
type LineName = (Key, Option<Bytes>);

#[derive(Debug)]
pub struct WaitingLines {
    hub: WatchHub,
    lines: Mutex<BTreeMap<LineName, Arc<WaitingLine>>>,
}

#[derive(Debug, Default)]
pub(super) struct WaitingLine {
    /// The first client holds this. The others get it in the order of their arrival.
    pub(super) front: tokio::sync::Mutex<()>,
    /// Makes the first client try. If none waits, it is kept for the next one.
    pub(super) is_due: Notify,
    /// Makes all clients try that only read.
    pub(super) changes: watch::Sender<()>,
}

impl WaitingLines {
    pub fn new(hub: WatchHub) -> Self {
        Self {
            hub,
            lines: Mutex::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<LineName, Arc<WaitingLine>>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The line for a key. Every later commit of the key wakes it. `None` if the node has too many lines.
    pub(super) fn join(self: &Arc<Self>, name: LineName) -> Option<Arc<WaitingLine>> {
        let mut lines = self.lock();
        if let Some(line) = lines.get(&name) {
            return Some(line.clone());
        } else if lines.len() >= MOST_LINES {
            return None;
        }
        let (line, notices) = (Arc::<WaitingLine>::default(), self.hub.listen(&name.0));
        lines.insert(name.clone(), line.clone());
        actix::spawn(self.clone().tend(name, line.clone(), notices));
        Some(line)
    }

    /// The key of each line that has clients, with their number.
    pub(super) fn waiting(&self) -> Vec<(Bytes, u64)> {
        let lines = self.lock();
        // The map and the line's task have it too.
        let all = lines
            .iter()
            .map(|(name, line)| (name, Arc::strong_count(line).saturating_sub(2)));
        let waited = all.filter(|(_, clients)| *clients > 0);
        waited
            .map(|(name, clients)| (name.0.as_bytes().clone(), clients as u64))
            .collect()
    }

    /// Wakes a line until it has no clients.
    async fn tend(
        self: Arc<Self>,
        name: LineName,
        line: Arc<WaitingLine>,
        notices: WatchRegistration,
    ) {
        loop {
            for _ in 0..KEPT_INTERVALS {
                let until = Instant::now() + TRY_EVERY;
                while Instant::now() < until && timeout_at(until, notices.changed()).await.is_ok() {
                    notices.clear();
                    line.is_due.notify_one();
                    line.changes.send_replace(());
                }
                line.is_due.notify_one();
            }
            line.changes.send_replace(());
            let mut lines = self.lock();
            // Only the map and this task have it.
            if Arc::strong_count(&line) == 2 {
                lines.remove(&name);
                return;
            }
        }
    }
}
