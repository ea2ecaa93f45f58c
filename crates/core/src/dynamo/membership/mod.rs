//! Membership: the consensus that orders ring changes, and a node's lifecycle from its first hello
//! to its drain. Events go in, effects come out. The caller handles messages, time and storage.

pub mod lifecycle;
pub mod promise;
pub mod rollback_detection;
