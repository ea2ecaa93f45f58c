//! What operators are shown of the move of keys that this node runs.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::wire::figures::MoveFigures;

#[derive(Debug, Default)]
pub struct MoveBoard(Mutex<MoveFigures>);

impl MoveBoard {
    pub fn figures(&self) -> MutexGuard<'_, MoveFigures> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
