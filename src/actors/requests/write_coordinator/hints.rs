//! Stores a hint for each owner that missed a write, on the first node that takes it. It does not count
//! for the quorum; it brings a returning owner up to date within seconds.

use std::time::Duration;

use bytes::Bytes;
use slog::{debug, warn};
use tokio::time::{Instant, timeout_at};

use super::WriteCoordinator;
use super::target::ReplicaTarget;
use crate::actors::requests::replica_router::{ReplicaRouter, RequestLog};
use crate::actors::view::replica::ReplicaWrite;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;

/// How long one node may take to store a hint.
const HINT_TIME: Duration = Duration::from_secs(4);

/// A write that at least one owner has missed.
#[derive(Clone)]
struct MissedWrite {
    router: ReplicaRouter,
    key: Key,
    state: Bytes,
    log: RequestLog,
}

impl WriteCoordinator {
    /// Stores the hints. A write that was not minted leaves none.
    pub(super) fn store_hints(&mut self) {
        let owners = self.quorum.missing();
        let Some(done) = self.minted.as_ref().filter(|_| !owners.is_empty()) else {
            return;
        };
        let missed = MissedWrite {
            router: self.router.clone(),
            key: self.write.key.clone(),
            state: done.state.clone(),
            log: self.log.clone(),
        };
        let me = &self.view.me;
        let keepers = self.quorum.keepers();
        let (fallbacks, owners_too): (Vec<&NodeId>, Vec<&NodeId>) =
            keepers.partition(|id| self.is_fallback(id));
        let order = fallbacks.into_iter().chain([me]);
        let order = order.chain(owners_too.into_iter().filter(|id| *id != me));
        for owner in owners {
            let keepers = order.clone().filter(|id| **id != owner).cloned().collect();
            actix::spawn(missed.clone().store_hint(owner, keepers));
        }
    }

    fn is_fallback(&self, id: &NodeId) -> bool {
        let ring = self.view.ring.as_ref();
        let placement = ring.map(|ring| ring.placement(self.write.key.hash().partition()));
        placement.is_some_and(|placement| !placement.involves(id))
    }
}

impl MissedWrite {
    async fn store_hint(self, owner: NodeId, keepers: Vec<NodeId>) {
        for keeper in keepers {
            match self.ask(&keeper, &owner).await {
                Ok(()) => {
                    debug!(self.log.open(), "a hint is kept for an owner that missed a write";
                        "event.action" => "hint", "quorate.peer" => %keeper,
                        "quorate.owner" => %owner);
                    return;
                }
                Err(fault) => debug!(self.log.open(), "a hint was not taken";
                    "quorate.peer" => %keeper, "quorate.owner" => %owner,
                    "quorate.fault" => ?fault),
            }
        }
        warn!(self.log.open(), "no hint stored for an owner that missed a write";
            "quorate.owner" => %owner);
    }

    async fn ask(&self, keeper: &NodeId, owner: &NodeId) -> Result<(), Fault> {
        let view = self.router.view();
        let number = view.ring.as_ref().and_then(|ring| ring.number_of(owner));
        let place = ReplicaTarget::fallback(
            keeper.clone(),
            owner.clone(),
            number.ok_or(Fault::NotOwner)?,
        );
        let hint = ReplicaWrite {
            key: self.key.clone(),
            state: self.state.clone(),
            context: place.context(view.epoch(), Instant::now() + HINT_TIME, self.log.trace()),
        };
        let deadline = hint.context.deadline;
        let taken = self.router.replica(keeper).write.send(hint);
        match timeout_at(deadline, taken).await {
            Ok(taken) => taken.unwrap_or(Err(Fault::Broken)),
            Err(_elapsed) => Err(Fault::TimedOut),
        }
    }
}
