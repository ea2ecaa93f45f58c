//! A cluster of real processes on one machine, which end with this one.

mod secure;

use std::path::{Path, PathBuf};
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
use crate::terminal::{Streams, table};

/// How long the nodes may take until they all serve.
const READY_WITHIN: Duration = Duration::from_mins(2);

/// How often they are asked.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// How long the nodes may take to end in good order.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// What happens to the cluster from outside.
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
pub(crate) async fn run(
    nodes: u16,
    base_port: u16,
    dir: Option<PathBuf>,
    (flags, is_secure): (&[String], bool),
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let dir = dir.unwrap_or_else(default_dir);
    let secure = is_secure.then(|| Secure::prepare(&dir)).transpose()?;
    let own = secure.iter().flat_map(Secure::flags);
    let flags: Vec<String> = own.chain(flags.iter().cloned()).collect();
    let mut nodes = existing_members(nodes, base_port, &dir, streams)?;
    nodes.iter().try_for_each(NodeProcess::check_ports)?;
    writeln!(streams.chatter, "data and logs: {}", dir.display())?;
    let mut events = Events::listen()?;
    let seeds: Vec<u16> = nodes.iter().map(NodeProcess::seen_port).collect();
    let started = nodes
        .iter_mut()
        .try_for_each(|n| n.start(&seeds, &flags, &[]));
    let result = match started {
        Ok(()) => attend(&mut nodes, secure.as_ref(), &mut events, streams).await,
        Err(error) => Err(error),
    };
    stop(&mut nodes, &mut events, streams).await?;
    result
}

/// All nodes but those that have left their cluster: such a node would end at once, and the start
/// with it.
fn existing_members(
    nodes: u16,
    base_port: u16,
    dir: &Path,
    streams: &mut Streams<'_>,
) -> Result<Vec<NodeProcess>, Error> {
    let mut members = Vec::new();
    for node in NodeProcess::layout(nodes, base_port, false, dir)? {
        match DataDirectory::why_left(&node.dir)? {
            Some(why) => writeln!(streams.chatter, "{} is not started: {why}", node.name)?,
            None => members.push(node),
        }
    }
    if members.is_empty() {
        return Err(Error::AllDied);
    }
    Ok(members)
}

/// From the start of the nodes to the wish to end them.
async fn attend(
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
            writeln!(streams.chatter, "{name} ended with {status}; see {log}")?;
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
            goes_on = events.next() => if !goes_on {
                return Ok(false);
            },
        }
        for (node, status) in take_ended(nodes)? {
            let died = node.died(status);
            if nodes.is_empty() || !died.to_string().contains(NO_MEMBER) {
                return Err(died);
            }
            writeln!(streams.chatter, "{died}")?;
        }
    }
}

/// Takes out the nodes whose process has ended, each with how.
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
    let mut rows = vec![
        ["NAME", "PID", "CLIENT", "ADMIN"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for node in nodes {
        let pid = node.pid().to_string();
        rows.push(vec![node.name.clone(), pid, node.client(), node.admin()]);
    }
    table(streams.data, &rows)?;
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

/// Ends every node: asked first, and forced when its time is over.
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
                streams.chatter,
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
