//! The sizes of keys, as cache rules and reports of usage count them.

use bytes::Bytes;
use quorate_core::dynamo::usage::KeyWeight;
use serde::{Deserialize, Serialize};

use crate::collection::content_bytes;
use crate::head::{HeadValue, KeyHead};

/// All positions are below this.
const POSITIONS: u64 = 1 << 53;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardWeight {
    /// Of the key's full name and its value.
    pub(crate) bytes: u64,
    pub(crate) is_permanent: bool,
    pub(crate) version: u64,
}

/// Some keys of a database in the order of their positions, and the position at which the scan goes on.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct WeighedKeys {
    pub keys: Vec<(Bytes, ShardWeight)>,
    pub next: Option<u64>,
}

impl ShardWeight {
    /// `None` for an absent key.
    pub(crate) fn of(database: u8, key: &[u8], head: &KeyHead) -> Option<Self> {
        let value = match head.value.as_ref()? {
            HeadValue::Plain(value, _) => value.len() as u64,
            HeadValue::Entries(root) => content_bytes(root),
        };
        let prefix = b"redis/0/".len() + usize::from(database > 9);
        Some(Self {
            bytes: (prefix + key.len()) as u64 + value,
            is_permanent: head.expires.is_none(),
            version: head.version,
        })
    }
}

impl From<ShardWeight> for KeyWeight {
    fn from(weight: ShardWeight) -> Self {
        if weight.is_permanent {
            Self::Permanent(weight.bytes)
        } else {
            Self::Expiring(weight.bytes)
        }
    }
}

impl WeighedKeys {
    /// The part of its database that the scan has passed, as a fraction.
    pub fn progress(&self) -> (u64, u64) {
        const PARTS: u64 = 1 << 20;
        let passed = self.next.map_or(PARTS, |next| next / (POSITIONS / PARTS));
        (passed, PARTS)
    }
}
