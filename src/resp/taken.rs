//! The elements that this node's clients have popped from strong lists, until they are removed or returned (P22).
//!
//! Such a pop only marks its elements as taken. If this node fails, a later pop returns them to their list.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use crate::commands::reply::HeldElements;
use crate::dynamo::command::Settlement;
use crate::dynamo::key::Key;

/// How long a stopping node waits for its pops to be settled. A client confirms within a second.
const DRAIN_TIME: Duration = Duration::from_secs(2);

/// Keeps a stopping node serving until it is dropped.
pub(super) type OpenPop = watch::Receiver<()>;

/// The settlements that are still to be written, by key.
type DueSettlements = BTreeMap<Key, Vec<(Settlement, OpenPop)>>;

/// The pops of all connections of a node.
#[derive(Debug, Default)]
pub struct PopBoard {
    due: Mutex<DueSettlements>,
    has_due: Notify,
    open: watch::Sender<()>,
    is_stopping: AtomicBool,
}

/// The elements of one pop. They return to their list when this is dropped, unless they were confirmed.
#[derive(Debug)]
pub(super) struct TakenElements {
    board: Arc<PopBoard>,
    key: Key,
    undo: Settlement,
    is_confirmed: AtomicBool,
    open: OpenPop,
}

impl PopBoard {
    fn lock(&self) -> MutexGuard<'_, DueSettlements> {
        self.due.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Admits a pop, unless the node is stopping.
    pub(super) fn open(&self) -> Option<OpenPop> {
        let open = self.open.subscribe();
        (!self.is_stopping()).then_some(open)
    }

    /// Each receiver of this sender keeps a stopping node serving.
    pub fn open_pops(&self) -> watch::Sender<()> {
        self.open.clone()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Relaxed)
    }

    pub(super) fn hold(self: &Arc<Self>, key: Key, undo: Settlement) -> TakenElements {
        TakenElements {
            board: self.clone(),
            key,
            undo,
            is_confirmed: AtomicBool::new(false),
            open: self.open.subscribe(),
        }
    }

    /// Waits until a settlement may be due.
    pub(super) async fn await_due(&self) {
        self.has_due.notified().await;
    }

    pub(super) fn take_due(&self) -> DueSettlements {
        std::mem::take(&mut self.lock())
    }

    /// Admits no further pop, and waits until the earlier ones are settled.
    pub(super) async fn drain(&self) {
        self.is_stopping.store(true, Relaxed);
        let _settled_or_late = timeout(DRAIN_TIME, self.open.closed()).await;
    }
}

impl HeldElements for TakenElements {
    fn confirm(&self) {
        self.is_confirmed.store(true, Relaxed);
    }
}

impl Drop for TakenElements {
    fn drop(&mut self) {
        let settlement = Settlement {
            names: std::mem::take(&mut self.undo.names),
            until: self.undo.until,
            is_confirmed: *self.is_confirmed.get_mut(),
        };
        let due = (settlement, self.open.clone());
        self.board
            .lock()
            .entry(self.key.clone())
            .or_default()
            .push(due);
        self.board.has_due.notify_one();
    }
}
