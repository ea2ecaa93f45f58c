//! Quorate: a leaderless, always-writable key-value store in the manner of Dynamo.
//!
//! `dynamo` decides, `actors` own and move, `http` speaks; see ARCHITECTURE.md for the map.

// Lets unit tests and integration tests share code.
#[cfg(test)]
extern crate self as quorate;

pub mod actors;
pub mod cli;
pub mod client;
pub mod clock;
pub mod config;
pub mod connections;
pub mod crash_point;
pub mod discovery;
pub mod dynamo;
pub mod http;
mod lab;
pub mod limits;
pub mod logging;
pub mod metrics;
pub mod mutant;
pub mod node;
pub mod resp;
pub mod script;
pub mod security;
pub mod storage;
mod terminal;
#[cfg(test)]
mod testing;
mod text;
pub mod wire;
