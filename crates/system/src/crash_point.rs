//! The steps of a write at which `quorate verify` kills a node. Some last only microseconds, so a kill at a
//! random time would almost never hit them. A crash point does nothing unless the node was started
//! with the hidden flag `--crash-at`, for which there is no variable and no key in the file.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};

use crate::platform::simulated;

static ARMED: OnceLock<CrashPoint> = OnceLock::new();

/// How often the chosen point is passed first, so that the node has written some keys before.
pub const PASSES: u32 = 20;
/// Lets other threads send what the dying one has handed to them.
const LINGER: Duration = Duration::from_millis(20);

/// A step of a write. On a shard, the first two are before and after a node sends its batches to the leader, the next
/// three before and after a sync of the log, and the last two before a node answers its clients and confirms their pops.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashPoint {
    /// The deciding owner has given the write its dot. No other node has it.
    Decided,
    /// The write is on its way to the other owners. The deciding owner has not stored it.
    SentAhead,
    /// The coordinator's own store has synced the write, and has not said so.
    DeciderSynced,
    /// A replica has received the write, and has not stored it.
    Received,
    /// A store has synced another node's batch, and has not answered.
    ReplicaSynced,
    /// The quorum is met. The client has no answer.
    QuorumMet,
    /// The client is answered. The last replica has replied, and no hint is left for it yet if it failed.
    Answered,
}

impl CrashPoint {
    /// All of them, in the order in which a write passes them.
    pub const ALL: [Self; 7] = [
        Self::Decided,
        Self::SentAhead,
        Self::DeciderSynced,
        Self::Received,
        Self::ReplicaSynced,
        Self::QuorumMet,
        Self::Answered,
    ];

    /// Its name in `--crash-at` and in the record of a run.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Decided => "decided",
            Self::SentAhead => "sent-ahead",
            Self::DeciderSynced => "minter-synced",
            Self::Received => "received",
            Self::ReplicaSynced => "replica-synced",
            Self::QuorumMet => "quorum-met",
            Self::Answered => "answered",
        }
    }

    /// The step of this name.
    pub fn named(name: &str) -> Result<Self, &'static str> {
        let found = Self::ALL.into_iter().find(|at| name == at.name());
        found.ok_or("unknown step of a write")
    }

    /// Chooses this point for the process. Only the first choice counts.
    pub fn arm(self) {
        ARMED.get_or_init(|| self);
    }

    /// Kills this process, if this is the chosen point and it has been passed often enough.
    pub fn pass(self) {
        static PASSED: AtomicU32 = AtomicU32::new(0);
        if let Some(platform) = simulated() {
            platform.pass(self.name());
        } else if ARMED.get() == Some(&self) && PASSED.fetch_add(1, Ordering::Relaxed) >= PASSES {
            std::thread::sleep(LINGER);
            let _never_returns = kill_process(getpid(), Signal::KILL);
        }
    }
}
