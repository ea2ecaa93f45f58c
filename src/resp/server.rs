//! What the connections of a node share, and what CONFIG GET tells of it.

mod clients;
mod key_counts;
mod known_scripts;
mod slowlog;
mod tracker;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::select;
use slog::Logger;
use tokio::sync::{Semaphore, watch};

pub use self::clients::ClientList;
pub(super) use self::key_counts::DatabaseLines;
pub use self::key_counts::KeyCounts;
pub use self::known_scripts::KnownScripts;
pub use self::slowlog::SlowLog;
use self::slowlog::{ENTRIES, SLOWER_THAN};
pub use self::tracker::CacheTracker;
use super::taken::PopBoard;
use crate::actors::channels::hub::ChannelHub;
use crate::actors::channels::sentinel::SentinelBoard;
use crate::actors::requests::handle::{Readiness, cut_off};
use crate::actors::requests::in_flight::InFlight;
use crate::actors::view::cluster_time::ClusterTime;
use crate::actors::view::ring_view::RingView;
use crate::commands::arguments::{DATABASES, is};
use crate::commands::reply::RespReply;
use crate::connections::Connections;
use crate::dynamo::ring::CacheRule;
use crate::executor::glob;
use crate::metrics::redis::RedisCounts;
use crate::security::entrance::Entrance;
use crate::security::tokens::Tokens;
use crate::security::watched::Watched;

/// A longer pattern of CONFIG GET matches nothing. This bounds the time of matching.
const PATTERN_BYTES: usize = 64;

/// The listener of one node.
pub struct RespServer {
    /// Where it listens.
    pub address: SocketAddr,
    /// Its handshake.
    pub entrance: Entrance,
    /// How long the handshake may take.
    pub handshake_timeout: Duration,
    /// The accepted tokens. `None` allows every command.
    pub tokens: Option<Arc<Watched<Tokens>>>,
    /// The connections of all clients, those of the REST API included.
    pub connections: Arc<Connections>,
    /// Its metrics.
    pub counts: Arc<RedisCounts>,
    /// The node's request counters, from which `INFO` takes its hits and misses.
    pub in_flight: InFlight,
    /// Whether the node serves.
    pub readiness: watch::Receiver<Readiness>,
    /// Tells the homes of keys.
    pub view: RingView,
    /// When the node has started.
    pub started: Instant,
    /// The node's durability, as a value of Redis's `appendfsync`.
    pub appendfsync: &'static str,
    /// Answers `TIME`.
    pub time: ClusterTime,
    /// The limit on the size of a command, or of all commands of a transaction.
    pub command_bytes: usize,
    /// The subscribers.
    pub channels: ChannelHub,
    /// The master for Sentinel clients, if this node serves them.
    pub sentinel: Option<SentinelBoard>,
    /// The turns of scripts that run on threads of their own.
    pub long_scripts: Arc<Semaphore>,
    /// For the commands that Quorate lacks or refuses.
    pub log: Logger,
    pub scripts: KnownScripts,
    pub clients: ClientList,
    pub slowlog: SlowLog,
    pub key_counts: KeyCounts,
    pub pops: Arc<PopBoard>,
    pub tracker: CacheTracker,
    /// The ids of its connections follow this one. It differs between nodes and starts, since `REDIRECT` names an id.
    pub first_id: u64,
}

impl RespServer {
    /// A listener without tokens whose node is not asked.
    #[cfg(test)]
    pub(super) fn for_tests(connections: Arc<Connections>) -> Self {
        use crate::actors::view::ring_view::{RingPublisher, View};
        use crate::dynamo::fixture::{id, ring};

        Self {
            address: ([127, 0, 0, 1], 6379).into(),
            entrance: Entrance::Plain,
            handshake_timeout: Duration::from_mins(1),
            tokens: None,
            connections,
            counts: Arc::new(RedisCounts::new([])),
            in_flight: InFlight::at_most(1),
            readiness: watch::channel(Readiness::Ready).1,
            view: RingPublisher::new(View::without_ring(id("a")).under(ring(&["a"]).into(), 1))
                .view(),
            started: crate::clock::monotonic(),
            appendfsync: "always",
            time: ClusterTime::default(),
            command_bytes: crate::limits::REDIS_COMMAND_BYTES,
            channels: ChannelHub::new(0),
            sentinel: None,
            long_scripts: Arc::new(Semaphore::new(1)),
            log: Logger::root(slog::Discard, slog::o!()),
            scripts: KnownScripts::default(),
            clients: ClientList::default(),
            slowlog: SlowLog::default(),
            key_counts: KeyCounts::default(),
            pops: Arc::default(),
            tracker: CacheTracker::new(Arc::default(), 1 << 30, 0),
            first_id: 0,
        }
    }

    /// Returns when a connection must end because the node has no quorum. Sentinel clients get no time of
    /// grace: some ask only the first node that accepts their connection.
    pub(super) fn cut_off(&self) -> impl Future<Output = ()> + use<> {
        let late = cut_off(self.readiness.clone());
        match self.sentinel.clone() {
            None => late.left_future(),
            Some(board) => select(Box::pin(late), Box::pin(board.isolated()))
                .map(drop)
                .right_future(),
        }
    }

    /// The rules under which some key of a database may be evicted.
    pub(super) fn cache_rules(&self, database: u8) -> Vec<CacheRule> {
        let (view, prefix) = (self.view.load(), format!("redis/{database}/"));
        let rings = view.ring.iter();
        rings
            .flat_map(|it| it.cache_rules_within(prefix.as_bytes()))
            .cloned()
            .collect()
    }

    /// The answer to CONFIG GET: the settings that clients ask for.
    pub(super) fn config(&self, database: u8, patterns: &[Bytes]) -> RespReply {
        let (maxmemory, policy) = eviction_settings(&self.cache_rules(database));
        let settings = [
            ("appendfsync", self.appendfsync.to_owned()),
            ("appendonly", "yes".to_owned()),
            ("cluster-enabled", "no".to_owned()),
            ("databases", DATABASES.to_string()),
            ("maxclients", self.connections.count().1.to_string()),
            ("maxmemory", maxmemory.to_string()),
            ("maxmemory-policy", policy.to_owned()),
            ("notify-keyspace-events", String::new()),
            ("port", self.address.port().to_string()),
            ("proto-max-bulk-len", self.command_bytes.to_string()),
            ("replica-read-only", "yes".to_owned()),
            ("save", String::new()),
            ("slave-read-only", "yes".to_owned()),
            (
                "slowlog-log-slower-than",
                SLOWER_THAN.as_micros().to_string(),
            ),
            ("slowlog-max-len", ENTRIES.to_string()),
            ("timeout", "0".to_owned()),
        ];
        let patterns = patterns
            .iter()
            .filter(|pattern| pattern.len() <= PATTERN_BYTES);
        let patterns: Vec<_> = patterns
            .map(|given| (given, given.to_ascii_lowercase()))
            .collect();
        let shown = settings.into_iter().filter_map(|(name, value)| {
            let mut patterns = patterns.iter();
            let (given, _) = patterns.find(|(_, lower)| glob::matches(lower, name.as_bytes()))?;
            // A name comes back as the client has written it.
            let name = if is(given, name) {
                Bytes::clone(given)
            } else {
                name.into()
            };
            Some((RespReply::Bulk(name), RespReply::Bulk(value.into())))
        });
        RespReply::Map(shown.collect())
    }
}

/// The values of `maxmemory` and `maxmemory-policy` that describe these rules. The policy is that of the rule that may
/// evict the most kinds of keys, because programs read it to learn whether their keys are safe.
pub(super) fn eviction_settings(rules: &[CacheRule]) -> (u64, &'static str) {
    let policy = match rules.iter().map(|rule| rule.only_expiring).min() {
        None => "noeviction",
        Some(true) => "volatile-lru",
        Some(false) => "allkeys-lru",
    };
    let sizes = rules.iter().filter_map(|rule| rule.size);
    (sizes.fold(0, u64::saturating_add), policy)
}
