//! What every actor of a node may read: the ring in force, the health of peers, the state of this
//! node, and the pace of background work. Snapshots are replaced as a whole and never change.
//!
//! All other rooms import this one, so check the readers of a value before you change its meaning.

pub mod act_board;
pub mod background;
pub mod backup_holds;
pub mod boards;
pub mod cache_board;
pub mod client_board;
pub mod cluster_time;
pub mod damage;
pub mod deferred;
pub mod flush_board;
pub mod health;
pub mod key_board;
pub mod move_board;
pub mod next_expiry;
pub mod off_worker;
pub mod pull_board;
pub mod replica;
pub mod ring_view;
pub mod shard_figures;
pub mod site_board;
pub mod standing;
pub mod timely;
