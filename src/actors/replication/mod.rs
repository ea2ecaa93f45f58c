//! Makes replicas converge: hints, anti-entropy, transfers, recovery and repair. Also removes old
//! tombstones, expired values, and the keys that a cache evicts or a client flushes.
//!
//! Each actor runs by itself and writes through the store keeper, so its pace can change here
//! alone. What may be removed, and when, is decided in `dynamo`.

pub mod anti_entropy;
pub(crate) mod delivery;
pub(crate) mod exchange;
pub mod expiry;
pub mod handoff;
pub mod hint_keeper;
pub mod key_puller;
pub mod last_uses;
pub mod reaper;
pub mod record_repair;
pub mod recovery;
mod removal;
pub mod remover;
pub mod retired_partitions;
pub mod row_sweeper;
pub mod transfer_receiver;
pub mod transfer_source;
