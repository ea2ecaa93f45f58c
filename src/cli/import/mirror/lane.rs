//! Makes a batch of keys equal: reads both sides, writes what differs, and reads that back.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::rc::Rc;

use super::cluster_side::ClusterSide;
use super::holding::{KeyHolding, MirrorWrite, MovedKey};
use super::{KeyMirror, MirrorPlan, MoveDirection};
use crate::cli::failure::CliError;
use crate::cli::import::redis_access::RedisAccess;
use crate::cli::import::redis_source::RedisSource;
use crate::clock::stamp;

/// A value that expires on its way is not written, and leaves the older one. A second try deletes that.
const TRIES: usize = 2;

/// Connections to both sides.
pub(super) struct MirrorLane {
    pub(super) direction: MoveDirection,
    pub(super) redis: RedisSource,
    pub(super) cluster: ClusterSide,
    /// Whether the source may have lost data, so that no value of the target may be replaced or deleted.
    pub(super) keeps_values: bool,
    queues: Rc<RefCell<HashSet<u64>>>,
    pub(super) bytes_in_parts: Rc<Cell<usize>>,
}

#[derive(Default)]
pub(super) struct EqualisedBatch {
    pub(super) writes: usize,
    /// The keys that differed for another reason than their expiry.
    pub(super) changed: Vec<MovedKey>,
    /// The keys that the source had.
    pub(super) present: Vec<MovedKey>,
    /// Those of them that may be streams.
    pub(super) streams: Vec<MovedKey>,
    pub(super) problems: BTreeMap<MovedKey, String>,
}

impl MirrorLane {
    /// Opens a lane. `history` is the data history that the Redis server had when the observer connected.
    pub(super) async fn open(
        mirror: &KeyMirror<'_>,
        number: usize,
        history: &str,
    ) -> Result<Self, CliError> {
        let MirrorPlan {
            direction,
            overwrites,
            ..
        } = mirror.plan;
        let has_restarted = mirror.history.as_deref() != Some(history);
        let cluster = mirror.cluster.clone();
        Ok(Self {
            queues: mirror.queues.clone(),
            bytes_in_parts: mirror.bytes_in_parts.clone(),
            direction,
            redis: mirror.redis.connect_again(history).await?,
            cluster: ClusterSide::new(&mirror.range, number, &mirror.progress, cluster)?,
            keeps_values: has_restarted && !overwrites && direction == MoveDirection::FromRedis,
        })
    }

    /// Reads keys of one side.
    async fn read(
        &mut self,
        in_redis: bool,
        keys: &[&MovedKey],
        access: &RedisAccess,
        checks_fields: bool,
    ) -> Result<Vec<KeyHolding>, CliError> {
        let mut holdings = if in_redis {
            self.redis
                .holdings(keys, checks_fields)
                .await
                .map_err(access.failed())?
        } else {
            self.cluster.holdings(keys).await?
        };
        for (key, holding) in keys.iter().zip(&mut holdings) {
            let KeyHolding::TooLarge(reason) = holding else {
                continue;
            };
            let misfit = if in_redis {
                let room = self.cluster.room_of(key).await?;
                let misfit = self.redis.misfit(&key.name, room, std::mem::take(reason));
                misfit.await.map_err(access.failed())?
            } else {
                None
            };
            *holding = match misfit {
                Some(reason) => KeyHolding::TooLarge(reason),
                None => self.digested(in_redis, key, access, checks_fields).await?,
            };
        }
        Ok(holdings)
    }

    /// Replaces keys of the target. Returns those that it has refused, each with the reason.
    async fn write(
        &mut self,
        writes: &[MirrorWrite<'_>],
        access: &RedisAccess,
    ) -> Result<Vec<(MovedKey, String)>, CliError> {
        // A key that goes in parts is deleted first.
        let whole: Vec<_> = writes
            .iter()
            .map(|(key, content)| (*key, content.filter(|it| !it.value.is_in_parts())))
            .collect();
        let mut refused = match self.direction {
            MoveDirection::ToRedis => access.write(&mut self.redis, &whole).await?,
            MoveDirection::FromRedis => self.cluster.write(&whole).await?,
        };
        for (key, _) in writes
            .iter()
            .filter(|(_, content)| content.is_some_and(|it| it.value.is_in_parts()))
        {
            refused.extend(
                self.copy_in_parts(key, access)
                    .await?
                    .map(|why| ((*key).clone(), why)),
            );
        }
        Ok(refused)
    }

    /// Whether Redis has a list or a stream that never came from Quorate. It may belong to a queue that has stayed there.
    fn stays_in_redis(&self, key: &MovedKey, source: &KeyHolding, target: &KeyHolding) -> bool {
        if self.direction == MoveDirection::FromRedis {
            return false;
        } else if source.is_queue() {
            self.queues.borrow_mut().insert(key.digest());
        }
        source.value().is_none()
            && target.is_queue()
            && !self.queues.borrow().contains(&key.digest())
    }

    /// All keys must be of one database.
    pub(super) async fn equalise(
        &mut self,
        keys: &[MovedKey],
        access: &RedisAccess,
        checks_fields: bool,
    ) -> Result<EqualisedBatch, CliError> {
        // Redis may close idle connections.
        if self.redis.client.is_spent() {
            self.redis = access.connect_again(&self.redis.history).await?;
        }
        let to_redis = self.direction == MoveDirection::ToRedis;
        let read = async |lane: &mut Self, in_redis: bool, keys: &[&MovedKey]| {
            lane.read(in_redis, keys, access, checks_fields).await
        };
        let (mut batch, mut keys) = (EqualisedBatch::default(), Vec::from_iter(keys));
        for _ in 0..TRIES {
            let sources = read(self, !to_redis, &keys).await?;
            let targets = read(self, to_redis, &keys).await?;
            let (now, mut unequal) = (stamp().0, Vec::new());
            for ((key, source), target) in keys.drain(..).zip(&sources).zip(targets) {
                batch.note(key, source);
                if !matches!(source, KeyHolding::Shifted)
                    && !self.stays_in_redis(key, source, &target)
                    && target
                        .difference(source.value(), now, &self.redis)
                        .is_some()
                {
                    if self.keeps_values && !target.is_ending(now) {
                        return Err(lost(key));
                    }
                    unequal.push((key, source));
                    if source.value().is_some() || !target.is_ending(now) {
                        batch.changed.push(key.clone());
                    }
                }
            }
            let writes: Vec<_> = unequal
                .iter()
                .map(|(key, source)| (*key, source.value()))
                .collect();
            batch.problems.extend(self.write(&writes, access).await?);
            batch.writes += writes.len();
            let written: Vec<_> = writes.iter().map(|(key, _)| *key).collect();
            let (copies, now) = (read(self, to_redis, &written).await?, stamp().0);
            for ((key, source), copy) in unequal.into_iter().zip(copies) {
                let has_expired = matches!(copy, KeyHolding::Absent) && source.is_ending(now);
                if !has_expired && let Some(how) = copy.difference(source.value(), now, &self.redis)
                {
                    batch
                        .problems
                        .entry(key.clone())
                        .or_insert(format!("differs: {how}"));
                    keys.push(key);
                }
            }
        }
        Ok(batch)
    }
}

fn lost(key: &MovedKey) -> CliError {
    CliError::MoveUnsafe(format!(
        "Redis has restarted or was replaced, and {key} is missing there or differs from its copy. \
         Following has ended, and Quorate keeps what it had copied before. If Redis has lost data, \
         that copy may be the last one: stop the programs, and switch to it. If Redis is right, run \
         the import again with --overwrite, which deletes the keys that Redis lacks"
    ))
}

impl EqualisedBatch {
    fn note(&mut self, key: &MovedKey, source: &KeyHolding) {
        match source.obstacle() {
            Some(why) => self.problems.insert(key.clone(), format!("skipped: {why}")),
            None => self.problems.remove(key),
        };
        if !matches!(source, KeyHolding::Absent) {
            self.present.push(key.clone());
        }
        if source.may_be_stream() {
            self.streams.push(key.clone());
        }
    }
}
