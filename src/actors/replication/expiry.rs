//! Removes values that have expired, once most of their owners agree that the time is over. Readers are
//! not shown them from that moment on, wherever they still are.
//!
//! The first owner in ring order removes a value, and tells the others. Each of those waits a while
//! longer, and does it if the ones before it have not.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, WrapFuture};
use bytes::Bytes;
use slog::{debug, info};
use tokio::time::{Instant, sleep};

use crate::actors::ring::node_context::{NodeContext, as_owner};
use crate::actors::store::store_keeper::RemoveExpired;
use crate::actors::view::background::WorkKind;
use crate::clock::stamp;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Ring;
use crate::dynamo::version::most_say_over;
use crate::wire::entropy::{SyncCall, SyncReply};

/// Between two looks at what has expired.
const PAUSE: Duration = Duration::from_secs(2);
/// A look passes over removed notes until the engine has merged them away. If it finds nothing, the next
/// one waits so many times as long as it took, up to [`LONGEST_PAUSE`].
const IDLE_TIMES: u32 = 200;
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// How much later than the owner before it an owner removes a value, in milliseconds.
const TURN_MS: u64 = 10_000;
/// Records looked at together.
const PAGE: usize = 256;
/// After a page of which nothing is this node's to remove yet: a hundred times what a look takes. Old copies
/// and silent owners may leave a million of those.
const REST: Duration = Duration::from_millis(20);
/// What removing one record is taken to cost.
const COST: u64 = 512;
/// How long one call may take.
const CALL_TIME: Duration = Duration::from_secs(5);

/// The actor; see the module.
#[derive(Debug, Clone)]
pub struct Expiry(NodeContext);

impl Expiry {
    /// One that removes what has expired of these records.
    #[must_use]
    pub fn new(node: NodeContext) -> Self {
        Self(node)
    }

    /// Removes what has expired and is this node's to remove; gives how many records had something.
    pub(crate) async fn sweep(&self) -> Result<usize, Fault> {
        let Self(node) = self;
        let (began, mut after, mut removed) = (stamp().0, None, 0);
        let view = node.view.load();
        let Some(ring) = &view.ring else {
            return Ok(removed);
        };
        loop {
            let now = stamp().0;
            let mut notes = node.records.expiries(after.as_ref(), PAGE)?;
            notes.retain(|(expires, _)| *expires <= now);
            let is_last = notes.len() < PAGE;
            after = notes.last().cloned();
            notes.retain(|(expires, key)| self.is_due(ring, *expires, key, (began, now)));
            if notes.is_empty() && !is_last {
                sleep(REST).await;
            } else if !notes.is_empty() {
                node.background
                    .turn(WorkKind::Reaping, COST * notes.len() as u64)
                    .await;
                let terms = as_owner(ring.epoch, CALL_TIME);
                let done = node.store.send(RemoveExpired { notes, terms }).await;
                let done = done.or(Err(Fault::Broken))??;
                removed += done.len();
                self.tell_others(ring, done).await;
            }
            if is_last {
                return Ok(removed);
            }
        }
    }

    /// Whether it is this node's turn, and most owners agree that it is time.
    fn is_due(&self, ring: &Ring, expires: u64, key: &Key, (began, now): (u64, u64)) -> bool {
        let me = self.0.me();
        let owners = &ring.placement(key.hash().partition()).owners;
        let Some(place) = owners.iter().position(|owner| *owner == me) else {
            return false;
        };
        let leads = owners.iter().map(|owner| {
            if *owner == me {
                return Some(0);
            }
            let health = self.0.health.of(owner);
            health.clock_lead().filter(|_| health.is_reachable())
        });
        let leads: Vec<Option<i64>> = leads.collect();
        let turn = expires.saturating_add(TURN_MS * place as u64);
        // A long sweep means that the owners before this one are busy too, not that they have failed.
        (place == 0 || turn <= began) && most_say_over(expires, now, &leads)
    }

    /// An owner that does not hear of it finds out when it compares its records.
    async fn tell_others(&self, ring: &Ring, changed: Vec<(Key, Bytes)>) {
        let (me, mut told) = (self.0.me(), BTreeMap::<&NodeId, Vec<_>>::new());
        for (key, state) in &changed {
            let writers = ring.placement(key.hash().partition()).writers();
            for owner in writers.filter(|owner| **owner != me) {
                let record = (key.as_bytes().clone(), Some(state.clone()));
                told.entry(owner).or_default().push(record);
            }
        }
        for (owner, records) in told {
            let call = SyncCall::new(ring.epoch, records);
            let to = (ring, owner);
            let heard = self.0.ask(to, "/peer/v1/merkle/sync", &call, CALL_TIME);
            let heard: Result<SyncReply, _> = heard.await;
            if let Err(why) = heard {
                debug!(self.0.log, "an owner was not told what has expired";
                    "quorate.peer" => %owner, "error.message" => %why);
            }
        }
    }
}

impl Actor for Expiry {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let this = self.clone();
        let sweeping = async move {
            loop {
                sleep(PAUSE).await;
                let began = Instant::now();
                match this.sweep().await {
                    Ok(0) => sleep((began.elapsed() * IDLE_TIMES).min(LONGEST_PAUSE)).await,
                    Ok(records) => info!(this.0.log, "expired values removed";
                        "event.action" => "expired", "quorate.keys.count" => records),
                    Err(fault) => debug!(this.0.log, "what has expired stays for now";
                        "quorate.fault" => ?fault),
                }
            }
        };
        ctx.spawn(sweeping.into_actor(self));
    }
}

#[cfg(test)]
mod tests;
