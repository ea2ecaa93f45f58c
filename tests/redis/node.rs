//! One node with a listener for Redis clients.

use std::io::Read;
use std::net::Shutdown;
use std::time::Duration;

use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Client, Cluster, Node, eventually, free_address};

pub(crate) const SOON: Duration = Duration::from_secs(30);

/// The engine that has the Redis keys of a test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyEngine {
    Shard,
    /// An exception makes the keys ordinary.
    Ring,
}

impl KeyEngine {
    pub(crate) const BOTH: [Self; 2] = [Self::Shard, Self::Ring];

    /// Gives it the Redis keys of a new cluster.
    pub(crate) fn choose(self, cluster: &Cluster) {
        if self == Self::Ring {
            cluster.nodes[0].make_ordinary("redis/");
        }
    }

    pub(crate) fn cluster(self, nodes: usize, extra: &[&str]) -> (Cluster, Vec<String>) {
        let started = start_cluster(nodes, extra);
        self.choose(&started.0);
        started
    }

    pub(crate) fn node(self, extra: &[&str]) -> RedisNode {
        let node = RedisNode::start(extra);
        self.choose(&node.cluster);
        node
    }
}

pub(crate) struct RedisNode {
    pub(crate) cluster: Cluster,
    pub(crate) address: String,
}

impl RedisNode {
    pub(crate) fn start(extra: &[&str]) -> Self {
        let mut node = Self::prepare(extra);
        node.process().spawn();
        node.cluster.wait_ready();
        node
    }

    pub(crate) fn prepare(extra: &[&str]) -> Self {
        let address = free_address();
        let flags = [&["--replicas", "1", "--redis", &address], extra].concat();
        let cluster = Cluster::prepare(1, &flags);
        Self { cluster, address }
    }

    pub(crate) fn process(&mut self) -> &mut Node {
        &mut self.cluster.nodes[0]
    }

    pub(crate) fn connect(&self) -> RedisConnection {
        RedisConnection::to(&self.address)
    }

    /// The value of a metric with its labels, or 0 if the node does not show it.
    pub(crate) fn metric(&self, series: &str) -> f64 {
        let url = format!("http://{}/metrics", self.cluster.nodes[0].admin);
        let page = Client::new().get(&url).body;
        let value = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok();
        page.lines().find_map(value).unwrap_or(0.0)
    }

    /// Waits until the node has counted a connection that ended for this reason.
    pub(crate) fn has_closed_one(&self, reason: &str) {
        let series = format!("quorate_redis_connections_closed_total{{reason=\"{reason}\"}}");
        eventually(SOON, &series, || self.metric(&series) >= 1.0);
    }
}

/// Everything that arrives until the server closes the connection. `|` stands for a line's end.
pub(crate) fn until_closed(connection: &mut RedisConnection) -> String {
    let mut bytes = Vec::new();
    connection.0.read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).replace("\r\n", "|")
}

/// Sends lines on a new connection, closes its own side, and returns the answers.
pub(crate) fn talk(address: &str, lines: &str) -> String {
    let mut connection = RedisConnection::to(address);
    connection.send_raw(format!("{lines}|").replace('|', "\r\n").as_bytes());
    connection.0.get_ref().shutdown(Shutdown::Write).unwrap();
    until_closed(&mut connection)
}
