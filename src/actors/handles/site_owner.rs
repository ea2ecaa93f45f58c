//! An owner's answers to the questions of another site. The node that the site has called passes them on.

use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use tokio::time::timeout;

use crate::actors::replication::expiry::Expiry;
use crate::actors::replication::reaper::{AnswerSite, Reaper};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::store::store_keeper::GetShared;
use crate::decision::OpenRecord;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::merkle::{Leaf, LeafDigests};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::Ring;
use crate::wire::site::{KeyStates, OWNER_PATH, OwnerCall, OwnerQuestion, SiteAnswer};

/// How long an owner may take. It is less than the other site waits.
const OWNER_TIME: Duration = Duration::from_secs(4);

/// Cheap to clone, and `Send`.
#[derive(Debug, Clone)]
pub struct SiteOwner(pub Addr<Reaper>);

impl SiteOwner {
    /// Asks a member, which may be this node.
    pub async fn ask(
        &self,
        node: &NodeContext,
        to: (&Ring, &NodeId),
        call: OwnerCall,
    ) -> Result<SiteAnswer, Fault> {
        if *to.1 == node.me() {
            return timeout(OWNER_TIME, self.answer(node, to.0.epoch, call))
                .await
                .or(Err(Fault::TimedOut))?;
        }
        node.ask(to, OWNER_PATH, &(to.0.epoch, call), OWNER_TIME)
            .await
            .or(Err(Fault::Unreachable))
    }

    /// Answers for this node.
    pub async fn answer(
        &self,
        node: &NodeContext,
        epoch: u64,
        call: OwnerCall,
    ) -> Result<SiteAnswer, Fault> {
        node.view.load().check_epoch(epoch)?;
        match call {
            OwnerCall::Roots(roots) => {
                let (mut differing, mut unknown) = (Vec::new(), Vec::new());
                for (number, theirs) in roots {
                    match digests(node, number).await {
                        Ok(own) => differing.extend((own.root().0 != theirs).then_some(number)),
                        Err(_) => unknown.push(number),
                    }
                }
                Ok(SiteAnswer::Roots(differing, unknown))
            }
            OwnerCall::Partition(number, question) => {
                self.answer_about(node, number, question).await
            }
            OwnerCall::HoldsAny(prefixes) => {
                let found = node.records.in_pool(move |records| {
                    for (partition, prefix) in Partition::all()
                        .flat_map(|it| prefixes.iter().map(move |prefix| (it, prefix)))
                    {
                        if !records
                            .keys_under((partition, prefix), (None, 1), has_value)?
                            .is_empty()
                        {
                            return Ok(vec![partition.index()]);
                        }
                    }
                    Ok(Vec::new())
                });
                found.await.map(SiteAnswer::Differing)
            }
        }
    }

    async fn answer_about(
        &self,
        node: &NodeContext,
        number: u16,
        question: OwnerQuestion,
    ) -> Result<SiteAnswer, Fault> {
        let partition = held(node, number)?;
        let key = |bytes: Bytes| {
            Key::new(bytes)
                .ok()
                .filter(|key| key.hash().partition() == partition)
                .ok_or(Fault::NotOwner)
        };
        let tombstones = |states: KeyStates, forgets| {
            let records = states
                .into_iter()
                .map(|(bytes, state)| Ok((key(bytes)?, state)));
            Ok(AnswerSite {
                partition,
                records: records.collect::<Result<_, Fault>>()?,
                forgets,
            })
        };
        let asked: Result<AnswerSite, Fault> = match question {
            OwnerQuestion::Leaves(leaves) => {
                let own = digests(node, number).await?;
                let is_equal = leaves
                    .into_iter()
                    .map(|(leaf, theirs)| Leaf::new(leaf).is_some_and(|it| own.leaf(it) == theirs));
                return Ok(differing(is_equal));
            }
            OwnerQuestion::Keys(keys) => {
                let keys = keys
                    .into_iter()
                    .map(|(bytes, digest)| Ok((key(bytes)?, digest)));
                let keys: Vec<(Key, u64)> = keys.collect::<Result<_, Fault>>()?;
                let compare = move |records: &LocalRecords| {
                    Ok(differing(
                        keys.iter()
                            .map(|(key, theirs)| records.digest(key) == *theirs),
                    ))
                };
                return node.records.in_pool(compare).await;
            }
            OwnerQuestion::Expired(keys) => {
                let keys = keys
                    .into_iter()
                    .map(|(bytes, digest, end)| Ok(((end, key(bytes)?), digest)));
                let (due, digests): (Vec<_>, Vec<_>) = keys.collect::<Result<_, Fault>>()?;
                return Expiry(node.clone())
                    .confirm(partition, &due, &digests)
                    .await
                    .map(differing);
            }
            OwnerQuestion::Confirm(states) => tombstones(states, false),
            OwnerQuestion::Forget(states) => tombstones(states, true),
        };
        self.0.send(asked?).await.or(Err(Fault::Broken))?
    }
}

/// A tombstone with a stamp counts too, since it could replace the value of another site.
fn has_value(_key: &[u8], stored: &[u8]) -> bool {
    let record = OpenRecord::decode(&Bytes::copy_from_slice(stored));
    record.is_ok_and(|it| it.is_live() || it.head().ledger.is_some())
}

fn differing(is_equal: impl IntoIterator<Item = bool>) -> SiteAnswer {
    let places = is_equal
        .into_iter()
        .enumerate()
        .filter(|(_, is_equal)| !is_equal);
    SiteAnswer::Differing(places.map(|(place, _)| place).collect())
}

/// The partition, if this node has all its records.
fn held(node: &NodeContext, number: u16) -> Result<Partition, Fault> {
    let view = node.view.load();
    Partition::new(number)
        .filter(|it| view.shares(*it, &view.me))
        .ok_or(Fault::NotReady)
}

async fn digests(node: &NodeContext, number: u16) -> Result<LeafDigests, Fault> {
    let digests = node.store.send(GetShared(held(node, number)?)).await;
    digests.ok().flatten().ok_or(Fault::NotReady)
}
