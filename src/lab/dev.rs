//! A cluster of real processes on one machine, which end with this one.

mod secure;

use std::net::TcpListener;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal as ToProcess;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use self::secure::Secure;
use super::Error;
use super::harness::node::NodeProcess;
use super::harness::not_ready;
use crate::client::Credentials;
use crate::dynamo::membership::lifecycle::NO_MEMBER;
use crate::storage::DataDirectory;
use crate::terminal::{Streams, table, with_head};

/// How long the nodes may take until they all serve.
const READY_WITHIN: Duration = Duration::from_mins(2);

/// How often they are asked.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// How long the nodes may take to shut down gracefully.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// The arguments of `quorate dev`.
#[derive(Debug, clap::Args)]
pub(crate) struct DevOptions {
    /// How many nodes
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// Node i serves clients on this port + 10·i, operators on the next one, nodes on the one after,
    /// and then Redis clients
    #[arg(long, default_value_t = 8080, value_parser = clap::value_parser!(u16).range(1..))]
    base_port: u16,
    /// Where the nodes keep data and logs; a second start goes on with them [default:
    /// ~/.local/share/quorate/dev]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// With everything switched on: TLS between nodes and for clients, and tokens
    #[arg(long)]
    secure: bool,
    /// Further flags of `quorate server`, for every node
    #[arg(last = true, value_name = "SERVER FLAGS")]
    flags: Vec<String>,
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
}

/// Starts the nodes, waits until they serve, and keeps them until it is told to stop.
pub(crate) async fn run(options: DevOptions, streams: &mut Streams<'_>) -> Result<(), Error> {
    let dir = options.dir.unwrap_or_else(default_dir);
    let secure = options.secure.then(|| Secure::prepare(&dir)).transpose()?;
    let own = secure.iter().flat_map(Secure::flags);
    let flags: Vec<String> = own.chain(options.flags).collect();
    let layout = NodeProcess::layout(options.nodes, options.base_port, false, &dir)?;
    let mut nodes = without_departed(layout, streams)?;
    give_up_taken_redis_ports(&mut nodes, streams)?;
    nodes.iter().try_for_each(NodeProcess::check_ports)?;
    writeln!(streams.stderr, "data and logs: {}", dir.display())?;
    let mut events = Events::listen()?;
    let seeds: Vec<u16> = nodes.iter().map(NodeProcess::seen_port).collect();
    let started = nodes
        .iter_mut()
        .try_for_each(|n| n.start(&seeds, &flags, &[]));
    let result = match started {
        Ok(()) => supervise(&mut nodes, secure.as_ref(), &mut events, streams).await,
        Err(error) => Err(error),
    };
    stop(&mut nodes, &mut events, streams).await?;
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
                "{name} serves no Redis clients: {address} cannot be used: {why}"
            )?;
            node.redis_port = None;
        }
    }
    Ok(())
}

/// Waits until the nodes are ready, and then reports exits until a stop signal arrives.
async fn supervise(
    nodes: &mut Vec<NodeProcess>,
    secure: Option<&Secure>,
    events: &mut Events,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let credentials = secure.map(Secure::credentials).transpose()?;
    if !until_ready(nodes, credentials.as_ref(), events, streams).await? {
        return Ok(());
    }
    show(nodes, secure, streams)?;
    while events.next().await {
        for (node, status) in take_ended(nodes)? {
            let (name, log) = (&node.name, node.log.display());
            writeln!(streams.stderr, "{name} ended with {status}; see {log}")?;
        }
        if nodes.is_empty() {
            return Err(Error::AllDied);
        }
    }
    Ok(())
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

fn show(
    nodes: &[NodeProcess],
    secure: Option<&Secure>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let row = |n: &NodeProcess| vec![n.name.clone(), n.pid().to_string(), n.client(), n.admin()];
    let head = ["NAME", "PID", "CLIENT", "ADMIN"];
    table(streams.data, &with_head(&head, nodes.iter().map(row)))?;
    show_redis(nodes, secure, streams)?;
    if let (Some(first), Some(secure)) = (nodes.first(), secure) {
        let file = |name| secure.file(name).display().to_string();
        let (ca, token, operator) = (file("ca.pem"), file("client-token"), file("operator-token"));
        let (client, admin) = (first.client(), first.admin());
        writeln!(
            streams.data,
            "\nNodes and clients speak TLS, and every client shows a token. Try:\n  \
             curl --cacert {ca} -H \"authorization: Bearer $(cat {token})\" \\\n    \
             -X POST https://{client}/v1/hello -H 'content-type: application/json' \
             -d '{{\"value\":\"world\"}}'\n  \
             quorate get hello --endpoints https://{client} --ca-file {ca} --token-file {token}\n  \
             quorate status --admin https://{admin} --ca-file {ca} --token-file {operator}\n\
             Ctrl-C stops the cluster; its data stays."
        )?;
    } else if let Some(first) = nodes.first() {
        let url = format!("http://{}/v1/hello", first.client());
        writeln!(
            streams.data,
            "\nTry:\n  curl -X POST {url} -H 'content-type: application/json' \
             -d '{{\"value\":\"world\"}}'\n  curl {url}\nCtrl-C stops the cluster; its data stays."
        )?;
    }
    Ok(streams.data.flush()?)
}

fn show_redis(
    nodes: &[NodeProcess],
    secure: Option<&Secure>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let Some(port) = nodes.iter().find_map(|node| node.redis_port) else {
        return Ok(());
    };
    let all: Vec<String> = nodes.iter().filter_map(NodeProcess::redis).collect();
    let (token, tls) = secure
        .map(|secure| {
            let (token, ca) = (secure.file("client-token"), secure.file("ca.pem"));
            (
                format!("REDISCLI_AUTH=$(cat {}) ", token.display()),
                format!(" --tls --cacert {}", ca.display()),
            )
        })
        .unwrap_or_default();
    Ok(writeln!(
        streams.data,
        "\nRedis clients are served at {}:\n  {token}redis-cli -p {port}{tls} incr visits",
        all.join(", ")
    )?)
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
                "{name} did not end within {seconds} s: killed; see {log}"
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
