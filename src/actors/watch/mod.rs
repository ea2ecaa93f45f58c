//! Clients that wait for changes: of one key, or of all keys with a prefix.
//!
//! The subscriber polls the members and the shard, and the hub passes their notices on to the watchers. Each
//! watcher reads on its own worker thread, at its client's pace. `dynamo::watch` has the rules.

pub mod hub;
pub mod prefix_watch;
pub mod reader;
pub mod rounds;
pub mod shard_follower;
mod shared_calls;
pub mod subscriber;
pub mod watch_handle;
