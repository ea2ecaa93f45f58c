//! The one writer of the disk, and reads of the local records. Nothing else commits to the engine.
//!
//! Grouping and caching can change here alone, as long as no write is answered before its commit.

pub mod commit_feed;
pub mod key_scanner;
pub mod local_reader;
pub mod merging;
pub mod read_pool;
pub mod store_keeper;
