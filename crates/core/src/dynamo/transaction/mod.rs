//! Transactions on several keys (P18): lock each key at its deciding owner, run on what was read, and commit
//! the effects as ordinary writes.
//!
//! | file | decides |
//! |---|---|
//! | `queue.rs` | which waiting transactions have one coordinator |
//! | `round.rs` | which of them run and commit together, and when they run again |
//! | `run.rs` | where each command runs, and which effects are kept |
//! | `machine.rs`, `commit.rs` | the calls that lock and commit |
//! | `strong_commit.rs` | the calls that commit on strong keys (P21) |
//! | `waiting.rs` | how a round waits for a key, and whether it keeps its other locks |
//! | `passes.rs` | how long a handover waits for them |
//! | `table.rs` | who gets a lock, at the deciding owner |
//!
//! A round asks for all its keys at once. While it holds a lock, it never waits long for an older transaction, so
//! there is no deadlock. A released key is reserved for the oldest waiting transaction, so no transaction starves.
//!
//! A commit names the version that was read, and so needs no lock. Writes that wait for a locked key still count
//! towards the limit on requests in flight. The calls of the lock's holder are therefore exempt from that limit, also
//! those for further locks. Otherwise a transaction would need a free place for each of its keys at the same moment.

mod commit;
mod key_limits;
mod machine;
mod passes;
mod queue;
mod round;
mod run;
mod run_stop;
mod strong_commit;
mod table;
#[cfg(test)]
mod tests;
mod waiting;

pub use commit::TransactionFailure;
pub use key_limits::{DELETED_KEYS, MANY_KEYS_TIME, TOO_MANY_KEYS, TRANSACTION_KEYS};
pub use machine::{LockGrant, RENEWAL_INTERVAL, TransactionMachine, TransactionStep};
pub use queue::{KeySet, QueueId, TransactionQueues};
pub use round::{MemberEnd, RoundRefusal, RoundStep, SPLIT_INTERVAL, TransactionRound};
pub use run::{KeyRoute, TransactionRun, size_of_all};
pub use run_stop::RunStop;
pub use table::{LEASE, LockTable};
pub use waiting::{LONGEST_WAIT, LockWait};
