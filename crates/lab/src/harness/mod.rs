//! A cluster of real processes, and the faults that can be injected into it.

pub(super) mod link;
pub mod node;
pub(super) mod relay;
pub mod simulator;
pub mod sites;
pub mod treatment;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use node::{NodeProcess, SITES, Wiring};
use quorate_check::random::Random;
use quorate_system::crash_point::CrashPoint;
use relay::Relay;
use rustix::process::Signal;
use simulator::{Disaster, MachineFault, Simulator};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use treatment::Treatment;

use super::Error;
use crate::client::{Client, Credentials, HTTPS, Request};
use crate::terminal::printable;

/// How long all nodes may take until they serve.
const READY_WITHIN: Duration = Duration::from_mins(1);

/// How long a node may take to say whether it serves.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// How long a restarted node may take to reach its crash point.
const CRASH_WITHIN: Duration = Duration::from_secs(30);

const ASK_EVERY: Duration = Duration::from_millis(100);

/// The start of the port range. The range lies below the ephemeral ports.
const FIRST_PORT: u16 = 10_000;

/// The size of the port range. Each node takes ten.
const PORTS: u16 = 20_000;

/// The file in a run's directory with the log lines of all simulated nodes.
pub const SIMULATED_LOG: &str = "nodes.log";

/// The paths of libfaketime in Linux distributions.
const FAKE_TIME: [&str; 4] = [
    "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/aarch64-linux-gnu/faketime/libfaketime.so.1",
    "/usr/lib/faketime/libfaketime.so.1",
    "/usr/lib64/faketime/libfaketime.so.1",
];

/// The client addresses of the members, as they are now.
pub type Endpoints = Rc<RefCell<Vec<String>>>;

/// The nodes, and an optional relay between them. A node is identified by its index. A new node may
/// reuse the index of one that has left.
pub struct Cluster {
    nodes: Vec<NodeProcess>,
    flags: Vec<String>,
    members: BTreeSet<usize>,
    /// The nodes that were killed on purpose, or that are expected to exit.
    down: BTreeSet<usize>,
    relay: Option<Relay>,
    endpoints: Endpoints,
    /// Keep other runs away from the ports of nodes that are down or not started yet.
    _claims: Vec<TcpListener>,
}

#[expect(
    clippy::indexing_slicing,
    reason = "whoever names a place has it from this cluster or its layout"
)]
impl Cluster {
    /// Starts the founders in the directory, and waits until they serve. Ports are reserved for the
    /// spare nodes.
    pub async fn start(
        (founders, spares): (u16, u16),
        wiring: Wiring,
        dir: &Path,
        flags: &[String],
        simulator: Option<&Rc<dyn Simulator>>,
    ) -> Result<Self, Error> {
        let mut cluster = match simulator {
            None => Self::reserve(founders, spares, wiring, dir)?,
            Some(simulator) => {
                let nodes = simulated_layout(founders + spares, wiring, dir, simulator)?;
                Self::of(founders, nodes, Vec::new())
            }
        };
        cluster.flags = flags.to_vec();
        if wiring == Wiring::Relayed && simulator.is_none() {
            cluster.relay = Some(Relay::start(&cluster.nodes).await?);
        }
        for node in cluster.members() {
            cluster.start_node(node)?;
        }
        cluster.publish_endpoints();
        cluster.ready().await?;
        Ok(cluster)
    }

    /// Reserves ports for the founders and the spare nodes. The caller starts the nodes, and any relay.
    pub fn reserve(founders: u16, spares: u16, wiring: Wiring, dir: &Path) -> Result<Self, Error> {
        let (nodes, claims) = free_layout(founders + spares, wiring, dir)?;
        Ok(Self::of(founders, nodes, claims))
    }

    fn of(founders: u16, nodes: Vec<NodeProcess>, claims: Vec<TcpListener>) -> Self {
        Self {
            nodes,
            flags: Vec::new(),
            members: (0..usize::from(founders)).collect(),
            down: BTreeSet::new(),
            relay: None,
            endpoints: Endpoints::default(),
            _claims: claims,
        }
    }

    /// Waits until every member serves.
    pub async fn ready(&mut self) -> Result<(), Error> {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            self.check()?;
            let waiting = self.not_ready().await;
            if waiting.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let seconds = READY_WITHIN.as_secs();
                return Err(Error::NotReady { seconds, waiting });
            }
            sleep(ASK_EVERY).await;
        }
    }

    /// The members that are not fully ready, with their reasons.
    pub async fn not_ready(&self) -> Vec<String> {
        not_ready(self.member_nodes(), None).await
    }

    /// The members, and the nodes that may join.
    pub fn all_nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    pub fn member_nodes(&self) -> impl Iterator<Item = &NodeProcess> {
        self.members.iter().map(|node| &self.nodes[*node])
    }

    /// Fails if a node has exited unexpectedly.
    pub fn check(&mut self) -> Result<(), Error> {
        for (place, node) in self.nodes.iter_mut().enumerate() {
            if let Some(status) = node.ended()?
                && !self.down.contains(&place)
            {
                return Err(node.died(status));
            }
        }
        Ok(())
    }

    pub fn endpoints(&self) -> Endpoints {
        Rc::clone(&self.endpoints)
    }

    fn publish_endpoints(&self) {
        let members = self.member_nodes().map(NodeProcess::client);
        self.endpoints.replace(members.collect());
    }

    /// Names and admin addresses of the members.
    pub(super) fn admins(&self) -> Vec<(String, String)> {
        let admin = |node: &NodeProcess| (node.name.clone(), node.admin());
        self.member_nodes().map(admin).collect()
    }

    pub fn admin(&self, node: usize) -> String {
        self.nodes[node].admin()
    }

    pub(super) fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    pub(super) fn place(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node.name == name)
    }

    pub fn members(&self) -> Vec<usize> {
        self.members.iter().copied().collect()
    }

    /// The members that run.
    pub(super) fn running(&self) -> Vec<usize> {
        self.members.difference(&self.down).copied().collect()
    }

    /// Starts a node with the members as its seeds.
    pub fn start_node(&mut self, node: usize) -> Result<(), Error> {
        self.start_node_with(node, &[], &[])
    }

    /// Starts a node with additional flags and environment variables.
    pub fn start_node_with(
        &mut self,
        node: usize,
        flags: &[&str],
        variables: &[(&str, String)],
    ) -> Result<(), Error> {
        let flags = flags.iter().map(ToString::to_string);
        let flags: Vec<String> = self.flags.iter().cloned().chain(flags).collect();
        let seeds: Vec<u16> = self.member_nodes().map(NodeProcess::seen_port).collect();
        self.nodes[node].start(&seeds, &flags, variables)?;
        self.down.remove(&node);
        Ok(())
    }

    /// Adds the node to the members, so that clients use it.
    pub(super) fn joined(&mut self, node: usize) {
        self.members.insert(node);
        self.publish_endpoints();
    }

    /// The member is about to leave, and may end by itself.
    pub(super) fn leaves(&mut self, node: usize) {
        self.members.remove(&node);
        self.down.insert(node);
        self.publish_endpoints();
    }

    pub fn process(&mut self, node: usize) -> &mut NodeProcess {
        &mut self.nodes[node]
    }

    /// SIGKILL; `false` if it was not running.
    pub fn kill(&mut self, node: usize) -> Result<bool, Error> {
        self.down.insert(node);
        Ok(self.nodes[node].kill()?)
    }

    /// Takes a member away from the clients, and ends it with SIGTERM. Returns whether it has exited in good order.
    pub async fn stop(&mut self, node: usize) -> Result<bool, Error> {
        let client = self.nodes[node].client();
        self.endpoints.borrow_mut().retain(|it| *it != client);
        self.down.insert(node);
        self.nodes[node].signal(Signal::TERM)?;
        self.until_exited(node, READY_WITHIN).await?;
        let ended = self.nodes[node].ended()?;
        self.kill(node)?;
        Ok(ended.is_some_and(|status| status.success()))
    }

    /// Starts a stopped member again, and lets the clients use it once all members are ready.
    pub async fn resume(&mut self, node: usize) -> Result<(), Error> {
        self.start_node(node)?;
        self.ready().await?;
        self.publish_endpoints();
        Ok(())
    }

    /// Waits for a node to exit by itself. Returns `false` on a timeout.
    pub(super) async fn until_exited(
        &mut self,
        node: usize,
        within: Duration,
    ) -> Result<bool, Error> {
        let deadline = Instant::now() + within;
        while self.nodes[node].runs()? {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(ASK_EVERY).await;
        }
        Ok(true)
    }

    /// Restarts a node so that it dies at a step of a write, and waits for that. Returns `false` if no
    /// write reached the step. The node is down afterwards in both cases.
    pub(super) async fn crash(&mut self, node: usize, at: CrashPoint) -> Result<bool, Error> {
        self.kill(node)?;
        self.start_node_with(node, &["--crash-at", at.name()], &[])?;
        self.until_exited(node, CRASH_WITHIN).await?;
        match self.nodes[node].ended()? {
            Some(status) if status.signal() != Some(Signal::KILL.as_raw()) => {
                Err(self.nodes[node].died(status))
            }
            _ => Ok(!self.kill(node)?),
        }
    }

    /// Applies the treatment to these directed links, and heals all others.
    pub fn treat(&self, links: &[(usize, usize)], treatment: Treatment) {
        if let Some(relay) = &self.relay {
            relay.treat(links, treatment);
        } else if let Some(simulator) = self.simulator() {
            let names = |(a, b): &(usize, usize)| [*a, *b].map(|it| self.name(it).to_owned());
            simulator.treat(self.name(0), links.iter().map(names).collect(), treatment);
        }
    }

    /// Begins or ends a fault of a simulated machine. Returns `false` for a real one.
    pub fn harm(&mut self, node: usize, fault: MachineFault, begins: bool) -> bool {
        if begins && fault.ends_node() {
            self.down.insert(node);
        }
        let harm = |it: &Rc<dyn Simulator>| it.harm(self.name(node), fault, begins);
        self.simulator().map(harm).is_some()
    }

    /// Returns the task of the repair, or `None` for real machines.
    pub(super) fn strike(&self, disaster: Disaster) -> Option<JoinHandle<()>> {
        Some(self.simulator()?.strike(disaster, self.admins()))
    }

    fn simulator(&self) -> Option<&Rc<dyn Simulator>> {
        self.nodes.first()?.simulator.as_ref()
    }

    /// The number of reads that the relay has delayed or dropped so far.
    pub(super) fn disturbed(&self) -> u64 {
        let simulated = self.simulator().map_or(0, |it| it.disturbed());
        self.relay.as_ref().map_or(simulated, Relay::disturbed)
    }
}

/// The nodes that are not ready, with their reasons.
pub(super) async fn not_ready(
    nodes: impl Iterator<Item = &NodeProcess>,
    credentials: Option<&Credentials>,
) -> Vec<String> {
    let mut waiting = Vec::new();
    for node in nodes {
        let mut client = match credentials {
            Some(credentials) => Client::new([HTTPS, &node.client()].concat()).with(credentials),
            None => Client::new(node.client()),
        };
        let reason = match client.ask(&Request::get("/readyz"), ANSWER_WITHIN).await {
            Ok(answer) if answer.status == 200 => continue,
            Ok(answer) => String::from_utf8_lossy(&answer.body).into_owned(),
            Err(broken) => broken.to_string(),
        };
        waiting.push(format!("{}: {}", node.name, printable(&reason)));
    }
    waiting
}

/// The path of libfaketime, if it is installed.
pub fn libfaketime() -> Option<&'static str> {
    FAKE_TIME.into_iter().find(|path| Path::new(path).exists())
}

/// The environment that shifts a process's clock by `days`, if libfaketime is installed.
pub(super) fn fake_time(days: i8) -> Result<[(&'static str, String); 3], Error> {
    let library = libfaketime().ok_or(Error::Usage(
        "--nemesis clock requires libfaketime: install it (apt install faketime)",
    ))?;
    Ok([
        ("LD_PRELOAD", library.to_owned()),
        ("FAKETIME", format!("{days:+}d")),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ])
}

/// Nodes in a simulated network, where all ports are free. They write to one log.
fn simulated_layout(
    nodes: u16,
    wiring: Wiring,
    dir: &Path,
    simulator: &Rc<dyn Simulator>,
) -> Result<Vec<NodeProcess>, Error> {
    let site = (0..).zip(SITES).find(|it| Some(it.1) == wiring.site());
    let base = FIRST_PORT + 1000 * site.map_or(0, |(place, _)| place);
    let mut layout = NodeProcess::layout(nodes, base, wiring, dir)?;
    for node in &mut layout {
        (node.simulator, node.log) = (Some(simulator.clone()), dir.join(SIMULATED_LOG));
    }
    Ok(layout)
}

/// Nodes on free ports, and the claims to those ports.
fn free_layout(
    nodes: u16,
    wiring: Wiring,
    dir: &Path,
) -> Result<(Vec<NodeProcess>, Vec<TcpListener>), Error> {
    let mut random = Random::new(getrandom::u64()?);
    let mut tries = 0..50;
    loop {
        let place = u16::try_from(random.below(usize::from(PORTS / 10 - nodes))).unwrap_or(0);
        let layout = NodeProcess::layout(nodes, FIRST_PORT + 10 * place, wiring, dir)?;
        match layout.iter().map(NodeProcess::claim_ports).collect() {
            Err(_) if tries.next().is_some() => {}
            claims => return claims.map(|claims: Vec<TcpListener>| (layout, claims)),
        }
    }
}
