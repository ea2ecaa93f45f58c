//! A node's configuration. It is read once as [`Settings`] and validated into a [`Config`]. No
//! other code sees the raw form.
//!
//! A new setting also needs its line in `docs/quorate.example.toml`.

mod address;
mod check;
mod consul;
mod file;
mod home;
mod settings;
mod size;
mod trust;

use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Addresses;
use crate::limits::MemoryBudget;

pub use crate::storage::Durability;
pub(crate) use address::is_host_port;
pub use consul::ConsulConfig;
pub use home::at_home;
pub use settings::{
    DiscoveryMethod, LogActions, LogFormat, LogLevel, Register, Settings, Storage, YesNo,
};
pub use size::ByteSize;
pub use trust::Trust;

/// Why a node cannot start as configured: the text names the flag and says what to change. Nothing
/// has been touched.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConfigError(String);

/// How long a write may stay in the cache under [`Durability::Interval`].
pub const SYNC_INTERVAL: Duration = Duration::from_millis(200);

/// A checked configuration: every relation between its fields holds.
#[derive(Debug, Clone)]
pub struct Config {
    /// The node's name.
    pub name: NodeId,
    /// Its failure domain.
    pub zone: String,
    /// Its share of the partitions, relative to the others'.
    pub weight: NonZeroU32,
    /// Where it listens; all addresses differ.
    pub listen: Listen,
    /// Where others reach it; never an unspecified address.
    pub advertise: Addresses,
    /// Where Redis clients reach it, if it serves them.
    pub advertise_redis: Option<String>,
    /// The name by which Sentinel clients ask for a node; only with a Redis listener.
    pub sentinel_name: Option<String>,
    /// Where other sites reach it, if it listens for them.
    pub advertise_site: Option<String>,
    /// Its own directory.
    pub data_dir: PathBuf,
    /// Peer addresses of other nodes, each once, without this node's own.
    pub seeds: Vec<String>,
    /// The Consul settings, if Consul is used for discovery.
    pub consul: Option<ConsulConfig>,
    /// Whether it may found a cluster.
    pub founding: FoundingRule,
    /// N.
    pub replicas: NonZeroUsize,
    /// R, at most N.
    pub read_quorum: NonZeroUsize,
    /// W, at most N.
    pub write_quorum: NonZeroUsize,
    /// When a write is acknowledged.
    pub durability: Durability,
    /// The storage engine.
    pub storage: Storage,
    /// Secrets, tokens and certificates.
    pub trust: Trust,
    /// Its memory, and the division of it.
    pub memory: MemoryBudget,
    /// Threads that serve requests.
    pub workers: NonZeroUsize,
    /// Requests in flight beyond which the node answers that it is overloaded.
    pub max_in_flight: NonZeroUsize,
    /// How long the cluster must be undisturbed before a tombstone is removed.
    pub tombstone_grace: Duration,
    /// How long the node keeps its copy of a partition that has moved away.
    pub quarantine: Duration,
    /// The most bytes of hints held for other nodes.
    pub hint_bytes: u64,
    /// Whether a node that joins becomes a member at once.
    pub auto_commit: bool,
    /// How long it keeps serving after a stop signal, while it reports that it is not ready.
    pub drain_delay: Duration,
    /// The least important lines that are logged.
    pub log_level: LogLevel,
    /// How they are written to the console; off only where there is a file.
    pub log_format: LogFormat,
    /// Where JSON lines are added as well.
    pub log_file: Option<PathBuf>,
    /// Whether each client operation is logged.
    pub log_actions: LogActions,
    /// Whether lines show keys, and not only their hashes.
    pub log_keys: bool,
    /// Whether the end of standard input asks the node to shut down; `cli::server` turns it into
    /// SIGTERM.
    pub exit_with_stdin: bool,
    /// Notices to log at the start.
    pub notices: Vec<String>,
}

/// The listeners.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listen {
    /// The REST API.
    pub client: SocketAddr,
    /// The operators' API.
    pub admin: SocketAddr,
    /// The other nodes.
    pub peer: SocketAddr,
    /// Redis clients, if they are served.
    pub redis: Option<SocketAddr>,
    /// Other sites, if there is a listener for them.
    pub site: Option<SocketAddr>,
}

/// Whether a node that belongs to no cluster, and finds none, may found one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FoundingRule {
    /// The node waits to join. If a seed turns out to be this node, it founds a cluster with as
    /// many nodes as there are seeds.
    JoinOnly,
    /// With this many nodes, itself included, once they see each other.
    Expect(NonZeroUsize),
}

impl Config {
    /// Reads the configuration file, overrides it with the flags, and validates the result.
    pub fn load(flags: Settings) -> Result<Self, ConfigError> {
        let settings = match flags.config.clone() {
            Some(path) => flags.over(Settings::read(&path)?),
            None => flags,
        };
        let mut notices = Vec::new();
        let mut config = check::check(settings.at_home(&mut |it| notices.push(it))?)?;
        config.notices.append(&mut notices);
        Ok(config)
    }
}
