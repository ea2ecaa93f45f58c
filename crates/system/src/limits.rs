//! All limits of a node, as `/status` shows them.

mod allocator;
mod memory;
mod pool;
mod system;
mod traffic;
mod unsent;

use std::time::Duration;

pub use allocator::{PageReturner, SizedAllocator};
pub use memory::{
    MAX_UNSAVED, MIN_MEMORY, MemoryBudget, MemoryLimits, MemoryPressure, ShardBudget,
};
pub use pool::{BytePool, PoolCharge, PoolOverdraft, UNCOUNTED_BYTES};
use quorate_core::dynamo::key::MAX_KEY_BYTES;
pub use quorate_core::limits::{
    AT_ONCE_BYTES, AT_ONCE_ENTRIES, ENTRIES_BYTES, ENTRIES_MAX, HUGE_ENTRIES_BYTES,
    HUGE_ENTRIES_MAX, MAX_PEER_MESSAGE_BYTES, MAX_REPLY_BYTES, MAX_TOKEN_BYTES, MEDIA_BYTES,
    SIBLINGS_BYTES, SIBLINGS_MAX, VALUE_BYTES,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Serialize, Serializer};
pub use system::{PatientWakes, lower_thread_priority, macos_sysctl};
pub use traffic::Traffic;
pub use unsent::{UnsentAnswers, UnsentBytes};

/// The allowance in a request body for field names, braces and white space.
const BODY_SLACK_BYTES: usize = 4 * 1024;

/// A write that leaves this many live siblings logs a warning.
pub const SIBLINGS_WARN: usize = 25;

/// The longest body of an import without a shard. It holds the line of the largest set or map.
pub const IMPORT_BYTES: usize = ENTRIES_BYTES + VALUE_BYTES;

/// The longest body of an import, on a node that takes strings of this length. It holds one of them in base64.
pub fn import_bytes(string_bytes: usize) -> usize {
    IMPORT_BYTES.max(string_bytes.div_ceil(3) * 4 + VALUE_BYTES)
}

/// The longest lifetime in seconds: a hundred years.
pub const LONGEST_TTL: u64 = 36_525 * 86_400;

/// The default limit of concurrent client operations.
pub const IN_FLIGHT: u32 = 1024;

/// The most streams and waiting requests of a listener.
const WATCHERS: usize = 10_000;

/// The longest time for which a request may wait for a change.
pub const LONGEST_WAIT: Duration = Duration::from_mins(5);

/// Most lines in one request of an import.
pub const IMPORT_LINES: usize = 1000;

/// The most lines of an import that are written concurrently. Each counts as a client operation.
pub const IMPORT_AT_ONCE: usize = 128;

/// The most keys in one request for many.
pub const MANY_KEYS: usize = 1000;

/// The most keys of such a request that are served concurrently.
pub const MANY_AT_ONCE: usize = 128;

/// The answer to such a request takes no more values once it has this size.
pub const MANY_ANSWER_BYTES: usize = 16 * 1024 * 1024;

/// Under [`MemoryPressure`], larger answers are cut short or refused, and so are larger queues for
/// a peer.
pub const PRESSURE_BYTES: usize = 4 * 1024 * 1024;

/// The most arguments of a Redis command, or of all commands of a transaction.
pub const REDIS_ARGUMENTS: usize = 100_000;

/// The limit on their total size. It grows with the node's memory.
pub const REDIS_COMMAND_BYTES: usize = 16 * 1024 * 1024;

/// The longest inline command, as in Redis.
pub const REDIS_LINE_BYTES: usize = 64 * 1024;

/// The most commands of one Redis connection that wait for their answers.
pub const REDIS_PIPELINE: usize = 1024;

/// The most keys on which the commands of one pipeline run at once.
pub const REDIS_KEYS_AT_ONCE: usize = 128;

/// A Redis connection reads no further command while its commands and unsent answers have this size.
/// It also limits the strings of one answer.
pub const REDIS_BUFFER_BYTES: usize = 64 * 1024 * 1024;

/// The longest answer. It has room for the longest string, and for the name of its key or channel.
pub const REDIS_REPLY_BYTES: usize = REDIS_BUFFER_BYTES + 4 * MAX_KEY_BYTES;

/// How long a Redis client may take to finish a command, or to read any of its answers.
pub const REDIS_TIMEOUT: Duration = Duration::from_secs(30);

/// How long it may take to read any of its answers once its connection is full.
pub const REDIS_FULL_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest script. Compiling it cannot be interrupted.
pub const SCRIPT_BYTES: usize = 64 * 1024;

/// The most keys that a connection watches.
pub const WATCHED_KEYS: usize = 10_000;

/// How long a script may compute, and the memory for its values and for its reply.
pub const SCRIPT_ALLOWANCE: (Duration, usize) = (Duration::from_secs(1), 16 * 1024 * 1024);

/// The same for the scripts of one write on the store's thread. Longer ones run again beside it.
pub const STORE_SCRIPT_ALLOWANCE: (Duration, usize) = (Duration::from_millis(8), 1024 * 1024);

/// The longest published message on a node without a shard.
pub const MESSAGE_BYTES: usize = VALUE_BYTES;

/// The longest pattern of channels, and the most that a node's clients may subscribe to. Each message
/// is compared with all of them.
pub const CHANNEL_PATTERNS: (usize, usize) = (256, 1024);

/// The default size limit of a node's hints.
pub const HINT_BYTES: u64 = 1024 * 1024 * 1024;

/// Most operations in one message to a peer.
pub const MAX_BATCH_OPS: usize = 256;

/// A batch is full at this size.
pub const MAX_BATCH_BYTES: usize = 1024 * 1024;

/// Operations of one kind that may wait for one peer on one worker; beyond it they are refused.
pub const MAX_PEER_QUEUE: usize = 2048;

/// The default time for which all members must be steady before a tombstone is removed.
pub const TOMBSTONE_GRACE_SECONDS: u32 = 600;
/// The default time for which a retired partition is kept.
pub const QUARANTINE_SECONDS: u32 = 24 * 60 * 60;

/// The size limit of a queue of [`MAX_PEER_QUEUE`]. A single larger operation may wait alone.
pub const MAX_PEER_QUEUE_BYTES: usize = 16 * 1024 * 1024;

/// The maximum number of full batches of one kind in flight from one worker to one peer. The limit is reached only if
/// all batches except the newest are stalled.
pub const MAX_PEER_FLIGHTS: usize = 4;

/// On a slow link, this many small batches may be in flight in place of a full one.
pub const MAX_PEER_WINDOW: usize = 16;

/// The most streams that one worker keeps open to all peers.
pub const MAX_PEER_STREAMS: usize = 128;

/// Bytes of log lines that may wait to be written; further lines are dropped and counted.
pub const LOG_QUEUE_BYTES: usize = 4 * 1024 * 1024;

/// File descriptors of a worker: its own, some connections to peers, and connections accepted
/// before an eviction.
const FILES_OF_A_WORKER: usize = 16;

/// The most table files that the engine keeps open, if the limit of open files allows it.
const OPEN_TABLES: usize = 900;

/// The limit of open files that macOS always grants (`OPEN_MAX`). It reports no maximum, but has one.
const MACOS_OPEN_FILES: u64 = 10_240;

/// The limits. Durations are shown in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Limits {
    /// Longest key, after percent-decoding.
    pub key_bytes: usize,
    /// Longest value: its JSON, or its bytes.
    pub value_bytes: usize,
    /// Longest string of a Redis key.
    pub string_bytes: usize,
    /// The most members of a set, or fields of a map.
    pub entries_max: usize,
    /// Longest clock token that is accepted.
    pub clock_bytes: usize,
    /// Deepest nesting of a request body.
    pub body_depth: usize,
    /// The number of live siblings at which a write logs a warning.
    pub siblings_warn: usize,
    /// Live siblings beyond which a write that adds one is refused.
    pub siblings_max: usize,
    /// The limit on the total size of live siblings, for a write that adds to them.
    pub siblings_bytes: usize,
    /// Bytes of hints a node keeps for others; beyond it they are refused.
    pub hint_bytes: u64,
    /// Client operations a node works on at once.
    pub in_flight: usize,
    /// Connections of clients that are open at once; see [`Limits::within`].
    pub client_connections: usize,
    /// The most connections of operators.
    pub admin_connections: usize,
    /// The most connections from other nodes.
    pub peer_connections: usize,
    /// Bytes of log lines that may wait to be written.
    pub log_queue_bytes: usize,
    /// From a read's arrival to its answer.
    #[serde(rename = "read_deadline_ms", serialize_with = "millis")]
    pub read_deadline: Duration,
    /// From a write's arrival to its answer.
    #[serde(rename = "write_deadline_ms", serialize_with = "millis")]
    pub write_deadline: Duration,
    /// From a connection's opening to the end of its first request head.
    #[serde(rename = "head_timeout_ms", serialize_with = "millis")]
    pub head_timeout: Duration,
    /// From the end of a request's head to the end of its body.
    #[serde(rename = "body_timeout_ms", serialize_with = "millis")]
    pub body_timeout: Duration,
    /// From a request's first byte to its answer's, and from a stalled answer to its last byte.
    #[serde(rename = "exchange_timeout_ms", serialize_with = "millis")]
    pub exchange_timeout: Duration,
    /// For how long an idle connection stays open between requests.
    #[serde(rename = "keep_alive_ms", serialize_with = "millis")]
    pub keep_alive: Duration,
    /// How long all members must be steady before a tombstone is removed.
    #[serde(rename = "tombstone_grace_ms", serialize_with = "millis")]
    pub tombstone_grace: Duration,
    /// How long a retired partition is kept.
    #[serde(rename = "quarantine_ms", serialize_with = "millis")]
    pub quarantine: Duration,
    /// For how long a connection that is being closed may still drain.
    #[serde(rename = "linger_ms", serialize_with = "millis")]
    pub linger: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            key_bytes: MAX_KEY_BYTES,
            value_bytes: VALUE_BYTES,
            string_bytes: VALUE_BYTES,
            entries_max: ENTRIES_MAX,
            clock_bytes: MAX_TOKEN_BYTES,
            body_depth: 128,
            siblings_warn: SIBLINGS_WARN,
            siblings_max: SIBLINGS_MAX,
            siblings_bytes: SIBLINGS_BYTES,
            hint_bytes: HINT_BYTES,
            in_flight: IN_FLIGHT as usize,
            client_connections: 25_600,
            admin_connections: 1024,
            peer_connections: 8192,
            log_queue_bytes: LOG_QUEUE_BYTES,
            read_deadline: Duration::from_secs(2),
            write_deadline: Duration::from_secs(4),
            head_timeout: Duration::from_secs(15),
            body_timeout: Duration::from_secs(20),
            exchange_timeout: Duration::from_secs(30),
            keep_alive: Duration::from_secs(75),
            tombstone_grace: Duration::from_secs(TOMBSTONE_GRACE_SECONDS.into()),
            quarantine: Duration::from_secs(QUARANTINE_SECONDS.into()),
            linger: Duration::from_secs(5),
        }
    }
}

impl Limits {
    /// Longest request body of the client API. It holds the longest value in base64.
    pub fn body_bytes(&self) -> usize {
        self.value_bytes.div_ceil(3) * 4 + self.clock_bytes + BODY_SLACK_BYTES
    }

    /// The operations that all requests for many keys may have in flight together. Their other keys
    /// wait, so that these requests alone never overload the node.
    pub fn many_turns(&self) -> usize {
        self.in_flight.div_ceil(4)
    }

    /// Derives the connection limits from the limit of open files. Half are for clients. The rest
    /// are for the engine ([`open_tables`]) and for peers.
    pub fn within(open_files: usize, workers: usize) -> Self {
        let for_workers = workers.saturating_mul(FILES_OF_A_WORKER);
        let open_files = open_files - for_workers.min(open_files / 2);
        let all = Self::default();
        Self {
            client_connections: all.client_connections.min(open_files / 2),
            admin_connections: all.admin_connections.min(open_files / 16),
            peer_connections: all.peer_connections.min(open_files / 8),
            ..all
        }
    }
}

/// The number of connections that one worker should open to all peers together. All workers together open at most half
/// as many as a node accepts, which leaves room for other calls.
pub fn peer_streams(workers: usize) -> usize {
    let accepted = Limits::within(open_files(), workers).peer_connections;
    (accepted / 2 / workers.max(1)).min(MAX_PEER_STREAMS)
}

/// The most watchers on a listener with this many connections. They are never evicted, so a quarter
/// of the connections is kept for other requests.
pub fn watchers(connections: usize) -> usize {
    WATCHERS.min(connections - connections / 4)
}

/// Raises the limit of open files to the allowed maximum, and returns it. Connections count as
/// files.
pub fn open_files() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: most_open_files(limit),
        ..limit
    };
    let is_raised = setrlimit(Resource::Nofile, raised).is_ok();
    let now = if is_raised { raised } else { limit };
    let now = now.current.and_then(|files| usize::try_from(files).ok());
    now.unwrap_or(usize::MAX)
}

/// The limit to ask for. Linux always reports a maximum.
fn most_open_files(limit: Rlimit) -> Option<u64> {
    let granted = limit.current.map(|files| files.max(MACOS_OPEN_FILES));
    limit.maximum.or(granted)
}

/// How many files of its tables the storage engine may keep open.
pub fn open_tables() -> usize {
    (open_files() / 8).clamp(10, OPEN_TABLES)
}

fn millis<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u128(duration.as_millis())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limits_agree_with_each_other() {
        let limits = Limits::default();
        assert!(limits.siblings_warn < limits.siblings_max);
        assert!(limits.body_bytes() > limits.value_bytes);
        assert!(limits.head_timeout < limits.exchange_timeout);
        let slowest = limits.body_timeout + limits.write_deadline;
        assert!(
            slowest < limits.exchange_timeout,
            "a slow body could not be answered"
        );
        assert!(limits.exchange_timeout < limits.keep_alive);
    }

    #[test]
    fn connections_leave_files_for_everything_else() {
        for (files, workers) in [
            (1024, 1),
            (1024, 16),
            (1024, 64),
            (20_000, 64),
            (1_048_576, 8),
        ] {
            let limits = Limits::within(files, workers);
            let connections =
                limits.client_connections + limits.admin_connections + limits.peer_connections;
            let left = files - connections - (files / 8).min(OPEN_TABLES);
            // A worker has been seen to open four files, and the rest of a node thirty.
            assert!(left >= 30 + 4 * workers + 128, "{files}, {workers}: {left}");
        }
        assert_eq!(Limits::within(1024, 4).client_connections, 480);
        assert_eq!(Limits::within(usize::MAX, 4), Limits::default());
    }

    #[test]
    fn open_files_are_raised_to_the_maximum_or_else_to_what_macos_grants() {
        let most = |current, maximum| most_open_files(Rlimit { current, maximum });
        assert_eq!(most(Some(1024), Some(4096)), Some(4096));
        assert_eq!(most(Some(1024), Some(524_288)), Some(524_288));
        assert_eq!(most(Some(256), None), Some(10_240));
        assert_eq!(most(Some(65_536), None), Some(65_536));
    }

    #[test]
    fn limits_show_their_units() {
        let shown = serde_json::to_value(Limits::default()).unwrap();
        assert_eq!(shown["value_bytes"], 1_048_576);
        assert_eq!(shown["write_deadline_ms"], 4000);
    }
}
