//! The listener for Redis clients. Like `http` it only speaks: it makes reads and operations of
//! commands, and hands them to the same admission and coordinators.

mod client;
mod collection;
pub mod commands;
pub mod connection;
pub mod database;
mod joining;
mod lines;
mod lua;
pub mod protocol;
mod queues;
pub mod scripts;
pub mod server;
mod space;
mod taken;
mod tracking;
mod transaction;
mod waiting;
mod workers;
mod workspace;
