//! The round trip of one batch or list call. If the two nodes are at different epochs, the one
//! behind gets the newer ring, within the deadline of the batch.

use std::time::Duration;

use bytes::Bytes;
use slog::debug;
use tokio::time::Instant;

use super::PeerParts;
use crate::actors::peers::client::{PeerClientError, To};
use crate::actors::view::health::Attempt;
use crate::actors::view::replica::ReplicaKeys;
use crate::actors::view::ring_view::{InstallRing, View};
use crate::actors::view::timely::timely;
use crate::dynamo::listing::KeyReply;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::wire::peer::{Action, BATCH_PATH, Batch, BatchReply, DecideReply, Done, KEYS_PATH, Op};
use crate::wire::ring::{decode_ring, encode_ring};

/// The timeout for fetching or pushing a ring during an operation.
const RING_TIME: Duration = Duration::from_secs(1);

impl PeerParts {
    /// Sends a batch, reports the outcome to the failure detector, and returns one result per
    /// operation.
    pub(super) async fn exchange(
        &self,
        id: &NodeId,
        batch: &Batch,
        deadline: Instant,
        attempt: Attempt,
    ) -> Vec<Result<Done, Fault>> {
        match self.send(id, batch, deadline, attempt).await {
            Ok(results) => results,
            Err(error) => {
                debug!(self.log, "batch failed"; "quorate.peer" => %id,
                    "error.message" => %error);
                vec![Err(Fault::from(&error)); batch.ops.len()]
            }
        }
    }

    /// Asks a node for its keys.
    pub(super) async fn keys(&self, id: &NodeId, asked: &ReplicaKeys) -> Result<KeyReply, Fault> {
        match self.keys_once(id, asked).await {
            Err(Fault::StaleRing) => {
                // The coordinator retries under the newer ring.
                self.fetch_ring(id, asked.deadline).await;
                Err(Fault::StaleRing)
            }
            Err(Fault::RingBehind) if self.push_ring(id, asked.deadline).await => {
                self.keys_once(id, asked).await
            }
            outcome => outcome,
        }
    }

    async fn keys_once(&self, id: &NodeId, asked: &ReplicaKeys) -> Result<KeyReply, Fault> {
        let body = rmp_serde::to_vec_named(&asked.call).or(Err(Fault::Unreachable))?;
        let answer = self.post(id, KEYS_PATH, body, asked.deadline).await;
        let answer = answer.map_err(|error| Fault::from(&error))?;
        rmp_serde::from_slice(&answer).unwrap_or(Err(Fault::Broken))
    }

    async fn send(
        &self,
        id: &NodeId,
        batch: &Batch,
        deadline: Instant,
        attempt: Attempt,
    ) -> Result<Vec<Result<Done, Fault>>, PeerClientError> {
        let outcome = self.deliver(id, batch, deadline).await;
        match &outcome {
            Ok(_) => attempt.answered(),
            Err(error) => error.report(attempt),
        }
        let reply = outcome?;
        // The results stay valid even if the exchange of rings fails.
        if reply.epoch > batch.epoch {
            self.fetch_ring(id, deadline).await;
        }
        let behind = |result: &Result<Done, Fault>| matches!(result, Err(Fault::RingBehind));
        if !reply.results.iter().any(behind) || !self.push_ring(id, deadline).await {
            return Ok(reply.results);
        }
        // Only these are sent again: any other would be applied although its first result stands.
        let (mut rest, mut results) = (batch.clone(), reply.results);
        let mut firsts = results.iter();
        rest.ops.retain(|_| firsts.next().is_some_and(behind));
        let again = match self.deliver(id, &rest, deadline).await {
            Ok(again) => again.results,
            Err(error) => vec![Err(Fault::from(&error)); rest.ops.len()],
        };
        for (first, again) in results.iter_mut().filter(|first| behind(first)).zip(again) {
            *first = again;
        }
        Ok(results)
    }

    /// Sends a batch. If the connection breaks, all operations but the changes are sent once more; a
    /// change could count twice. The node may have applied the first delivery, so no later refusal means
    /// that a client's write was not applied.
    async fn deliver(
        &self,
        id: &NodeId,
        batch: &Batch,
        deadline: Instant,
    ) -> Result<BatchReply, PeerClientError> {
        let view = self.view.load();
        let (address, to) = addressed(&view, id)?;
        let node = (to.cluster, id);
        let answer = self
            .client
            .stream_once(address, batch, node, deadline)
            .await;
        if answer != Err(PeerClientError::Broken) || Instant::now() >= deadline {
            return reply_to(batch, &answer?);
        }
        let mut rest = batch.clone();
        rest.ops.retain(may_repeat);
        if rest.ops.is_empty() && !batch.ops.is_empty() {
            return Err(PeerClientError::Broken);
        }
        let posted =
            (self.client).post_once(address, BATCH_PATH, rest.encode().into(), to, deadline);
        let answer = posted.await.or(answer)?;
        let BatchReply { epoch, results } = reply_to(&rest, &answer)?;
        let mut repeated = results.into_iter();
        let results = batch.ops.iter().map(|op| {
            let result = may_repeat(op).then(|| repeated.next()).flatten();
            let result = result.filter(|result| {
                use DecideReply::{Applied, Unsynced};
                !matches!(op.action, Action::Decide(_))
                    || matches!(result, Ok(Done::Decide(Applied(_) | Unsynced(_))))
            });
            result.unwrap_or(Err(Fault::Broken))
        });
        let results = results.collect();
        Ok(BatchReply { epoch, results })
    }

    async fn fetch_ring(&self, id: &NodeId, deadline: Instant) {
        if let Err(error) = self.try_fetch_ring(id, deadline).await {
            debug!(self.log, "fetching a newer ring failed"; "quorate.peer" => %id,
                "error.message" => %error);
        }
    }

    async fn try_fetch_ring(&self, id: &NodeId, deadline: Instant) -> Result<(), PeerClientError> {
        let deadline = deadline.min(Instant::now() + RING_TIME);
        let answer = self
            .post(id, "/peer/v1/ring/get", Vec::new(), deadline)
            .await?;
        let ring = decode_ring(&answer).or(Err(PeerClientError::Broken))?;
        match self.ring_keeper.send(InstallRing(ring)).await {
            Ok(Ok(_epoch)) => Ok(()),
            Ok(Err(refused)) => {
                debug!(self.log, "ring from a peer refused"; "quorate.peer" => %id,
                    "error.message" => ?refused);
                Ok(())
            }
            Err(_closed) => Err(PeerClientError::Broken),
        }
    }

    /// Sends the current ring to the node, and returns whether it was accepted.
    async fn push_ring(&self, id: &NodeId, deadline: Instant) -> bool {
        let ring = self.view.load().ring.clone();
        let Some(Ok(body)) = ring.map(|ring| encode_ring(&ring)) else {
            return false;
        };
        let deadline = deadline.min(Instant::now() + RING_TIME);
        let pushed = self.post(id, "/peer/v1/ring", body, deadline).await;
        if let Err(error) = &pushed {
            debug!(self.log, "ring not installed"; "quorate.peer" => %id,
                "error.message" => %error);
        }
        pushed.is_ok()
    }

    async fn post(
        &self,
        id: &NodeId,
        path: &str,
        body: Vec<u8>,
        deadline: Instant,
    ) -> Result<Bytes, PeerClientError> {
        let view = self.view.load();
        let (address, to) = addressed(&view, id)?;
        let left = deadline.saturating_duration_since(Instant::now());
        // A client's deadline does not grow with the distance.
        let answer = timely(deadline, self.client.post(address, path, body, to, left)).await;
        answer.unwrap_or(Err(PeerClientError::TimedOut))
    }
}

fn may_repeat(op: &Op) -> bool {
    !matches!(&op.action, Action::Decide(write) if !write.op.may_be_repeated())
}

/// Decodes a reply, which must have one result for each operation.
fn reply_to(batch: &Batch, answer: &Bytes) -> Result<BatchReply, PeerClientError> {
    let reply = BatchReply::decode(answer).ok();
    let reply = reply.filter(|reply| reply.results.len() == batch.ops.len());
    reply.ok_or(PeerClientError::Broken)
}

fn addressed<'a>(view: &'a View, id: &'a NodeId) -> Result<(&'a str, To<'a>), PeerClientError> {
    let ring = view.ring.as_ref().ok_or(PeerClientError::Unreachable)?;
    let member = ring.member(id).ok_or(PeerClientError::Unreachable)?;
    Ok((&member.addresses.peer, To::node(Some(ring.cluster), id)))
}
