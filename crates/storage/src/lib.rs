//! Storage: the `Engine` trait, its two implementations, and the data directory. All calls block,
//! and nothing here depends on actors.
//!
//! An engine can change freely while `conformance.rs` passes and the stored directories in
//! `tests/golden` open.

mod backup;
#[cfg(test)]
mod conformance;
mod counts;
mod digests;
pub mod directory;
mod engine;
mod fjall;
mod generations;
mod hints;
pub mod identity;
mod keys;
mod memory;
mod pages;
mod place;
mod rows;
mod shard;
mod write_behind;

pub use backup::{META_BOOTS, begin_backup, load as load_backup};
pub use counts::{Counts, Presence};
pub use digests::{digests_change, stored_digests};
pub use directory::{
    DataDirectory, DirectoryError, FormatMarker, META_ACCEPTOR, META_FOUNDING, META_RING,
    META_SHARD, Readmission, Restoration, Separation, SeparationError, create_empty,
    is_unused_ring,
};
pub use engine::{
    Disk, DiskUsage, Engine, EngineError, EngineMoment, EngineSnapshot, Entry, KeySource,
    MomentJob, Mutation, RowShelf, Space, Sync, Visitor,
};
pub use fjall::{FjallEngine, RewriteAllowance, free_space};
pub use generations::{GENERATIONS, list_generation};
pub use hints::{HintSum, HintTally, hint_bytes};
pub use identity::{Durability, Identity, IdentityError, OrdinalLease, StartState};
pub use memory::MemoryEngine;
pub use pages::BoundedPage;
pub use place::Place;
pub use rows::{EngineRows, FoundRecord};
pub use shard::backup::{ShardLoader, shard_items};
pub use shard::{LogChange, RowChange, RowCursor, ShardDisk, ShardFolder, ShardLog, ShardRows};
pub use write_behind::{SyncProgress, WriteBehind};
