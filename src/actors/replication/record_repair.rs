//! Replaces damaged records with the merged state of the other owners. Until then, reads and writes
//! of such a record fail on this node.
//!
//! No acknowledged write is lost: it is on W of the N owners, so on one of the N − W + 1 others
//! that must reply.

use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, WrapFuture};
use futures_util::future::join_all;
use slog::{debug, info};
use tokio::time::sleep;

use super::exchange::ExchangeError;
use super::key_puller::KeyPull;
use crate::actors::replication::exchange::send_states;
use crate::actors::ring::node_context::{NodeContext, as_owner};
use crate::actors::store::store_keeper::Recover;
use crate::actors::view::background::WorkKind;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, sync_since};
use crate::dynamo::ring::Ring;
use crate::logging::shown_hash;
use crate::wire::entropy::SyncReply;
use crate::wire::state::decode_state_or_head;

/// The assumed cost of one repair, in bytes.
const REPAIR_COST: u64 = 16 << 10;
/// How long the other owners may take to answer.
const READ_TIME: Duration = Duration::from_secs(2);
/// The pause before a failed repair is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Repairs the damaged records, one at a time.
#[derive(Debug, Clone)]
pub struct RecordRepair(pub NodeContext);

/// Why a repair failed.
#[derive(Debug, thiserror::Error)]
enum RepairError {
    #[error("this node has no ring")]
    NoRing,
    #[error("only {got} of {needed} other owners sent their copy")]
    TooFew { got: usize, needed: usize },
    #[error("the local store refused the write: {0:?}")]
    Refused(Fault),
    #[error("the copy of a huge key has failed: {0}")]
    NotCopied(#[from] ExchangeError),
    #[error("this node is shutting down")]
    GoingDown,
}

/// The outcome of a repair.
enum RepairOutcome {
    Repaired,
    /// This node no longer owns the record.
    NotOwned,
}

impl Actor for RecordRepair {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let repair = self.clone();
        ctx.spawn(async move { repair.repair_all().await }.into_actor(self));
    }
}

impl RecordRepair {
    async fn repair_all(&self) {
        let board = self.0.records.damage();
        loop {
            let key = board.next().await;
            self.0.background.turn(WorkKind::Repair, REPAIR_COST).await;
            let hash = shown_hash(key.hash());
            match self.repair(&key).await {
                Ok(RepairOutcome::Repaired) => {
                    board.done(&key, true);
                    info!(self.0.log, "damaged record repaired"; "event.action" => "mended",
                        "quorate.key.hash" => hash);
                }
                Ok(RepairOutcome::NotOwned) => board.done(&key, false),
                Err(why) => {
                    debug!(self.0.log, "repair of a damaged record postponed";
                        "quorate.key.hash" => hash,
                        "error.message" => %why);
                    board.postpone(key);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    async fn repair(&self, key: &Key) -> Result<RepairOutcome, RepairError> {
        let view = self.0.view.load();
        let ring = view.ring.as_deref().ok_or(RepairError::NoRing)?;
        let placement = ring.placement(key.hash().partition());
        if !placement.involves(&view.me) {
            return Ok(RepairOutcome::NotOwned);
        }
        let others = placement.owners.iter().filter(|id| **id != view.me);
        let others: Vec<&NodeId> = others.collect();
        let needed = placement.whole_from(ring.replicas, ring.least_holders(self.0.quorums.write));
        let needed = needed.min(others.len()).max(1);
        let since = view.strong_since(key);
        let replies = join_all(others.iter().map(|owner| self.ask(ring, owner, key))).await;
        let states: Vec<_> = others
            .iter()
            .zip(replies)
            .filter_map(|(id, it)| Some((*id, it?)))
            .collect();
        let got = states.len();
        if got < needed {
            return Err(RepairError::TooFew { got, needed });
        }
        let highest = states
            .iter()
            .max_by_key(|(_, state)| state.stamp().since(since.unwrap_or(0)));
        if let Some((owner, _)) = highest.filter(|(_, state)| state.is_excerpt()) {
            // As a pull, it makes this node leave the partition's term to others, and a stop of those wait.
            let (node, pulls) = (&self.0, self.0.records.pulls());
            pulls.note_repair(Some(key));
            let copied = KeyPull { node, key }.copy(owner, true, false).await;
            pulls.note_repair(None);
            return Ok(copied.map(|()| RepairOutcome::Repaired)?);
        }
        let whole = states.iter().filter(|(_, state)| !state.is_excerpt());
        let state = whole.fold(State::default(), |a, (_, b)| sync_since(&a, b, since));
        let recover = Recover {
            key: key.clone(),
            state,
            context: as_owner(ring.epoch, READ_TIME),
        };
        let recovered = self.0.store.send(recover).await;
        let recovered = recovered.or(Err(RepairError::GoingDown))?;
        recovered.map_err(RepairError::Refused)?;
        Ok(RepairOutcome::Repaired)
    }

    /// Fetches another owner's state, even if that owner has already handed reads over.
    async fn ask(&self, ring: &Ring, owner: &NodeId, key: &Key) -> Option<State> {
        let wanted = vec![(key.as_bytes().clone(), None)];
        let reply = send_states(&self.0, (ring, owner), wanted, READ_TIME).await;
        let reply = reply.ok().filter(SyncReply::is_intact)?;
        match reply.states.into_iter().next()? {
            None => Some(State::default()),
            Some(bytes) => decode_state_or_head(&bytes).ok(),
        }
    }
}

#[cfg(test)]
mod tests;
