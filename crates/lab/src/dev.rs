//! A cluster of real processes on one machine, which end with this one.

mod control;
mod faults;
mod secure;
mod sites;
mod strong;
mod welcome;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use quorate_core::dynamo::membership::lifecycle::NO_MEMBER;
use quorate_storage::DataDirectory;
use rustix::process::Signal as ToProcess;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use self::control::{ControlSocket, DevAction};
use self::faults::{DevCluster, DevNetwork};
use self::secure::Secure;
use self::sites::DevSiteOptions;
use super::Error;
use super::harness::node::{NodeProcess, Wiring};
use super::harness::not_ready;
use super::harness::relay::Relay;
use crate::client::Credentials;
use crate::terminal::{Streams, note_slow_build, printable};

/// How long the nodes may take until they all serve.
const READY_WITHIN: Duration = Duration::from_mins(2);

/// How often they are asked.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// How long the nodes may take to shut down gracefully.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// The default cluster.
const NODES: u16 = 3;
const BASE_PORT: u16 = 8080;

/// The arguments of `quorate dev`.
#[derive(Debug, clap::Args)]
pub struct DevOptions {
    #[command(subcommand)]
    action: Option<DevAction>,
    /// The number of nodes; with --sites, of each site
    #[arg(long, default_value_t = NODES, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// The client port of the first node; each further node adds 10. The next three ports are for
    /// operators, other nodes and Redis clients; --relay also uses the fourth, and --sites the fourth
    /// and fifth
    #[arg(long, default_value_t = BASE_PORT, value_parser = clap::value_parser!(u16).range(1..))]
    base_port: u16,
    /// The directory for data and logs, which are kept between starts [default:
    /// ~/.local/share/quorate/dev]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Enable TLS and tokens on all connections
    #[arg(long)]
    secure: bool,
    /// Route the traffic between nodes through this process, so that `quorate dev cut` can block it
    #[arg(long, conflicts_with = "secure")]
    relay: bool,
    /// Start with a strong rule for this key prefix, such as locks/; may be repeated. Redis keys need none. The
    /// rule stays in the cluster's data
    #[arg(long, value_name = "PREFIX", conflicts_with = "sites")]
    strong: Vec<String>,
    #[command(flatten)]
    sites: DevSiteOptions,
    /// Additional flags of `quorate server`, for every node
    #[arg(last = true, value_name = "SERVER FLAGS")]
    flags: Vec<String>,
}

impl DevOptions {
    /// Whether an option is set that applies only to the start of a cluster.
    fn describes_a_cluster(&self) -> bool {
        let is_default = (self.nodes, self.base_port) == (NODES, BASE_PORT);
        let is_plain = !self.secure && !self.relay && self.sites.count.is_none();
        !is_default || !is_plain || !self.flags.is_empty() || !self.strong.is_empty()
    }

    /// The nodes of the cluster, or those of one site after the other.
    fn layout(&self, dir: &Path) -> Result<Vec<NodeProcess>, Error> {
        let wirings = match self.sites.count {
            Some(count) => Wiring::sites(count.into()).collect(),
            None => vec![Wiring::relayed_if(self.relay)],
        };
        let mut nodes = Vec::new();
        for (wiring, before) in wirings.into_iter().zip(0..) {
            let base = self.base_port.saturating_add(10 * self.nodes * before);
            nodes.extend(NodeProcess::layout(self.nodes, base, wiring, dir)?);
        }
        Ok(nodes)
    }
}

/// The signals that this process waits for.
struct Events {
    interrupt: Signal,
    terminate: Signal,
    child: Signal,
}

impl Events {
    fn listen() -> std::io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            child: signal(SignalKind::child())?,
        })
    }

    /// Waits for the next one: `true` if a node may have ended, `false` if the cluster is to end.
    async fn next(&mut self) -> bool {
        tokio::select! {
            _ = self.interrupt.recv() => false,
            _ = self.terminate.recv() => false,
            _ = self.child.recv() => true,
        }
    }

    /// Waits until the cluster is to end, and leaves the exits of nodes for [`Self::next`].
    async fn stop(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Starts the nodes, waits until they serve, and keeps them until it is told to stop.
pub async fn run(options: DevOptions, streams: &mut Streams<'_>) -> Result<(), Error> {
    let dir = options.dir.clone().unwrap_or_else(default_dir);
    if let Some(action) = &options.action {
        if options.describes_a_cluster() {
            return Err(Error::Usage(
                "kill, start, cut and heal find their cluster by --dir; remove the other options",
            ));
        }
        let done = control::send(&dir, action).await?;
        return Ok(writeln!(streams.data, "{done}")?);
    }
    let secure = options.secure.then(|| Secure::prepare(&dir)).transpose()?;
    let own = secure.iter().flat_map(Secure::flags);
    let flags: Vec<String> = own.chain(options.flags.iter().cloned()).collect();
    let mut nodes = without_departed(options.layout(&dir)?, streams)?;
    give_up_taken_redis_ports(&mut nodes, streams)?;
    nodes.iter().try_for_each(NodeProcess::check_ports)?;
    note_slow_build(streams.stderr)?;
    writeln!(streams.stderr, "data and logs: {}", dir.display())?;
    let mut events = Events::listen()?;
    let network = if options.sites.count.is_some() {
        DevNetwork::Sites(options.sites.start_relay(&nodes, &dir).await?)
    } else if options.relay {
        DevNetwork::Relayed(Relay::start(&nodes).await?)
    } else {
        DevNetwork::Direct
    };
    let credentials = secure.as_ref().map(Secure::credentials).transpose()?;
    let mut cluster = DevCluster::new(nodes, flags, network, credentials);
    let result = async {
        cluster.start_all()?;
        let credentials = cluster.credentials.as_ref();
        if !until_ready(&mut cluster.nodes, credentials, &mut events, streams).await? {
            return Ok(());
        }
        let prepared = async {
            strong::set_rules(&options.strong, &cluster.nodes, credentials).await?;
            options.sites.link(&cluster.nodes).await
        };
        let linked = tokio::select! {
            linked = prepared => linked?,
            () = events.stop() => return Ok(()),
        };
        for prefix in &options.strong {
            writeln!(
                streams.stderr,
                "the keys under \"{}\" are strong",
                printable(prefix)
            )?;
        }
        let socket = open_socket(&dir, streams)?;
        welcome::show(&cluster.nodes, secure.as_ref(), linked.as_ref(), streams)?;
        supervise(&mut cluster, socket, &mut events, streams).await
    }
    .await;
    stop(&mut cluster.nodes, &mut events, streams).await?;
    result
}

/// Leaves out the nodes that have left their cluster. They would exit at once and fail the start.
fn without_departed(
    layout: Vec<NodeProcess>,
    streams: &mut Streams<'_>,
) -> Result<Vec<NodeProcess>, Error> {
    let mut members = Vec::new();
    for node in layout {
        match DataDirectory::why_left(&node.dir)? {
            Some(why) => writeln!(streams.stderr, "{} is not started: {why}", node.name)?,
            None => members.push(node),
        }
    }
    if members.is_empty() {
        return Err(Error::AllDied);
    }
    Ok(members)
}

/// A node whose port for Redis clients is taken runs without that listener.
fn give_up_taken_redis_ports(
    nodes: &mut [NodeProcess],
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    for node in nodes {
        if let Some(address) = node.redis()
            && let Err(why) = TcpListener::bind(&address)
        {
            let name = &node.name;
            writeln!(
                streams.stderr,
                "{name} serves no Redis clients: cannot listen on {address}: {why}"
            )?;
            node.redis_port = None;
        }
    }
    Ok(())
}

/// The cluster also runs without its control socket, whose path may be too long for the system.
fn open_socket(dir: &Path, streams: &mut Streams<'_>) -> Result<Option<ControlSocket>, Error> {
    let socket = ControlSocket::bind(dir);
    if let Err(why) = &socket {
        writeln!(
            streams.stderr,
            "`quorate dev kill`, `start`, `cut` and `heal` need another --dir: {why}"
        )?;
    }
    Ok(socket.ok())
}

/// Reports exits and serves the control socket until a stop signal arrives.
async fn supervise(
    cluster: &mut DevCluster,
    socket: Option<ControlSocket>,
    events: &mut Events,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    loop {
        tokio::select! {
            keeps_running = events.next() => if !keeps_running {
                return Ok(());
            },
            Some(caller) = async { Some(socket.as_ref()?.accept().await) } => tokio::select! {
                () = events.stop() => return Ok(()),
                // A caller that has gone away needs no reply.
                _ = control::serve(caller?, async |action| cluster.apply(action).await) => {}
            },
        }
        let exits = cluster.new_exits()?;
        for (node, status) in &exits {
            let (name, log) = (&node.name, node.log.display());
            writeln!(streams.stderr, "{name} ended with {status}; see {log}")?;
        }
        if !exits.is_empty() && cluster.is_all_down() {
            return Err(Error::AllDied);
        }
    }
}

/// Waits until every node is ready, except forgotten ones. Returns `false` if it is interrupted.
async fn until_ready(
    nodes: &mut Vec<NodeProcess>,
    credentials: Option<&Credentials>,
    events: &mut Events,
    streams: &mut Streams<'_>,
) -> Result<bool, Error> {
    let deadline = Instant::now() + READY_WITHIN;
    let mut ticks = interval(ASK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {
                let waiting = not_ready(nodes.iter(), credentials).await;
                if waiting.is_empty() {
                    return Ok(true);
                }
                if Instant::now() > deadline {
                    let seconds = READY_WITHIN.as_secs();
                    return Err(Error::NotReady { seconds, waiting });
                }
            }
            keeps_running = events.next() => if !keeps_running {
                return Ok(false);
            },
        }
        for (node, status) in take_ended(nodes)? {
            let died = node.died(status);
            if nodes.is_empty() || !died.to_string().contains(NO_MEMBER) {
                return Err(died);
            }
            writeln!(streams.stderr, "{died}")?;
        }
    }
}

/// Removes the nodes that have exited, and returns them with their exit status.
fn take_ended(nodes: &mut Vec<NodeProcess>) -> Result<Vec<(NodeProcess, ExitStatus)>, Error> {
    let (mut ended, mut left) = (Vec::new(), Vec::new());
    for mut node in nodes.drain(..) {
        match node.ended()? {
            Some(status) => ended.push((node, status)),
            None => left.push(node),
        }
    }
    *nodes = left;
    Ok(ended)
}

/// Stops every node with SIGTERM, and with SIGKILL after a timeout.
async fn stop(
    nodes: &mut Vec<NodeProcess>,
    events: &mut Events,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    for node in nodes.iter_mut() {
        node.signal(ToProcess::TERM)?;
    }
    let deadline = Instant::now() + STOP_WITHIN;
    loop {
        nodes.retain_mut(|node| node.runs().unwrap_or(true));
        if nodes.is_empty() {
            return Ok(());
        }
        if timeout_at(deadline, events.child.recv()).await.is_err() {
            break;
        }
    }
    for node in nodes {
        if node.kill()? {
            let (name, log) = (&node.name, node.log.display());
            let seconds = STOP_WITHIN.as_secs();
            writeln!(
                streams.stderr,
                "{name} did not stop within {seconds} s and was killed; see {log}"
            )?;
        }
    }
    Ok(())
}

/// The user's data directory, or the working directory if there is no home.
fn default_dir() -> PathBuf {
    let from = |name, below: &str| {
        let dir = std::env::var_os(name).map(PathBuf::from);
        dir.filter(|dir| dir.is_absolute())
            .map(|dir| dir.join(below))
    };
    from("XDG_DATA_HOME", "quorate/dev")
        .or_else(|| from("HOME", ".local/share/quorate/dev"))
        .unwrap_or_else(|| PathBuf::from("quorate-dev"))
}
