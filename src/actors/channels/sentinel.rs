//! Polls the other members, keeps the name of the master for Sentinel clients, and publishes its changes.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::fut::wrap_future;
use actix::{Actor, ActorFutureExt, AsyncContext, Context};
use slog::info;
use tokio::sync::watch;

use super::TopicKind;
use super::hub::ChannelHub;
use super::naming::{Nomination, SentinelReport, nominate};
use crate::actors::requests::handle::Readiness;
use crate::actors::ring::node_context::{NodeContext, follow_members};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;

/// The path that returns a node's [`SentinelReport`] for the name in the call.
pub const SENTINEL_PATH: &str = "/peer/v1/sentinel";

/// The channel that announces a new master.
pub const SWITCH_CHANNEL: &str = "+switch-master";

const POLL_EVERY: Duration = Duration::from_millis(200);
const POLL_TIME: Duration = Duration::from_millis(600);

/// A member is silent after this many failed calls in a row. A stall of this node fails only one.
const ATTEMPTS: usize = 2;

/// What the listeners read; cheap to clone.
#[derive(Debug, Clone)]
pub struct SentinelBoard {
    /// The name by which clients ask for the master.
    pub name: String,
    /// This node's Redis address.
    address: String,
    state: watch::Sender<SentinelState>,
}

/// The result of the latest polls.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SentinelState {
    pub master: Option<Nomination>,
    /// The Redis addresses of the other ready nodes.
    pub others: Vec<String>,
    /// Whether each member has answered once, or was found silent.
    has_polled: bool,
    /// Whether fewer members answer than a write needs.
    is_isolated: bool,
    own: SentinelReport,
}

impl SentinelState {
    /// Whether another node may know a master that this node cannot know.
    pub fn is_uninformed(&self) -> bool {
        !self.has_polled || self.is_isolated
    }
}

impl SentinelBoard {
    /// The board of the node at this Redis address.
    pub fn new(name: String, address: String) -> Self {
        let state = watch::Sender::default();
        Self {
            name,
            address,
            state,
        }
    }

    pub fn state(&self) -> SentinelState {
        self.state.borrow().clone()
    }

    /// The term of the choice, while this node is the master.
    pub fn own_term(&self) -> Option<u64> {
        let state = self.state.borrow();
        let master = state.master.as_ref()?;
        (master.address == self.address).then_some(master.term)
    }

    /// Answers another member. A node without this name is never ready for its clients.
    pub fn answer(board: Option<&Self>, name: &str) -> SentinelReport {
        let board = board.filter(|it| it.name == name);
        board.map_or_default(|it| it.state.borrow().own.clone())
    }

    /// Returns when this node reaches too few others.
    pub async fn isolated(self) {
        drop(self.state.subscribe().wait_for(|it| it.is_isolated).await);
    }
}

/// The two parts of an address. Sentinel writes an IPv6 address without brackets.
pub fn host_and_port(address: &str) -> [&str; 2] {
    let (host, port) = address.rsplit_once(':').unwrap_or_default();
    [host.trim_matches(['[', ']']), port]
}

/// One for each node that has a board.
#[derive(Debug)]
pub struct SentinelKeeper {
    node: NodeContext,
    board: SentinelBoard,
    hub: ChannelHub,
    readiness: watch::Receiver<Readiness>,
    /// The other members, each with whether a poll is running.
    polling: BTreeMap<NodeId, bool>,
    /// The outcome of each member's last poll; `None` if it was silent.
    reports: BTreeMap<NodeId, Option<SentinelReport>>,
}

impl Actor for SentinelKeeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.poll_all(ctx);
        ctx.run_interval(POLL_EVERY, Self::poll_all);
    }
}

impl SentinelKeeper {
    /// A keeper that writes to the board, and publishes to the subscribers of the hub.
    pub fn new(
        node: NodeContext,
        board: SentinelBoard,
        hub: ChannelHub,
        readiness: watch::Receiver<Readiness>,
    ) -> Self {
        Self {
            node,
            board,
            hub,
            readiness,
            polling: BTreeMap::new(),
            reports: BTreeMap::new(),
        }
    }

    fn poll_all(&mut self, ctx: &mut Context<Self>) {
        let view = self.node.view.load();
        let Some(ring) = &view.ring else { return };
        let others = (ring.members.iter().map(|it| &it.id)).filter(|id| **id != view.me);
        follow_members(&mut self.polling, others, |_| false);
        for (id, is_running) in &mut self.polling {
            if std::mem::replace(is_running, true) {
                continue;
            }
            let (node, name) = (self.node.clone(), self.board.name.clone());
            let (ring, id) = (ring.clone(), id.clone());
            let polled = async move { (poll(&node, (&ring, &id), &name).await, id) };
            ctx.spawn(wrap_future::<_, Self>(polled).map(|(report, id), act, _| {
                act.polling.entry(id.clone()).and_modify(|it| *it = false);
                if act.reports.get(&id) != Some(&report) {
                    act.reports.insert(id, report);
                    act.review();
                }
            }));
        }
        self.review();
    }

    fn review(&mut self) {
        self.reports.retain(|id, _| self.polling.contains_key(id));
        // A member that has not answered yet may know a choice.
        if self.reports.len() < self.polling.len() {
            return;
        }
        let before = self.board.state();
        let now = self.next_state(before.own.latest.clone());
        if now == before {
            return;
        }
        self.board.state.send_replace(now.clone());
        if let (Some(old), Some(new)) = (before.own.latest, now.master)
            && old.address != new.address
        {
            self.announce(&old.address, &new.address);
        }
    }

    fn next_state(&self, latest: Option<Nomination>) -> SentinelState {
        let view = self.node.view.load();
        let mut reports: Vec<_> = self.reports.values().flatten().collect();
        let others: Vec<_> = reports
            .iter()
            .filter_map(|it| it.ready_at.clone())
            .collect();
        let is_isolated = reports.len() + 1 < self.node.quorums.write.min(self.polling.len() + 1);
        let is_ready = *self.readiness.borrow() == Readiness::Ready
            && !is_isolated
            && view.ring.as_ref().is_some_and(|it| !it.is_down(&view.me));
        let mut own = SentinelReport {
            ready_at: is_ready.then(|| self.board.address.clone()),
            latest,
            confirms: false,
        };
        reports.push(&own);
        let master = nominate(&reports).filter(|_| !is_isolated);
        if let Some(master) = &master {
            own.confirms = others.contains(&master.address);
            own.latest = Some(master.clone());
        }
        SentinelState {
            master,
            others,
            has_polled: true,
            is_isolated,
            own,
        }
    }

    fn announce(&self, old: &str, new: &str) {
        info!(self.node.log, "master for Sentinel clients changed"; "quorate.address.redis" => new);
        let addresses = [old, new].map(host_and_port).concat().join(" ");
        let (hub, payload) = (self.hub.clone(), format!("{} {addresses}", self.board.name));
        actix::spawn(async move {
            let channel = TopicKind::Event.named(SWITCH_CHANNEL.into());
            hub.pass(&channel, payload.as_bytes(), false).await;
        });
    }
}

async fn poll(node: &NodeContext, member: (&Ring, &NodeId), name: &str) -> Option<SentinelReport> {
    for _ in 0..ATTEMPTS {
        if let Ok(report) = node.ask(member, SENTINEL_PATH, &name, POLL_TIME).await {
            return Some(report);
        }
    }
    None
}
