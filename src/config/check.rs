//! Validates the settings, and turns them into a configuration.

use std::net::SocketAddr;
use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use crate::dynamo::membership::lifecycle::NO_ZONE;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Addresses;
use crate::limits::{
    HINT_BYTES, IN_FLIGHT, MIN_MEMORY, MemoryBudget, MemoryLimits, QUARANTINE_SECONDS,
    TOMBSTONE_GRACE_SECONDS,
};

use super::address::{HostPort, Listener};
use super::{
    ByteSize, Config, ConfigError, DiscoveryMethod, FoundingRule, Listen, LogActions, LogFormat,
    Settings, YesNo, consul, trust,
};

const DEFAULT_REPLICAS: u32 = 3;
const DEFAULT_QUORUM: u32 = 2;

/// The default data directory.
const DATA_DIR: &str = "quorate-data";

/// The HTTP server panics with more.
const MAX_WORKERS: usize = 512;

pub(super) fn check(settings: Settings) -> Result<Config, ConfigError> {
    let mut notices = Vec::new();
    let listeners = listeners(&settings)?;
    let [client, admin, peer] = &listeners;
    let redis = redis(&settings, &listeners)?;
    let site = site(&settings, &listeners, redis.as_ref(), &mut notices)?;
    let consul = consul::check(&settings, &mut notices)?;
    let (seeds, founding) = seeds(&settings, peer)?;
    let (replicas, read_quorum, write_quorum) = quorums(&settings)?;
    let drain_delay = drain_delay(&settings);
    let zone = settings.zone.as_deref().unwrap_or(NO_ZONE);
    let trust = trust::check(&settings, &listeners, redis.as_ref(), &mut notices)?;
    let log_format = settings.log_format.unwrap_or_default();
    if log_format == LogFormat::Off && settings.log_file.is_none() {
        let why = "--log-format off requires --log-file, or nothing would be logged";
        return Err(ConfigError(why.to_owned()));
    }
    let memory = memory(&settings, &mut notices)?;
    Ok(Config {
        name: name("--name", "a name", &own_name(settings.name)?)?,
        zone: name("--zone", "a zone", zone)?.to_string(),
        weight: at_least_one("--weight", settings.weight.unwrap_or(1))?,
        listen: Listen {
            client: client.listen,
            admin: admin.listen,
            peer: peer.listen,
            redis: redis.as_ref().map(|redis| redis.listen),
            site: site.as_ref().map(|site| site.listen),
        },
        advertise: Addresses {
            client: client.advertise.to_string(),
            admin: admin.advertise.to_string(),
            peer: peer.advertise.to_string(),
        },
        sentinel_name: sentinel_name(settings.sentinel_name, redis.as_ref())?,
        advertise_redis: redis.map(|redis| redis.advertise.to_string()),
        advertise_site: site.map(|site| site.advertise.to_string()),
        data_dir: settings.data_dir.unwrap_or_else(|| DATA_DIR.into()),
        seeds,
        consul,
        founding,
        replicas,
        read_quorum,
        write_quorum,
        durability: settings.durability.unwrap_or_default(),
        storage: settings.storage.unwrap_or_default(),
        trust,
        memory,
        workers: workers(settings.workers, &memory)?,
        max_in_flight: count(
            "--max-in-flight",
            settings.max_in_flight.unwrap_or(IN_FLIGHT),
        )?,
        tombstone_grace: tombstone_grace(settings.tombstone_grace)?,
        quarantine: Duration::from_secs(settings.quarantine.unwrap_or(QUARANTINE_SECONDS).into()),
        hint_bytes: settings.hint_bytes.unwrap_or(HINT_BYTES),
        auto_commit: settings.auto_commit.unwrap_or(false),
        drain_delay,
        log_level: settings.log_level.unwrap_or_default(),
        log_format,
        log_file: settings.log_file,
        log_actions: settings.log_actions.unwrap_or(LogActions::Yes),
        log_keys: settings.log_keys.is_some_and(YesNo::is_yes),
        exit_with_stdin: settings.exit_with_stdin,
        notices,
    })
}

fn tombstone_grace(given: Option<u32>) -> Result<Duration, ConfigError> {
    let seconds = given.unwrap_or(TOMBSTONE_GRACE_SECONDS);
    let seconds = at_least_one("--tombstone-grace", seconds)?;
    Ok(Duration::from_secs(seconds.get().into()))
}

/// Two checks of a balancer that polls `/readyz` every second. Consul needs longer, for a template
/// and a reload. A node that exits with its parent has no balancer.
fn drain_delay(settings: &Settings) -> Duration {
    let default = match settings.discovery.unwrap_or_default() {
        DiscoveryMethod::Consul => 4,
        DiscoveryMethod::Seeds if settings.exit_with_stdin => 0,
        DiscoveryMethod::Seeds => 2,
    };
    Duration::from_secs(settings.drain_delay.unwrap_or(default).into())
}

/// The default name of a node is the host name.
fn own_name(given: Option<String>) -> Result<String, ConfigError> {
    let machine = || Some(machine_name()).filter(|name| !name.is_empty());
    let needed = "--name is required: the node's name, unique in the cluster";
    given
        .or_else(machine)
        .ok_or_else(|| ConfigError(needed.to_owned()))
}

fn name(flag: &str, what: &str, value: &str) -> Result<NodeId, ConfigError> {
    let why =
        || format!("{flag} {value:?}: {what} must be 1 to 63 characters from A-Z a-z 0-9 . _ -");
    NodeId::new(value).map_err(|_invalid| ConfigError(why()))
}

fn memory(settings: &Settings, notices: &mut Vec<String>) -> Result<MemoryBudget, ConfigError> {
    let given = settings.memory;
    let limits = MemoryLimits::current();
    let total = given.map_or_else(|| limits.default_total(), |ByteSize(bytes)| bytes);
    if given.is_some() && total < MIN_MEMORY {
        let got = match total >> 20 {
            0 => format!("{total} bytes"),
            mib => format!("{mib} MiB"),
        };
        return Err(ConfigError(format!(
            "--memory must be at least {}MiB, got {got}; give a size with its unit, such as 512MiB \
            or 2GiB",
            MIN_MEMORY >> 20
        )));
    }
    let memory = MemoryBudget::of(total);
    if let Some(available) = limits.available().filter(|bytes| *bytes < memory.total) {
        notices.push(format!(
            "--memory is {} MiB, but the machine or its cgroup has only {} MiB, so the system may \
            kill this node under load; lower --memory, or give the node more memory",
            memory.total >> 20,
            available >> 20
        ));
    }
    Ok(memory.with_shard())
}

/// The standard library counts the cores that the affinity mask and a cgroup's CPU quota allow.
fn workers(given: Option<u32>, memory: &MemoryBudget) -> Result<NonZeroUsize, ConfigError> {
    let Some(given) = given else {
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let workers = cores.min(memory.workers()).min(MAX_WORKERS);
        return Ok(NonZeroUsize::new(workers).unwrap_or(NonZeroUsize::MIN));
    };
    let workers = count("--workers", given)?;
    if workers.get() > MAX_WORKERS {
        return Err(ConfigError(format!(
            "--workers {workers}: must be from 1 to {MAX_WORKERS}"
        )));
    }
    Ok(workers)
}

fn quorums(settings: &Settings) -> Result<(NonZeroUsize, NonZeroUsize, NonZeroUsize), ConfigError> {
    let replicas = settings.replicas.unwrap_or(DEFAULT_REPLICAS);
    let n = count("--replicas", replicas)?;
    let quorum = |flag, given: Option<u32>| {
        let quorum = count(flag, given.unwrap_or(DEFAULT_QUORUM.min(replicas)))?;
        if quorum > n {
            return Err(ConfigError(format!(
                "{flag} {quorum} is more than --replicas {n}"
            )));
        }
        Ok(quorum)
    };
    let read = quorum("--read-quorum", settings.read_quorum)?;
    let write = quorum("--write-quorum", settings.write_quorum)?;
    Ok((n, read, write))
}

fn at_least_one(flag: &str, value: u32) -> Result<NonZeroU32, ConfigError> {
    NonZeroU32::new(value).ok_or_else(|| ConfigError(format!("{flag} must be at least 1")))
}

fn count(flag: &str, value: u32) -> Result<NonZeroUsize, ConfigError> {
    let value = at_least_one(flag, value)?;
    Ok(NonZeroUsize::try_from(value).unwrap_or(NonZeroUsize::MAX))
}

/// The client, admin and peer listener.
fn listeners(settings: &Settings) -> Result<[Listener; 3], ConfigError> {
    let all = [
        listener(
            ["--client", "--advertise-client"],
            settings.client.as_deref().unwrap_or("127.0.0.1:8080"),
            settings.advertise_client.as_deref(),
        )?,
        listener(
            ["--admin", "--advertise-admin"],
            settings.admin.as_deref().unwrap_or("127.0.0.1:8081"),
            settings.advertise_admin.as_deref(),
        )?,
        listener(
            ["--peer", "--advertise-peer"],
            settings.peer.as_deref().unwrap_or("127.0.0.1:8082"),
            settings.advertise_peer.as_deref(),
        )?,
    ];
    let [client, admin, peer] = &all;
    for (one, other) in [(client, admin), (client, peer), (admin, peer)] {
        differ(one, other)?;
    }
    Ok(all)
}

/// The listener for Redis clients. If it listens on all addresses, it is advertised on the host of the
/// client listener.
fn redis(settings: &Settings, others: &[Listener; 3]) -> Result<Option<Listener>, ConfigError> {
    let Some(given) = settings.redis.as_deref().filter(|given| !given.is_empty()) else {
        return Ok(None);
    };
    let ([client, ..], flag) = (others, "--redis");
    let listen = socket(flag, given, "127.0.0.1:6379")?;
    let advertise = if listen.ip().is_unspecified() {
        client.advertise.with_port(listen.port())
    } else {
        listen.into()
    };
    let redis = Listener {
        flag,
        advertise_flag: flag,
        listen,
        advertise,
    };
    others.iter().try_for_each(|other| differ(other, &redis))?;
    Ok(Some(redis))
}

fn sentinel_name(
    given: Option<String>,
    redis: Option<&Listener>,
) -> Result<Option<String>, ConfigError> {
    let Some(given) = given.filter(|given| !given.is_empty()) else {
        return Ok(None);
    };
    name("--sentinel-name", "a name", &given)?;
    let why = "--sentinel-name requires a listener for Redis clients: set --redis";
    redis.ok_or_else(|| ConfigError(why.to_owned()))?;
    Ok(Some(given))
}

/// The listener for other sites. If it listens on all addresses, it is advertised on the host of the peer
/// listener by default.
fn site(
    settings: &Settings,
    others: &[Listener; 3],
    redis: Option<&Listener>,
    notices: &mut Vec<String>,
) -> Result<Option<Listener>, ConfigError> {
    let ([.., peer], flags) = (others, ["--site-listen", "--advertise-site"]);
    let given = settings
        .site_listen
        .as_deref()
        .filter(|given| !given.is_empty());
    let given = match (given, &settings.site_secret_file) {
        (None, None) => {
            let unused = settings.advertise_site.iter().filter(|at| !at.is_empty());
            notices
                .extend(unused.map(|at| {
                    format!("--advertise-site {at} has no effect without --site-listen")
                }));
            return Ok(None);
        }
        (Some(given), Some(_)) => given,
        (Some(_), None) | (None, Some(_)) => {
            return Err(ConfigError(
                "--site-listen and --site-secret-file must be set together".to_owned(),
            ));
        }
    };
    let listen = socket(flags[0], given, "0.0.0.0:8084")?;
    let on_peer = listen
        .ip()
        .is_unspecified()
        .then(|| peer.advertise.with_port(listen.port()).to_string());
    let site = listener(
        flags,
        given,
        settings.advertise_site.as_deref().or(on_peer.as_deref()),
    )?;
    others
        .iter()
        .chain(redis)
        .try_for_each(|other| differ(other, &site))?;
    Ok(Some(site))
}

fn differ(one: &Listener, other: &Listener) -> Result<(), ConfigError> {
    if one.listen == other.listen {
        let (first, second, value) = (one.flag, other.flag, one.listen);
        return Err(ConfigError(format!(
            "{first} and {second} are both {value}: each listener needs its own port"
        )));
    }
    Ok(())
}

fn socket(flag: &str, given: &str, example: &str) -> Result<SocketAddr, ConfigError> {
    let socket = HostPort::parse(given).and_then(|address| address.socket());
    socket.ok_or_else(|| {
        ConfigError(format!(
            "{flag} {given:?}: must be an IP address and a port from 1 to 65535, such as {example}"
        ))
    })
}

fn listener(
    [flag, advertise_flag]: [&'static str; 2],
    listen: &str,
    advertise: Option<&str>,
) -> Result<Listener, ConfigError> {
    let listen = socket(flag, listen, "127.0.0.1:8080")?;
    let (from, advertise) = match advertise {
        Some(value) => (advertise_flag, HostPort::of(advertise_flag, value)?),
        None => (flag, HostPort::from(listen)),
    };
    if advertise.is_unspecified() {
        return Err(ConfigError(format!(
            "{from} is {advertise}, which other machines cannot connect to: set a reachable \
             address with {advertise_flag}"
        )));
    }
    Ok(Listener {
        flag,
        advertise_flag,
        listen,
        advertise,
    })
}

/// The other seeds, and whether this node may found a cluster with them.
fn seeds(settings: &Settings, own: &Listener) -> Result<(Vec<String>, FoundingRule), ConfigError> {
    let mut all: Vec<HostPort> = Vec::new();
    let given = settings.seeds.iter().flatten().map(|seed| seed.trim());
    for seed in given.filter(|seed| !seed.is_empty()) {
        let seed = HostPort::of("--seeds", seed)?;
        if !all.contains(&seed) {
            all.push(seed);
        }
    }
    let is_own = |seed: &HostPort| *seed == own.advertise || *seed == HostPort::from(own.listen);
    let others: Vec<String> = all
        .iter()
        .filter(|seed| !is_own(seed))
        .map(HostPort::to_string)
        .collect();
    let listed = others.len() < all.len();
    // A seed with this machine's name is still contacted, since it may be another node.
    let machine = machine_name();
    let named = all
        .iter()
        .any(|seed| seed.is_on(&machine, own.listen.port()));
    let nodes = others.len() + usize::from(listed);
    let in_consul = settings.discovery.unwrap_or_default() == DiscoveryMethod::Consul;
    let founding = match settings.bootstrap_expect {
        Some(expect) => FoundingRule::Expect(count("--bootstrap-expect", expect)?),
        // With Consul, an empty list of seeds does not mean that the node is alone.
        None if listed || named || (all.is_empty() && !in_consul) => {
            FoundingRule::Expect(NonZeroUsize::new(nodes).unwrap_or(NonZeroUsize::MIN))
        }
        None => FoundingRule::JoinOnly,
    };
    Ok((others, founding))
}

/// The host name, or an empty string if it is unavailable.
fn machine_name() -> String {
    let system = rustix::system::uname();
    let name = system.nodename().to_str().unwrap_or_default();
    name.trim().to_ascii_lowercase()
}

#[cfg(test)]
mod tests;
