//! How many keys a transaction may have.

use std::time::Duration;

/// The most keys that a transaction uses, or that a connection watches.
pub const TRANSACTION_KEYS: usize = 10_000;

/// How many further keys a transaction [may have](super::TransactionRun::most_keys) if it only deletes them.
pub const DELETED_KEYS: usize = 100_000;

/// The most bytes in the names of the keys of a run.
pub(super) const NAMES_BYTES: usize = 16 << 20;

/// A transaction with more than [`TRANSACTION_KEYS`] keys gets this much more time for its locks, and for each run.
pub const MANY_KEYS_TIME: Duration = Duration::from_secs(20);

pub const TOO_MANY_KEYS: &str =
    "it needs more than 10000 keys, or deletes more than 100000 keys or 16 MiB of names";
