//! A client's write, and the rule by which it changes a state or is refused.

mod claim;
mod decide;
#[cfg(test)]
mod laws;
mod memory;
mod refusal;
mod request;
mod request_table;
mod retries;
#[cfg(test)]
pub(crate) mod tests;

pub use claim::{Claim, confirm};
pub use decide::{AppliedWrite, Decided, decide, is_amnesia, judge, known};
pub use memory::{RequestMemory, WriteArrival};
pub use refusal::{RefusalKind, WriteRefusal};
pub use request::{DecideRequest, PriorRead, WriteConditions, WriteKind, WriteOp};
pub use retries::Moment;
