//! Sends an old copy of a partition to its owners, if none of them has pulled it. This node may
//! have taken writes while it was cut off from the others and they moved the partition.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use slog::{debug, info};

use crate::actors::peers::call::AskError;
use crate::actors::replication::exchange::{ExchangeError, send_states};
use crate::actors::replication::hint_keeper::first_bytes;
use crate::actors::replication::transfer_receiver::CALL_TIME;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::GetLeaves;
use crate::actors::view::background::WorkKind;
use crate::dynamo::key::Partition;
use crate::dynamo::merkle::{Leaf, LeafDigests};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::ReplicaEvent;
use crate::dynamo::ring::Ring;
use crate::dynamo::version::WriteStamp;
use crate::wire::entropy::{LeavesCall, LeavesReply, decode_leaves};
use crate::wire::state::{decode_stamp, is_excerpt};

/// Records read at once.
const PAGE: usize = 128;

/// Tries to send all unsent copies. A former member sends nothing, because the members may have
/// reaped tombstones since it left.
pub(super) async fn send_unsent(node: &NodeContext) {
    let view = node.view.load();
    let may_send = |ring: &&Arc<Ring>| ring.member(&view.me).is_some() && view.trusts_its_hints();
    let Some(ring) = view.ring.as_ref().filter(may_send) else {
        return;
    };
    for (partition, _) in view.retired().filter(|(_, unsent)| *unsent) {
        match send_partition(node, ring, partition).await {
            Ok(()) => {
                node.records.backup_holds().released().await;
                // If this is not saved, the partition is sent again.
                drop(node.note(ring.epoch, partition, ReplicaEvent::Sent).await);
            }
            Err(why) => {
                debug!(node.log, "sending a partition to its owners postponed";
                        "quorate.partition" => partition.number(), "error.message" => %why);
            }
        }
    }
}

/// One owner may fail. It gets the records from the others.
async fn send_partition(
    node: &NodeContext,
    ring: &Ring,
    partition: Partition,
) -> Result<(), ExchangeError> {
    let row = ring.placement(partition);
    if row.incoming.is_some() {
        return Err(ExchangeError::Moving);
    }
    let ours = node.store.send(GetLeaves(partition)).await;
    let ours = ours.or(Err(Fault::Broken))?;
    let ours = ours.ok_or(ExchangeError::NoDigests)?;
    let mut may_miss = usize::from(row.owners.len() > 1);
    for owner in &row.owners {
        match send_to_owner(node, ring, (partition, &ours), owner).await {
            Err(_) if may_miss > 0 => may_miss -= 1,
            given => given?,
        }
    }
    Ok(())
}

async fn send_to_owner(
    node: &NodeContext,
    ring: &Ring,
    (partition, ours): (Partition, &LeafDigests),
    owner: &NodeId,
) -> Result<(), ExchangeError> {
    let call = LeavesCall {
        epoch: ring.epoch,
        partitions: vec![partition.number()],
    };
    let path = "/peer/v1/merkle/leaves";
    let reply: LeavesReply = node.ask((ring, owner), path, &call, CALL_TIME).await?;
    let theirs = reply.leaves.first().ok_or(ExchangeError::NoDigests)?;
    let theirs = decode_leaves(&theirs.1).ok_or(AskError::Damaged)?;
    let differing: BTreeSet<Leaf> = ours.differing(&theirs).into_iter().collect();
    let (mut after, mut given) = (None, 0);
    while !differing.is_empty() {
        let page = node.records.scan(partition, after.as_ref(), PAGE)?;
        let (entries, rest_begins) = first_bytes(page.entries, page.next_after);
        let entries = entries.into_iter();
        let entries = entries.filter(|(key, _)| differing.contains(&Leaf::of(key.hash())));
        let records = entries.map(|(key, state)| (key.as_bytes().clone(), Some(state)));
        let records: Vec<_> = records.collect();
        if !records.is_empty() {
            given += records.len();
            let sizes = records
                .iter()
                .map(|(key, state)| key.len() + state.as_ref().map_or(0, Bytes::len));
            let bytes = sizes.sum::<usize>() as u64;
            node.background.turn(WorkKind::Transfers, bytes).await;
            let heads: Vec<_> = records
                .iter()
                .map(|(_, it)| it.as_deref().filter(|it| is_excerpt(it)).map(decode_stamp))
                .collect();
            let reply = send_states(node, (ring, owner), records, CALL_TIME).await?;
            // The owner has only begun to pull a huge key, and this copy must stay until it has finished.
            let is_behind = |(head, its): (Option<WriteStamp>, Option<Bytes>)| {
                its.is_some_and(|it| Some(decode_stamp(&it)) < head)
            };
            if heads.into_iter().zip(reply.states).any(is_behind) {
                return Err(ExchangeError::HugeKey);
            }
        }
        after = rest_begins;
        if after.is_none() {
            break;
        }
    }
    if given > 0 {
        info!(node.log, "old partition copy sent to an owner"; "quorate.peer" => %owner,
                "quorate.partition" => partition.number(), "quorate.keys.count" => given);
    }
    Ok(())
}
