//! One sweep: finds the tombstones of each partition, checks that all owners hold them and that
//! every member allows their removal, and removes them.

use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use slog::{debug, info};
use tokio::time::Instant;

use super::answers::{consent, leftovers};
use super::{ReapingStatus, snapshot};
use crate::actors::replication::exchange::{ExchangeError, exchange_states};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::{GetCounts, Reap};
use crate::actors::view::background::WorkKind;
use crate::actors::view::ring_view::View;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::merkle::record_digest;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::reaping::{
    Blocked, Candidates, MOST_TRACKED, MemberStatus, TombstoneWait, Tracked, allowed,
};
use crate::dynamo::ring::Ring;
use crate::wire::reaping::{ReapCall, ReapReply, SteadyCall, SteadyReply};
use crate::wire::state::decode_state;

/// Records read at once.
const PAGE: usize = 256;
/// Tombstones are collected over pages up to this number, since each removal syncs on every owner.
const BATCH: usize = 64;
/// How long one call may take.
const CALL_TIME: Duration = Duration::from_secs(5);

/// The sweeps of one node.
pub(super) struct Sweeps {
    node: NodeContext,
    grace: Duration,
    candidates: Candidates,
    started: Instant,
    reaped: u64,
}

type Records = Vec<(Key, Bytes)>;

impl Sweeps {
    pub(super) fn new(node: NodeContext, grace: Duration) -> Self {
        Self {
            node,
            grace,
            candidates: Candidates::default(),
            started: Instant::now(),
            reaped: 0,
        }
    }

    /// Sweeps all partitions of this node. `steady` is the time since its last disturbance.
    pub(super) async fn sweep(&mut self, steady: Duration) -> ReapingStatus {
        let view = self.node.view.load();
        let mut blocked = BTreeMap::new();
        // A scan reads every record of a partition, so only those with deleted keys are scanned.
        // A partition that is not counted yet is left to the next sweep.
        let counts = self.node.store.send(GetCounts).await.unwrap_or_default();
        let counted = Partition::all().zip(counts);
        let (full, empty): (Vec<_>, Vec<_>) =
            counted.partition(|(_, counts)| counts.is_some_and(|counts| counts.deleted > 0));
        for (partition, _) in empty {
            self.candidates.forget(partition);
        }
        if let Some(ring) = view.ring.clone() {
            let owned = |p: &Partition| ring.placement(*p).owners.contains(&view.me);
            for partition in full.into_iter().map(|(p, _)| p).filter(owned) {
                if let Err(why) = self.sweep_one(&view, &ring, partition, steady).await {
                    debug!(self.node.log, "tombstone removal postponed";
                        "quorate.partition" => partition.number(), "error.message" => %why);
                    *blocked.entry(status_text(&why)).or_default() += 1;
                }
            }
        }
        ReapingStatus {
            candidates: self.candidates.len(),
            reaped: self.reaped,
            blocked,
            ..ReapingStatus::default()
        }
    }

    async fn sweep_one(
        &mut self,
        view: &View,
        ring: &Ring,
        partition: Partition,
        steady: Duration,
    ) -> Result<(), ExchangeError> {
        if let Some(why) = blocked_by_view(view, partition) {
            self.candidates.forget(partition);
            return Err(ExchangeError::Blocked(why));
        }
        if let Some(why) = unsteady_reason(&self.node, ring) {
            return Err(ExchangeError::Blocked(why));
        }
        let before = self.candidates.forget(partition);
        let mut pass = TombstonePass {
            node: &self.node,
            sweeps: self,
            view,
            ring,
            partition,
            steady,
            tracked: Tracked::default(),
            is_allowed: false,
            reaped: 0,
        };
        let swept = pass.run(&before).await;
        let (mut tracked, reaped) = (pass.tracked, pass.reaped);
        if swept.is_err() {
            // Tombstones that the failed pass did not reach keep their state.
            for (digest, wait) in before {
                tracked.entry(digest).or_insert(wait);
            }
        }
        self.candidates.track(partition, tracked);
        self.reaped += reaped;
        if reaped > 0 {
            info!(self.node.log, "tombstones removed"; "event.action" => "reaped",
                "quorate.partition" => partition.number(), "quorate.keys.count" => reaped);
            return swept;
        }
        swept.and(Err(ExchangeError::Blocked(Blocked::Grace)))
    }
}

/// Why this node is not steady now. Nothing can be removed for a grace period after that, so the
/// scan is skipped.
fn unsteady_reason(node: &NodeContext, ring: &Ring) -> Option<Blocked> {
    let snapshot = snapshot(node);
    let silent = ring.members.iter().find(|member| !node.reaches(&member.id));
    let is_steady = snapshot.calm && snapshot.clear;
    let unsteady = (!is_steady).then_some(Blocked::Unsteady(node.me()));
    silent.map(|m| Blocked::Silent(m.id.clone())).or(unsteady)
}

/// The tombstones of one partition, page by page.
struct TombstonePass<'a> {
    node: &'a NodeContext,
    sweeps: &'a Sweeps,
    view: &'a View,
    ring: &'a Ring,
    partition: Partition,
    /// The time since this node's last disturbance.
    steady: Duration,
    /// The tombstones that are still waiting.
    tracked: Tracked,
    /// Whether the members have been asked, and allow removals.
    is_allowed: bool,
    reaped: u64,
}

impl TombstonePass<'_> {
    /// Scans the partition, and advances each tombstone whose wait is over.
    async fn run(&mut self, before: &Tracked) -> Result<(), ExchangeError> {
        let (node, sweeps, partition) = (self.node, self.sweeps, self.partition);
        let (me, now) = (&self.view.me, sweeps.started.elapsed());
        let place = self.owners().iter().position(|id| id == me).unwrap_or(0);
        let turn = sweeps.grace * u32::try_from(place).unwrap_or(u32::MAX);
        let is_early = |wait: &TombstoneWait| match *wait {
            TombstoneWait::Turn(since) => now < since + turn,
            TombstoneWait::Grace(_) => false,
        };
        if !before.is_empty() && before.values().all(is_early) {
            // An earlier owner is still in charge, so the scan is skipped.
            return Err(ExchangeError::Blocked(Blocked::Grace));
        }
        let (mut new, mut due) = (Records::new(), Records::new());
        let mut after = None;
        loop {
            let page = node.records.scan(partition, after.as_ref(), PAGE)?;
            let bytes: usize = page.entries.iter().map(|(_, state)| state.len()).sum();
            for (key, state) in page.entries {
                let Some(grace) = grace_of(&state, sweeps.grace) else {
                    continue;
                };
                let digest = record_digest(key.as_bytes(), &state);
                let wait = before.get(&digest).copied();
                match wait.unwrap_or(TombstoneWait::Turn(now)) {
                    TombstoneWait::Turn(since) if now >= since + turn => {
                        let next = if grace.is_zero() { &mut due } else { &mut new };
                        next.push((key, state));
                    }
                    TombstoneWait::Grace(since) if now >= since + grace => due.push((key, state)),
                    wait @ (TombstoneWait::Turn(_) | TombstoneWait::Grace(_)) => {
                        self.tracked.insert(digest, wait);
                    }
                }
            }
            after = page
                .next_after
                .filter(|_| self.tracked.len() + new.len() < MOST_TRACKED);
            if after.is_some() {
                node.background.turn(WorkKind::Reaping, bytes as u64).await;
                if new.len() + due.len() < BATCH {
                    continue;
                }
            }
            self.track(take(&mut new)).await?;
            self.reap(take(&mut due)).await?;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Starts the grace period of the tombstones that all owners hold.
    async fn track(&mut self, new: Records) -> Result<(), ExchangeError> {
        let agreed = self.agree(new).await?;
        let wait = TombstoneWait::Grace(self.sweeps.started.elapsed());
        for (key, state) in agreed {
            let digest = record_digest(key.as_bytes(), &state);
            self.tracked.insert(digest, wait);
        }
        Ok(())
    }

    /// Removes the tombstones that all owners hold, if every member allows it. The other owners
    /// remove them first. If that fails, this node still has them, and tries again.
    async fn reap(&mut self, due: Records) -> Result<(), ExchangeError> {
        let due = self.agree(due).await?;
        if due.is_empty() {
            return Ok(());
        }
        if !self.is_allowed {
            let statuses = self.statuses().await;
            allowed(self.sweeps.grace, self.partition, &statuses)
                .map_err(ExchangeError::Blocked)?;
            self.is_allowed = true;
        }
        let sent = due
            .iter()
            .map(|(key, state)| (key.as_bytes().clone(), state.clone()));
        let call = ReapCall {
            epoch: self.ring.epoch,
            partition: self.partition.number(),
            records: sent.collect(),
        };
        for owner in self.owners().iter().filter(|id| **id != self.view.me) {
            let to = (self.ring, owner);
            let reply: ReapReply = self.node.ask(to, "/peer/v1/reap", &call, CALL_TIME).await?;
            debug!(self.node.log, "an owner removed tombstones"; "quorate.peer" => %owner,
                "quorate.keys.count" => reply.gone);
        }
        let gone = self.node.store.send(Reap(due)).await;
        self.reaped += gone.or(Err(Fault::Broken))??;
        Ok(())
    }

    /// Returns the tombstones that every other owner holds in the same state. Where the states
    /// differ, both nodes merge them.
    async fn agree(&self, mut tombstones: Records) -> Result<Records, ExchangeError> {
        if tombstones.is_empty() {
            return Ok(tombstones);
        }
        let (node, owners) = (self.node, self.owners());
        for owner in owners.iter().filter(|id| **id != self.view.me) {
            let bytes = tombstones.iter().map(|(k, s)| k.as_bytes().len() + s.len());
            let bytes = bytes.sum::<usize>() as u64;
            node.background.turn(WorkKind::Reaping, bytes).await;
            let sent = (tombstones.iter())
                .map(|(key, state)| (key.as_bytes().clone(), Some(state.clone())));
            let to = (self.ring, owner);
            let states = exchange_states(node, to, sent.collect(), CALL_TIME).await?;
            let (mut same, mut other) = (Records::new(), Vec::new());
            for ((key, state), theirs) in tombstones.into_iter().zip(states) {
                match theirs {
                    None => same.push((key, state)),
                    theirs => other.push((key, theirs)),
                }
            }
            node.merge(self.ring.epoch, other, CALL_TIME).await?;
            tombstones = same;
        }
        Ok(tombstones)
    }

    /// The answers of all members, this one included.
    async fn statuses(&self) -> BTreeMap<NodeId, Option<MemberStatus>> {
        let call = SteadyCall {
            epoch: self.ring.epoch,
            partitions: vec![self.partition.number()],
        };
        let asked = self.ring.members.iter().map(|member| async {
            let status = if member.id == self.view.me {
                self.own_status().await.ok()
            } else {
                let to = (self.ring, &member.id);
                let said = self.node.ask(to, "/peer/v1/steady", &call, CALL_TIME).await;
                said.ok().map(member_status)
            };
            (member.id.clone(), status)
        });
        join_all(asked).await.into_iter().collect()
    }

    async fn own_status(&self) -> Result<MemberStatus, Fault> {
        let (node, steady) = (self.node, self.steady);
        let leftovers = leftovers(node, self.view, &[self.partition]).await?;
        if steady >= self.sweeps.grace {
            consent(node, self.view.epoch()).await?;
        }
        Ok(MemberStatus { steady, leftovers })
    }

    fn owners(&self) -> &[NodeId] {
        &self.ring.placement(self.partition).owners
    }
}

/// How long all owners must have held a tombstone before it is removed; `None` for other records.
fn grace_of(state: &Bytes, grace: Duration) -> Option<Duration> {
    let state = decode_state(state).ok()?;
    if state.has_only_expired() {
        return Some(Duration::ZERO);
    }
    (!state.is_live() && !state.is_empty()).then_some(grace)
}

fn member_status(reply: SteadyReply) -> MemberStatus {
    let leftovers = reply.leftovers.into_iter().filter_map(Partition::new);
    MemberStatus {
        steady: Duration::from_millis(reply.steady_ms),
        leftovers: leftovers.collect(),
    }
}

/// The state of this node's replica that blocks reaping.
fn blocked_by_view(view: &View, partition: Partition) -> Option<Blocked> {
    if view.is_moving(partition) {
        return Some(Blocked::Moving);
    }
    (!view.holds_at_rest(partition)).then_some(Blocked::Recovering)
}

/// The reason as the status shows it.
fn status_text(error: &ExchangeError) -> String {
    let ExchangeError::Blocked(why) = error else {
        return "an owner did not answer".into();
    };
    match why {
        Blocked::Moving => "partition is moving".into(),
        Blocked::Recovering => "partition is recovering".into(),
        Blocked::Silent(id) => format!("{id} does not answer"),
        Blocked::Unsteady(id) => format!("{id} is not steady for the grace"),
        Blocked::Leftovers(id) => format!("{id} has records that it does not own"),
        Blocked::Grace => "waiting for the grace".into(),
    }
}
