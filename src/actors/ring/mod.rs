//! Membership: which ring is in force, how this node joins and leaves, and whether it is ready.
//!
//! These actors store and send what `dynamo::membership` decides. Retries and timing can change
//! here alone; what they store must stay readable for later versions.

pub mod lifecycle;
pub mod node_context;
pub mod proposal;
pub mod readiness_keeper;
pub mod ring_keeper;
pub mod rollback_detection;
