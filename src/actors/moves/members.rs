//! Asks whether all members are ready for the next step of a move.
//!
//! A member that is ready under a ring has ended its writes under earlier ones, and has delivered its hints for the keys. So
//! the owners of those keys then have all their writes, and each of those is in an owner's commit log.

use std::time::Duration;

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::obstacle::MoveObstacle;
use crate::actors::replication::delivery::{DeliveryProgress, delivery};
use crate::actors::ring::node_context::NodeContext;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{KeyEngineKind, Ring};

/// Takes the epoch of a ring, and answers with a [`MoveReadiness`].
pub const MOVE_PATH: &str = "/peer/v1/move";

/// How long a member may take to answer.
pub(super) const CALL_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct MoveReadiness {
    progress: DeliveryProgress,
    /// The free bytes of the member's disk.
    free_bytes: Option<u64>,
    /// The former members that still answer it. They may have hints.
    parting: Vec<NodeId>,
}

/// This node's answer.
pub(super) async fn own_readiness(node: &NodeContext, epoch: u64) -> MoveReadiness {
    let view = node.view.load();
    if view.epoch() != epoch {
        return MoveReadiness::default();
    }
    let table = view.key_table();
    let is_affected =
        |key: &[u8]| table.is_moving(key) || table.holder_of(key) == KeyEngineKind::Shard;
    MoveReadiness {
        parting: node.still_parting().await,
        progress: delivery(node, &view, is_affected)
            .await
            .unwrap_or(DeliveryProgress::Recovering),
        free_bytes: node.records.free_bytes(),
    }
}

/// Returns the free bytes of each member that has a disk.
pub(super) async fn all_ready(
    node: &NodeContext,
    ring: &Ring,
) -> Result<Vec<(NodeId, u64)>, MoveObstacle> {
    let ask = async |id: &NodeId| {
        let own = if *id == node.me() {
            own_readiness(node, ring.epoch).await
        } else {
            let asked = node.ask((ring, id), MOVE_PATH, &ring.epoch, CALL_TIME);
            asked.await.or(Err(MoveObstacle::silence_of(id)))?
        };
        if let Some(former) = own.parting.into_iter().next() {
            return Err(MoveObstacle::Member(
                former,
                "deliver its hints, and to exit",
            ));
        } else if let Some(step) = own.progress.remaining() {
            return Err(MoveObstacle::Member(id.clone(), step));
        }
        Ok(own.free_bytes.map(|it| (id.clone(), it)))
    };
    let free = try_join_all(ring.members.iter().map(|it| ask(&it.id))).await?;
    Ok(free.into_iter().flatten().collect())
}
