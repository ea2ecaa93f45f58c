//! Shows an operator each replica's state of a key, to explain a conflict or an answer. It neither
//! merges nor repairs.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout_at};

use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::view::replica::{ReplicaContext, ReplicaRead};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::State;
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::{OwnerSet, Ring};
use crate::wire::state::decode_state_or_head;

/// The timeout for each replica.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Why a node is asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It owns the partition.
    Owner,
    /// It is about to own it.
    Incoming,
    /// It does not own it, and may keep a hint for an owner.
    Fallback,
}

/// What one node holds.
#[derive(Debug)]
pub struct Holding {
    /// Which node.
    pub node: NodeId,
    /// Why it was asked.
    pub role: Role,
    /// Its state of the key, empty if it has none.
    pub state: Result<State, Fault>,
}

impl ReplicaRouter {
    /// Asks all current and incoming owners and all fallbacks. Fallbacks without a hint are left
    /// out of the result.
    pub async fn holdings(&self, key: &Key, ring: &Ring) -> Vec<Holding> {
        let partition = key.hash().partition();
        let row = ring.placement(partition);
        let incoming = row.incoming.iter().flatten();
        let incoming = incoming.filter(|id| !row.owners.contains(id));
        let fallbacks = ring.fallbacks(partition);
        let stands_for = row.owners.first().and_then(|owner| ring.number_of(owner));
        let owners = (row.owners.iter()).map(|id| (id, Role::Owner, Some(OwnerSet::Current)));
        let incoming = incoming.map(|id| (id, Role::Incoming, Some(OwnerSet::Incoming)));
        let fallbacks = fallbacks
            .iter()
            .map(|id| (id, Role::Fallback, stands_for.map(OwnerSet::Fallback)));
        let all = owners.chain(incoming).chain(fallbacks);
        let asked = all.filter_map(|(id, role, set)| {
            let context = ReplicaContext {
                epoch: ring.epoch,
                set: set?,
                deadline: Instant::now() + TIMEOUT,
                trace: None,
                room: None,
                has_allowance: false,
                claimant: None,
            };
            Some(self.holding(key.clone(), id.clone(), role, context))
        });
        let mut holdings = join_all(asked).await;
        holdings.retain(|holding| {
            let keeps = holding.state.as_ref().is_ok_and(|state| !state.is_empty());
            holding.role != Role::Fallback || keeps
        });
        holdings
    }

    async fn holding(
        &self,
        key: Key,
        node: NodeId,
        role: Role,
        context: ReplicaContext,
    ) -> Holding {
        let sent = self.replica(&node).read.send(ReplicaRead {
            key,
            wanted: Wanted::Whole,
            context,
        });
        let reply = match timeout_at(context.deadline, sent).await {
            Ok(reply) => reply.unwrap_or(Err(Fault::Broken)),
            Err(_elapsed) => Err(Fault::TimedOut),
        };
        let state = reply.and_then(|held| match held {
            None => Ok(State::default()),
            Some(bytes) => decode_state_or_head(&bytes).or(Err(Fault::Broken)),
        });
        Holding { node, role, state }
    }
}
