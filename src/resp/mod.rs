//! The listener for Redis clients. Like `http` it only speaks: it makes reads and operations of
//! commands, and hands them to the same admission and coordinators.

mod client;
mod collection;
mod commands;
pub mod connection;
pub mod database;
mod engine;
mod protocol;
mod queues;
mod scripts;
pub mod server;
mod shard;
mod taken;
mod tracking;

pub use database::ShardWays;
