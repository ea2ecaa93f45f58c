//! Makes a batch of keys equal: reads both sides, writes what differs, and reads that back.

use std::collections::BTreeMap;

use super::cluster_side::ClusterSide;
use super::holding::{CLOCK_MARGIN, KeyHolding, MovedKey};
use super::redis_side::RedisAccess;
use super::{KeyMirror, MoveDirection};
use crate::cli::failure::CliError;
use crate::cli::import::redis_source::RedisSource;
use crate::clock::stamp;

/// A value that expires on its way is not written, and leaves the older one. A second try deletes that.
const TRIES: usize = 2;

/// Connections to both sides.
pub(super) struct MirrorLane {
    direction: MoveDirection,
    redis: RedisSource,
    cluster: ClusterSide,
}

#[derive(Default)]
pub(super) struct EqualisedBatch {
    pub(super) writes: usize,
    /// A key that differed for another reason than its expiry.
    pub(super) changed: Option<MovedKey>,
    /// The keys that the source had.
    pub(super) present: Vec<MovedKey>,
    pub(super) problems: BTreeMap<MovedKey, String>,
}

impl MirrorLane {
    pub(super) async fn open(mirror: &KeyMirror<'_>, number: usize) -> Result<Self, CliError> {
        Ok(Self {
            direction: mirror.plan.direction,
            redis: mirror.redis.connect().await?,
            cluster: ClusterSide::new(&mirror.range, number, &mirror.progress)?,
        })
    }

    /// All keys must be of one database.
    pub(super) async fn equalise(
        &mut self,
        keys: &[MovedKey],
        access: &RedisAccess,
        checks_fields: bool,
    ) -> Result<EqualisedBatch, CliError> {
        // Redis may close idle connections. The observer's connection shows whether it has restarted.
        if self.redis.client.is_spent() {
            self.redis = access.connect().await?;
        }
        let slack = if self.redis.has_expiretime {
            0
        } else {
            CLOCK_MARGIN
        };
        let to_redis = self.direction == MoveDirection::ToRedis;
        let read = async |lane: &mut Self, in_redis: bool, keys: &[&MovedKey]| {
            if in_redis {
                lane.redis
                    .holdings(keys, checks_fields)
                    .await
                    .map_err(access.failed())
            } else {
                lane.cluster.holdings(keys).await
            }
        };
        let (mut batch, mut keys) = (EqualisedBatch::default(), Vec::from_iter(keys));
        for _ in 0..TRIES {
            let sources = read(self, !to_redis, &keys).await?;
            let targets = read(self, to_redis, &keys).await?;
            let (now, mut unequal) = (stamp().0, Vec::new());
            for ((key, source), target) in keys.drain(..).zip(&sources).zip(targets) {
                batch.note(key, source);
                if target.difference(source.value(), now, slack).is_some() {
                    unequal.push((key, source));
                    if source.value().is_some() || !target.is_ending(now) {
                        batch.changed = Some(key.clone());
                    }
                }
            }
            let writes: Vec<_> = unequal
                .iter()
                .map(|(key, source)| (*key, source.value()))
                .collect();
            if to_redis {
                access.write(&mut self.redis, &writes).await?;
            } else {
                batch.problems.extend(self.cluster.write(&writes).await?);
            }
            batch.writes += writes.len();
            let written: Vec<_> = writes.iter().map(|(key, _)| *key).collect();
            let (copies, now) = (read(self, to_redis, &written).await?, stamp().0);
            for ((key, source), copy) in unequal.into_iter().zip(copies) {
                let has_expired = matches!(copy, KeyHolding::Absent) && source.is_ending(now);
                if !has_expired && let Some(how) = copy.difference(source.value(), now, slack) {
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

impl EqualisedBatch {
    fn note(&mut self, key: &MovedKey, source: &KeyHolding) {
        match source.obstacle() {
            Some(why) => self.problems.insert(key.clone(), format!("skipped: {why}")),
            None => self.problems.remove(key),
        };
        if !matches!(source, KeyHolding::Absent) {
            self.present.push(key.clone());
        }
    }
}
