//! Keeps partitions that this node no longer owns for a quarantine, and then removes them page by
//! page. Removal waits until all owners answer and are intact. Meanwhile a copy is read only for
//! writes that the owners may lack ([`owed`]).

mod owed;
#[cfg(test)]
mod tests;

use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, Handler, Message, ResponseFuture};
use actix::{ActorFutureExt, WrapFuture};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use slog::{info, warn};
use tokio::time::{Instant, sleep};

use self::owed::send_unsent;
use crate::actors::replication::transfer_receiver::digest_of;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::local_reader::RecordPage;
use crate::actors::store::store_keeper::{Clear, GetCounts, SaveMeta};
use crate::actors::view::background::WorkKind;
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quarantine::{Kept, Observation, Quarantine};
use crate::dynamo::replica_state::ReplicaEvent;
use crate::dynamo::ring::Ring;
use crate::storage::{Counts, Engine, EngineError};
use crate::wire::reaping::{SteadyCall, SteadyReply};

const META_QUARANTINE: &str = "quarantine";
/// Rounds per quarantine, within the limits of the pause.
const ROUNDS: u32 = 24;
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(10);
/// The timeout for asking a member about its epoch.
const ASK_TIME: Duration = Duration::from_secs(2);

/// Runs the quarantine rounds, and sends unsent copies to their owners.
#[derive(Debug)]
pub struct RetiredPartitions {
    node: NodeContext,
    /// How long copies are kept.
    time: Duration,
    past: QuarantineHistory,
    status: QuarantineStatus,
}

/// The retired partitions and their ages, as saved before this start.
#[derive(Debug, Clone, Default)]
pub struct QuarantineHistory(Vec<(Partition, Kept)>);

/// Asks for the [`QuarantineStatus`].
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "QuarantineStatus")]
pub struct GetQuarantineStatus;

/// The old copies of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct QuarantineStatus {
    /// How long a copy is kept once every member has acknowledged that others own it, in seconds.
    pub seconds: u64,
    /// Partitions of which there are old copies.
    pub partitions: usize,
    /// Live keys in those partitions that are counted yet.
    pub keys: u64,
    /// Seconds until the last copy may be removed.
    pub seconds_left: u64,
    /// The reason that blocks the removal.
    pub waiting_for: Option<String>,
    /// Records removed since the start.
    pub removed: u64,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredQuarantine {
    partition: u16,
    epoch: u64,
    acknowledged: bool,
    waited_ms: u64,
}

impl QuarantineHistory {
    /// Loads the stored state.
    pub fn restore(engine: &dyn Engine) -> Result<Self, EngineError> {
        let notes: Vec<StoredQuarantine> = engine.note(META_QUARANTINE)?.unwrap_or_default();
        let kept = notes.into_iter().filter_map(|note| {
            let kept = Kept {
                epoch: note.epoch,
                acknowledged: note.acknowledged,
                waited: Duration::from_millis(note.waited_ms),
            };
            Some((Partition::new(note.partition)?, kept))
        });
        Ok(Self(kept.collect()))
    }
}

impl RetiredPartitions {
    /// Keeps retired partitions for `time`.
    pub fn new(node: NodeContext, time: Duration, past: QuarantineHistory) -> Self {
        let status = QuarantineStatus {
            seconds: time.as_secs(),
            ..QuarantineStatus::default()
        };
        Self {
            node,
            time,
            past,
            status,
        }
    }

    /// Runs one round, and schedules the next.
    fn check(&mut self, mut rounds: QuarantineRounds, ctx: &mut Context<Self>) {
        let round = async move { (rounds.run().await, rounds) };
        ctx.spawn(round.into_actor(self).map(|(status, rounds), act, ctx| {
            act.status = status;
            let pause = (act.time / ROUNDS).clamp(SHORTEST_PAUSE, LONGEST_PAUSE);
            ctx.run_later(pause, |act, ctx| act.check(rounds, ctx));
        }));
    }
}

impl Actor for RetiredPartitions {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let past = std::mem::take(&mut self.past);
        let rounds = QuarantineRounds::new(self.node.clone(), self.time, past);
        self.check(rounds, ctx);
        let node = self.node.clone();
        let giving = async move {
            loop {
                send_unsent(&node).await;
                sleep(SHORTEST_PAUSE).await;
            }
        };
        ctx.spawn(giving.into_actor(self));
    }
}

impl Handler<GetQuarantineStatus> for RetiredPartitions {
    type Result = ResponseFuture<QuarantineStatus>;

    fn handle(&mut self, _: GetQuarantineStatus, _: &mut Self::Context) -> Self::Result {
        let (node, found) = (self.node.clone(), self.status.clone());
        Box::pin(async move { counted(&node, found).await })
    }
}

/// The state of the quarantine between rounds.
struct QuarantineRounds {
    node: NodeContext,
    time: Duration,
    quarantine: Quarantine,
    /// The state as last saved.
    saved: Quarantine,
    last_round: Instant,
    removed: u64,
}

impl QuarantineRounds {
    fn new(node: NodeContext, time: Duration, past: QuarantineHistory) -> Self {
        let quarantine = Quarantine::new(time, past.0);
        Self {
            saved: quarantine.clone(),
            quarantine,
            node,
            time,
            last_round: Instant::now(),
            removed: 0,
        }
    }

    /// One round. It removes the copies whose quarantine has ended.
    async fn run(&mut self) -> QuarantineStatus {
        let view = self.node.view.load();
        let elapsed = self.last_round.elapsed();
        self.last_round = Instant::now();
        let mut waiting_for = None;
        let is_member = view.ring.as_ref().filter(|r| r.member(&view.me).is_some());
        if let Some(ring) = is_member.filter(|_| !view.stranger && !view.doubtful) {
            waiting_for = self.observe(&view, ring, elapsed).await;
        }
        let found = QuarantineStatus {
            seconds: self.time.as_secs(),
            partitions: self.node.view.load().retired().count(),
            keys: 0,
            seconds_left: self.quarantine.left().as_secs(),
            waiting_for,
            removed: self.removed,
        };
        counted(&self.node, found).await
    }

    /// Returns the reason, other than time, that blocks the quarantine.
    async fn observe(&mut self, view: &View, ring: &Ring, elapsed: Duration) -> Option<String> {
        let full = full(&self.node, view).await;
        let seen = |acknowledged, elapsed| Observation {
            elapsed,
            epoch: ring.epoch,
            acknowledged,
        };
        self.quarantine
            .observe(seen(false, elapsed), full.iter().copied());
        let mut waiting_for = None;
        if self.quarantine.waits_for_members() {
            let behind = behind(&self.node, view, ring).await;
            let acknowledged = seen(behind.is_empty(), Duration::ZERO);
            self.quarantine.observe(acknowledged, full.iter().copied());
            if !behind.is_empty() {
                let names: Vec<&str> = behind.iter().map(NodeId::as_str).collect();
                let (names, epoch) = (names.join(", "), ring.epoch);
                waiting_for = Some(format!("{names} to acknowledge epoch {epoch}"));
            }
        }
        self.save().await;
        let before = self.removed;
        for partition in self.quarantine.due() {
            waiting_for = waiting_for.or(self.clear(ring, partition).await.err());
        }
        if self.removed > before {
            info!(self.node.log, "old partition copies removed";
                "event.action" => "old-copies-removed",
                "quorate.keys.count" => self.removed - before);
        }
        waiting_for
    }

    /// Removes a copy whose quarantine is over, or returns the reason that blocks it.
    async fn clear(&mut self, ring: &Ring, partition: Partition) -> Result<(), String> {
        check_owners(&self.node, ring, partition).await?;
        let node = &self.node;
        let mut bytes = 0;
        loop {
            node.background.turn(WorkKind::Reaping, bytes).await;
            let removed = node.store.send(Clear(partition)).await;
            let Ok(Ok(removed)) = removed else {
                return Err("the local store".into());
            };
            self.removed += removed.records;
            if removed.is_empty {
                break;
            }
            bytes = removed.bytes;
        }
        forget(&self.node, ring.epoch, partition).await;
        Ok(())
    }

    /// Saves the age of each copy, so that a restart does not reset it.
    async fn save(&mut self) {
        if self.saved == self.quarantine {
            return;
        }
        let note = |(partition, kept): (Partition, Kept)| StoredQuarantine {
            partition: partition.number(),
            epoch: kept.epoch,
            acknowledged: kept.acknowledged,
            waited_ms: u64::try_from(kept.waited.as_millis()).unwrap_or(u64::MAX),
        };
        let notes: Vec<StoredQuarantine> = self.quarantine.kept().map(note).collect();
        let Ok(value) = rmp_serde::to_vec_named(&notes) else {
            return;
        };
        let save = SaveMeta(vec![(META_QUARANTINE, value.into())]);
        match self.node.store.send(save).await {
            Ok(Ok(())) => self.saved = self.quarantine.clone(),
            other => warn!(self.node.log, "saving the quarantine state failed";
                "error.message" => ?other),
        }
    }
}

/// The status of the last round, with the present counts.
async fn counted(node: &NodeContext, found: QuarantineStatus) -> QuarantineStatus {
    let view = node.view.load();
    let now: Vec<Partition> = view.retired().map(|(partition, _)| partition).collect();
    let counts = node.store.send(GetCounts).await;
    let counts = counts.unwrap_or_default();
    let values = |p: Partition| Some((*counts.get(p.index())?)?.live);
    let has_more = now.len() > found.partitions;
    QuarantineStatus {
        partitions: now.len(),
        keys: now.iter().copied().filter_map(values).sum(),
        seconds_left: if has_more {
            found.seconds
        } else {
            found.seconds_left
        },
        ..found
    }
}

/// The retired partitions that still have records. The empty ones are reported as removed.
async fn full(node: &NodeContext, view: &View) -> Vec<Partition> {
    let counts = node.store.send(GetCounts).await;
    let counts = counts.unwrap_or_default();
    let mut full = Vec::new();
    for (partition, _) in view.retired() {
        let counted = counts.get(partition.index()).copied().flatten();
        // Damaged records are not counted, but must be removed too.
        let is_empty = || {
            let page = node.records.scan_heads(partition, None, 1);
            page.is_ok_and(|page| page == RecordPage::default())
        };
        if counted == Some(Counts::default()) && is_empty() {
            forget(node, view.epoch(), partition).await;
        } else {
            full.push(partition);
        }
    }
    full
}

async fn forget(node: &NodeContext, epoch: u64, partition: Partition) {
    // If the ring keeper cannot store it, the next round finds the partition again.
    drop(node.note(epoch, partition, ReplicaEvent::Settled).await);
}

/// The members that are not known to be at this epoch.
async fn behind(node: &NodeContext, view: &View, ring: &Ring) -> Vec<NodeId> {
    let call = SteadyCall {
        epoch: ring.epoch,
        partitions: Vec::new(),
    };
    let others = ring.members.iter().filter(|member| member.id != view.me);
    let asked = others.map(|member| async {
        let to = (ring, &member.id);
        let said: Result<SteadyReply, _> = node.ask(to, "/peer/v1/steady", &call, ASK_TIME).await;
        said.is_err().then(|| member.id.clone())
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Checks that all owners answer and are intact. Otherwise the old copy may still be needed.
async fn check_owners(node: &NodeContext, ring: &Ring, partition: Partition) -> Result<(), String> {
    let row = ring.placement(partition);
    if row.incoming.is_some() {
        return Err(format!("partition {} to arrive", partition.number()));
    }
    let is_unsent = |retired| retired == (partition, true);
    if node.view.load().retired().any(is_unsent) {
        let number = partition.number();
        return Err(format!("the owners of partition {number} to receive it"));
    }
    for owner in &row.owners {
        let held = digest_of(node, ring, partition, owner).await;
        match held {
            Ok(held) if !held.recovering && !held.unsure => {}
            Ok(_) => return Err(format!("{owner} to recover")),
            Err(_) => return Err(format!("{owner} to answer")),
        }
    }
    Ok(())
}
