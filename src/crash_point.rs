//! The steps of a write at which `quorate verify` kills a node. Some last only microseconds, so a kill at a
//! random time would almost never hit them. Without [`VARIABLE`] a crash point does nothing.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};

/// Holds the name of a crash point. It is no setting of a node, so it lacks their prefix.
pub const VARIABLE: &str = "CRASH_POINT_OF_QUORATE";

/// How often the chosen point is passed first, so that the node has written some keys before.
const PASSES: u32 = 20;
/// Lets other threads send what the dying one has handed to them.
const LINGER: Duration = Duration::from_millis(20);

/// A step of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashPoint {
    /// The minter has given the write its dot. No other node has it.
    Decided,
    /// The write is on its way to the other owners. The minter has not stored it.
    SentAhead,
    /// The coordinator's own store has synced the write, and has not said so.
    MinterSynced,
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
        Self::MinterSynced,
        Self::Received,
        Self::ReplicaSynced,
        Self::QuorumMet,
        Self::Answered,
    ];

    /// Its name in [`VARIABLE`] and in the record of a run.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Decided => "decided",
            Self::SentAhead => "sent-ahead",
            Self::MinterSynced => "minter-synced",
            Self::Received => "received",
            Self::ReplicaSynced => "replica-synced",
            Self::QuorumMet => "quorum-met",
            Self::Answered => "answered",
        }
    }

    /// Kills this process, if this is the chosen point and it has been passed often enough.
    pub fn pass(self) {
        static CHOSEN: LazyLock<Option<CrashPoint>> = LazyLock::new(|| {
            let name = std::env::var_os(VARIABLE)?;
            CrashPoint::ALL.into_iter().find(|at| name == at.name())
        });
        static PASSED: AtomicU32 = AtomicU32::new(0);
        if *CHOSEN == Some(self) && PASSED.fetch_add(1, Ordering::Relaxed) >= PASSES {
            std::thread::sleep(LINGER);
            let _never_returns = kill_process(getpid(), Signal::KILL);
        }
    }
}
