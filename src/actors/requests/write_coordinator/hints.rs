//! Stores a hint for an owner that missed a write, on the first node that takes it.

use std::time::Duration;

use slog::{debug, warn};
use tokio::time::{Instant, timeout_at};

use crate::actors::requests::replica_router::{ReplicaRouter, RequestLog};
use crate::actors::view::replica::{ReplicaContext, ReplicaWrite};
use crate::dynamo::coordinator::MissedOwner;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::OwnerSet;

/// How long one node may take to store a hint.
const HINT_TIME: Duration = Duration::from_secs(4);

/// A write that an owner has missed.
pub(super) struct MissedWrite {
    pub(super) router: ReplicaRouter,
    pub(super) key: Key,
    pub(super) missed: MissedOwner,
    pub(super) log: RequestLog,
}

impl MissedWrite {
    pub(super) async fn store_hint(self) {
        let owner = &self.missed.owner;
        for keeper in &self.missed.keepers {
            match self.ask(keeper).await {
                Ok(()) => {
                    debug!(self.log.open(), "hint stored for an owner that missed a write";
                        "event.action" => "hint", "quorate.peer" => %keeper,
                        "quorate.owner" => %owner);
                    return;
                }
                Err(fault) => debug!(self.log.open(), "storing a hint failed";
                    "quorate.peer" => %keeper, "quorate.owner" => %owner,
                    "quorate.fault" => ?fault),
            }
        }
        warn!(self.log.open(), "no hint stored for an owner that missed a write";
            "quorate.owner" => %owner);
    }

    async fn ask(&self, keeper: &NodeId) -> Result<(), Fault> {
        let (view, deadline) = (self.router.view(), Instant::now() + HINT_TIME);
        let number = view
            .ring
            .as_ref()
            .and_then(|ring| ring.number_of(&self.missed.owner));
        let hint = ReplicaWrite {
            key: self.key.clone(),
            state: self.missed.state.clone(),
            context: ReplicaContext {
                epoch: view.epoch(),
                set: OwnerSet::Fallback(number.ok_or(Fault::NotOwner)?),
                deadline,
                trace: Some(self.log.trace()),
                room: None,
                has_allowance: false,
                claimant: None,
            },
        };
        let taken = self.router.replica(keeper).write.send(hint);
        match timeout_at(deadline, taken).await {
            Ok(taken) => taken.unwrap_or(Err(Fault::Broken)),
            Err(_elapsed) => Err(Fault::TimedOut),
        }
    }
}
