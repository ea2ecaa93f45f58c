//! Removes expired values, once most of their owners agree on the time. Reads hide an expired value
//! even before it is removed.
//!
//! A partition is scanned once its first value has expired. The first reachable owner in ring order
//! removes the values, and sends the result to the others. Each later owner waits longer, and
//! removes what is left. Each reads the keys from the other owners first, since it may have missed a
//! renewal. A shared value is removed only by the first listed site, once all sites have confirmed it.

mod shared;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, WrapFuture};
use bytes::Bytes;
use futures_util::future::join_all;
use slog::{debug, info};
use tokio::time::sleep;

use crate::actors::replication::exchange::{exchange_states, send_states};
use crate::actors::ring::node_context::{NodeContext, as_owner};
use crate::actors::sites::link::SiteLink;
use crate::actors::store::merging::MergeError;
use crate::actors::store::store_keeper::RemoveExpired;
use crate::actors::view::background::WorkKind;
use crate::clock::stamp;
use crate::decision::OpenRecord;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::majority_expired;
use crate::dynamo::ring::Ring;
use crate::wire::state::decode_state;

/// The pause between two sweeps.
const PAUSE: Duration = Duration::from_secs(2);
/// The delay of each owner after the previous one, in milliseconds.
const TURN_MS: u64 = 300_000;
/// The delay of the first owner, in milliseconds. By then a renewal that was decided just before the
/// end has reached its quorum, or has failed.
const SETTLE_MS: u64 = 5_000;
/// Records read together.
const PAGE: usize = 256;
/// Expired records are collected over pages up to this number, since each removal syncs on every owner.
const BATCH: usize = 64;
/// The pause for each scanned record that has not expired: over a hundred times the cost of reading it.
const REST: Duration = Duration::from_micros(300);
/// The assumed cost of removing one record, in bytes.
const COST: u64 = 512;
/// How long one call may take.
const CALL_TIME: Duration = Duration::from_secs(5);

/// Sweeps the partitions periodically.
#[derive(Debug, Clone)]
pub struct Expiry(pub NodeContext);

impl Expiry {
    #[cfg(test)]
    pub(crate) async fn sweep(&self) -> usize {
        self.sweep_with(&SiteLink::new(self.0.clone())).await
    }

    /// Removes the expired values that this node is responsible for. Returns the number of changed
    /// records.
    async fn sweep_with(&self, link: &SiteLink) -> usize {
        let (next, mut removed) = (self.0.records.next_expiry(), 0);
        for partition in Partition::all() {
            let Some(ring) = self.0.view.load().ring.clone() else {
                break;
            };
            let Some(first) = next.take(partition) else {
                continue;
            };
            if !self.is_due(&ring, partition, first) {
                next.note(partition, [first]);
            } else if let Err(fault) = self.sweep_one((&ring, partition), link, &mut removed).await
            {
                next.note(partition, [first]);
                debug!(self.0.log, "removal of expired values postponed";
                    "quorate.partition" => partition.number(), "quorate.fault" => ?fault);
            }
        }
        removed
    }

    /// Scans a partition, and records when its remaining values expire.
    async fn sweep_one(
        &self,
        (ring, partition): (&Ring, Partition),
        link: &SiteLink,
        removed: &mut usize,
    ) -> Result<(), Fault> {
        let (node, next, mut after) = (&self.0, self.0.records.next_expiry(), None);
        let mut due = Vec::new();
        loop {
            let page = node.records.scan_heads(partition, after.as_ref(), PAGE)?;
            let mut rest = Duration::ZERO;
            for (key, state) in page.entries {
                let state = OpenRecord::decode(&state).unwrap_or_default();
                let over = state
                    .expiry_times()
                    .filter(|end| self.is_due(ring, partition, *end))
                    .max();
                next.note(
                    partition,
                    state.expiry_times().filter(|end| Some(*end) > over),
                );
                match over.filter(|_| self.may_remove(partition, &key)) {
                    Some(end) => due.push((end, key)),
                    None => rest += REST,
                }
            }
            after = page.next_after;
            if due.len() >= BATCH || after.is_none() {
                *removed += self
                    .remove((ring, partition), link, std::mem::take(&mut due))
                    .await?;
            }
            sleep(rest).await;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns the number of changed records.
    async fn remove(
        &self,
        (ring, partition): (&Ring, Partition),
        link: &SiteLink,
        mut due: Vec<(u64, Key)>,
    ) -> Result<usize, Fault> {
        if due.is_empty() {
            return Ok(0);
        }
        let cost = COST * due.len() as u64;
        self.0.background.turn(WorkKind::Reaping, cost).await;
        due.retain(|(_, key)| !ring.is_strong(key.as_bytes()));
        if due.is_empty() {
            return Ok(0);
        }
        let unknown = self.learn_renewals(ring, partition, &due).await?;
        let left = due.extract_if(.., |(_, key)| unknown.contains(key));
        (self.0.records.next_expiry()).note(partition, left.map(|(end, _)| end));
        let confirmed = self.ask_sites(link, partition, &mut due).await;
        let (asked, first) = (due.len(), due.iter().map(|(end, _)| *end).min());
        let context = as_owner(ring.epoch, CALL_TIME);
        let done = self
            .0
            .store
            .send(RemoveExpired {
                due,
                confirmed,
                context,
            })
            .await;
        let done = done.or(Err(Fault::Broken))??;
        // The store may have refused some.
        self.0
            .records
            .next_expiry()
            .note(partition, first.filter(|_| done.len() < asked));
        let is_gone = |state| OpenRecord::decode(state).is_ok_and(|it| !it.is_live());
        let gone = done.iter().filter(|(_, state)| is_gone(state)).count();
        (self.0.boards.caches().expired).fetch_add(gone as u64, Relaxed);
        self.send_to_owners(ring, &done).await;
        Ok(done.len())
    }

    /// Reads the keys from every reachable owner, which must be most of them, and stores the states
    /// that hold lifetimes. Returns the keys whose states find no space on the disk.
    async fn learn_renewals(
        &self,
        ring: &Ring,
        partition: Partition,
        due: &[(u64, Key)],
    ) -> Result<Vec<Key>, Fault> {
        let (node, owners) = (&self.0, &ring.placement(partition).owners);
        let keys = || due.iter().map(|(_, key)| key);
        let is_asked =
            |id: &&NodeId| **id != node.me() && node.boards.health().of(id).is_reachable();
        let replies = join_all(owners.iter().filter(is_asked).map(|owner| {
            let records = keys().map(|key| (key.as_bytes().clone(), None)).collect();
            exchange_states(node, (ring, owner), records, CALL_TIME)
        }));
        let replies: Vec<_> = replies.await.into_iter().flatten().collect();
        if 2 * (replies.len() + 1) <= owners.len() {
            return Err(Fault::Unreachable);
        }
        let states = replies.into_iter().flat_map(|states| keys().zip(states));
        let has_lifetime = |state: &Bytes| {
            decode_state(state).is_ok_and(|state| !state.entries.lifetimes.is_empty())
        };
        let renewed = states.filter(|(_, state)| state.as_ref().is_some_and(has_lifetime));
        let renewed: Vec<_> = renewed.map(|(key, state)| (key.clone(), state)).collect();
        match node.merge(ring.epoch, renewed.clone(), CALL_TIME).await {
            Err(MergeError::Refused(Fault::StorageFull)) => {}
            merged => return merged.map(|_| Vec::new()).or(Err(Fault::Broken)),
        }
        let mut unknown = Vec::new();
        for (key, state) in renewed {
            let merged = node.merge(ring.epoch, vec![(key.clone(), state)], CALL_TIME);
            unknown.extend(merged.await.is_err().then_some(key));
        }
        Ok(unknown)
    }

    /// Whether the value has expired, and it is this node's turn.
    fn is_due(&self, ring: &Ring, partition: Partition, expires: u64) -> bool {
        self.has_expired(ring, partition, (expires, TURN_MS))
    }

    /// Whether the value has expired by the cluster's time, with this delay for each earlier owner. A
    /// removal is final, so the clocks of most owners must confirm it.
    fn has_expired(
        &self,
        ring: &Ring,
        partition: Partition,
        (expires, turn_ms): (u64, u64),
    ) -> bool {
        let Some(now) = self.0.boards.time().now().filter(|now| *now >= expires) else {
            return false;
        };
        let (me, owners) = (self.0.me(), &ring.placement(partition).owners);
        let Some(place) = owners.iter().position(|owner| *owner == me) else {
            return false;
        };
        let leads = owners.iter().map(|owner| {
            if *owner == me {
                return Some(0);
            }
            let health = self.0.boards.health().of(owner);
            health.clock_lead().filter(|_| health.is_reachable())
        });
        let leads: Vec<Option<i64>> = leads.collect();
        // An owner whose disk is full may lack the value, so the next owner does not wait for that owner to remove it.
        let removes = |(owner, lead): &(&NodeId, &Option<i64>)| {
            lead.is_some() && !self.0.boards.health().of(owner).is_full()
        };
        let before = owners
            .iter()
            .zip(&leads)
            .take(place)
            .filter(removes)
            .count() as u64;
        now - expires >= SETTLE_MS + turn_ms * before
            && majority_expired(expires, stamp().0, &leads)
    }

    /// An owner that misses the change gets it through anti-entropy.
    async fn send_to_owners(&self, ring: &Ring, changed: &[(Key, Bytes)]) {
        let (me, mut by_owner) = (self.0.me(), BTreeMap::<&NodeId, Vec<_>>::new());
        for (key, state) in changed {
            let writers = ring.placement(key.hash().partition()).writers();
            for owner in writers.filter(|owner| **owner != me) {
                let record = (key.as_bytes().clone(), Some(state.clone()));
                by_owner.entry(owner).or_default().push(record);
            }
        }
        for (owner, records) in by_owner {
            if let Err(why) = send_states(&self.0, (ring, owner), records, CALL_TIME).await {
                debug!(self.0.log, "notifying an owner of expired values failed";
                    "quorate.peer" => %owner, "error.message" => %why);
            }
        }
    }
}

impl Actor for Expiry {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let (this, link) = (self.clone(), SiteLink::new(self.0.clone()));
        let sweeping = async move {
            loop {
                sleep(PAUSE).await;
                let records = this.sweep_with(&link).await;
                if records > 0 {
                    info!(this.0.log, "expired values removed";
                        "event.action" => "expired", "quorate.keys.count" => records);
                }
            }
        };
        ctx.spawn(sweeping.into_actor(self));
    }
}

#[cfg(test)]
mod tests;
