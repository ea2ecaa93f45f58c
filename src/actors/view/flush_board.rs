//! The flushes that have begun on this node, until they are published as events.

use std::sync::{Mutex, MutexGuard, PoisonError};

use serde_json::Value;

/// More flushes than this between two readings are only logged.
const KEPT: usize = 64;

/// See the module.
#[derive(Debug, Default)]
pub struct FlushBoard(Mutex<Vec<Value>>);

impl FlushBoard {
    /// Adds the facts of an event.
    pub fn post(&self, facts: Value) {
        let mut waiting = self.waiting();
        if waiting.len() < KEPT {
            waiting.push(facts);
        }
    }

    /// Those since the last call.
    pub fn take(&self) -> Vec<Value> {
        std::mem::take(&mut self.waiting())
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<Value>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
