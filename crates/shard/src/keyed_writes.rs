//! The bounded table of the recent writes that had an `Idempotency-Key`.
//!
//! Each write takes the slot of the shard's count of writes, and removes the write that was there. So it is known for at
//! least as many effects as there are slots.

use bytes::Bytes;
use quorate_core::dynamo::key::KeyHash;
use serde::{Deserialize, Serialize};

use crate::names::{KEYED, KEYED_SLOT, number_at, row_name};
use crate::rows::LayeredRows;

const SLOTS: u64 = 1 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IdempotentWrite {
    /// The name of its row.
    pub(crate) row: Bytes,
    /// Tells a repetition from another request with the same id.
    pub(crate) fingerprint: u64,
    /// The version that it has given its key.
    pub(crate) writes: u64,
}

impl IdempotentWrite {
    /// A write of this record that has no version yet.
    pub(crate) fn new(record: &[u8], id: [u8; 16], fingerprint: u64) -> Self {
        Self {
            row: row_name(&[KEYED], &[KeyHash::of(record).as_u64()], &id),
            fingerprint,
            writes: 0,
        }
    }

    /// The applied write with the same key and id, if the table still has it.
    pub(crate) fn earlier(&self, rows: &mut LayeredRows) -> Option<Self> {
        let content = rows.get(&self.row)?;
        Some(Self {
            row: self.row.clone(),
            fingerprint: number_at(&content, 0),
            writes: number_at(&content, size_of::<u64>()),
        })
    }

    /// Adds it to the table. `now` is the shard's count of writes.
    pub(crate) fn store(self, rows: &mut LayeredRows, now: u64) {
        let slot = row_name(&[KEYED_SLOT], &[now % SLOTS], &[]);
        if let Some(oldest) = rows.get(&slot) {
            rows.put(&oldest, None);
        }
        rows.put(&slot, Some(self.row.clone()));
        let content = row_name(&[], &[self.fingerprint, self.writes], &[]);
        rows.put(&self.row, Some(content));
    }
}
