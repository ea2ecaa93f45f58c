//! Ends the intents and verdicts that no request meets.
//!
//! Each owner watches its own records, since it may be the only one with the write of a dead holder. The first owner acts
//! after a few seconds, and each later one waits longer.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, WrapFuture};
use futures_util::{StreamExt, stream};
use slog::{debug, info};
use tokio::time::{Instant, sleep};

use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::strong_coordinator::IntentResolver;
use crate::actors::ring::node_context::NodeContext;
use crate::dynamo::key::Key;
use crate::dynamo::ring::{Ring, Strength};
use crate::dynamo::sites::KeyUse;

/// The pause between two sweeps.
const PAUSE: Duration = Duration::from_secs(1);

/// How long the first owner leaves a transaction to its coordinator, and how much longer each later owner does.
const TURN: Duration = Duration::from_secs(4);

/// How long one call may take.
const CALL_TIME: Duration = Duration::from_secs(4);

/// How many keys are handled at once.
const KEYS_AT_ONCE: usize = 64;

/// Other actors get their turn after this many records.
const PAGE: usize = 256;

/// For each open key, its oldest transaction, and since when this node has seen that.
type WatchedRecords = BTreeMap<Key, (u128, Instant)>;

/// Sweeps this node's open records periodically.
#[derive(Debug, Clone)]
pub struct IntentSweeper {
    pub node: NodeContext,
    pub router: ReplicaRouter,
}

impl Actor for IntentSweeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let this = self.clone();
        let sweeping = async move {
            let mut watched = WatchedRecords::new();
            loop {
                sleep(PAUSE).await;
                if let Some(ring) = this.node.view.load().ring.clone() {
                    watched = this.look(&ring, watched).await;
                    this.end_due(&ring, &watched).await;
                }
            }
        };
        ctx.spawn(sweeping.into_actor(self));
    }
}

impl IntentSweeper {
    /// Returns the keys that are open now.
    async fn look(&self, ring: &Ring, earlier: WatchedRecords) -> WatchedRecords {
        let (records, mut open) = (&self.node.records, WatchedRecords::new());
        let mut keys = records.open_keys().take();
        keys.extend(earlier.keys().cloned());
        for (count, key) in keys.into_iter().enumerate() {
            if count % PAGE == PAGE - 1 {
                tokio::task::yield_now().await;
            }
            if ring.is_strong(key.as_bytes())
                && let Some(id) = records.oldest_transaction(&key)
            {
                let known = earlier.get(&key).filter(|it| it.0 == id);
                open.insert(key, known.copied().unwrap_or((id, Instant::now())));
            }
        }
        open
    }

    async fn end_due(&self, ring: &Ring, open: &WatchedRecords) {
        let me = self.node.me();
        let is_due = |(key, (_, since)): &(&Key, &(u128, Instant))| {
            let mut owners = (1..).zip(ring.placement(key.hash().partition()).writers());
            // The removal of a rule waits for this.
            let is_urgent = ring.strength(key.as_bytes()) == Strength::Ending;
            ring.route(key.as_bytes(), KeyUse::Write) == Ok(None)
                && owners
                    .any(|(place, id)| *id == me && (is_urgent || since.elapsed() >= place * TURN))
        };
        let resolver = IntentResolver {
            router: self.router.clone(),
            time: CALL_TIME,
        };
        // The other keys of a large transaction are left alone once one has shown that it is alive.
        let (alive, keys) = (RefCell::new(BTreeSet::new()), Cell::new(0));
        let due = open
            .iter()
            .filter(is_due)
            .filter(|(_, (id, _))| !alive.borrow().contains(id));
        let end = async |(key, _)| match resolver.end_all(key).await {
            Ok(Some(id)) => drop(alive.borrow_mut().insert(id)),
            Ok(None) => keys.update(|count: usize| count + 1),
            Err(failure) => {
                debug!(self.node.log, "end of an abandoned transaction postponed"; "error.code" => failure.code());
            }
        };
        stream::iter(due)
            .for_each_concurrent(KEYS_AT_ONCE, end)
            .await;
        let keys = keys.get();
        if keys > 0 {
            info!(self.node.log, "keys of unfinished transactions settled"; "quorate.keys.count" => keys);
        }
    }
}
