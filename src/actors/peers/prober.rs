//! Pings every other member once a second, so that an idle node knows which ones are reachable.
//! The answers carry the members' clocks, from which the cluster's time follows.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context};
use slog::{Logger, info, warn};

use crate::actors::peers::client::{PeerClient, To};
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::health::{Health, HealthBoard, HealthChange};
use crate::actors::view::ring_view::{RingView, View};
use crate::clock::{Reading, reading, stamp};
use crate::dynamo::health::Reachability;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{ClusterId, Member};
use crate::dynamo::time::{CLOCK_TOLERANCE_MS, correction, lead};

/// The path of a probe.
pub const PING_PATH: &str = "/peer/v1/ping";
/// The interval between two probes of a member.
const INTERVAL: Duration = Duration::from_secs(1);
/// The reply of a node that is still recovering lost records.
const HAS_LOSSES: &str = "has losses";
/// The reply of a node whose disk is full, unless that node is recovering lost records.
const IS_FULL: &str = "is full";
/// Requests the node's time as an extra line.
const TIME: &[u8] = b"time";
/// Asks a node that is recovering lost records which writes it leaves to other owners. The reply has two lines. The
/// first is [`IS_FULL`] or empty. The second lists the partitions whose records the node distrusts.
const DECLINED: &[u8] = b"declined";
/// How long an answer may take; shorter than the interval, so that probes of a near node never pile up.
const PROBE_TIME: Duration = Duration::from_millis(900);
/// The interval of the check for silent and slow nodes.
pub const REVIEW_INTERVAL: Duration = Duration::from_millis(100);

/// The actor; see the module.
#[derive(Debug)]
pub struct Prober {
    view: RingView,
    boards: NodeBoards,
    client: PeerClient,
    /// This node's clocks at the last review.
    reviewed: Reading,
    /// The ring's epoch at the last review.
    epoch: u64,
    log: Logger,
}

impl Prober {
    /// Probes the members of the current ring, and records their health on the board.
    pub fn new(view: RingView, boards: NodeBoards, client: PeerClient, log: Logger) -> Self {
        Self {
            epoch: view.load().epoch(),
            view,
            boards,
            client,
            reviewed: reading(),
            log,
        }
    }

    fn probe_all(&self) {
        let view = self.view.load();
        let Some(ring) = &view.ring else { return };
        for member in ring.members.iter().filter(|member| member.id != view.me) {
            let health = self.boards.health().of(&member.id);
            actix::spawn(probe(
                self.client.clone(),
                health,
                member.clone(),
                ring.cluster,
                self.log.clone(),
            ));
        }
    }

    /// Publishes the cluster's time. While it is unknown, probes at once if a request needs it or
    /// the ring is new.
    fn correct_time(&mut self) {
        let (view, now) = (self.view.load(), reading());
        let has_jumped = now.has_jumped_since(std::mem::replace(&mut self.reviewed, now));
        let Some(ring) = &view.ring else { return };
        let others = ring.members.iter().filter(|member| member.id != view.me);
        let others: Vec<_> = others
            .map(|member| self.boards.health().of(&member.id))
            .collect();
        if has_jumped {
            for health in &others {
                health.forget_clock();
            }
        }
        let leads: Vec<_> = others.iter().map(|health| health.clock_lead()).collect();
        let (time, correction) = (self.boards.time(), correction(&leads));
        time.correct(correction, now);
        let is_new = std::mem::replace(&mut self.epoch, ring.epoch) != ring.epoch;
        if (time.take_missed() || is_new) && correction.is_none() {
            self.probe_all();
        }
    }

    /// Logs changes of health. No other code does, so each is logged once.
    fn review(&mut self) {
        follow_ring(&self.view.load(), self.boards.health(), &self.log);
        self.correct_time();
        for HealthChange { node, before, now } in self.boards.health().review() {
            let latency = self.boards.health().of(&node).latency();
            let latency_ms = u64::try_from(latency.as_millis()).unwrap_or(u64::MAX);
            let facts = slog::o!("quorate.peer" => node.to_string(),
                "quorate.latency_ms" => latency_ms);
            let log = self.log.new(facts);
            match (before, now) {
                (_, Reachability::Unreachable) => {
                    warn!(log, "member unreachable"; "event.action" => "peer-down");
                }
                (Reachability::Unreachable, _) => {
                    info!(log, "member reachable again"; "event.action" => "peer-up");
                }
                (_, Reachability::Slow) => {
                    info!(log, "member is slow; it is asked last"; "event.action" => "peer-slow");
                }
                (_, Reachability::Preferred) => {
                    info!(log, "member no longer slow";
                        "event.action" => "peer-preferred");
                }
            }
        }
    }
}

/// Marks the nodes that the ring says to avoid, and forgets those that it no longer has.
pub fn follow_ring(view: &View, board: &HealthBoard, log: &Logger) {
    let Some(ring) = &view.ring else { return };
    board.forget_others(|id| ring.member(id).is_some());
    for member in ring.members.iter().filter(|member| member.id != view.me) {
        let (health, avoided) = (board.of(&member.id), ring.is_down(&member.id));
        if health.is_avoided() != avoided {
            health.avoid(avoided);
            info!(log, "member marked down or up by an operator";
                "quorate.peer" => %member.id, "quorate.avoided" => avoided);
        }
    }
}

/// The answer to a probe.
pub fn pong(asked: &[u8], view: &View, health: &HealthBoard) -> String {
    let is_full = health.of(&view.me).is_full();
    let disk = if is_full { IS_FULL } else { "" };
    let trouble = if view.has_losses() { HAS_LOSSES } else { disk };
    match asked {
        TIME => format!("{trouble}\n{}", stamp().0),
        DECLINED => {
            let distrusted = Partition::all().filter(|it| !view.may_count(*it));
            let numbers: Vec<_> = distrusted.map(|it| it.number().to_string()).collect();
            format!("{disk}\n{}", numbers.join(" "))
        }
        _ => trouble.to_owned(),
    }
}

/// Records a reply to [`DECLINED`], or the first line of any other reply.
fn note_declined(health: &Health, reply: &str) {
    let (disk, numbers) = reply.split_once('\n').unwrap_or((reply, ""));
    let numbers: BTreeSet<u16> = numbers
        .split(' ')
        .filter_map(|it| it.parse().ok())
        .collect();
    let listed = Partition::all().filter(|it| numbers.contains(&it.number()));
    *health.distrusted() = listed.collect();
    health.note_full(disk == IS_FULL);
}

async fn probe(
    client: PeerClient,
    health: Arc<Health>,
    member: Member,
    cluster: ClusterId,
    log: Logger,
) {
    let (peer, attempt) = (&member.addresses.peer, health.probe());
    let to = To::node(Some(cluster), &member.id);
    let asked = reading();
    let answer = client.post(peer, PING_PATH, TIME.to_vec(), to, PROBE_TIME);
    match answer.await {
        Ok(reply) => {
            let reply = String::from_utf8_lossy(&reply);
            let (trouble, time) = reply.split_once('\n').unwrap_or((&reply, ""));
            health.note_losses(trouble == HAS_LOSSES);
            attempt.answered();
            // A stall of this node, or a jump of its clock, would pass for a difference.
            let answered = reading();
            let is_exact = !answered.has_jumped_since(asked)
                && answered.monotonic.duration_since(asked.monotonic) <= PROBE_TIME;
            if let (Ok(theirs), true) = (time.parse(), is_exact) {
                let lead_ms = lead(asked.wall.0, theirs, answered.wall.0);
                note_clock(&health, lead_ms, &member.id, &log);
            }
            if trouble == HAS_LOSSES {
                let to = To::node(Some(cluster), &member.id);
                let details = client.post(peer, PING_PATH, DECLINED.to_vec(), to, PROBE_TIME);
                if let Ok(details) = details.await {
                    note_declined(&health, &String::from_utf8_lossy(&details));
                }
            } else {
                note_declined(&health, trouble);
            }
        }
        Err(error) => error.report(attempt),
    }
}

/// Logs when clock skew begins and when it ends.
fn note_clock(health: &Health, lead_ms: i64, node: &NodeId, log: &Logger) {
    let differs = |lead: i64| lead.unsigned_abs() > CLOCK_TOLERANCE_MS;
    let differed = health.note_clock(lead_ms).is_some_and(differs);
    if differed == differs(lead_ms) {
        return;
    }
    let log = log.new(slog::o!("quorate.peer" => node.to_string(),
        "quorate.clock_lead_ms" => lead_ms));
    if differed {
        info!(log, "member clock back in sync";
            "event.action" => "clock-agrees");
    } else {
        warn!(log, "member clock out of sync: log lines are out of order, and a second wrong \
            clock would make values expire early; synchronise both clocks";
            "event.action" => "clock-differs");
    }
}

impl Actor for Prober {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.probe_all();
        ctx.run_interval(INTERVAL, |act, _| act.probe_all());
        ctx.run_interval(REVIEW_INTERVAL, |act, _| act.review());
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, timeout};

    use super::*;
    use crate::dynamo::fixture::id;
    use crate::testing::fake::quiet;
    use crate::testing::fake_node::{FakeNode, PATIENCE, Wire, proof, ring_of};

    const PING: &str = "/peer/v1/ping";

    async fn until(is_true: impl Fn() -> bool) {
        let looking = async {
            while !is_true() {
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, looking).await.unwrap();
    }

    #[actix::test]
    async fn p13_a_node_that_has_losses_also_says_whether_it_is_full_and_what_it_distrusts() {
        let (mut wire, node) = (Wire::new().await, FakeNode::new("a"));
        let members = [("a", "127.0.0.1:1"), ("b", wire.address.as_str())];
        node.install(ring_of(&members, &["a", "b"], None)).await;
        let (mut restored, theirs) = (View::clone(&node.view.load()), HealthBoard::default());
        restored.doubtful = true;
        theirs.of(&restored.me).note_full(true);
        let (boards, client) = (NodeBoards::default(), PeerClient::new(proof()));
        Prober::new(node.view.clone(), boards.clone(), client, quiet()).start();
        for asked in [TIME, DECLINED] {
            let reply = pong(asked, &restored, &theirs);
            wire.call(PING).await.answer(200, reply.into_bytes());
        }
        let seen = boards.health().of(&id("b"));
        until(|| seen.is_full()).await;
        assert!(seen.has_losses());
        assert!(Partition::all().eq(seen.distrusted().iter().copied()));
        wire.call(PING).await.answer(200, Vec::new());
        until(|| !seen.is_full()).await;
        assert!(seen.distrusted().is_empty());
    }

    /// Seed defect 21, the part that belongs here: a hung process never left the ring of those
    /// that are asked.
    #[actix::test]
    #[ignore = "make test, alone"]
    async fn seed_defect_21_a_hung_node_is_unreachable_within_two_seconds_and_comes_back() {
        let (mut wire, node) = (Wire::new().await, FakeNode::new("a"));
        let members = [("a", "127.0.0.1:1"), ("b", wire.address.as_str())];
        node.install(ring_of(&members, &["a", "b"], None)).await;
        let (boards, client) = (NodeBoards::default(), PeerClient::new(proof()));
        let began = Instant::now();
        Prober::new(node.view.clone(), boards.clone(), client, quiet()).start();
        let _silent = wire.call(PING).await;
        let hung = boards.health().of(&id("b"));
        assert!(hung.is_reachable(), "nothing is known yet");
        until(|| !hung.is_preferred()).await;
        until(|| !hung.is_reachable()).await;
        assert!(began.elapsed() < 2 * INTERVAL, "{:?}", began.elapsed());
        wire.call(PING).await.answer(200, Vec::new());
        until(|| hung.is_reachable()).await;
        assert!(!hung.is_preferred(), "one answer is not yet a calm");
        wire.call(PING).await.answer(200, Vec::new());
        wire.call(PING).await.answer(200, Vec::new());
        until(|| hung.is_preferred()).await;
        assert!(
            boards.health().of(&id("a")).is_preferred(),
            "nobody probes itself"
        );
    }
}
