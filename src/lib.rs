//! Quorate: a leaderless, always-writable key-value store in the manner of Dynamo.
//!
//! `dynamo` decides, `actors` own and move, `http` speaks; see ARCHITECTURE.md for the map.

// Lets unit tests and integration tests share code.
#[cfg(test)]
extern crate self as quorate;

pub mod actors;
pub mod cli;
pub mod config;
pub mod connections;
pub mod discovery;
pub mod http;
pub mod listeners;
pub mod logging;
pub mod metrics;
pub mod node;
pub mod resp;
#[cfg(test)]
mod testing;
pub mod threads;

// The other crates of the workspace.
pub use quorate_commands as commands;
pub use quorate_core::{decision, dynamo, executor, text, verdict, wire};
use quorate_lab as lab;
pub use quorate_lab::{client, terminal};
pub use quorate_shard as shard;
pub use quorate_storage as storage;
pub use quorate_system::{clock, crash_point, limits, names, platform, security, socket};
