//! Makes replicas converge: hints, anti-entropy, transfers, recovery and repair. Also removes old
//! tombstones and expired values.
//!
//! Each actor runs by itself and writes through the store keeper, so its pace can change here
//! alone. What may be removed, and when, is decided in `dynamo`.

pub mod anti_entropy;
mod exchange;
pub mod expiry;
pub mod handoff;
pub mod hint_keeper;
pub mod reaper;
pub mod record_repair;
pub mod recovery;
pub mod retired_partitions;
pub mod transfer_receiver;
pub mod transfer_source;
