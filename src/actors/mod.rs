//! The actors: each owns one thing and moves data; what to do is decided in `dynamo`.
//!
//! A room imports only rooms above it in this list; `tests/tidy.rs` checks it.

pub mod view;

pub mod store;

pub mod peers;

pub mod shard;

pub mod requests;

pub mod ring;

pub mod sites;

pub mod replication;

pub mod watch;

pub mod moves;

pub mod channels;
pub mod handles;
