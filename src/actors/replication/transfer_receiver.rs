//! Copies one partition from its owners to this node, in checksummed pages. Moves and recovery both
//! use it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use slog::debug;
use tokio::time::sleep;

use crate::actors::peers::call::AskError;
use crate::actors::replication::transfer_source::{CALL_COST, digest};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::merging::MergeError;
use crate::actors::view::background::WorkKind;
use crate::actors::view::ring_view::KeeperError;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::replica_state::ReplicaEvent;
use crate::dynamo::ring::{Placement, Pulls, Ring};
use crate::dynamo::version::WriteStamp;
use crate::wire::transfer::{DigestReply, PartitionCall, PullCall, PullReply};
use crate::wire::transfers::TransferStage;

/// Records asked for in one page.
pub const PAGE_RECORDS: usize = 256;
/// How long one call may take.
pub(crate) const CALL_TIME: Duration = Duration::from_secs(10);

/// How often a transfer checks whether a huge key of its page has arrived.
const PULL_PAUSE: Duration = Duration::from_millis(50);

/// The transfer of one partition to this node.
#[derive(Clone, Copy)]
pub(crate) struct PartitionTransfer<'a> {
    pub(crate) node: &'a NodeContext,
    /// The ring that names the owners.
    pub(crate) ring: &'a Ring,
    pub(crate) partition: Partition,
    /// Receives the progress reports.
    pub(crate) report: &'a dyn Fn(TransferProgress),
}

/// The progress of a transfer, for operators.
#[derive(Debug)]
pub(crate) enum TransferProgress {
    /// The owner has `total` records, of which `done` have been pulled.
    From {
        owner: NodeId,
        total: u64,
        done: u64,
    },
    /// A page has arrived.
    Page { records: u64, bytes: u64 },
    /// A stage is reached.
    At(TransferStage),
    /// The transfer is blocked for this reason.
    WaitsFor(String),
}

/// The position of the pull from each owner. A retry resumes there.
pub(crate) type Passes = BTreeMap<NodeId, TransferPass>;

/// One pass over the records of an owner.
#[derive(Debug, Clone, Default)]
pub(crate) struct TransferPass {
    /// The last key that was pulled.
    after: Option<Bytes>,
    /// Records pulled.
    seen: u64,
    /// Pulled records that this node lacked.
    missing: usize,
    /// Records that the owner cannot read.
    damaged: usize,
    /// Whether the owner was intact when the pass began. The pass may miss records that it recovers
    /// later.
    is_of_whole: bool,
    /// Whether this node has at some point held all of the owner's records.
    pub(crate) is_through: bool,
}

/// Why a partition was not copied completely.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TransferError {
    #[error(transparent)]
    Asked(#[from] AskError),
    #[error("the owner has damaged records that it cannot send: {0}")]
    NotWhole(usize),
    #[error("the local store refused a record")]
    NotStored,
    #[error(transparent)]
    NotMerged(#[from] MergeError),
    /// The state of the partition was not changed.
    #[error(transparent)]
    NotNoted(#[from] KeeperError),
}

/// An owner's digest of a partition.
pub(crate) async fn digest_of(
    node: &NodeContext,
    ring: &Ring,
    partition: Partition,
    owner: &NodeId,
) -> Result<DigestReply, AskError> {
    let call = PartitionCall {
        epoch: ring.epoch,
        partition: partition.number(),
    };
    let to = (ring, owner);
    node.ask(to, "/peer/v1/digest", &call, CALL_TIME).await
}

impl<'a> PartitionTransfer<'a> {
    pub(crate) fn row(&self) -> &'a Placement {
        self.ring.placement(self.partition)
    }

    /// The owners, and whether each is reachable. Unreachable ones come last: calls to them are
    /// slow, so they are asked only if the others are not enough.
    pub(crate) fn owners(&self) -> Vec<(&'a NodeId, bool)> {
        let is_there = |id: &NodeId| self.node.boards.health().of(id).is_reachable();
        let owners = self.row().owners.iter().map(|id| (id, is_there(id)));
        let mut owners: Vec<_> = owners.collect();
        owners.sort_by_key(|(_, is_there)| !is_there);
        owners
    }

    /// Pulls until every acknowledged write is here, and then stores the event `then`. Returns
    /// `false` if too few owners answer.
    pub(crate) async fn pull(
        &self,
        passes: &mut Passes,
        then: ReplicaEvent<'static>,
    ) -> Result<bool, TransferError> {
        if !self.pull_enough(passes).await? {
            return Ok(false);
        }
        self.node
            .note(self.ring.epoch, self.partition, then)
            .await?;
        Ok(true)
    }

    /// Pulls from as many owners as hold every acknowledged write. Returns `false` if too few answer.
    async fn pull_enough(&self, passes: &mut Passes) -> Result<bool, TransferError> {
        let (row, view) = (self.row(), self.node.view.load());
        let (mut pulls, mut silent) = (Pulls::default(), Vec::new());
        let write = self.ring.least_holders(self.node.quorums.write);
        let is_whole = |pulls| row.is_whole_with(self.ring.replicas, write, pulls);
        if let Some(awaited) = self.still_awaited(passes).await {
            (self.report)(TransferProgress::WaitsFor(format!("{awaited} to answer")));
            return Ok(false);
        }
        for (owner, is_there) in self.owners() {
            if !is_there && is_whole(pulls) {
                continue;
            }
            if *owner == view.me {
                pulls.from += 1;
                pulls.whole += usize::from(!view.is_recovering(self.partition));
                continue;
            }
            let pass = passes.entry(owner.clone()).or_default();
            match self.pull_from(owner, pass).await {
                Ok(has_lost_nothing) => {
                    pulls.from += 1;
                    pulls.whole += usize::from(has_lost_nothing);
                }
                Err(
                    error @ (TransferError::Asked(AskError::PeerClient(_))
                    | TransferError::NotWhole(_)),
                ) => {
                    debug!(self.node.log, "owner skipped during a transfer";
                        "quorate.peer" => %owner,
                        "error.message" => %error);
                    silent.push(owner.as_str());
                }
                Err(other) => return Err(other),
            }
        }
        if !is_whole(pulls) {
            let silent = silent.join(", ");
            (self.report)(TransferProgress::WaitsFor(format!("{silent} to answer")));
            return Ok(false);
        }
        Ok(true)
    }

    /// Returns the names of the unreachable owners, if the transfer is waiting only for them. That is the case when
    /// this node has pulled the records of all other owners, still needs more, and gets no answer from the unreachable
    /// ones. Another pull would then only repeat the earlier one.
    async fn still_awaited(&self, passes: &Passes) -> Option<String> {
        let me = self.node.me();
        let (mut pulled, mut unreachable) = (0, Vec::new());
        for (owner, is_there) in self.owners() {
            if *owner == me || passes.get(owner).is_some_and(|pass| pass.is_through) {
                pulled += 1;
            } else if is_there {
                return None;
            } else {
                unreachable.push(owner);
            }
        }
        let pulls = Pulls {
            from: pulled,
            whole: pulled,
        };
        if self.row().is_whole_with(
            self.ring.replicas,
            self.ring.least_holders(self.node.quorums.write),
            pulls,
        ) {
            return None;
        }
        for owner in &unreachable {
            if digest_of(self.node, self.ring, self.partition, owner)
                .await
                .is_ok()
            {
                return None;
            }
        }
        let names: Vec<&str> = unreachable.into_iter().map(NodeId::as_str).collect();
        Some(names.join(", "))
    }

    /// Pulls from one owner until this node has all the records that the owner had when the call began. Returns whether
    /// that owner is intact.
    ///
    /// The first pass may continue an earlier one. The second is always whole, and so it is the last: a key that is
    /// written all the time would be missing in every further pass too.
    async fn pull_from(
        &self,
        owner: &NodeId,
        pass: &mut TransferPass,
    ) -> Result<bool, TransferError> {
        let digest = || digest_of(self.node, self.ring, self.partition, owner);
        let mut theirs = digest().await?;
        (self.report)(TransferProgress::From {
            owner: owner.clone(),
            total: theirs.records,
            done: pass.seen,
        });
        let mut is_second = false;
        loop {
            if self.agrees(&theirs).await? {
                pass.is_through = true;
                return Ok(!theirs.recovering);
            }
            if pass.after.is_none() {
                pass.is_of_whole = !theirs.recovering;
            }
            let is_of_whole = pass.is_of_whole;
            let missing = self.finish(owner, pass).await?;
            self.turn().await;
            theirs = digest().await?;
            // This node may have more than the owner, from another owner or from a write. The
            // digests then differ although nothing is missing here.
            if missing == 0 || std::mem::replace(&mut is_second, true) {
                pass.is_through = true;
                return Ok(is_of_whole);
            }
        }
    }

    /// Waits until the rate limit allows another call.
    async fn turn(&self) {
        let background = &self.node.background;
        background.turn(WorkKind::Transfers, CALL_COST).await;
    }

    /// Whether this node's digest equals an owner's.
    async fn agrees(&self, theirs: &DigestReply) -> Result<bool, TransferError> {
        let ours = digest(self.node, self.partition).await;
        let (ours, cost) = ours.or(Err(TransferError::NotStored))?;
        self.node.background.charge(WorkKind::Transfers, cost);
        Ok(ours.agrees(theirs))
    }

    /// Pulls pages to the end of a pass. Returns the number of records that were missing here.
    async fn finish(
        &self,
        owner: &NodeId,
        pass: &mut TransferPass,
    ) -> Result<usize, TransferError> {
        loop {
            self.turn().await;
            let call = PullCall {
                epoch: self.ring.epoch,
                partition: self.partition.number(),
                after: pass.after.clone(),
                limit: PAGE_RECORDS,
            };
            let to = (self.ring, owner);
            let page = self.node.ask(to, "/peer/v1/pull", &call, CALL_TIME);
            let page: PullReply = page.await?;
            if !page.is_intact() {
                return Err(AskError::Damaged.into());
            }
            let (records, bytes) = (page.records.len() as u64, page.bytes());
            self.node.background.charge(WorkKind::Transfers, bytes);
            (self.report)(TransferProgress::Page { records, bytes });
            let (is_last, damaged) = (page.last, page.damaged);
            let after = page.records.last().map(|(key, _)| key.clone());
            // A retry resumes after the last stored record.
            pass.missing += self.merge(page).await?;
            pass.damaged += damaged;
            pass.seen += records;
            if is_last || after.is_none() {
                break;
            }
            pass.after = after;
        }
        let pass = std::mem::take(pass);
        if pass.damaged > 0 {
            return Err(TransferError::NotWhole(pass.damaged));
        }
        Ok(pass.missing)
    }

    async fn merge(&self, page: PullReply) -> Result<usize, TransferError> {
        let mut given = Vec::with_capacity(page.records.len());
        for (key, state) in page.records {
            let key = Key::new(key).or(Err(AskError::Damaged))?;
            given.push((key, Some(state)));
        }
        let merged = self.node.merge(self.ring.epoch, given, CALL_TIME).await?;
        for (key, stamp) in &merged.pulled {
            self.await_pull(key, *stamp).await?;
        }
        Ok(merged.missing + merged.pulled.len())
    }

    /// Waits until this node's record of a huge key has reached a stamp.
    async fn await_pull(&self, key: &Key, stamp: WriteStamp) -> Result<(), TransferError> {
        let records = &self.node.records;
        loop {
            let is_pulled = records.pulls().wanted(key).is_some();
            if records.version_of(key).is_ok_and(|(own, _)| own >= stamp) {
                return Ok(());
            } else if !is_pulled || self.node.view.load().epoch() != self.ring.epoch {
                return Err(TransferError::NotStored);
            }
            sleep(PULL_PAUSE).await;
        }
    }
}
