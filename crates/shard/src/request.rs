//! One request while the leader runs it: its time, its limits, and what it leaves beside its effects.

mod cache_use;

use std::cell::{Cell, OnceCell};
use std::sync::Arc;
use std::time::Duration;

use crate::UseTable;
use bytes::Bytes;
use quorate_core::dynamo::ring::Ring;
use quorate_core::dynamo::usage::CacheRefusal;

use self::cache_use::CacheGrowth;
use crate::backlog::MessageBacklog;
use crate::cache_table::ShardCache;
use crate::data::LoadedKey;
use crate::effect::{KeyEffect, ShardKeyName};
use crate::head::KeyHead;
use crate::protocol::{LatestVote, ShardMessage};
use crate::span_table::SpanRole;
use crate::state::ShardState;
use crate::tracked_report::TrackedDraft;

/// About the memory of a message beside its channel and its text.
const MESSAGE_OVERHEAD: usize = 256;

/// What a shard needs to know of its node.
pub trait ShardSurroundings {
    /// The cluster's time in milliseconds since 1970, if other nodes confirm it.
    fn now(&self) -> Option<u64>;

    /// The answer to `TIME` in a script that began at this time of the cluster.
    fn script_micros(&self, now: u64) -> u64;

    /// The time since some earlier moment, which never goes back.
    fn elapsed(&self) -> Duration;

    fn ring(&self) -> Option<Arc<Ring>>;

    /// Whether this replica and that voter are a majority, and neither has voted after this term.
    fn is_majority_with(&self, other: LatestVote, term: u64) -> bool;

    /// The number of times that the shard was recovered without a majority.
    fn generation(&self) -> u64;

    /// Whether the disks have no space for more data.
    fn is_full(&self) -> bool;

    /// The number of subscribers that a message would reach.
    fn receivers(&self, message: &ShardMessage) -> usize;

    /// The latest uses of cached keys. The node keeps them when it stops.
    fn uses(&self) -> &UseTable;

    /// Tells the operators that a request of another site has flushed a database, at this time of the cluster.
    fn note_guest_flush(&self, _database: u8, _time: Option<u64>) {}

    /// Takes the latest figures for the node's reports.
    fn show_counts(&self, counts: ShardCounts);

    /// The same for the caches. Only a leader has any.
    fn show_caches(&self, caches: Vec<ShardCache>);
}

/// The keys of a replica, and what its process has done as a leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ShardCounts {
    pub keys: u64,
    pub hits: u64,
    pub misses: u64,
    pub expired: u64,
    pub evicted: u64,
}

/// The memory of a shard, in bytes.
#[derive(Debug, Clone, Copy)]
pub struct ShardMemory {
    /// For the rows that the disk has too.
    pub cache: usize,
    /// For the effects of one request, and for the values of a script. A command may read twice as much.
    pub request: usize,
}

/// Why a request has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestStop {
    TimeUnknown,
    LongString,
    LongTransaction,
    ManyEffects,
    ManyEntries,
    ManyTrackedKeys,
    ManyMessages,
    /// The messages of earlier requests leave no room for its own.
    MessagesWait,
    DisksFull,
    CacheFull,
    /// A key is shared, and this site does not decide it now.
    NotDecided,
    /// The same for a key of another home that a script has not named.
    NotNamed,
    /// The request comes from another site, and a key is not shared.
    NotShared,
    MixesShared,
    FlushesShared(u8),
    /// A key is on the ring, or is closed for a move.
    Moved,
}

/// The keys that a request may use, where sites share some.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum RequestReach {
    /// Those that this site decides.
    #[default]
    Own,
    /// The shared ones among those.
    Guest,
    /// All, with this site's copies.
    Copies,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub(crate) struct RequestNotes {
    /// The clock is read once, and only if a command needs it.
    now: OnceCell<Option<u64>>,
    pub(crate) stop: Cell<Option<RequestStop>>,
    pub(crate) reach: RequestReach,
    /// The keys that the running script has named, if sites share any keys.
    pub(crate) named: Option<Vec<Bytes>>,
    /// Whether the first key that it has written is shared.
    pub(crate) writes_shared: Option<bool>,
    pub(crate) adds_data: bool,
    pub(crate) removes_data: bool,
    pub(crate) growth: CacheGrowth,
    /// Whether the running command is a read, whose keys count as hits or misses.
    pub(crate) counts_lookups: bool,
    /// Whether a list reads the key, which is no use of it.
    pub(crate) is_listing: bool,
    /// The pop that its caller holds.
    pub(crate) pop: Option<u64>,
    pub(crate) messages: Vec<ShardMessage>,
    pub(crate) message_bytes: usize,
    /// The databases that it has flushed.
    pub(crate) flushed: Vec<u8>,
    pub(crate) tracked: Option<TrackedDraft>,
}

/// The leader's data, with the request that runs on it.
pub(crate) struct RunningRequest {
    pub(crate) state: ShardState,
    pub(crate) around: Box<dyn ShardSurroundings>,
    pub(crate) memory: ShardMemory,
    /// The ring, if it has expiry rules.
    pub(crate) rules: Option<Arc<Ring>>,
    /// The caches that refuse writes.
    pub(crate) full_caches: Vec<usize>,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) caller: u64,
    pub(crate) backlog: MessageBacklog,
    /// Set when a request ends that was stopped for a reason that soon passes.
    pub(crate) is_too_early: bool,
    pub(crate) notes: RequestNotes,
    /// The keys that have changed since the waiting clients were last served.
    pub(crate) changed: Vec<ShardKeyName>,
}

impl RequestStop {
    pub(crate) fn error(self, memory: ShardMemory) -> String {
        let megabytes = memory.request >> 20;
        match self {
            Self::TimeUnknown => "TRYAGAIN this command needs the cluster's time, and too few other nodes confirm the clock of the shard's leader; nothing was applied".to_owned(),
            Self::LongString => "UNSUPPORTED value too large: a string has at most 64 MiB; nothing was applied".to_owned(),
            Self::LongTransaction => "UNSUPPORTED the transaction was stopped, and nothing was applied: its replies may take 64 MiB, and it may run for 5 s".to_owned(),
            Self::ManyEffects => format!("UNSUPPORTED a request may change at most {megabytes} MiB, and nothing was applied; change less at once, or raise --memory"),
            Self::ManyEntries => format!("UNSUPPORTED a command may read at most {} MiB of a key, and nothing was applied; read it in parts, or raise --memory", 2 * megabytes),
            Self::ManyTrackedKeys => format!("UNSUPPORTED with CLIENT TRACKING, the names of a request's keys may take at most {megabytes} MiB, and nothing was applied; use fewer keys at once, or raise --memory"),
            Self::ManyMessages => format!("UNSUPPORTED a request may publish at most {megabytes} MiB, and nothing was applied; publish less at once, or raise --memory"),
            Self::MessagesWait => format!("TRYAGAIN earlier messages still wait for slow subscribers, and may take at most {megabytes} MiB; nothing was applied"),
            Self::DisksFull => "OOM a node that stores the shard has a full disk, and nothing was applied; delete keys, or free space on the node that `quorate status` names".to_owned(),
            Self::Moved => "TRYAGAIN a key is not on the shard, and nothing was applied".to_owned(),
            Self::CacheFull => format!("OOM {}", CacheRefusal::Overfull),
            Self::NotDecided => "TRYAGAIN the home of a shared key is moving or opening, and nothing was applied; see `quorate site status`".to_owned(),
            Self::NotNamed => "UNSUPPORTED the script has used a shared key whose home is another site, and nothing was applied; name that key in KEYS, so that the script runs there".to_owned(),
            Self::NotShared => "UNSUPPORTED a request that runs in another site may use only shared keys, and nothing was applied".to_owned(),
            Self::MixesShared => "UNSUPPORTED a request may not write both keys that sites share and other keys, and nothing was applied".to_owned(),
            Self::FlushesShared(database) => format!("UNSUPPORTED sites share a prefix of database {database}, and nothing was applied; a flush needs one open home for the whole database, and FLUSHALL must be sent there. Otherwise use `quorate delete --prefix redis/{database}/`"),
        }
    }
}

impl RunningRequest {
    pub(crate) fn new(
        state: ShardState,
        around: Box<dyn ShardSurroundings>,
        memory: ShardMemory,
    ) -> Self {
        Self {
            state,
            around,
            memory,
            rules: None,
            full_caches: Vec::new(),
            hits: 0,
            misses: 0,
            caller: 0,
            backlog: MessageBacklog::default(),
            is_too_early: false,
            notes: RequestNotes::default(),
            changed: Vec::new(),
        }
    }

    /// Whether a walk might be stopped for lack of the time. That makes it [too early](Self::is_too_early).
    pub(crate) fn is_too_early_to_walk(&mut self) -> bool {
        let databases = &self.state.data.totals.databases;
        let needs_time = databases.iter().any(|it| it.expiring > 0);
        self.is_too_early = needs_time && self.around.now().is_none();
        self.is_too_early
    }

    /// Makes the request run at this time instead of the clock's.
    pub(crate) fn set_time(&mut self, now: Option<u64>) {
        self.notes.now = now.into();
    }

    pub(crate) fn known_time(&self) -> Option<u64> {
        *self.notes.now.get_or_init(|| self.around.now())
    }

    /// The cluster's time. If that is unknown, the request has no effect.
    pub(crate) fn time(&self) -> u64 {
        self.known_time().unwrap_or_else(|| {
            self.stop(RequestStop::TimeUnknown);
            0
        })
    }

    pub(crate) fn stop(&self, why: RequestStop) {
        self.notes.stop.update(|earlier| earlier.or(Some(why)));
    }

    /// Loads a key, and deletes it if it has expired. So no later leader shows it again, whatever its clock says. Only its
    /// home deletes a shared key.
    pub(crate) fn open(&mut self, name: ShardKeyName) -> LoadedKey {
        let mut key = self.state.data.load(name);
        if key.head.expires.is_some_and(|expiry| expiry <= self.time()) {
            if self
                .role_of(&key.name)
                .is_none_or(|it| it == SpanRole::Open)
            {
                let left = self.conflicts_of(&key.head).unwrap_or_default();
                self.replace(&mut key, &left, None);
                self.state.data.totals.expired += 1;
            } else {
                key.head = KeyHead::default();
            }
        }
        key
    }

    pub(crate) fn change(&mut self, key: &mut LoadedKey, effect: KeyEffect) {
        self.share_change(key, &effect);
        self.state.emit_on(key, effect);
        if self.changed.last() != Some(&key.name) {
            self.changed.push(key.name.clone());
        }
        if self.state.request_bytes() > self.memory.request {
            self.stop(RequestStop::ManyEffects);
        }
    }

    /// Keeps a message until the request is committed. All messages that wait share the memory of one request.
    pub(crate) fn hold_message(&mut self, message: ShardMessage) {
        let bytes = MESSAGE_OVERHEAD + message.channel.len() + message.text.len();
        self.notes.message_bytes += bytes;
        if self.notes.message_bytes > self.memory.request {
            self.stop(RequestStop::ManyMessages);
        } else if self.backlog.bytes() + bytes > self.memory.request {
            self.stop(RequestStop::MessagesWait);
        } else {
            let text = self.backlog.count(message.text, bytes);
            self.notes.messages.push(ShardMessage { text, ..message });
        }
    }

    pub(crate) fn show_counts(&self) {
        let totals = self.state.committed();
        self.around.show_counts(ShardCounts {
            keys: totals.databases.iter().map(|it| it.keys).sum(),
            hits: self.hits,
            misses: self.misses,
            expired: totals.expired,
            evicted: totals.evicted,
        });
    }

    /// The expiry that the ring's rules make of a wanted one.
    pub(crate) fn ruled(&self, name: &ShardKeyName, wanted: Option<u64>) -> Option<u64> {
        let Some(ring) = &self.rules else {
            return wanted;
        };
        let ruled = ring.expiry_of(&name.record(), self.known_time().unwrap_or(0), wanted);
        if ruled != wanted && self.known_time().is_none() {
            self.stop(RequestStop::TimeUnknown);
        }
        ruled
    }

    /// Keeps what the leader has done by itself. No limit stops that.
    pub(crate) fn keep_upkeep(&mut self) {
        self.notes = RequestNotes::default();
        self.state.keep_request();
    }

    /// Keeps the request, or takes it back if it was stopped or `is_undone`. With full disks, a request may add data
    /// only if it also removes some, as a worker does that takes a job.
    pub(crate) fn end(&mut self, is_undone: bool) -> RequestNotes {
        if self.notes.adds_data && !self.notes.removes_data && self.around.is_full() {
            self.stop(RequestStop::DisksFull);
        }
        self.check_growth();
        let notes = std::mem::take(&mut self.notes);
        if !is_undone && notes.stop.get().is_none() {
            self.state.keep_request();
            return notes;
        }
        self.state.drop_request();
        self.is_too_early = matches!(
            notes.stop.get(),
            Some(RequestStop::TimeUnknown | RequestStop::MessagesWait)
        );
        RequestNotes {
            stop: notes.stop,
            ..RequestNotes::default()
        }
    }
}
