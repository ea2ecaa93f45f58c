//! The raw configuration from flags, environment variables and a file. Only its types are checked
//! here.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use clap::builder::BoolishValueParser;
use serde::Deserialize;

use crate::storage::Durability;

use super::{ByteSize, ConfigError, at_home, file};
use crate::text;

/// The other words for `yes` and `no`, as the settings of type BOOL take them.
const YES: [&str; 5] = ["true", "on", "1", "y", "t"];
const NO: [&str; 5] = ["false", "off", "0", "n", "f"];

/// Everything an operator can set for a node. A flag wins over its environment variable, that over
/// the file, and that over the default. Keys of the file are the flags' names.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub struct Settings {
    /// Node name, unique in the cluster: 1 to 63 characters from A-Z a-z 0-9 . _ - [default: the
    /// host name]
    #[arg(long, env = "QUORATE_NAME", value_name = "NAME")]
    pub name: Option<String>,
    /// Listen address for clients [default: 127.0.0.1:8080]
    #[arg(long, env = "QUORATE_CLIENT", value_name = "IP:PORT")]
    pub client: Option<String>,
    /// Allow a non-loopback --client address without --client-tokens-file; anyone who can reach the
    /// port can then read and write every key, also the Redis keys
    #[arg(long, env = "QUORATE_CLIENT_WITHOUT_TOKENS", value_name = "BOOL", value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    pub client_without_tokens: Option<bool>,
    /// Listen address for operators [default: 127.0.0.1:8081]
    #[arg(long, env = "QUORATE_ADMIN", value_name = "IP:PORT")]
    pub admin: Option<String>,
    /// Listen address for other nodes [default: 127.0.0.1:8082]
    #[arg(long, env = "QUORATE_PEER", value_name = "IP:PORT")]
    pub peer: Option<String>,
    /// Listen address for Redis clients, usually on port 6379 [default: disabled]
    #[arg(long, env = "QUORATE_REDIS", value_name = "IP:PORT")]
    pub redis: Option<String>,
    /// Allow a non-loopback --redis address without --client-tokens-file; anyone who can reach the
    /// port can then read and write the Redis keys
    #[arg(long, env = "QUORATE_REDIS_WITHOUT_TOKENS", value_name = "BOOL", value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    pub redis_without_tokens: Option<bool>,
    /// Answer Redis clients in Sentinel mode under this master name, such as mymaster, so that they
    /// fail over without a balancer [default: disabled]
    #[arg(long, env = "QUORATE_SENTINEL_NAME", value_name = "NAME")]
    pub sentinel_name: Option<String>,
    /// Listen address for other sites, usually on port 8084 [default: disabled]
    #[arg(long, env = "QUORATE_SITE_LISTEN", value_name = "IP:PORT")]
    pub site_listen: Option<String>,
    /// Data directory; created if missing [default: quorate-data]
    #[arg(long, env = "QUORATE_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Peer addresses of nodes to contact to find the cluster; may include this node
    #[arg(
        long,
        env = "QUORATE_SEEDS",
        value_name = "HOST:PORT,…",
        value_delimiter = ','
    )]
    pub seeds: Option<Vec<String>>,
    /// Create a new cluster once this many nodes can reach each other [default: 1 without seeds;
    /// the number of seeds if this node is one of them; otherwise, and with Consul, only join an
    /// existing cluster]
    #[arg(long, env = "QUORATE_BOOTSTRAP_EXPECT", value_name = "N")]
    pub bootstrap_expect: Option<u32>,
    /// How to discover other nodes [default: seeds]
    #[arg(long, env = "QUORATE_DISCOVERY", value_enum)]
    pub discovery: Option<DiscoveryMethod>,
    /// Address of the local Consul agent [default: 127.0.0.1:8500]
    #[arg(long, env = "QUORATE_CONSUL", value_name = "HOST:PORT")]
    pub consul: Option<String>,
    /// File that contains the Consul ACL token
    #[arg(long, env = "QUORATE_CONSUL_TOKEN_FILE", value_name = "FILE")]
    pub consul_token_file: Option<PathBuf>,
    /// Consul service name of the cluster [default: quorate]
    #[arg(long, env = "QUORATE_SERVICE_NAME", value_name = "NAME")]
    pub service_name: Option<String>,
    /// Consul tags of this node; it discovers the nodes that have all of them [default: production]
    #[arg(
        long,
        env = "QUORATE_SERVICE_TAGS",
        value_name = "TAG,…",
        value_delimiter = ','
    )]
    pub service_tags: Option<Vec<String>>,
    /// Whether the node registers itself in Consul [default: yes]
    #[arg(long, env = "QUORATE_REGISTER", value_enum, ignore_case = true)]
    pub register: Option<Register>,
    /// Address that other nodes connect to [default: --peer]
    #[arg(long, env = "QUORATE_ADVERTISE_PEER", value_name = "HOST:PORT")]
    pub advertise_peer: Option<String>,
    /// Address that clients connect to [default: --client]
    #[arg(long, env = "QUORATE_ADVERTISE_CLIENT", value_name = "HOST:PORT")]
    pub advertise_client: Option<String>,
    /// Address that operators connect to [default: --admin]
    #[arg(long, env = "QUORATE_ADVERTISE_ADMIN", value_name = "HOST:PORT")]
    pub advertise_admin: Option<String>,
    /// Address that other sites connect to [default: --site-listen; for 0.0.0.0, its port at the host of --advertise-peer]
    #[arg(long, env = "QUORATE_ADVERTISE_SITE", value_name = "HOST:PORT")]
    pub advertise_site: Option<String>,
    /// Failure domain of this node; replicas are placed in distinct zones where possible [default:
    /// default]
    #[arg(long, env = "QUORATE_ZONE", value_name = "ZONE")]
    pub zone: Option<String>,
    /// This node's share of the data, relative to the other members [default: 1]
    #[arg(long, env = "QUORATE_WEIGHT", value_name = "W")]
    pub weight: Option<u32>,
    /// Number of replicas of each key [default: 3]
    #[arg(long, env = "QUORATE_REPLICAS", value_name = "N")]
    pub replicas: Option<u32>,
    /// Replicas that must answer a read [default: 2, or --replicas if that is 1]
    #[arg(long, env = "QUORATE_READ_QUORUM", value_name = "R")]
    pub read_quorum: Option<u32>,
    /// Replicas that must acknowledge a write [default: 2, or --replicas if that is 1]
    #[arg(long, env = "QUORATE_WRITE_QUORUM", value_name = "W")]
    pub write_quorum: Option<u32>,
    /// When a write is acknowledged [default: always]
    #[arg(long, env = "QUORATE_DURABILITY", value_enum)]
    pub durability: Option<Durability>,
    /// Storage engine [default: fjall]
    #[arg(long, env = "QUORATE_STORAGE", value_enum)]
    pub storage: Option<Storage>,
    /// File with the secret that all nodes share, and optionally other accepted secrets, one per
    /// line; required with tokens, and unless all addresses are loopback
    #[arg(long, env = "QUORATE_CLUSTER_SECRET_FILE", value_name = "FILE")]
    pub cluster_secret_file: Option<PathBuf>,
    /// File with the secret that all sites share, and optionally other accepted secrets, one per line;
    /// required with --site-listen
    #[arg(long, env = "QUORATE_SITE_SECRET_FILE", value_name = "FILE")]
    pub site_secret_file: Option<PathBuf>,
    /// File with one operator token, or with tokens from `quorate token new`; required unless
    /// --admin is a loopback address. Without it, a node with client tokens shows operators only
    /// its status and metrics
    #[arg(long, env = "QUORATE_ADMIN_TOKEN_FILE", value_name = "FILE")]
    pub admin_token_file: Option<PathBuf>,
    /// File with client tokens from `quorate token new`; required unless --client and --redis are
    /// loopback addresses. Without it every client can read and write every key
    #[arg(long, env = "QUORATE_CLIENT_TOKENS_FILE", value_name = "FILE")]
    pub client_tokens_file: Option<PathBuf>,
    /// PEM certificate chain for clients; enables HTTPS, and TLS for Redis clients
    #[arg(long, env = "QUORATE_TLS_CERT", value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// PEM private key of that certificate
    #[arg(long, env = "QUORATE_TLS_KEY", value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// PEM certificate chain for the admin listener; enables HTTPS
    #[arg(long, env = "QUORATE_ADMIN_TLS_CERT", value_name = "FILE")]
    pub admin_tls_cert: Option<PathBuf>,
    /// PEM private key of that certificate
    #[arg(long, env = "QUORATE_ADMIN_TLS_KEY", value_name = "FILE")]
    pub admin_tls_key: Option<PathBuf>,
    /// Additional host names that browsers may use for a listener without tokens, for example
    /// behind a proxy
    #[arg(
        long,
        env = "QUORATE_ALLOWED_HOSTS",
        value_name = "HOST,…",
        value_delimiter = ','
    )]
    pub allowed_hosts: Option<Vec<String>>,
    /// TOML configuration file; its keys are the names of these flags
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    #[serde(skip)]
    pub config: Option<PathBuf>,
    /// Memory for caches, memtables and requests in flight, such as 512MiB or 2G; at least 256MiB
    /// [default: half of the cgroup's limit, or else a quarter of the machine's memory]
    #[arg(long, env = "QUORATE_MEMORY", value_name = "SIZE")]
    pub memory: Option<ByteSize>,
    /// Number of threads that serve requests, at most 512 [default: one per core, at most one per
    /// 128MiB of --memory]
    #[arg(long, env = "QUORATE_WORKERS", value_name = "N")]
    pub workers: Option<u32>,
    /// Maximum number of concurrent requests; further ones get 503 [default: 1024]
    #[arg(long, env = "QUORATE_MAX_IN_FLIGHT", value_name = "N")]
    pub max_in_flight: Option<u32>,
    /// Seconds for which all nodes must be stable before a tombstone is removed [default: 600]
    #[arg(long, env = "QUORATE_TOMBSTONE_GRACE", value_name = "SECONDS")]
    pub tombstone_grace: Option<u32>,
    /// Seconds for which a node keeps its copy of a partition after handing it over [default:
    /// 86400]
    #[arg(long, env = "QUORATE_QUARANTINE", value_name = "SECONDS")]
    pub quarantine: Option<u32>,
    /// Maximum bytes of hints stored for unreachable nodes [default: 1073741824]
    #[arg(long, env = "QUORATE_HINT_BYTES", value_name = "BYTES")]
    pub hint_bytes: Option<u64>,
    /// Whether a joining node becomes a member immediately; otherwise its join is staged until an
    /// operator commits it [default: false]
    #[arg(long, env = "QUORATE_AUTO_COMMIT", value_name = "BOOL", value_parser = BoolishValueParser::new(), num_args = 0..=1, default_missing_value = "true")]
    pub auto_commit: Option<bool>,
    /// Seconds for which a stopping node reports not ready but keeps serving, so that load
    /// balancers can remove it [default: 2, with Consul 4]
    #[arg(long, env = "QUORATE_DRAIN_DELAY", value_name = "SECONDS")]
    pub drain_delay: Option<u32>,
    /// Minimum level of logged lines [default: info]
    #[arg(long, env = "QUORATE_LOG_LEVEL", value_enum)]
    pub log_level: Option<LogLevel>,
    /// Format of the console log [default: auto]
    #[arg(long, env = "QUORATE_LOG_FORMAT", value_enum)]
    pub log_format: Option<LogFormat>,
    /// Also append JSON log lines to this file; it is never truncated, and is reopened on SIGHUP
    #[arg(long, env = "QUORATE_LOG_FILE", value_name = "FILE")]
    pub log_file: Option<PathBuf>,
    /// Which client operations to log [default: yes]
    #[arg(long, env = "QUORATE_LOG_ACTIONS", value_enum, ignore_case = true)]
    pub log_actions: Option<LogActions>,
    /// Whether the log shows keys as well as their hashes [default: no]
    #[arg(long, env = "QUORATE_LOG_KEYS", value_enum, ignore_case = true, num_args = 0..=1, default_missing_value = "yes")]
    pub log_keys: Option<YesNo>,
    /// Shut down gracefully when standard input closes
    #[arg(long, hide = true)]
    #[serde(skip)]
    pub exit_with_stdin: bool,
}

impl Settings {
    /// Reads a configuration file.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let refused =
            |why: &dyn Display| ConfigError(format!("--config {}: {why}", path.display()));
        // Warnings about the path are discarded here, because a node logs them when it starts.
        let found = at_home(path, &mut drop).map_err(ConfigError)?;
        let text = text::read(&found).map_err(|why| refused(&why))?;
        let settings = file::parse(&text).map_err(|why| refused(&why))?;
        settings.at_home(&mut drop)
    }

    /// Applies [`at_home`] to every path.
    pub(super) fn at_home(mut self, warn: &mut dyn FnMut(String)) -> Result<Self, ConfigError> {
        let paths = [
            &mut self.data_dir,
            &mut self.consul_token_file,
            &mut self.cluster_secret_file,
            &mut self.site_secret_file,
            &mut self.admin_token_file,
            &mut self.client_tokens_file,
            &mut self.tls_cert,
            &mut self.tls_key,
            &mut self.admin_tls_cert,
            &mut self.admin_tls_key,
            &mut self.config,
            &mut self.log_file,
        ];
        for path in paths.into_iter().flatten() {
            *path = at_home(path, warn).map_err(ConfigError)?;
        }
        Ok(self)
    }

    /// Fills the settings that are not given from `below`.
    #[must_use]
    pub fn over(self, below: Self) -> Self {
        Self {
            name: self.name.or(below.name),
            client: self.client.or(below.client),
            client_without_tokens: self.client_without_tokens.or(below.client_without_tokens),
            admin: self.admin.or(below.admin),
            peer: self.peer.or(below.peer),
            redis: self.redis.or(below.redis),
            redis_without_tokens: self.redis_without_tokens.or(below.redis_without_tokens),
            sentinel_name: self.sentinel_name.or(below.sentinel_name),
            site_listen: self.site_listen.or(below.site_listen),
            advertise_site: self.advertise_site.or(below.advertise_site),
            site_secret_file: self.site_secret_file.or(below.site_secret_file),
            data_dir: self.data_dir.or(below.data_dir),
            seeds: self.seeds.or(below.seeds),
            bootstrap_expect: self.bootstrap_expect.or(below.bootstrap_expect),
            discovery: self.discovery.or(below.discovery),
            consul: self.consul.or(below.consul),
            consul_token_file: self.consul_token_file.or(below.consul_token_file),
            service_name: self.service_name.or(below.service_name),
            service_tags: self.service_tags.or(below.service_tags),
            register: self.register.or(below.register),
            advertise_peer: self.advertise_peer.or(below.advertise_peer),
            advertise_client: self.advertise_client.or(below.advertise_client),
            advertise_admin: self.advertise_admin.or(below.advertise_admin),
            zone: self.zone.or(below.zone),
            weight: self.weight.or(below.weight),
            replicas: self.replicas.or(below.replicas),
            read_quorum: self.read_quorum.or(below.read_quorum),
            write_quorum: self.write_quorum.or(below.write_quorum),
            durability: self.durability.or(below.durability),
            storage: self.storage.or(below.storage),
            cluster_secret_file: self.cluster_secret_file.or(below.cluster_secret_file),
            admin_token_file: self.admin_token_file.or(below.admin_token_file),
            client_tokens_file: self.client_tokens_file.or(below.client_tokens_file),
            tls_cert: self.tls_cert.or(below.tls_cert),
            tls_key: self.tls_key.or(below.tls_key),
            admin_tls_cert: self.admin_tls_cert.or(below.admin_tls_cert),
            admin_tls_key: self.admin_tls_key.or(below.admin_tls_key),
            allowed_hosts: self.allowed_hosts.or(below.allowed_hosts),
            config: self.config.or(below.config),
            memory: self.memory.or(below.memory),
            workers: self.workers.or(below.workers),
            max_in_flight: self.max_in_flight.or(below.max_in_flight),
            tombstone_grace: self.tombstone_grace.or(below.tombstone_grace),
            quarantine: self.quarantine.or(below.quarantine),
            hint_bytes: self.hint_bytes.or(below.hint_bytes),
            auto_commit: self.auto_commit.or(below.auto_commit),
            drain_delay: self.drain_delay.or(below.drain_delay),
            log_level: self.log_level.or(below.log_level),
            log_format: self.log_format.or(below.log_format),
            log_file: self.log_file.or(below.log_file),
            log_actions: self.log_actions.or(below.log_actions),
            log_keys: self.log_keys.or(below.log_keys),
            exit_with_stdin: self.exit_with_stdin || below.exit_with_stdin,
        }
    }
}

/// How other nodes are found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DiscoveryMethod {
    /// Use only --seeds
    #[default]
    Seeds,
    /// Use Consul, and any --seeds
    Consul,
}

/// Whether a node registers itself in Consul.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Register {
    /// The node registers itself
    #[default]
    #[value(aliases = YES)]
    Yes,
    /// Registrator registers the node, under its advertised client address
    #[value(aliases = NO)]
    No,
}

/// What records are kept in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Storage {
    /// On disk, in a log-structured merge tree
    #[default]
    Fjall,
    /// In memory; lost when the process exits
    Memory,
}

/// How important a log line must be to be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Failures that require action
    Error,
    /// Unexpected conditions
    Warn,
    /// Normal events of the node
    #[default]
    Info,
    /// Details of each request
    Debug,
    /// Everything
    Trace,
}

/// Which client operations are logged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogActions {
    /// All
    #[value(aliases = YES)]
    Yes,
    /// Failures, those that take 100 ms or more, and a bounded sample of the rest
    Sample,
    /// None
    #[value(aliases = NO)]
    No,
}

/// Whether something is done.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum YesNo {
    /// Enabled
    #[value(aliases = YES)]
    Yes,
    /// Disabled
    #[value(aliases = NO)]
    No,
}

impl YesNo {
    /// Whether this is `Yes`.
    pub fn is_yes(self) -> bool {
        match self {
            Self::Yes => true,
            Self::No => false,
        }
    }
}

/// How log lines are written to the console.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Text if standard error is a terminal, JSON otherwise
    #[default]
    Auto,
    /// One JSON object per line, on standard output
    Json,
    /// Human-readable text, on standard error
    Text,
    /// No console log; requires --log-file
    Off,
}
