//! A shard runs the requests of Redis clients one after another, and replicates their effects through a log. This crate
//! has its data and its rules. It has no actors, clock, sockets or files.
//!
//! A replica is a [`ShardMachine`]. Each worker of a node reaches the leader's through a [`ShardCaller`].

mod archive;
mod backlog;
mod cache_table;
mod caller;
mod checkpoint;
mod cold;
mod collection;
mod conditional;
mod data;
mod effect;
mod evictor;
#[cfg(test)]
mod fixture;
mod gathering;
mod head;
mod key;
mod keyed_writes;
mod keyspace;
mod leader;
mod link_format;
mod list_request;
mod listeners;
mod listing;
mod machine;
mod move_request;
mod moving;
mod names;
mod notices;
mod page;
mod position;
mod postponed;
mod protocol;
mod request;
mod roster;
mod rows;
mod sharing;
mod snapshot;
mod span_table;
mod state;
#[cfg(test)]
mod tests;
mod tracked_report;
mod tracking;
mod tree;
mod turns;
mod uses;
mod versioned;
mod waiters;
mod walk;
mod weighing;
mod weight;
mod witnesses;

pub use archive::{ShardArchive, entry_time};
pub use cache_table::ShardCache;
pub use caller::{BatchOutcome, LEADER_PATIENCE, ShardCaller};
pub use checkpoint::{ShardCheckpoint, saved_place, sweep_step};
pub use effect::{ShardKeyName, encoded};
pub use gathering::{FILL_TIME, GATHER_TIME};
pub use list_request::{ListRefusal, ShardList, ShardListEntry, ShardPage};
pub use listeners::NOTICE_WAIT;
pub use machine::{CALLER_SILENCE, ShardJob, ShardJobOutcome, ShardMachine};
pub use move_request::{KeyInTransit, MoveReply, MoveRequest, MoveStep};
pub use moving::refusing_table;
pub use names::TOTALS;
pub use notices::{NoticePage, NoticeQuery, ShardNotice};
pub use protocol::{
    BatchAnswer, BatchName, LatestVote, ShardBatch, ShardCommand, ShardMessage, ShardRequest,
    SharingRequest, guest_notice,
};
pub use request::{ShardCounts, ShardMemory, ShardSurroundings};
pub use roster::{
    HeardReplica, ReplicaHome, ReplicaProgress, RosterFacts, RosterStep, ShardRoster, VOTER_SILENCE,
};
pub use rows::{RowChanges, SavedRows};
pub use sharing::SharingProgress;
pub use tracked_report::{TrackedReport, TrackedUse};
pub use turns::ShardAction;
pub use uses::{UsePage, UseTable};
pub use versioned::{VersionedReply, VersionedRequest, VersionedValue};
pub use weight::{ShardWeight, WeighedKeys};
