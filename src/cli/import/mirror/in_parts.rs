//! Compares and copies the keys that exceed the limits of ordinary keys. Only one part of such a key is in memory at a
//! time, so its two sides are compared by a digest, and a difference makes the whole key go again.

use super::MoveDirection;
use super::holding::{KeyHolding, MovedKey};
use super::lane::MirrorLane;
use super::redis_side::expiry_command;
use crate::cli::failure::CliError;
use crate::cli::import::redis_access::RedisAccess;
use crate::cli::import::redis_key::{CopiedKey, CopiedValue, PartsDigest};
use crate::cli::import::redis_source::RedisParts;
use crate::cli::key_parts::KeyParts;
use crate::wire::export::PartCounter;

/// The parts of a key on one side.
enum SideParts {
    Redis(RedisParts),
    Cluster(KeyParts),
}

impl MirrorLane {
    async fn parts_of(
        &mut self,
        in_redis: bool,
        key: &MovedKey,
        access: &RedisAccess,
    ) -> Result<Option<SideParts>, CliError> {
        if !in_redis {
            return Ok(Some(SideParts::Cluster(self.cluster.parts_of(key))));
        }
        Ok(self
            .redis
            .parts_of(key.name.clone())
            .await
            .map_err(access.failed())?
            .map(SideParts::Redis))
    }

    async fn next_part(
        &mut self,
        parts: &mut SideParts,
        access: &RedisAccess,
    ) -> Result<Option<CopiedKey>, CliError> {
        let part = match parts {
            SideParts::Cluster(parts) => self.cluster.next_part(parts).await?,
            SideParts::Redis(parts) => {
                let value = parts.next(&mut self.redis).await.map_err(access.failed())?;
                value.map(|value| CopiedKey {
                    value,
                    expires: parts.expires,
                    has_field_lifetimes: false,
                })
            }
        };
        self.bytes_in_parts
            .update(|bytes| bytes + part.as_ref().map_or(0, |it| it.value.size().1));
        Ok(part)
    }

    /// Reads a key for its digest.
    pub(super) async fn digested(
        &mut self,
        in_redis: bool,
        key: &MovedKey,
        access: &RedisAccess,
        checks_fields: bool,
    ) -> Result<KeyHolding, CliError> {
        let Some(mut parts) = self.parts_of(in_redis, key, access).await? else {
            return Ok(KeyHolding::Absent);
        };
        let (mut digest, mut expires, mut has_field_lifetimes) =
            (PartsDigest::default(), None, false);
        while let Some(part) = self.next_part(&mut parts, access).await? {
            digest.add(&part.value, self.redis.dialect);
            expires = part.expires;
            if in_redis && checks_fields {
                has_field_lifetimes |= self
                    .redis
                    .has_field_lifetimes(&key.name, &part.value)
                    .await
                    .map_err(access.failed())?;
            }
        }
        Ok(match parts {
            SideParts::Redis(parts) if parts.is_lost() => KeyHolding::Shifted,
            _ if digest == PartsDigest::default() => KeyHolding::Absent,
            SideParts::Redis(_) | SideParts::Cluster(_) => KeyHolding::Value(CopiedKey {
                value: CopiedValue::InParts(digest),
                expires,
                has_field_lifetimes,
            }),
        })
    }

    /// Fills a key of the target, which must be absent. Returns the reason if the target refuses a part.
    pub(super) async fn copy_in_parts(
        &mut self,
        key: &MovedKey,
        access: &RedisAccess,
    ) -> Result<Option<String>, CliError> {
        let to_redis = self.direction == MoveDirection::ToRedis;
        let Some(mut parts) = self.parts_of(!to_redis, key, access).await? else {
            return Ok(None);
        };
        let (mut counter, mut last) = (PartCounter::default(), None);
        while let Some(part) = self.next_part(&mut parts, access).await? {
            if part.value.size().0 == 0 {
                continue;
            }
            let refusal = if to_redis {
                let commands = part.value.commands_of_part(&key.name, self.redis.dialect);
                access.write_part(&mut self.redis, commands).await?
            } else {
                let line = part
                    .value
                    .line_of_part(&key.record(), part.expires, &mut counter);
                self.cluster.write_part(line).await?
            };
            if refusal.is_some() {
                return Ok(refusal);
            }
            last = Some(part);
        }
        let Some(CopiedKey { value, expires, .. }) = last.filter(|_| to_redis) else {
            return Ok(None);
        };
        let mut commands = value.closing_commands(&key.name, self.redis.dialect);
        commands.extend(expires.map(|end| expiry_command(&key.name, end)));
        access.write_part(&mut self.redis, commands).await
    }
}
