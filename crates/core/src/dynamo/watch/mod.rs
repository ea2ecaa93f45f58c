//! Watching keys. A watcher is promised states, not events: it ends with what a read shows.
//!
//! Each member keeps a [`CommitLog`] of the keys that it has committed. A watching node polls these
//! logs with its [`Interest`], and adds each key to the [`Backlog`] of the watchers that want it. A
//! watcher reads the keys of its backlog, and [`SentStates`] decides whether the result is news.
//!
//! Replicas become equal by commits, and the read after the last of them shows the final state. So
//! a watcher must know only when it may have missed a commit. It then lists its prefix again.

mod backlog;
mod commit_log;
mod interest;
mod rereads;
mod round;
#[cfg(test)]
mod tests;
mod tracked;

pub use backlog::{BACKLOG_KEYS, Backlog, ResetReason, SentStates, fingerprint};
pub use commit_log::{CommitLog, LogCursor, LogPosition, NoticeCall, Notices};
pub use interest::{Interest, prefixes_of};
pub use rereads::{Reread, Rereads, is_provisional};
pub use round::{LogPage, RoundCursor, RoundProgress, round_quorum};
pub use tracked::TrackedKeys;
