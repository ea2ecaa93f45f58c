//! Reads and writes moving keys in both engines, under one ring. Both refuse its calls once they have a later one.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::members::CALL_TIME;
use super::obstacle::MoveObstacle;
use crate::actors::replication::exchange::send_states;
use crate::actors::requests::request::{List, Listed, Options};
use crate::actors::requests::shard_coordinator::{MOVE_PAUSE, ShardAccess};
use crate::actors::requests::shard_list::EngineLists;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::watch::rounds::RoundReader;
use crate::dynamo::command::{MovedValues, RingVersion};
use crate::dynamo::key::Key;
use crate::dynamo::listing::KeyRange;
use crate::dynamo::record::State;
use crate::dynamo::ring::{KeyEngineKind, KeyTable, Member, Ring};
use crate::dynamo::version::ShardVersion;
use crate::executor::former::{final_tombstone, return_taken};
use crate::executor::moved_values;
use crate::shard::{KeyInTransit, MoveReply, MoveRequest, MoveStep, ShardRequest};
use crate::wire::state::{decode_state_or_head, encode_state};
use crate::wire::trace::TraceId;

/// The keys of one page of a list.
const PAGE_KEYS: usize = 2000;

/// One write has at most so many keys, and about so many bytes.
pub(super) const STEP_KEYS: usize = 500;
const STEP_BYTES: usize = 1 << 20;

/// A store syncs the states of one call in small groups. Short calls at once share those syncs.
const CALL_KEYS: usize = 64;

#[derive(Debug, Clone)]
pub(super) struct KeyCopier {
    /// It does not ask the shard.
    pub(super) rounds: RoundReader,
    pub(super) shard: Rc<ShardAccess>,
    pub(super) ring: Arc<Ring>,
}

/// Lists the keys with some prefixes of which any owner or the shard stores a value.
pub(super) struct StoredKeys(Option<EngineLists>);

impl StoredKeys {
    pub(super) async fn next(&mut self) -> Result<Option<Vec<Listed>>, MoveObstacle> {
        let Some(mut listing) = self.0.take() else {
            return Ok(None);
        };
        let deadline = Instant::now() + CALL_TIME;
        let page = listing.page(deadline, deadline).await?;
        if let Some(next) = page.next {
            listing.list.range.go_on(next);
            self.0 = Some(listing);
        }
        Ok(Some(page.keys))
    }
}

impl KeyCopier {
    pub(super) fn node(&self) -> &NodeContext {
        &self.rounds.0
    }

    pub(super) fn table(&self) -> &KeyTable {
        self.ring.key_table()
    }

    pub(super) fn check_ring(&self) -> Result<(), MoveObstacle> {
        (self.node().view.load().check_epoch(self.ring.epoch)).or(Err(MoveObstacle::Ring))
    }

    pub(super) fn stored_keys(&self, prefixes: &[&str]) -> StoredKeys {
        let list = List {
            range: KeyRange::default(),
            within: (prefixes
                .iter()
                .map(|it| Bytes::copy_from_slice(it.as_bytes())))
            .collect(),
            limit: PAGE_KEYS,
            with_values: false,
            with_estimate: false,
            without_time: true,
            options: Options {
                quorum: Some(self.ring.replicas),
                strict: true,
                ..Options::new(TraceId::given_or_new(None))
            },
        };
        StoredKeys(Some(EngineLists {
            shard: Some(self.shard.clone()),
            router: self.rounds.1.clone(),
            list,
            with_copies: true,
        }))
    }

    /// Gives each key the value that it has in the engine that holds it. Returns how many of them have conflicts.
    pub(super) async fn copy(&self, records: Vec<Bytes>) -> Result<u64, MoveObstacle> {
        let mut with_conflicts = 0;
        for (source, records) in self.by_holder(records) {
            let mut rest = &records[..];
            while !rest.is_empty() {
                let (keys, count) = self.read(source, rest).await?;
                rest = rest.get(count..).unwrap_or_default();
                with_conflicts += keys.iter().filter(|it| it.values.has_conflicts()).count() as u64;
                self.write_beside(source, keys).await?;
            }
        }
        Ok(with_conflicts)
    }

    /// Deletes each key from the engine that does not hold it.
    pub(super) async fn clean(&self, records: Vec<Bytes>) -> Result<(), MoveObstacle> {
        let absent = |record: &Bytes| KeyInTransit::of(record, MovedValues::default());
        for (holder, records) in self.by_holder(records) {
            for some in records.chunks(STEP_KEYS) {
                self.write_beside(holder, some.iter().map(absent).collect())
                    .await?;
            }
        }
        Ok(())
    }

    fn by_holder(&self, records: Vec<Bytes>) -> [(KeyEngineKind, Vec<Bytes>); 2] {
        let is_on_ring = |it: &Bytes| self.table().holder_of(it) == KeyEngineKind::Ring;
        let (on_ring, on_shard) = records.into_iter().partition(is_on_ring);
        [
            (KeyEngineKind::Ring, on_ring),
            (KeyEngineKind::Shard, on_shard),
        ]
    }

    /// Reads the first of these keys, and says how many. It has copied those that it does not return.
    pub(super) async fn read(
        &self,
        from: KeyEngineKind,
        records: &[Bytes],
    ) -> Result<(Vec<KeyInTransit>, usize), MoveObstacle> {
        let records = records.get(..STEP_KEYS).unwrap_or(records);
        if from == KeyEngineKind::Shard {
            let keys = self.ask_shard(MoveStep::Read(records.to_vec())).await?;
            let count = keys.len();
            return Ok((keys, count));
        }
        let states = self.states(records.iter()).await?;
        let now = self.node().boards.time().now().ok_or(MoveObstacle::Time)?;
        let (mut keys, mut count, mut bytes) = (Vec::new(), 0, 0);
        for (record, mut state) in records.iter().zip(states) {
            return_taken(&mut state);
            if state.huge().is_some() || state.intent().is_some() {
                self.copy_former(record.clone(), state, now).await?;
            } else {
                let shown = state.at(now);
                let values = moved_values(&shown);
                bytes += values.size();
                if bytes > STEP_BYTES && !keys.is_empty() {
                    break;
                }
                keys.push(KeyInTransit {
                    on_ring: Some(RingVersion::of(&shown)),
                    ..KeyInTransit::of(record, values)
                });
            }
            count += 1;
        }
        Ok((keys, count))
    }

    /// Writes keys to the engine that does not hold them.
    async fn write_beside(
        &self,
        holder: KeyEngineKind,
        keys: Vec<KeyInTransit>,
    ) -> Result<(), MoveObstacle> {
        match holder {
            KeyEngineKind::Ring => self.ask_shard(MoveStep::Write(keys)).await.map(drop),
            KeyEngineKind::Shard => self.write_to_ring(keys).await,
        }
    }

    /// The merged records of all owners, for the first of these keys.
    pub(super) async fn states(
        &self,
        records: impl Iterator<Item = &Bytes>,
    ) -> Result<Vec<State>, MoveObstacle> {
        let key = |it: &Bytes| Key::new(it.clone()).or(Err(MoveObstacle::Unfit(it.clone())));
        let merged = self
            .rounds
            .merged_copies(records.map(key).collect::<Result<_, _>>()?)
            .await?;
        self.check_ring()?;
        if let Some(member) = merged.silent.first() {
            return Err(MoveObstacle::silence_of(member));
        }
        let decoded = |state: Option<Bytes>| match state? {
            absent if absent.is_empty() => Some(State::default()),
            state => decode_state_or_head(&state).ok(),
        };
        let states: Option<_> = merged.states.into_iter().map(decoded).collect();
        states.ok_or(MoveObstacle::Damage)
    }

    async fn write_to_ring(&self, mut keys: Vec<KeyInTransit>) -> Result<(), MoveObstacle> {
        let shard = self.shard.id(Instant::now() + CALL_TIME).await?;
        let spare = self.ring.hash().0;
        while !keys.is_empty() {
            let old = self.states(keys.iter().map(|it| &it.record)).await?;
            let new = keys.drain(..old.len()).zip(old).filter_map(|(key, old)| {
                let version = ShardVersion {
                    shard,
                    writes: key.version,
                };
                let state = if self.ring.is_strong(&key.record) {
                    final_tombstone(old, self.ring.era(), spare)
                } else {
                    key.values.replacing(old, version, spare)
                }?;
                Some((Key::new(key.record).ok()?, encode_state(&state)))
            });
            let new = Vec::from_iter(new);
            let calls = new
                .chunks(CALL_KEYS)
                .flat_map(|some| self.ring.members.iter().map(|it| self.send(it, some)));
            try_join_all(calls).await?;
        }
        Ok(())
    }

    /// Has a member store the states of the keys that it owns.
    async fn send(&self, member: &Member, states: &[(Key, Bytes)]) -> Result<(), MoveObstacle> {
        let (node, ring) = (self.node(), &*self.ring);
        let is_its =
            |(key, _): &&(Key, _)| ring.placement(key.hash().partition()).involves(&member.id);
        let own = states
            .iter()
            .filter(is_its)
            .map(|(key, it)| (key.clone(), Some(it.clone())));
        let is_stored = if member.id == node.me() {
            node.merge(ring.epoch, own.collect(), CALL_TIME)
                .await
                .is_ok()
        } else {
            let own = Vec::from_iter(own.map(|(key, it)| (key.as_bytes().clone(), it)));
            own.is_empty()
                || send_states(node, (ring, &member.id), own, CALL_TIME)
                    .await
                    .is_ok()
        };
        (is_stored.then_some(()))
            .ok_or_else(|| MoveObstacle::Member(member.id.clone(), "store its keys"))
    }

    pub(super) async fn ask_shard(
        &self,
        step: MoveStep,
    ) -> Result<Vec<KeyInTransit>, MoveObstacle> {
        let (table, deadline) = (self.table().changed, Instant::now() + CALL_TIME);
        let request = ShardRequest::Move(MoveRequest { table, step }.into());
        loop {
            match self
                .shard
                .ask(request.clone(), deadline, |it, _| Ok(it))
                .await?
            {
                MoveReply::Done(keys) => return Ok(keys),
                MoveReply::NotYet if Instant::now() + CALL_TIME / 2 < deadline => {
                    sleep(MOVE_PAUSE).await;
                }
                MoveReply::NotYet | MoveReply::Outdated => return Err(MoveObstacle::Ring),
                MoveReply::DisksFull => return Err(MoveObstacle::DisksFull),
                MoveReply::Unfit(record) => return Err(MoveObstacle::Unfit(record)),
            }
        }
    }
}
