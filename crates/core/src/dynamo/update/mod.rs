//! A client's write, and the rule by which it changes a state or is refused.

mod claim;
mod decide;
#[cfg(test)]
mod laws;
mod lock;
mod memory;
mod refusal;
mod request;
mod request_table;
mod retries;
#[cfg(test)]
pub(crate) mod tests;

pub use claim::{Claim, confirm};
pub use decide::{AppliedWrite, Decided, decide, is_amnesia, judge, known};
pub use lock::{IntentStep, LockCall, LockHolder, LockStep};
pub use memory::{KeyedWrite, RequestMemory, WriteArrival};
pub use refusal::{RefusalKind, WriteRefusal};
pub use request::{DecideRequest, PriorRead, StrongCall, WriteConditions, WriteKind, WriteOp};
pub use retries::Moment;
