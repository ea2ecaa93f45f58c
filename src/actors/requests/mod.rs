//! A client's request from its admission to its answer.
//!
//! `request.rs` is the contract with `http`. Behind it, the order and timing of calls to replicas
//! can change here alone. `dynamo::quorum` decides when enough have answered.

pub mod action_log;
mod action_sample;
pub mod admission;
pub mod answered_command;
pub mod calls;
mod catch_up;
mod chunk;
pub mod coordinator;
pub mod flush_log;
pub mod handle;
pub mod in_flight;
mod knowledge;
pub mod list_coordinator;
mod memory;
pub mod other_sites;
pub mod queue_length;
pub mod read_coordinator;
pub mod read_counts;
pub mod replica_inspection;
pub mod replica_router;
pub mod request;
pub mod sample;
pub mod shard_coordinator;
pub mod shard_list;
pub mod waits;
pub mod write_coordinator;
