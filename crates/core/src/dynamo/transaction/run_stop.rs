//! The reasons for which a run of a transaction ends early.

use crate::dynamo::key::Key;

/// Why a transaction has not run to its end. `E` is an error for its client.
#[derive(Debug, PartialEq, Eq)]
pub enum RunStop<E> {
    /// A script is long, or must wait for a reply.
    NeedsThread,
    /// The transaction is large. Only a limited number of those may run at once, and all their turns are taken.
    NeedsTurn,
    /// It has named these keys, which are not locked.
    NeedsKeys(Vec<Key>),
    /// The transaction cannot share a commit with the earlier transactions of the run. A failure of the shared commit
    /// could lose data that one of them moves between keys.
    NeedsOwnCommit,
    /// Its effects exceed their limit.
    TooLarge,
    /// The transaction reads or deletes a key for which no owner has answered the lock request.
    NoOwner,
    /// It cannot be atomic, for this reason.
    NotAtomic(&'static str),
    Failed(E),
}
