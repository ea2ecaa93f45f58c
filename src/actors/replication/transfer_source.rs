//! The sending side of a transfer. It serves pages and digests from the engine, on a background
//! thread.

use std::time::Duration;

use actix::prelude::{Actor, Context, Handler, Message, ResponseFuture};
use tokio::time::timeout;

use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::{GetDigest, Settle, record_digest_entry};
use crate::actors::view::background::WorkKind;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::merkle::Digest;
use crate::dynamo::quorum::Fault;
use crate::wire::transfer::{DigestReply, PullCall, PullReply};

/// The fixed cost of a call, in bytes.
pub(crate) const CALL_COST: u64 = 16 << 10;
/// The size limit of a page.
const PAGE_BYTES: usize = 1 << 20;
/// The size limit after a timeout of the rate limiter. Small pages keep the transfer going.
const SMALL_PAGE_BYTES: usize = 32 << 10;
/// How long a call waits for the rate limiter. It is well below the caller's timeout.
const TURN_TIME: Duration = Duration::from_secs(4);
/// Reading a byte is this many times cheaper than sending it.
const READING: u64 = 8;
/// Records read at once for a digest.
const DIGEST_PAGE: usize = 1024;
/// The reply for a rolled-back partition whose fate is undecided. It reports a loss and matches no
/// digest.
const OF_OLD_RECORDS: DigestReply = DigestReply {
    root: 0,
    records: u64::MAX,
    recovering: true,
    unsure: true,
};

/// Serves this node's records to other nodes.
#[derive(Debug, Clone)]
pub struct TransferSource(pub NodeContext);

/// Asks for a page of a partition.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<PullReply, Fault>")]
pub struct GivePage(pub PullCall);

/// Asks for a partition's digest.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<DigestReply, Fault>")]
pub struct GiveDigest {
    /// The epoch that the caller knows.
    pub epoch: u64,
    pub partition: Partition,
}

impl TransferSource {
    /// Waits for the rate limiter, and returns `false` on a timeout. The actual cost is charged
    /// later.
    async fn turn(&self) -> bool {
        let turn = self.0.background.turn(WorkKind::Transfers, CALL_COST);
        timeout(TURN_TIME, turn).await.is_ok()
    }

    /// The receiver must get every write acknowledged under the previous ring, so this node must be
    /// at the receiver's epoch. Records that are to be discarded are not served.
    ///
    /// A commit under the previous ring may still be running. A round trip to the store keeper
    /// waits for it.
    fn check(&self, epoch: u64, partition: Partition) -> Result<(), Fault> {
        let view = self.0.view.load();
        view.check_epoch(epoch)?;
        if view.stranger || view.doubtful || view.has_old_copy(partition) {
            return Err(Fault::NotReady);
        }
        Ok(())
    }

    /// Whether another owner has yet to check this node's start for a rollback.
    fn is_unsure(&self, partition: Partition) -> bool {
        let (view, standing) = (self.0.view.load(), self.0.standing.load());
        let (Some(ring), Some(vouched_by)) = (&view.ring, &standing.vouched_by) else {
            return false;
        };
        let owners = &ring.placement(partition).owners;
        let mut others = owners.iter().filter(|id| **id != view.me);
        others.any(|id| !vouched_by.contains(id))
    }

    async fn page(&self, call: PullCall, most_bytes: usize) -> Result<PullReply, Fault> {
        let partition = Partition::new(call.partition).ok_or(Fault::NotOwner)?;
        self.check(call.epoch, partition)?;
        self.0.store.send(Settle).await.or(Err(Fault::Broken))?;
        let after = call.after.and_then(|key| Key::new(key).ok());
        let limit = call.limit.clamp(1, 4096);
        let mut page = self.0.records.scan(partition, after.as_ref(), limit)?;
        let mut damaged = page.damaged;
        // Damaged records are skipped. An empty page would look like the end of the partition.
        while page.entries.is_empty() && page.next_after.is_some() {
            page = (self.0.records).scan(partition, page.next_after.as_ref(), limit)?;
            damaged += page.damaged;
        }
        let (mut records, mut bytes) = (Vec::new(), 0);
        let mut last = page.next_after.is_none();
        for (key, state) in page.entries {
            if bytes >= most_bytes {
                last = false;
                break;
            }
            bytes += key.as_bytes().len() + state.len();
            records.push((key.as_bytes().clone(), state));
        }
        Ok(PullReply {
            damaged,
            ..PullReply::new(records, last)
        })
    }
}

/// This node's digest of a partition, and the cost of computing it. The cost is zero once the
/// Merkle tree is built.
pub(crate) async fn digest(
    node: &NodeContext,
    partition: Partition,
) -> Result<(DigestReply, u64), Fault> {
    let reply = |root: Digest, records| DigestReply {
        root: root.0,
        records,
        recovering: false,
        unsure: false,
    };
    let known = node.store.send(GetDigest(partition)).await;
    if let Some((root, records)) = known.or(Err(Fault::Broken))? {
        return Ok((reply(root, records), 0));
    }
    let (mut digest, mut count, mut after, mut bytes) = (Digest::default(), 0, None, 0);
    loop {
        let page = node
            .records
            .scan_heads(partition, after.as_ref(), DIGEST_PAGE)?;
        for (key, state) in &page.entries {
            digest.toggle(record_digest_entry(key, state).digest);
            count += 1;
            bytes += (key.as_bytes().len() + state.len()) as u64;
        }
        after = page.next_after;
        if after.is_none() {
            return Ok((reply(digest, count), bytes / READING));
        }
    }
}

impl Actor for TransferSource {
    type Context = Context<Self>;
}

impl Handler<GivePage> for TransferSource {
    type Result = ResponseFuture<Result<PullReply, Fault>>;

    fn handle(&mut self, GivePage(call): GivePage, _ctx: &mut Self::Context) -> Self::Result {
        let source = self.clone();
        Box::pin(async move {
            let most_bytes = if source.turn().await {
                PAGE_BYTES
            } else {
                SMALL_PAGE_BYTES
            };
            let page = source.page(call, most_bytes).await?;
            let background = &source.0.background;
            background.charge(WorkKind::Transfers, page.bytes());
            Ok(page)
        })
    }
}

impl Handler<GiveDigest> for TransferSource {
    type Result = ResponseFuture<Result<DigestReply, Fault>>;

    fn handle(&mut self, ask: GiveDigest, _ctx: &mut Self::Context) -> Self::Result {
        let source = self.clone();
        Box::pin(async move {
            // Proceeds after a timeout too: the caller needs nothing else.
            source.turn().await;
            let view = source.0.view.load();
            if view.is_rolled_back(ask.partition) {
                view.check_epoch(ask.epoch)?;
                return Ok(OF_OLD_RECORDS);
            }
            source.check(ask.epoch, ask.partition)?;
            let (digest, cost) = digest(&source.0, ask.partition).await?;
            source.0.background.charge(WorkKind::Transfers, cost);
            Ok(DigestReply {
                recovering: view.is_recovering(ask.partition),
                unsure: source.is_unsure(ask.partition),
                ..digest
            })
        })
    }
}
