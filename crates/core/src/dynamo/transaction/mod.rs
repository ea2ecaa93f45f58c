//! Transactions on several keys (P18): lock each key at its deciding owner, run on what was read, and commit
//! the effects as ordinary writes.
//!
//! A transaction asks for its keys at once. It never waits with a lock for an older one, so there is no
//! deadlock, and a key is kept for the oldest one that waits, so none starves.
//!
//! A commit names the version that was read, and so needs no lock. Writes that wait for a key keep
//! their places among the requests in flight, so the calls of the lock's holder need no place.

mod commit;
mod machine;
mod table;
#[cfg(test)]
mod tests;

pub use commit::TransactionFailure;
pub use machine::{LockGrant, RENEWAL_INTERVAL, TransactionMachine, TransactionStep};
pub use table::{LEASE, LockTable};
