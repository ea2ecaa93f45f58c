//! One sweep: finds the tombstones of each partition, checks that all owners hold them and that
//! every member allows their removal, and removes them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use slog::{debug, info};
use tokio::time::Instant;

use super::agreement::{Agreement, Records, blocked_by_view};
use super::shared::{SharedRemoval, SiteRound};
use super::{ReapingStatus, snapshot};
use crate::actors::replication::exchange::ExchangeError;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::sites::link::SiteLink;
use crate::actors::store::store_keeper::GetCounts;
use crate::actors::view::background::WorkKind;
use crate::actors::view::cache_board::rule_of;
use crate::actors::view::ring_view::View;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::merkle::record_digest;
use crate::dynamo::reaping::{Blocked, Candidates, LEAST_TRACKED, TombstoneWait, Tracked};
use crate::dynamo::ring::Ring;
use crate::wire::split::is_head;
use crate::wire::state::decode_state;

/// Records read at once.
const PAGE: usize = 256;
/// Tombstones are collected over pages up to this number, since each removal syncs on every owner.
const BATCH: usize = 256;

/// Partitions that a site sweeps at once, since each takes several round trips to the others.
const AT_ONCE_IN_SITE: usize = 8;

/// The sweeps of one node.
pub(super) struct Sweeps {
    node: NodeContext,
    grace: Duration,
    candidates: Candidates,
    link: SiteLink,
    /// The fingerprint of the list of sites under which the candidates wait.
    list: Option<u64>,
    round: RefCell<SiteRound>,
    started: Instant,
    reaped: u64,
    /// The most tombstones that this node tracks as their first owner.
    pub(super) capacity: usize,
}

impl Sweeps {
    pub(super) fn new(node: NodeContext, grace: Duration) -> Self {
        Self {
            link: SiteLink::new(node.clone()),
            list: None,
            round: RefCell::default(),
            node,
            grace,
            candidates: Candidates::default(),
            started: Instant::now(),
            reaped: 0,
            capacity: 0,
        }
    }

    /// Sweeps all partitions of this node. `steady` is the time since its last disturbance.
    pub(super) async fn sweep(&mut self, steady: Duration) -> ReapingStatus {
        let view = self.node.view.load();
        let list = view.linking().map(|it| it.list.fingerprint());
        if std::mem::replace(&mut self.list, list) != list {
            (self.candidates, self.round) = Default::default();
        }
        let mut shared = SharedRemoval::new(&self.link, &view, &self.round);
        if self.candidates.await_floors() && shared.store_floors().await {
            self.candidates.have_floors(self.started.elapsed());
        }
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
            let partitions = full.into_iter().map(|(p, _)| p).filter(owned);
            let waiting: Vec<_> = partitions
                .map(|it| (it, self.candidates.forget(it)))
                .collect();
            let (this, at) = (&*self, (&*view, &*ring));
            let passes = stream::iter(waiting).map(
                async |(partition, mut tracked): (Partition, Tracked)| {
                    let swept = this.sweep_one(at, partition, steady, &mut tracked).await;
                    (partition, tracked, swept)
                },
            );
            let at_once = list.map_or(1, |_| AT_ONCE_IN_SITE);
            for (partition, tracked, (reaped, outcome)) in
                passes.buffer_unordered(at_once).collect::<Vec<_>>().await
            {
                self.candidates.track(partition, tracked);
                self.reaped += reaped;
                if let Err(why) = outcome {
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

    /// The most tombstones that this node tracks in a partition whose first owner it is.
    fn most_tracked(&self, view: &View) -> usize {
        let rows = view.ring.iter().flat_map(|ring| &ring.placements);
        let first = rows.filter(|row| row.owners.first() == Some(&view.me));
        (self.capacity / first.count().max(1)).max(LEAST_TRACKED)
    }

    /// Updates the partition's waiting tombstones. Returns how many it has removed, and what stopped it.
    async fn sweep_one(
        &self,
        (view, ring): (&View, &Ring),
        partition: Partition,
        steady: Duration,
        waiting: &mut Tracked,
    ) -> (u64, Result<(), ExchangeError>) {
        if let Some(why) = blocked_by_view(view, partition) {
            *waiting = Tracked::default();
            return (0, Err(ExchangeError::Blocked(why)));
        }
        if let Some(why) = unsteady_reason(&self.node, ring) {
            return (0, Err(ExchangeError::Blocked(why)));
        }
        let mut pass = TombstonePass {
            local: Agreement::new(&self.node, (view, ring), partition, (steady, self.grace)),
            sweeps: self,
            shared: SharedRemoval::new(&self.link, view, &self.round),
            tracked: Tracked::default(),
            agreed: Vec::new(),
            reaped: 0,
        };
        let swept = pass.run(waiting).await;
        // Tombstones that a failed pass did not reach keep their state.
        if swept.is_ok() {
            *waiting = Tracked::default();
        }
        let grace = TombstoneWait::Grace(self.started.elapsed());
        for digest in pass.agreed {
            pass.tracked.insert(digest, grace);
        }
        waiting.merge(pass.tracked);
        if pass.reaped > 0 {
            info!(self.node.log, "tombstones removed"; "event.action" => "reaped",
                "quorate.partition" => partition.number(), "quorate.keys.count" => pass.reaped);
            return (pass.reaped, swept);
        }
        let why = pass.shared.blocked.map_or(Blocked::Grace, Blocked::Site);
        (0, swept.and(Err(ExchangeError::Blocked(why))))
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
    local: Agreement<'a>,
    sweeps: &'a Sweeps,
    shared: SharedRemoval<'a>,
    /// The tombstones that are still waiting.
    tracked: Tracked,
    /// The digests of those whose grace period begins at the end of this pass.
    agreed: Vec<u64>,
    reaped: u64,
}

impl TombstonePass<'_> {
    /// Scans the partition, and advances each tombstone whose wait is over.
    async fn run(&mut self, before: &Tracked) -> Result<(), ExchangeError> {
        let (node, sweeps, partition) = (self.local.node, self.sweeps, self.local.partition);
        let (view, now) = (self.local.view, sweeps.started.elapsed());
        let place = self.local.owners().iter().position(|id| *id == view.me);
        let turn = sweeps.grace * u32::try_from(place.unwrap_or(0)).unwrap_or(u32::MAX);
        let is_early = |wait| matches!(wait, TombstoneWait::Turn(since) if now < since + turn);
        if !before.is_empty() && before.waits().all(is_early) {
            // An earlier owner is still in charge, so the scan is skipped.
            return Err(ExchangeError::Blocked(Blocked::Grace));
        }
        // A later owner finds that most of its tombstones are gone, so they leave room.
        let mut room = match place {
            Some(0) => sweeps.most_tracked(view).saturating_sub(before.len()),
            Some(_) | None => LEAST_TRACKED,
        };
        let (mut new, mut due) = (Records::new(), Records::new());
        let mut after = None;
        loop {
            let page = node.records.scan_heads(partition, after.as_ref(), PAGE)?;
            let mut cost = 0;
            for (key, state) in page.entries {
                let grace = grace_of(&state, sweeps.grace);
                // The tombstones of a cache must go as fast as they come, however busy the node is.
                cost += usize::from(grace.is_none() || rule_of(view, &key).is_none()) * state.len();
                let Some(grace) =
                    grace.and_then(|own| self.shared.grace_of(&key, own, sweeps.grace))
                else {
                    continue;
                };
                let digest = record_digest(key.as_bytes(), &state);
                let wait = before.get(digest);
                if place != Some(0) || wait.is_none() && !grace.is_zero() {
                    let Some(left) = room.checked_sub(1) else {
                        continue;
                    };
                    room = left;
                }
                match wait.unwrap_or(TombstoneWait::Turn(now)) {
                    TombstoneWait::Turn(since) if now >= since + turn => {
                        let next = if grace.is_zero() { &mut due } else { &mut new };
                        next.push((key, state));
                    }
                    TombstoneWait::Grace(since) if now >= since + grace => due.push((key, state)),
                    wait @ (TombstoneWait::Turn(_)
                    | TombstoneWait::Floors
                    | TombstoneWait::Grace(_)) => {
                        self.tracked.insert(digest, wait);
                    }
                }
            }
            after = page.next_after.filter(|_| place == Some(0) || room > 0);
            if after.is_some() {
                node.background.turn(WorkKind::Reaping, cost as u64).await;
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

    /// Starts the wait of the tombstones that all owners hold. Other sites confirm the shared ones.
    async fn track(&mut self, new: Records) -> Result<(), ExchangeError> {
        let agreed = self.local.agree(new).await?;
        let (shared, own) = self.shared.split(agreed);
        let confirmed = self.shared.confirm(self.local.partition, shared).await;
        let digest = |(key, state): &(Key, Bytes)| record_digest(key.as_bytes(), state);
        self.agreed.extend(own.iter().map(digest));
        for record in &confirmed {
            self.tracked.insert(digest(record), TombstoneWait::Floors);
        }
        Ok(())
    }

    /// Removes the tombstones that all owners hold, if every member allows it. Other sites remove the
    /// shared ones first.
    async fn reap(&mut self, due: Records) -> Result<(), ExchangeError> {
        let due = self.local.agree(due).await?;
        if due.is_empty() {
            return Ok(());
        }
        self.local.ask_members().await?;
        let (shared, mut due) = self.shared.split(due);
        due.extend(self.shared.forget(self.local.partition, shared).await);
        self.reaped += self.local.remove(due).await?;
        Ok(())
    }
}

/// How long all owners must have held a tombstone before it is removed; `None` for other records.
fn grace_of(state: &Bytes, grace: Duration) -> Option<Duration> {
    let state = (!is_head(state)).then(|| decode_state(state))?.ok()?;
    if state.has_only_expired() {
        return Some(Duration::ZERO);
    }
    (!state.is_live() && !state.is_empty()).then_some(grace)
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
        Blocked::Site(site) => format!("site {site} does not confirm"),
        Blocked::Grace => "waiting for the grace".into(),
    }
}
