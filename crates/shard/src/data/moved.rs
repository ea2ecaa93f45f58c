//! What the rows keep about moves: the table of the served keys, and the former records of keys from the ring.

use std::rc::Rc;

use bytes::Bytes;
use quorate_core::dynamo::command::{MovedValues, RingVersion};
use quorate_core::dynamo::key::KeyHash;
use quorate_core::dynamo::ring::KeyTable;
use serde::{Deserialize, Serialize};

use super::ShardData;
use crate::effect::encoded;
use crate::head::KeyHead;
use crate::names::KEY_TABLE;

/// The table as the log has it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ServedKeys {
    /// A restored shard may have a later table than the restored ring, and must give that up.
    pub(crate) generation: u64,
    pub(crate) table: KeyTable,
}

/// What a key keeps of its past until its value changes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct FormerRecord {
    pub(crate) version: Option<RingVersion>,
    /// Its values, if Redis clients see less than all of them.
    pub(crate) conflicts: Option<MovedValues>,
    /// Its version before its first renewal by HTTP.
    pub(crate) renewed_from: Option<u64>,
}

impl ShardData {
    /// `None` while no rule has ever changed.
    #[inline]
    pub(crate) fn served_keys(&mut self) -> Option<Rc<ServedKeys>> {
        let hash = self.totals.key_table?;
        if self.served.0 != hash {
            self.served = (hash, Rc::new(self.decoded(KEY_TABLE)));
        }
        Some(self.served.1.clone())
    }

    pub(crate) fn set_key_table(&mut self, table: Bytes) {
        self.totals.key_table = Some(KeyHash::of(&table).as_u64());
        self.rows.put(KEY_TABLE, Some(table));
    }

    pub(crate) fn former_record(&self, head: &KeyHead) -> Option<FormerRecord> {
        let record = rmp_serde::from_slice(head.former.as_ref()?);
        Some(record.unwrap_or_else(|_| self.rows.source.unreadable("a key")))
    }

    /// A renewal has not seen the concurrent values of a key, so it keeps them.
    pub(crate) fn renewed_record(&self, head: &KeyHead, expires: Option<u64>) -> Option<Bytes> {
        let mut record = self.former_record(head)?;
        let values = record.conflicts.iter_mut().flat_map(|it| &mut it.0);
        values.for_each(|it| it.1 = expires);
        Some(encoded(&record))
    }
}
