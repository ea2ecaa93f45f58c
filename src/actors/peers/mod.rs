//! Connections to other nodes: calls, batches of replica operations, and probes of their health.
//!
//! Batching and timing can change here alone. Paths, headers and messages must stay readable for
//! released nodes.

pub mod call;
pub mod client;
mod distance;
pub mod duplex;
pub mod frames;
pub mod peer;
pub mod prober;
mod streams;
