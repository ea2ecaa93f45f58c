//! The receiving side of a move. It copies the partitions that this node gains. Once all receivers
//! of a partition have it, it asks the previous owners to refuse reads. Every step can be repeated,
//! so a restarted node resumes the work.

mod progress;
mod receivers;
mod slots;
#[cfg(test)]
mod tests;

pub use progress::{GetTransfers, Transfer, TransferStage};

use std::sync::Arc;
use std::time::Duration;

use actix::ActorFutureExt;
use actix::prelude::{Actor, Addr, AsyncContext, Context, Handler, Message, Recipient, WrapFuture};
use futures_util::stream::{self, StreamExt};
use slog::{debug, info, warn};
use tokio::time::{Instant, sleep};

use self::progress::{Reported, TransferBoard};
use self::receivers::Receivers;
use self::slots::Slots;
use crate::actors::replication::transfer_receiver::{
    CALL_TIME, PartitionTransfer, Passes, TransferError, TransferProgress,
};
use crate::actors::requests::action_log::nanos;
use crate::actors::ring::lifecycle::{StartTransfers, TransfersDone};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::ring_keeper::Flip;
use crate::actors::store::store_keeper::{Clear, Settle};
use crate::dynamo::key::{PARTITIONS, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::replica_state::ReplicaEvent;
use crate::dynamo::ring::Ring;
use crate::wire::transfer::{FlipCall, FlipReply};

/// Partitions pulled at the same time.
const AT_ONCE: usize = 4;
/// The upper limit of that setting.
const MOST_AT_ONCE: usize = 64;
/// The pause before a retry.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The receiving side of a move.
#[derive(Debug)]
pub struct Handoff {
    node: NodeContext,
    done: Recipient<TransfersDone>,
    under_way: Option<u64>,
    board: TransferBoard,
    at_once: usize,
    slots: Arc<Slots>,
}

impl Handoff {
    /// A handoff that reports to `done`.
    pub fn new(node: NodeContext, done: Recipient<TransfersDone>) -> Self {
        Self {
            node,
            done,
            under_way: None,
            board: TransferBoard::default(),
            at_once: AT_ONCE,
            slots: Arc::new(Slots::new(AT_ONCE)),
        }
    }
}

impl Actor for Handoff {
    type Context = Context<Self>;
}

impl Handler<StartTransfers> for Handoff {
    type Result = ();

    fn handle(&mut self, StartTransfers { epoch }: StartTransfers, ctx: &mut Self::Context) {
        let view = self.node.view.load();
        let ring = view.ring.clone().filter(|ring| ring.epoch == epoch);
        let Some(ring) = ring.filter(|_| self.under_way != Some(epoch)) else {
            return;
        };
        self.under_way = Some(epoch);
        let gains: Vec<Partition> = ring.gains(&view.me).collect();
        self.board.begin(ring.move_epoch(), &view.me, &gains);
        let (node, board, slots) = (self.node.clone(), ctx.address(), self.slots.clone());
        let gaining = async move {
            let is_complete = gain_all(&node, &ring, gains, (&board, &slots)).await;
            is_complete.then(|| ring.move_epoch())
        };
        ctx.spawn(gaining.into_actor(self).map(move |gained, act, _| {
            if act.under_way == Some(epoch) {
                act.under_way = None;
            }
            if let Some(epoch) = gained {
                act.done.do_send(TransfersDone { epoch });
            }
        }));
    }
}

/// Sets how many partitions are pulled at the same time.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct SetAtOnce(pub u32);

impl Handler<SetAtOnce> for Handoff {
    type Result = ();

    fn handle(&mut self, SetAtOnce(wanted): SetAtOnce, _ctx: &mut Self::Context) {
        let wanted = usize::try_from(wanted).unwrap_or(MOST_AT_ONCE);
        let wanted = wanted.clamp(1, MOST_AT_ONCE);
        let before = std::mem::replace(&mut self.at_once, wanted);
        self.slots.add(wanted.saturating_sub(before));
        self.slots.remove(before.saturating_sub(wanted));
    }
}

/// Copies these partitions to this node. Returns `false` if the ring changes first.
async fn gain_all(
    node: &NodeContext,
    ring: &Ring,
    gains: Vec<Partition>,
    (board, slots): (&Addr<Handoff>, &Slots),
) -> bool {
    // The store holds back the writes to a partition until its old copy is gone.
    for partition in gains.iter().copied() {
        if let Err(error) = discard_old_copy(node, partition).await {
            warn!(node.log, "discarding an old copy failed";
                "quorate.partition" => partition.number(), "error.message" => %error);
        }
    }
    info!(node.log, "partition transfers started"; "event.action" => "move-begun",
        "quorate.ring.epoch" => ring.epoch, "quorate.partitions" => gains.len());
    let (started, receivers) = (Instant::now(), &Receivers::new(ring.gainers()));
    let transfers = stream::iter(gains).map(|partition| async move {
        let report = |progress| {
            board.do_send(Reported {
                partition,
                progress,
            });
        };
        let transfer = PartitionTransfer {
            node,
            ring,
            partition,
            report: &report,
        };
        gain(&transfer, slots, receivers).await
    });
    let transfers = transfers.buffer_unordered(usize::from(PARTITIONS));
    let is_complete = transfers.all(std::future::ready).await;
    info!(node.log, "partition transfers ended"; "event.action" => "move-ended",
        "quorate.ring.epoch" => ring.epoch, "quorate.complete" => is_complete,
        "event.duration" => nanos(started.elapsed()));
    is_complete
}

/// Retries until this node has the partition and its previous owners refuse reads. Returns `false`
/// if the ring changes first. The slot is released between attempts.
async fn gain(transfer: &PartitionTransfer<'_>, slots: &Slots, receivers: &Receivers) -> bool {
    let mut passes = Passes::new();
    while transfer.node.view.load().epoch() == transfer.ring.epoch {
        let Some(slot) = slots.take().await else {
            return false;
        };
        let gained = gain_once(transfer, &mut passes, receivers).await;
        slots.give_back(slot);
        match gained {
            Ok(true) => {
                (transfer.report)(TransferProgress::At(TransferStage::Flipped));
                return true;
            }
            Ok(false) => {}
            Err(error) => {
                debug!(transfer.node.log, "partition transfer waiting";
                    "quorate.partition" => transfer.partition.number(),
                    "error.message" => %error);
                (transfer.report)(TransferProgress::WaitsFor(error.to_string()));
            }
        }
        sleep(RETRY_PAUSE).await;
    }
    false
}

/// One attempt. Returns `false` if it has to wait for other nodes.
async fn gain_once(
    transfer: &PartitionTransfer<'_>,
    passes: &mut Passes,
    receivers: &Receivers,
) -> Result<bool, TransferError> {
    let (node, partition) = (transfer.node, transfer.partition);
    if discard_old_copy(node, partition).await? {
        // The records pulled so far were discarded too.
        passes.clear();
    }
    let is_complete = node.view.load().is_complete(partition);
    if !is_complete {
        if holds_back_writes(node).await {
            let reason = "its old copies to be discarded".to_owned();
            (transfer.report)(TransferProgress::WaitsFor(reason));
            return Ok(false);
        }
        if !transfer.pull(passes, ReplicaEvent::Pulled).await? {
            return Ok(false);
        }
    }
    (transfer.report)(TransferProgress::At(TransferStage::Verified));
    let lacking = receivers.lacking(transfer).await;
    if !lacking.is_empty() {
        let reason = format!("{} to receive the partition too", lacking.join(", "));
        (transfer.report)(TransferProgress::WaitsFor(reason));
        return Ok(false);
    }
    Ok(end_reads(transfer, passes).await)
}

/// Whether writes that this node acknowledged beside an old copy have yet to reach its records.
async fn holds_back_writes(node: &NodeContext) -> bool {
    // A commit that began before the old copy was gone may still add one.
    node.store.send(Settle).await.is_err() || node.records.hint_targets().contains(&node.me())
}

/// Removes the records of an earlier ownership before the first pull. Returns whether there were
/// any. After a rollback, recovery does this instead.
async fn discard_old_copy(node: &NodeContext, partition: Partition) -> Result<bool, TransferError> {
    let view = node.view.load();
    if !view.has_old_copy(partition) || view.is_rolled_back(partition) {
        return Ok(view.has_old_copy(partition));
    }
    loop {
        match node.store.send(Clear(partition)).await {
            Ok(Ok(removed)) if removed.is_empty => break,
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return Err(TransferError::NotStored),
        }
    }
    node.note(view.epoch(), partition, ReplicaEvent::Settled)
        .await?;
    Ok(true)
}

/// Asks the previous owners to refuse reads. Returns whether N − R + 1 of them do, so that the rest
/// cannot form a read quorum.
async fn end_reads(transfer: &PartitionTransfer<'_>, passes: &Passes) -> bool {
    let (row, read) = (transfer.row(), transfer.node.quorums.read);
    let (mut refusing, mut silent) = (0, Vec::new());
    for (owner, is_there) in transfer.owners() {
        if !is_there && row.is_handed_over_with(read, refusing) {
            continue;
        }
        let pulled = passes.get(owner).is_some_and(|pass| pass.is_through);
        if end_reads_of(transfer, owner, pulled).await {
            refusing += 1;
        } else {
            silent.push(owner.as_str());
        }
    }
    let is_over = row.is_handed_over_with(read, refusing);
    if !is_over {
        let silent = silent.join(", ");
        (transfer.report)(TransferProgress::WaitsFor(format!(
            "{silent} to stop serving reads"
        )));
    }
    is_over
}

async fn end_reads_of(transfer: &PartitionTransfer<'_>, owner: &NodeId, pulled: bool) -> bool {
    let (node, epoch, partition) = (transfer.node, transfer.ring.epoch, transfer.partition);
    if *owner == node.me() {
        let flip = Flip {
            epoch,
            partition,
            pulled,
        };
        let reply = node.ring_keeper.send(flip).await;
        return matches!(reply, Ok(Ok(FlipReply::Flipped)));
    }
    let call = FlipCall {
        epoch,
        partition: partition.number(),
        pulled,
    };
    let to = (transfer.ring, owner);
    match node.ask(to, "/peer/v1/flip", &call, CALL_TIME).await {
        Ok(FlipReply::Flipped) => true,
        Ok(other) => {
            warn!(node.log, "the previous owner still serves reads"; "quorate.peer" => %owner,
                "error.message" => ?other);
            false
        }
        Err(error) => {
            debug!(node.log, "the previous owner does not answer"; "quorate.peer" => %owner,
                "error.message" => %error);
            false
        }
    }
}
