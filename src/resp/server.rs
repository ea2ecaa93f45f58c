//! What the connections of a node share, and what INFO and CONFIG GET tell of it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::watch;

use super::arguments::is;
use super::database::DATABASES;
use super::glob;
use super::reply::RespReply;
use crate::actors::requests::handle::Readiness;
use crate::clock::monotonic;
use crate::connections::Connections;
use crate::limits::REDIS_COMMAND_BYTES;
use crate::metrics::redis::RedisCounts;
use crate::security::entrance::Entrance;
use crate::security::tokens::Tokens;
use crate::security::watched::Watched;

/// The version whose answers are matched. Clients choose their commands by it.
pub(super) const REDIS_VERSION: &str = "7.0.15";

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
    /// Whether the node serves.
    pub readiness: watch::Receiver<Readiness>,
    /// When the node has started.
    pub started: Instant,
    /// The node's durability, as a value of Redis's `appendfsync`.
    pub appendfsync: &'static str,
}

impl RespServer {
    /// The answer to INFO.
    pub(super) fn info(&self, asked: &[Bytes]) -> RespReply {
        let is_asked = |name: &str| asked.iter().any(|word| is(word, name));
        let is_all = asked.is_empty() || ["default", "all", "everything"].into_iter().any(is_asked);
        let sections = self.sections().into_iter();
        let sections = sections.filter(|(title, _)| is_all || is_asked(title));
        let texts = sections.map(|(title, fields)| format!("# {title}\n{fields}"));
        RespReply::Text(texts.collect::<Vec<_>>().join("\n").replace('\n', "\r\n"))
    }

    fn sections(&self) -> [(&'static str, String); 8] {
        let uptime = monotonic().duration_since(self.started).as_secs();
        let server = format!(
            "redis_version:{REDIS_VERSION}\nquorate_version:{}\nredis_mode:standalone\narch_bits:{}\n\
             process_id:{}\ntcp_port:{}\nuptime_in_seconds:{uptime}\nuptime_in_days:{}\n",
            env!("CARGO_PKG_VERSION"),
            usize::BITS,
            std::process::id(),
            self.address.port(),
            uptime / 86_400,
        );
        let (open, most) = (self.counts.open(), self.connections.count().1);
        let clients = format!("connected_clients:{open}\nmaxclients:{most}\nblocked_clients:0\n");
        let connections = self.counts.connections();
        let commands: u64 = self.counts.commands().map(|(_, count)| count).sum();
        let stats = format!(
            "total_connections_received:{connections}\ntotal_commands_processed:{commands}\n\
             evicted_keys:0\n"
        );
        // Some clients hold their commands back until this is 0.
        let loading = u8::from(*self.readiness.borrow() == Readiness::New);
        [
            ("Server", server),
            ("Clients", clients),
            (
                "Memory",
                "maxmemory:0\nmaxmemory_policy:noeviction\n".to_owned(),
            ),
            ("Persistence", format!("loading:{loading}\n")),
            ("Stats", stats),
            (
                "Replication",
                "role:master\nconnected_slaves:0\n".to_owned(),
            ),
            ("Cluster", "cluster_enabled:0\n".to_owned()),
            ("Keyspace", String::new()),
        ]
    }

    /// The answer to CONFIG GET: the settings that clients ask for.
    pub(super) fn config(&self, patterns: &[Bytes]) -> RespReply {
        let settings = [
            ("appendfsync", self.appendfsync.to_owned()),
            ("appendonly", "yes".to_owned()),
            ("cluster-enabled", "no".to_owned()),
            ("databases", DATABASES.to_string()),
            ("maxclients", self.connections.count().1.to_string()),
            ("maxmemory", "0".to_owned()),
            ("maxmemory-policy", "noeviction".to_owned()),
            ("notify-keyspace-events", String::new()),
            ("port", self.address.port().to_string()),
            ("proto-max-bulk-len", REDIS_COMMAND_BYTES.to_string()),
            ("replica-read-only", "yes".to_owned()),
            ("save", String::new()),
            ("slave-read-only", "yes".to_owned()),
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
