//! What a replica does with a write: it decides that of a client, or merges that of another replica.
//!
//! The store, its long writes and the simulation all run this code. They differ only in where rows come from,
//! and in when they keep the result.

mod cache;
mod decider;
mod editor;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixture;
mod open_record;
#[cfg(test)]
mod tests;
mod wrapped;

pub use cache::{KeptOrder, LargeRecordCache, OrderSlot, OrderStatus};
pub use decider::{Decider, DecisionClock, check_room, rows_for_write};
pub use editor::RecordEditor;
pub use open_record::{OpenRecord, digest_entry, weight_of_stored};
pub use wrapped::wraps;
