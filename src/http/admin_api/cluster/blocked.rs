//! The partitions of a move that cannot reach their new owners while some members do not answer.

use std::collections::BTreeSet;

use futures_util::future::try_join;

use crate::actors::handles::cluster_query::{Answers, ClusterQuery, every_transfer};
use crate::actors::view::standing::GoingDown;
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Placement, Pulls, Ring};
use crate::http::admin_api::api::AdminApi;
use crate::verdict::BlockedMove;
use crate::wire::transfers::{Burden, Transfer, TransferStage};

/// Asks the members which partitions of the current move are blocked.
pub(in crate::http::admin_api) async fn blocked_now(
    api: &AdminApi,
) -> Result<BlockedMove, GoingDown> {
    let transfers = api.node.survey(ClusterQuery::transfers);
    let (transfers, burdens) = try_join(transfers, api.node.survey(ClusterQuery::burdens)).await?;
    let of_ring = |ring| blocked_transfers(api, ring, &burdens, &every_transfer(ring, &transfers));
    let view = api.node.view();
    Ok(view.ring.as_deref().map_or_default(of_ring))
}

/// The blocked partitions among those whose transfer has not ended.
pub(super) fn blocked_transfers(
    api: &AdminApi,
    ring: &Ring,
    burdens: &Answers<Burden>,
    transfers: &[Transfer],
) -> BlockedMove {
    let pending = transfers
        .iter()
        .filter(|it| it.step != TransferStage::Flipped);
    let is_pending =
        |partition: Partition| pending.clone().any(|it| it.partition == partition.number());
    blocked_move(api, ring, burdens, is_pending)
}

/// The blocked partitions among the moving ones for which `is_pending` holds.
pub(super) fn blocked_move(
    api: &AdminApi,
    ring: &Ring,
    burdens: &Answers<Burden>,
    is_pending: impl Fn(Partition) -> bool,
) -> BlockedMove {
    let burden = |id: &NodeId| burdens.iter().find(|(node, _)| node == id)?.1;
    let can_move = |row: &Placement| {
        let answers = row.owners.iter().filter_map(burden);
        let pulls = Pulls {
            from: answers.clone().count(),
            whole: answers.filter(|burden| burden.recovering == 0).count(),
        };
        row.is_whole_with(ring.replicas, ring.least_holders(api.write_quorum), pulls)
            && row.is_handed_over_with(api.read_quorum, pulls.from)
    };
    let (mut partitions, mut owners) = (Vec::new(), BTreeSet::new());
    for (partition, row) in Partition::all().zip(&ring.placements) {
        if row.incoming.is_some() && !can_move(row) && is_pending(partition) {
            partitions.push(partition.number().into());
            let silent = row.owners.iter().filter(|id| burden(id).is_none());
            owners.extend(silent.map(NodeId::to_string));
        }
    }
    BlockedMove {
        blocked: partitions,
        blocked_by: owners.into_iter().collect(),
    }
}
