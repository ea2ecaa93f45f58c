//! The pure core: decides, and never waits, logs, or reads a clock.
//!
//! Laws and tables test each module, so its inside can change freely. Hashes, digests and
//! serialized fields are stored and sent, and must stay as they are.

pub mod command;
pub mod coordinator;
pub mod entropy;
#[cfg(any(test, feature = "fixtures"))]
pub mod fixture;
pub mod health;
pub mod key;
pub mod listing;
pub mod membership;
pub mod merkle;
pub mod node_id;
pub mod pacing;
pub mod quarantine;
pub mod quorum;
pub mod reaping;
pub mod record;
pub mod replica_state;
pub mod ring;
pub mod shard_scope;
pub mod sites;
pub mod time;
pub mod update;
pub mod usage;
pub mod version;
pub mod watch;
