//! Real nodes and their Redis clients.

#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a failure here fails the test"
)]

mod access;
mod bad_input;
mod keyspace;
mod large;
mod lifetimes;
mod listener;
mod node;
mod pipelines;
#[path = "../support/mod.rs"]
mod support;
mod verified;
