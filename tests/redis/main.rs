//! Real nodes and their Redis clients.

#![allow(
    clippy::indexing_slicing,
    clippy::unwrap_used,
    reason = "a failure here fails the test"
)]

mod access;
mod bad_input;
mod channels;
mod keyspace;
mod large;
mod lifetimes;
mod listener;
mod node;
mod operator;
mod pipelines;
mod scripts;
mod sorted_sets;
#[path = "../support/mod.rs"]
mod support;
mod verified;
