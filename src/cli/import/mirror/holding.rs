//! What a key holds on one side of a move, and when both sides count as equal.

use std::fmt;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::cli::import::redis_key::CopiedKey;
use crate::cli::import::redis_source::{FIELDS_PERMANENT, RedisSource, SHIFTED};
use crate::commands::arguments::DATABASES;
use crate::commands::grants::KEY_BYTES;
use crate::dynamo::record::ValueType;
use crate::limits::LONGEST_TTL;

/// The tolerated difference between clocks, in milliseconds.
const CLOCK_MARGIN: u64 = 1000;

/// A key as Redis clients name it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MovedKey {
    pub(super) database: u32,
    pub(super) name: Bytes,
}

/// A key and its new content; `None` deletes it.
pub(super) type MirrorWrite<'a> = (&'a MovedKey, Option<&'a CopiedKey>);

pub(super) enum KeyHolding {
    Absent,
    Value(CopiedKey),
    /// It can only be read in parts. No ordinary key could hold it, for this reason.
    TooLarge(String),
    /// Redis has something that Quorate cannot hold, for this reason.
    Unsupported(String),
    /// It has changed in Redis while its parts were read. Its copy stays until a later reading succeeds.
    Shifted,
    /// Quorate has several values, and HTTP does not tell which one Redis clients see.
    Conflict,
}

impl MovedKey {
    /// The key of a record, if Redis clients can reach it.
    pub(super) fn of_record(record: &[u8]) -> Option<Self> {
        let mut parts = record.splitn(3, |byte| *byte == b'/');
        let database = str::from_utf8(parts.nth(1)?).ok()?.parse().ok()?;
        let key = Self {
            database,
            name: Bytes::copy_from_slice(parts.next()?),
        };
        (key.fits() && key.record() == record).then_some(key)
    }

    /// Whether Quorate can have a key of this name.
    pub(super) fn fits(&self) -> bool {
        self.database < DATABASES.into() && self.name.len() <= KEY_BYTES
    }

    pub(super) fn digest(&self) -> u64 {
        xxh3_64_with_seed(&self.name, self.database.into())
    }

    pub(super) fn record(&self) -> Vec<u8> {
        [format!("redis/{}/", self.database).as_bytes(), &self.name].concat()
    }
}

impl fmt::Display for MovedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "key \"{}\" in database {}",
            self.name.escape_ascii(),
            self.database
        )
    }
}

impl KeyHolding {
    pub(super) fn value(&self) -> Option<&CopiedKey> {
        if let Self::Value(value) = self {
            Some(value)
        } else {
            None
        }
    }

    /// Whether it is a list or a stream.
    pub(super) fn is_queue(&self) -> bool {
        matches!(
            self.value().and_then(|it| it.value.value_type()),
            Some(ValueType::List | ValueType::Stream)
        )
    }

    /// Whether it is a stream, or may be one.
    pub(super) fn may_be_stream(&self) -> bool {
        matches!(self, Self::Shifted)
            || self.value().and_then(|it| it.value.value_type()) == Some(ValueType::Stream)
    }

    /// Why it is not copied.
    pub(super) fn obstacle(&self) -> Option<&str> {
        match self {
            Self::Absent | Self::Value(_) => None,
            Self::TooLarge(why) | Self::Unsupported(why) => Some(why),
            Self::Shifted => Some(SHIFTED),
            Self::Conflict => {
                Some("it has concurrent values; read it and write it again with a Redis client")
            }
        }
    }

    /// Whether it is absent, or may have expired by the clock of the other side.
    pub(super) fn is_ending(&self, now: u64) -> bool {
        self.value()
            .is_none_or(|key| key.expires.is_some_and(|end| end <= now + CLOCK_MARGIN))
    }

    /// How a target differs from what it should hold. What this version of Redis cannot tell does not count.
    pub(super) fn difference(
        &self,
        wanted: Option<&CopiedKey>,
        now: u64,
        redis: &RedisSource,
    ) -> Option<&'static str> {
        let slack = if redis.has_expiretime {
            0
        } else {
            CLOCK_MARGIN
        };
        // The longest lifetimes are shortened when they are read from Redis.
        let end = |key: &CopiedKey| {
            key.expires.map_or(u64::MAX, |end| {
                end.min(now + (LONGEST_TTL - 2 * 86_400) * 1000)
            })
        };
        match (self, wanted) {
            // What Quorate cannot hold never came from there.
            (Self::Absent | Self::TooLarge(_) | Self::Unsupported(_), None) => None,
            (Self::Absent, Some(_)) => Some("the copy is missing"),
            (Self::Value(held), Some(wanted))
                if held.value.equals(&wanted.value, redis.dialect) =>
            {
                if held.has_field_lifetimes || wanted.has_field_lifetimes {
                    return Some(FIELDS_PERMANENT);
                }
                (end(held).abs_diff(end(wanted)) > slack)
                    .then_some("the copy has another lifetime; check the rules of quorate expiry")
            }
            _ => Some("the copy has another value"),
        }
    }
}
