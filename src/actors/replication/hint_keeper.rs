//! Hinted handoff. Writes that this node holds for another node are sent in small batches once that
//! node is reachable. A hint is dropped when it is acknowledged.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::prelude::{Actor, ActorFutureExt, AsyncContext, Context, WrapFuture};
use bytes::Bytes;
use futures_util::future::join_all;
use slog::{debug, info, warn};
use tokio::time::Instant;

use crate::actors::requests::action_log::nanos;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::ring::node_context::{NodeContext, as_owner};
use crate::actors::store::store_keeper::{DropHints, Settle};
use crate::actors::view::background::WorkKind;
use crate::actors::view::replica::ReplicaWrite;
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Ring;
use crate::storage::hint_bytes;

/// The interval between checks for hints.
const INTERVAL: Duration = Duration::from_millis(250);
/// Hints handed over together, at most.
const PAGE_HINTS: usize = 256;
/// The size limit of a page. A single hint may exceed it.
const PAGE_BYTES: usize = 1 << 20;
/// How long a target may take to acknowledge.
const DELIVERY_TIME: Duration = Duration::from_secs(4);

/// Starts one delivery at a time for each target.
#[derive(Debug)]
pub struct HintKeeper {
    delivery: Delivery,
    /// Targets whose hints are being handed over.
    busy: BTreeSet<NodeId>,
    /// The epoch of the last complete pass for each target. While a target is unreachable, its
    /// hints need another pass only after the ring changes.
    settled: BTreeMap<NodeId, u64>,
}

/// Delivers hints to their owners.
#[derive(Debug, Clone)]
struct Delivery {
    node: NodeContext,
    router: ReplicaRouter,
}

/// A key and an encoded state.
type Hint = (Key, Bytes);

impl HintKeeper {
    /// The hint keeper of this node.
    pub fn new(node: NodeContext, router: ReplicaRouter) -> Self {
        Self {
            delivery: Delivery { node, router },
            busy: BTreeSet::new(),
            settled: BTreeMap::new(),
        }
    }

    fn find_hints(&mut self, ctx: &mut Context<Self>) {
        let view = self.delivery.router.view();
        if view.ring.is_none() || !view.trusts_its_hints() {
            return;
        }
        let targets = self.delivery.node.records.hint_targets();
        self.settled.retain(|target, _| targets.contains(target));
        for target in targets.iter() {
            let is_settled = self.settled.get(target) == Some(&view.epoch());
            let is_away = !self.delivery.is_reachable_member(&view, target);
            if self.busy.contains(target) || (is_away && is_settled) {
                continue;
            }
            self.busy.insert(target.clone());
            let (delivery, target) = (self.delivery.clone(), target.clone());
            let pass = async move { (delivery.hand_over(&target).await, target) };
            ctx.spawn(pass.into_actor(self).map(|(pass, target), act, _| {
                act.busy.remove(&target);
                match pass {
                    Some(epoch) => drop(act.settled.insert(target, epoch)),
                    None => drop(act.settled.remove(&target)),
                }
            }));
        }
    }
}

impl Delivery {
    /// Whether the target is a member and is reachable.
    fn is_reachable_member(&self, view: &View, target: &NodeId) -> bool {
        let ring = view.ring.as_ref();
        let is_member = ring.is_some_and(|ring| ring.member(target).is_some());
        is_member && self.router.reaches(target)
    }

    /// One pass over the hints for a node. Returns the ring's epoch, or `None` if it ended early.
    async fn hand_over(&self, target: &NodeId) -> Option<u64> {
        let (mut after, mut handed_over, began) = (None, 0_usize, Instant::now());
        let epoch = self.router.view().epoch();
        // A commit that began under an earlier ring may still add a hint, which this pass must see.
        self.node.store.send(Settle).await.ok()?;
        let pass = loop {
            let Ok(page) = self.node.records.hints(target, after.as_ref(), PAGE_HINTS) else {
                break None;
            };
            let (hints, rest_begins) = first_bytes(page.entries, page.next_after);
            let bytes = hints
                .iter()
                .map(|(key, state)| hint_bytes(key, state))
                .sum();
            self.node.background.turn(WorkKind::Hints, bytes).await;
            let (taken, failed) = self.deliver(target, hints).await;
            handed_over += taken.len();
            if !self.forget(target, taken).await || failed {
                break None;
            }
            after = rest_begins;
            if after.is_none() {
                break Some(epoch);
            }
        };
        if handed_over > 0 {
            info!(self.node.log, "hints delivered"; "event.action" => "hints-handed-over",
                "quorate.peer" => %target, "quorate.hints.count" => handed_over,
                "event.duration" => nanos(began.elapsed()));
        }
        pass
    }

    /// Sends hints to their current owners. Returns the acknowledged ones, and whether any failed.
    async fn deliver(&self, target: &NodeId, hints: Vec<Hint>) -> (Vec<Hint>, bool) {
        let view = self.router.view();
        let sent = hints.into_iter().map(async |hint: Hint| {
            let outcome = self.deliver_one(&view, target, &hint).await;
            (hint, outcome)
        });
        let (mut taken, mut failed) = (Vec::new(), false);
        for (hint, outcome) in join_all(sent).await {
            match outcome {
                Ok(true) => taken.push(hint),
                Ok(false) => {}
                Err(fault) => {
                    debug!(self.node.log, "hint delivery failed"; "quorate.owner" => %target,
                        "quorate.fault" => ?fault);
                    failed = true;
                }
            }
        }
        (taken, failed)
    }

    /// Delivers a hint to all its receivers. Returns `false` if it must wait for its target.
    async fn deliver_one(&self, view: &View, target: &NodeId, hint: &Hint) -> Result<bool, Fault> {
        let (key, state) = hint;
        if state.is_empty() {
            warn!(self.node.log, "unreadable hint dropped"; "quorate.owner" => %target);
            return Ok(true);
        }
        let ring = view.ring.as_ref().ok_or(Fault::RingBehind)?;
        let partition = key.hash().partition();
        if *target == view.me && view.has_old_copy(partition) {
            return Ok(false);
        }
        let placement = ring.placement(partition);
        let waits = placement.involves(target) && !self.is_reachable_member(view, target);
        let receivers: Vec<&NodeId> = if waits && !stays(ring, &view.me) {
            // A node that leaves cannot wait for the target, so all other owners get the hint.
            let others: Vec<&NodeId> = placement.writers().filter(|id| *id != target).collect();
            if others.is_empty() {
                return Ok(false);
            }
            others
        } else if placement.involves(target) {
            if waits {
                return Ok(false);
            }
            // The new owners may have pulled from the target already, so they get the hint as well.
            // A write that this node held back for itself was sent to them by its coordinator.
            let incoming = placement.incoming.iter().flatten();
            let others = incoming.filter(|id| *id != target && *target != view.me);
            std::iter::once(target).chain(others).collect()
        } else {
            placement.writers().collect()
        };
        let context = as_owner(ring.epoch, DELIVERY_TIME);
        let sent = receivers.into_iter().map(async |receiver: &NodeId| {
            let (key, state) = (key.clone(), state.clone());
            let write = ReplicaWrite {
                key,
                state,
                context,
            };
            let sent = self.router.replica(receiver).write.send(write).await;
            sent.unwrap_or(Err(Fault::Broken))
        });
        let sent: Result<(), Fault> = join_all(sent).await.into_iter().collect();
        sent.map(|()| true)
    }

    /// Removes delivered hints from the store. Returns whether that succeeded.
    async fn forget(&self, target: &NodeId, acknowledged: Vec<Hint>) -> bool {
        if acknowledged.is_empty() {
            return true;
        }
        self.node.records.backup_holds().released().await;
        let target = target.clone();
        let dropped = self.node.store.send(DropHints {
            target,
            acknowledged,
        });
        matches!(dropped.await, Ok(Ok(())))
    }
}

/// Whether the node is a member that is not leaving.
fn stays(ring: &Ring, id: &NodeId) -> bool {
    ring.member(id).is_some() && !ring.is_leaving(id)
}

/// Cuts a page to [`PAGE_BYTES`]. Also returns the key after which the next page begins.
pub(crate) fn first_bytes(
    mut hints: Vec<Hint>,
    next_after: Option<Key>,
) -> (Vec<Hint>, Option<Key>) {
    let mut bytes = 0;
    let mut fits = |(_, state): &Hint| {
        let first = bytes == 0;
        bytes += state.len();
        first || bytes <= PAGE_BYTES
    };
    let count = hints.iter().take_while(|hint| fits(hint)).count();
    if count == hints.len() {
        return (hints, next_after);
    }
    hints.truncate(count);
    let last = hints.last().map(|(key, _)| key.clone());
    (hints, last)
}

impl Actor for HintKeeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.run_interval(INTERVAL, Self::find_hints);
    }
}
