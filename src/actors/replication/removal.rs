//! Deletes many keys at their deciding owner. Each step sends one message to each other owner.
//!
//! A batch removal follows the rules of an ordinary delete. It checks with a quorum of
//! owners that none of them has a newer write. The store then deletes each key that is unchanged. A key
//! that fails a step stays as it is. No hints are stored.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::actors::peers::client::To;
use crate::actors::replication::exchange::exchange_states;
use crate::actors::ring::node_context::{NodeContext, as_owner};
use crate::actors::store::local_reader::{LocalRecords, Stored};
use crate::actors::store::store_keeper::RemoveIfUnchanged;
use crate::actors::view::replica::{Ahead, DecideReply, ReplicaDecide};
use crate::actors::view::ring_view::View;
use crate::decision::OpenRecord;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Decision, WriteQuorum};
use crate::dynamo::ring::{OwnerSet, Placement, Ring};
use crate::dynamo::update::DecideRequest;
use crate::wire::peer::{Action, BATCH_PATH, Batch, BatchReply, Op};
use crate::wire::removal::{COMPARE_PATH, CompareCall};
use crate::wire::state::encode_context;

/// The maximum number of keys in one message. About as many keys go into one commit.
const CHUNK_KEYS: usize = 256;
/// The states that are fetched in one call.
const FETCHED_KEYS: usize = 16;
/// How long each step may take.
const STEP_TIME: Duration = Duration::from_secs(2);

/// A delete that applies only if the record is still as it was read.
pub(super) struct PlannedDelete {
    key: Key,
    write: DecideRequest,
    digest: u64,
}

/// The outcome of some planned deletes.
#[derive(Debug, Default)]
pub(super) struct RemovedKeys {
    pub(super) count: u64,
    /// The deleted keys whose tombstones have missed the write quorum.
    pub(super) unsettled: Vec<Key>,
}

/// The deletes of one node under one ring.
pub(super) struct BatchRemoval<'a> {
    pub(super) node: &'a NodeContext,
    pub(super) ring: &'a Ring,
}

/// Returns this node's record of a key and the record's digest, if the record has a value. May block on the disk.
pub(super) fn open_record(records: &LocalRecords, key: &Key) -> Option<(OpenRecord, u64)> {
    let Ok(Stored::Whole(stored)) = records.record(key.hash().partition(), key) else {
        return None;
    };
    let record = OpenRecord::decode(&stored.state)
        .ok()
        .filter(OpenRecord::is_live)?;
    let digest = record.digest_entry(key, &stored.state).digest;
    Some((record, digest))
}

impl PlannedDelete {
    /// Plans a delete of all writes in `record`. The tombstone also hides concurrent values that were written before
    /// `stamp`; see [`crate::dynamo::record::State::removal_of_all`].
    pub(super) fn new(key: Key, (record, digest): &(OpenRecord, u64), stamp: u64) -> Self {
        Self {
            key,
            write: record.head().removal_of_all(stamp, fastrand::u128(..)),
            digest: *digest,
        }
    }
}

impl BatchRemoval<'_> {
    /// The partitions whose writes this node decides, and for which it reaches enough owners to delete keys.
    pub(super) fn in_charge_of(
        &self,
        partitions: impl Iterator<Item = Partition>,
    ) -> Vec<Partition> {
        let view = self.node.view.load();
        let leader = self.node.leaders(&view, |_| false);
        let members = self.ring.members.iter().map(|it| &it.id);
        let reached: Vec<_> = members.filter(|id| self.node.reaches(id)).collect();
        let is_in_charge = |partition: &Partition| {
            leader(*partition) == Some(&view.me)
                && view.may_count(*partition)
                && self.is_quorum(&view, *partition, &reached)
        };
        partitions.filter(is_in_charge).collect()
    }

    fn owners(&self, partition: Partition) -> &[NodeId] {
        &self.ring.placement(partition).owners
    }

    /// Runs the deletes, all chunks at once.
    pub(super) async fn run(&self, mut planned: Vec<PlannedDelete>) -> RemovedKeys {
        planned.sort_by_key(|it| it.key.hash().partition());
        let (mut planned, mut chunks) = (planned.into_iter().peekable(), Vec::new());
        while planned.peek().is_some() {
            chunks.push(self.run_chunk(planned.by_ref().take(CHUNK_KEYS).collect()));
        }
        let mut all = RemovedKeys::default();
        for removed in join_all(chunks).await {
            all.count += removed.count;
            all.unsettled.extend(removed.unsettled);
        }
        all
    }

    async fn run_chunk(&self, mut planned: Vec<PlannedDelete>) -> RemovedKeys {
        let led = BTreeSet::from_iter(planned.iter().map(|it| it.key.hash().partition()));
        let led = self.in_charge_of(led.into_iter());
        planned.retain(|it| led.contains(&it.key.hash().partition()));
        let agreed = self.compare(planned).await;
        let decided = join_all(agreed.into_iter().map(|it| self.decide(it))).await;
        let tombstones: Vec<_> = decided.into_iter().flatten().collect();
        RemovedKeys {
            count: tombstones.len() as u64,
            unsettled: self.replicate(tombstones).await,
        }
    }

    /// Maps each other reachable owner, current or incoming, to the indexes of the keys that it owns.
    fn by_owner<'k>(&self, keys: impl Iterator<Item = &'k Key>) -> BTreeMap<&NodeId, Vec<usize>> {
        let (me, mut places) = (self.node.me(), BTreeMap::<_, Vec<_>>::new());
        for (place, key) in keys.enumerate() {
            for owner in self.ring.placement(key.hash().partition()).writers() {
                places.entry(owner).or_default().push(place);
            }
        }
        places.retain(|owner, _| **owner != me && self.node.reaches(owner));
        places
    }

    /// Whether this node and these others would meet the quorum of a strict write to the current owners. Incoming owners
    /// do not count, since they may not have the records yet. Neither does this node while it recovers lost records,
    /// since it may have lost a newer write.
    fn is_quorum(&self, view: &View, partition: Partition, others: &[&NodeId]) -> bool {
        let current = Placement {
            owners: self.owners(partition).to_vec(),
            incoming: None,
        };
        let quorums = self.node.quorums;
        let mut quorum = WriteQuorum::new(&current, quorums.read.max(quorums.write));
        quorum.discount(|id| *id == view.me && view.is_recovering(partition));
        let foreseen = quorum.foresee(|id| *id == view.me || others.contains(&id));
        !matches!(foreseen, Decision::Failed(_))
    }

    /// Keeps the deletes that a quorum has checked, and for whose keys no owner has a write that this node lacks. This
    /// node fetches the writes that it lacks.
    async fn compare(&self, mut planned: Vec<PlannedDelete>) -> Vec<PlannedDelete> {
        let by_owner = self.by_owner(planned.iter().map(|it| &it.key));
        let asked = by_owner.into_iter().map(async |(owner, places)| {
            let own: Vec<_> = places.iter().filter_map(|at| planned.get(*at)).collect();
            let sent = |it: &&PlannedDelete| {
                (
                    it.key.as_bytes().clone(),
                    encode_context(&it.write.seen.seen),
                )
            };
            let call = CompareCall {
                epoch: self.ring.epoch,
                keys: own.iter().map(sent).collect(),
            };
            let newer = self
                .node
                .ask((self.ring, owner), COMPARE_PATH, &call, STEP_TIME);
            let newer: Vec<usize> = newer.await.ok()?;
            let newer = newer
                .iter()
                .filter_map(|at| Some(own.get(*at)?.key.clone()));
            Some((owner, newer.collect::<BTreeSet<_>>()))
        });
        let answers: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        let answered: Vec<_> = answers.iter().map(|(owner, _)| *owner).collect();
        let view = self.node.view.load();
        planned.retain(|it| {
            let is_stale = answers.iter().any(|(_, newer)| newer.contains(&it.key));
            !is_stale && self.is_quorum(&view, it.key.hash().partition(), &answered)
        });
        for (owner, newer) in answers.into_iter().filter(|(_, newer)| !newer.is_empty()) {
            self.fetch(owner, newer).await;
        }
        planned
    }

    /// Applies one delete in this node's store. Returns the key and its durable tombstone, or `None` if the store has
    /// not reported the delete as applied.
    async fn decide(&self, planned: PlannedDelete) -> Option<(Key, Bytes)> {
        let asked = ReplicaDecide {
            key: planned.key.clone(),
            write: planned.write.into(),
            context: as_owner(self.ring.epoch, STEP_TIME),
            ahead: Ahead::No,
        };
        let reply = self
            .node
            .store
            .send(RemoveIfUnchanged(asked, planned.digest));
        let DecideReply::Applied(applied) = reply.await.ok()?.ok()? else {
            return None;
        };
        Some((planned.key, applied.state))
    }

    /// Sends the tombstones to the other owners. Returns the keys whose tombstones have missed the write quorum.
    async fn replicate(&self, tombstones: Vec<(Key, Bytes)>) -> Vec<Key> {
        let by_owner = self.by_owner(tombstones.iter().map(|(key, _)| key));
        let sent = by_owner.into_iter().map(async |(owner, places)| {
            let own = places.iter().filter_map(|at| tombstones.get(*at));
            let taken = self.send(owner, own).await.unwrap_or_default();
            let taken = places
                .into_iter()
                .zip(taken)
                .filter(|(_, is_taken)| *is_taken);
            (owner, taken.map(|(place, _)| place).collect::<Vec<_>>())
        });
        let taken = join_all(sent).await;
        let view = self.node.view.load();
        let is_unsettled = |(place, key): &(usize, Key)| {
            let holders = taken
                .iter()
                .filter(|(_, places)| places.binary_search(place).is_ok());
            let holders: Vec<_> = holders.map(|(owner, _)| *owner).collect();
            !self.is_quorum(&view, key.hash().partition(), &holders)
        };
        let keys = tombstones.into_iter().map(|(key, _)| key).enumerate();
        keys.filter(is_unsettled).map(|(_, key)| key).collect()
    }

    /// Returns for each tombstone whether the owner has stored it.
    async fn send(
        &self,
        owner: &NodeId,
        tombstones: impl Iterator<Item = &(Key, Bytes)>,
    ) -> Option<Vec<bool>> {
        let op = |(key, state): &(Key, Bytes)| Op {
            key: key.clone(),
            set: if self.owners(key.hash().partition()).contains(owner) {
                OwnerSet::Current
            } else {
                OwnerSet::Incoming
            },
            left: STEP_TIME,
            trace: None,
            room: None,
            has_allowance: false,
            claimant: None,
            action: Action::Write(state.clone()),
        };
        let batch = Batch {
            epoch: self.ring.epoch,
            ops: tombstones.map(op).collect(),
            confirmed: Vec::new(),
            ahead: false,
        };
        let address = &self.ring.member(owner)?.addresses.peer;
        let to = To::node(Some(self.ring.cluster), owner);
        let reply = (self.node.peers).post(address, BATCH_PATH, batch.encode(), to, STEP_TIME);
        let results = BatchReply::decode(&reply.await.ok()?).ok()?.results;
        Some(results.iter().map(Result::is_ok).collect())
    }

    /// Fetches and merges an owner's states of some keys, a few at a time since the states may be large. After a
    /// failure, the remaining keys are left to anti-entropy.
    async fn fetch(&self, owner: &NodeId, keys: BTreeSet<Key>) -> Option<()> {
        for keys in Vec::from_iter(keys).chunks(FETCHED_KEYS) {
            let wanted = keys.iter().map(|key| (key.as_bytes().clone(), None));
            let states =
                exchange_states(self.node, (self.ring, owner), wanted.collect(), STEP_TIME);
            let states = keys.iter().cloned().zip(states.await.ok()?).collect();
            self.node
                .merge(self.ring.epoch, states, STEP_TIME)
                .await
                .ok()?;
        }
        Some(())
    }
}
