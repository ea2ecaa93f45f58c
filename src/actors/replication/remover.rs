//! Answers the calls of other nodes that remove keys in batches, and runs this node's part of a flush.
//!
//! A flush first asks each member to delete the keys whose writes it decides. This step is only an optimisation,
//! because the flush then lists the remaining keys and deletes them one by one. A member may therefore skip any unusual
//! case, such as a partition with an owner that needs hints.

use std::time::Duration;

use actix::prelude::{Actor, Context, Handler, Message, ResponseFuture};
use bytes::Bytes;
use slog::info;
use tokio::time::{Instant, sleep_until};

use super::removal::{BatchRemoval, PlannedDelete, open_record};
use crate::actors::peers::client::To;
use crate::actors::requests::request::FlushAtOwner;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::local_reader::{LocalRecords, Stored};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::quorum::Fault;
use crate::dynamo::sites::KeyUse;
use crate::shard::UsePage;
use crate::storage::KeySource;
use crate::wire::removal::{CompareCall, FLUSH_PATH, FlushCall, FlushCursor, FlushReply};
use crate::wire::split::{SplitState, is_head};
use crate::wire::state::{decode_context, is_deleted};

/// One call of a flush deletes at most `FLUSHED_KEYS` keys, and scans at most `SCANNED_RECORDS` records.
const FLUSHED_KEYS: usize = 1024;
const SCANNED_RECORDS: usize = 32 * 1024;
/// The time in which a member must read the keys for one call of a flush. If it takes longer, it deletes none of them.
const READ_TIME_MS: u64 = 2000;
/// `READ_TIME_MS` plus a margin for the difference between two nodes' estimates of the cluster time.
const READ_TIME_OVER: Duration = Duration::from_millis(READ_TIME_MS + 200);
/// How long a call may take.
const CALL_TIME: Duration = Duration::from_secs(6);

/// The actor that runs this node's part of a flush, and answers the calls of other nodes that remove keys in batches.
#[derive(Debug, Clone)]
pub struct Remover(pub NodeContext);

/// Asks for which keys of a [`CompareCall`] this node has a write that the caller lacks.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<Vec<usize>, Fault>")]
pub struct AnswerCompare(pub CompareCall);

/// Adds the uses of a node that stops to those of this node.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct KeepUses(pub UsePage);

/// Asks this node to delete the next keys of a flush, as the [`FlushCall`] describes.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<FlushReply, Fault>")]
pub struct AnswerFlush(pub FlushCall);

impl Actor for Remover {
    type Context = Context<Self>;
}

impl Remover {
    async fn flush_own(&self, call: FlushCall) -> Result<FlushReply, Fault> {
        let (node, view) = (&self.0, self.0.view.load());
        let ring = view.ring.clone().ok_or(Fault::NotOwner)?;
        let removal = BatchRemoval { node, ring: &ring };
        let is_usual = |partition: &Partition| {
            let mut owners = ring.placement(*partition).owners.iter();
            partition.number() >= call.from.partition
                && view.holds_at_rest(*partition)
                && owners.all(|id| node.reaches(id))
        };
        let (partitions, until) = (
            removal.in_charge_of(Partition::all().filter(is_usual)),
            call.until,
        );
        let read = move |records: &LocalRecords| next_deletes(records, &view, partitions, &call);
        let (planned, next) = node.records.in_pool(read).await?;
        // After this deadline the flush may have been answered already. The records that were just read could then hold
        // new writes of its client, which must not be deleted.
        if node.boards.time().now().is_none_or(|now| now > until) {
            return Err(Fault::Overloaded);
        }
        let removed = removal.run(planned).await;
        if removed.count > 0 {
            info!(node.log, "keys deleted for a flush"; "event.action" => "flushed",
                "quorate.keys.count" => removed.count);
        }
        let unsettled = removed.unsettled.iter().map(|key| key.as_bytes().clone());
        Ok(FlushReply {
            unsettled: unsettled.collect(),
            next,
        })
    }

    /// Asks a member to delete the next keys of a flush. If the call fails, the member may still be reading keys, so
    /// this function waits until the member's time for reading is over. The member therefore never deletes a value that
    /// is written after this function returns.
    async fn flush_at(self, asked: FlushAtOwner) -> Option<FlushReply> {
        let (node, began) = (&self.0, Instant::now());
        let ring = node.view.load().ring.clone()?;
        node.reaches(&asked.member).then_some(())?;
        let call = FlushCall {
            prefixes: asked.prefixes,
            from: asked.from,
            until: node.boards.time().now()? + READ_TIME_MS,
        };
        if asked.member == node.me() {
            return self.flush_own(call).await.ok();
        }
        let address = &ring.member(&asked.member)?.addresses.peer;
        let to = To::node(Some(ring.cluster), &asked.member);
        let body = rmp_serde::to_vec_named(&call).ok()?.into();
        let reply = (node.peers).post_once(address, FLUSH_PATH, body, to, began + CALL_TIME);
        let Ok(reply) = reply.await else {
            sleep_until(began + READ_TIME_OVER).await;
            return None;
        };
        rmp_serde::from_slice(&reply).ok()
    }
}

/// Plans the next deletes in these partitions. Also returns the cursor at which the next call continues, if any.
fn next_deletes(
    records: &LocalRecords,
    view: &View,
    partitions: Vec<Partition>,
    call: &FlushCall,
) -> Result<(Vec<PlannedDelete>, Option<FlushCursor>), Fault> {
    let is_at_home = |key: &[u8]| {
        !view.has_given_up(key)
            && view
                .linking()
                .is_none_or(|it| it.route(key, KeyUse::Write) == Ok(None))
    };
    let (mut keys, mut scanned, mut next) = (Vec::new(), 0, None);
    let ranges = partitions
        .into_iter()
        .flat_map(|it| call.prefixes.iter().map(move |prefix| (it, prefix)));
    for (partition, prefix) in ranges {
        let after = (call.from.after.clone()).filter(|_| partition.number() == call.from.partition);
        let after = after.and_then(|key| Key::new(key).ok());
        records.visit_heads(
            &KeySource::Records(partition),
            (prefix, after.as_ref()),
            |key, state| {
                if state.is_some_and(|it| is_head(it) || !is_deleted(it)) && is_at_home(key) {
                    keys.extend(Key::new(Bytes::copy_from_slice(key)));
                }
                scanned += 1;
                if keys.len() >= FLUSHED_KEYS || scanned >= SCANNED_RECORDS {
                    next = Some(FlushCursor {
                        partition: partition.number(),
                        after: Some(Bytes::copy_from_slice(key)),
                    });
                }
                next.is_none()
            },
        )?;
        if next.is_some() {
            break;
        }
    }
    let plan =
        |key: Key| open_record(records, &key).map(|found| PlannedDelete::new(key, &found, 0));
    Ok((keys.into_iter().filter_map(plan).collect(), next))
}

/// The indexes of the keys for which this node has a write that the caller lacks. A key with a damaged record is
/// included, since it may have such a write.
fn newer_keys(records: &LocalRecords, keys: Vec<(Bytes, Bytes)>) -> Result<Vec<usize>, Fault> {
    let mut newer = Vec::new();
    for (place, (key, theirs)) in keys.into_iter().enumerate() {
        let key = Key::new(key).or(Err(Fault::Unreachable))?;
        let theirs = decode_context(&theirs).or(Err(Fault::Unreachable))?;
        let is_known = match records.record(key.hash().partition(), &key) {
            Ok(Stored::Absent) => true,
            Ok(Stored::Whole(own)) => {
                context_of(&own.state).is_some_and(|own| theirs.covers_all(&own))
            }
            Ok(Stored::Damaged) | Err(_) => false,
        };
        newer.extend((!is_known).then_some(place));
    }
    Ok(newer)
}

fn context_of(stored: &Bytes) -> Option<crate::dynamo::version::Context> {
    if is_head(stored) {
        return Some(SplitState::decode(stored).ok()?.head.context);
    }
    decode_context(stored).ok()
}

impl Handler<AnswerCompare> for Remover {
    type Result = ResponseFuture<Result<Vec<usize>, Fault>>;

    fn handle(
        &mut self,
        AnswerCompare(call): AnswerCompare,
        _: &mut Self::Context,
    ) -> Self::Result {
        let view = self.0.view.load();
        Box::pin(self.0.records.in_pool(move |records| {
            view.check_epoch(call.epoch)?;
            // A node that has lost records must not count for the quorum.
            (!view.has_losses()).then_some(()).ok_or(Fault::NotReady)?;
            newer_keys(records, call.keys)
        }))
    }
}

impl Handler<KeepUses> for Remover {
    type Result = ();

    fn handle(&mut self, KeepUses(page): KeepUses, _: &mut Self::Context) {
        self.0.boards.caches().keep_uses(&page);
    }
}

impl Handler<AnswerFlush> for Remover {
    type Result = ResponseFuture<Result<FlushReply, Fault>>;

    fn handle(&mut self, AnswerFlush(call): AnswerFlush, _: &mut Self::Context) -> Self::Result {
        let this = self.clone();
        Box::pin(async move { this.flush_own(call).await })
    }
}

impl Handler<FlushAtOwner> for Remover {
    type Result = ResponseFuture<Option<FlushReply>>;

    fn handle(&mut self, asked: FlushAtOwner, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.clone().flush_at(asked))
    }
}

#[cfg(test)]
mod tests;
