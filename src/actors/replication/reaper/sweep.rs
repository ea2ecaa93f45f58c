//! One sweep: finds the tombstones of each partition, checks that all owners hold them and that
//! every member allows their removal, and removes them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use slog::{debug, info};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::agreement::{Agreement, Records, blocked_by_view};
use super::shared::{SharedRemoval, SiteRound};
use super::{ReapingStatus, snapshot};
use crate::actors::replication::exchange::ExchangeError;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::sites::link::SiteLink;
use crate::actors::store::store_keeper::GetCounts;
use crate::actors::view::background::WorkKind;
use crate::actors::view::ring_view::View;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::listing::KeyRange;
use crate::dynamo::merkle::record_digest;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::reaping::{Blocked, Candidates, LEAST_TRACKED, TombstoneWait, Tracked};
use crate::dynamo::ring::Ring;
use crate::wire::split::is_head;
use crate::wire::state::decode_state;

/// Records read at once.
const PAGE: usize = 256;
/// Tombstones are collected over pages up to this number, since each removal syncs on every owner.
const BATCH: usize = 256;

/// How many partitions are swept at once for a site or a cache. Each partition takes several round trips and syncs.
const AT_ONCE: usize = 8;

/// For each byte of cache tombstones that a scan finds, it may read this many bytes of other records without pacing.
const CREDIT_FACTOR: usize = 8;

/// The pause after a sweep is this many times the duration of its scans, but at most
/// `LONGEST_REST_GRACES` grace periods.
const REST_FACTOR: u32 = 24;
const LONGEST_REST_GRACES: u32 = 3;

/// The least grace period of a strong key. Its tombstone holds receipts, and must outlast every attempt of their requests.
const STRONG_GRACE: Duration = Duration::from_mins(2);

/// Which tombstones a sweep removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SweepScope {
    /// The tombstones outside the prefixes of caches. The work is paced.
    Ordinary,
    /// The tombstones within the prefixes of caches, which their first owner removes. They must be removed as fast as
    /// they are created, however busy the node is. The scan is therefore paced only while it finds few tombstones.
    Caches,
}

/// What the owners do next with a tombstone.
enum NextStep {
    Agree,
    Remove,
}

/// The prefixes of the caches. They do not overlap.
fn cache_prefixes(view: &View) -> Vec<Bytes> {
    let rules = view.ring.iter().flat_map(|ring| &ring.membership.caches);
    let sized = rules.filter(|rule| rule.size.is_some());
    let mut prefixes: Vec<Bytes> = sized.map(|rule| rule.prefix.clone().into()).collect();
    prefixes.dedup_by(|later, earlier| later.starts_with(earlier));
    prefixes
}

/// The key after which a scan continues, when it has reached `key` and must skip the keys under `prefixes`.
fn skipping(prefixes: &[Bytes], key: Key) -> Key {
    let within = prefixes.iter().find(|it| key.as_bytes().starts_with(it));
    let end = within.and_then(|prefix| Key::new([prefix, &[u8::MAX][..]].concat().into()).ok());
    end.filter(|end| end.as_bytes() > key.as_bytes())
        .unwrap_or(key)
}

impl SweepScope {
    fn includes(self, view: &View, owners: &[NodeId]) -> bool {
        match self {
            Self::Ordinary => owners.contains(&view.me),
            Self::Caches => owners.first() == Some(&view.me) && !cache_prefixes(view).is_empty(),
        }
    }
}

/// The sweeps of one node.
pub(super) struct Sweeps {
    pub(super) scope: SweepScope,
    /// The bytes that this sweep may still scan without pacing.
    credit: Cell<usize>,
    /// How long the last sweep has read from the engine.
    scanning: Cell<Duration>,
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
            scope: SweepScope::Ordinary,
            credit: Cell::new(0),
            scanning: Cell::default(),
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
        (self.credit, self.scanning) = Default::default();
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
            let waiting = full
                .into_iter()
                .map(|(it, _)| (it, self.candidates.forget(it)));
            let mut waiting: Vec<_> = waiting.collect();
            waiting.retain(|(it, _)| self.scope.includes(&view, &ring.placement(*it).owners));
            let (this, at) = (&*self, (&*view, &*ring));
            let passes = stream::iter(waiting).map(
                async |(partition, mut tracked): (Partition, Tracked)| {
                    let swept = this.sweep_one(at, partition, steady, &mut tracked).await;
                    (partition, tracked, swept)
                },
            );
            let at_once = if list.is_some() || self.scope == SweepScope::Caches {
                AT_ONCE
            } else {
                1
            };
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

    /// The minimum pause before the next sweep. A scan also steps over all obsolete data that no compaction has dropped
    /// yet. In a busy cache that is most of the scan's work, and this part is not paced.
    pub(super) fn rest(&self) -> Duration {
        (self.scanning.get() * REST_FACTOR).min(self.grace * LONGEST_REST_GRACES)
    }

    /// How many bytes of a scanned record count towards the pacing.
    fn cost_of(&self, bytes: usize, is_cache_tombstone: bool) -> usize {
        if is_cache_tombstone {
            self.credit.update(|credit| credit + CREDIT_FACTOR * bytes);
            return 0;
        }
        let credit = self.credit.replace(self.credit.get().saturating_sub(bytes));
        bytes.saturating_sub(credit)
    }

    async fn pace(&self, cost: usize) {
        match cost {
            0 => yield_now().await,
            bytes => {
                self.node
                    .background
                    .turn(WorkKind::Reaping, bytes as u64)
                    .await;
            }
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
            now: self.started.elapsed(),
            turn: Duration::ZERO,
            room: LEAST_TRACKED,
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
        if !ring.membership.caches.is_empty() && waiting.is_empty() && why == Blocked::Grace {
            // The partition's tombstones belong to the other sweep scope.
            return (0, swept);
        }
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
    /// The digests of the tombstones whose grace period begins at the end of this pass.
    agreed: Vec<u64>,
    now: Duration,
    /// How long this node leaves a tombstone to the earlier owners.
    turn: Duration,
    /// How many more tombstones this pass may track.
    room: usize,
    reaped: u64,
}

impl TombstonePass<'_> {
    /// Scans the partition, and advances each tombstone whose wait is over.
    async fn run(&mut self, before: &Tracked) -> Result<(), ExchangeError> {
        let (sweeps, view) = (self.sweeps, self.local.view);
        let place = self.local.owners().iter().position(|id| *id == view.me);
        self.turn = sweeps.grace * u32::try_from(place.unwrap_or(0)).unwrap_or(u32::MAX);
        let is_early =
            |wait| matches!(wait, TombstoneWait::Turn(since) if self.now < since + self.turn);
        if !before.is_empty() && before.waits().all(is_early) {
            // An earlier owner is still in charge, so the scan is skipped.
            return Err(ExchangeError::Blocked(Blocked::Grace));
        }
        // Only the first owner subtracts the tombstones that it already tracks. A later owner finds that most of its
        // tracked tombstones are gone, so they take no room.
        if self.turn.is_zero() {
            self.room = sweeps.most_tracked(view).saturating_sub(before.len());
        }
        if sweeps.scope == SweepScope::Ordinary {
            return self.scan(Bytes::new(), &cache_prefixes(view), before).await;
        }
        self.local.is_paced = false;
        for prefix in cache_prefixes(view) {
            self.scan(prefix, &[], before).await?;
        }
        Ok(())
    }

    async fn scan(
        &mut self,
        prefix: Bytes,
        left_out: &[Bytes],
        before: &Tracked,
    ) -> Result<(), ExchangeError> {
        let (node, sweeps) = (self.local.node, self.sweeps);
        let range = KeyRange {
            prefix,
            ..KeyRange::default()
        };
        let is_within = |key: &Key| key.as_bytes().starts_with(&range.prefix);
        let (mut new, mut due, mut after) = (Records::new(), Records::new(), range.start());
        loop {
            let began = Instant::now();
            let page = node
                .records
                .scan_heads(self.local.partition, after.as_ref(), PAGE)?;
            sweeps.scanning.update(|time| time + began.elapsed());
            let mut cost = 0;
            for (key, state) in page.entries.into_iter().filter(|(key, _)| is_within(key)) {
                if left_out.iter().any(|it| key.as_bytes().starts_with(it)) {
                    continue;
                }
                let grace = grace_of(&state, sweeps.grace);
                cost += sweeps.cost_of(state.len(), !self.local.is_paced && grace.is_some());
                if let Some(grace) =
                    grace.and_then(|own| self.shared.grace_of(&key, own, sweeps.grace))
                {
                    match self.advance(record_digest(key.as_bytes(), &state), grace, before) {
                        Some(NextStep::Agree) => new.push((key, state)),
                        Some(NextStep::Remove) => due.push((key, state)),
                        None => {}
                    }
                }
            }
            after = (page.next_after.map(|key| skipping(left_out, key)))
                .filter(|key| is_within(key) && (self.turn.is_zero() || self.room > 0));
            if after.is_some() {
                sweeps.pace(cost).await;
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

    /// Returns the step that a tombstone is ready for. A tombstone that is not ready keeps waiting, if
    /// there is room to track it.
    fn advance(&mut self, digest: u64, grace: Duration, before: &Tracked) -> Option<NextStep> {
        let wait = before.get(digest);
        if !self.turn.is_zero() || wait.is_none() && !grace.is_zero() {
            self.room = self.room.checked_sub(1)?;
        }
        match wait.unwrap_or(TombstoneWait::Turn(self.now)) {
            TombstoneWait::Turn(since) if self.now >= since + self.turn => {
                Some(if grace.is_zero() {
                    NextStep::Remove
                } else {
                    NextStep::Agree
                })
            }
            TombstoneWait::Grace(since) if self.now >= since + grace => Some(NextStep::Remove),
            wait @ (TombstoneWait::Turn(_) | TombstoneWait::Floors | TombstoneWait::Grace(_)) => {
                self.tracked.insert(digest, wait);
                None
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
    let least = if state.ledger.is_some() {
        STRONG_GRACE
    } else {
        Duration::ZERO
    };
    (!state.is_live() && !state.is_empty() && !state.is_open()).then_some(grace.max(least))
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
