//! Reads the rows of a large record from its store.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ItemRow, SplitState};
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{Item, LARGE_BYTES};
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX};
use crate::wire::pack::Unpacker;
use crate::wire::record::decode_record;
use crate::wire::state::read_item;

/// Under a budget, so many rows are read before their size is checked.
const ROWS_AT_ONCE: usize = 16;
/// About the memory of a row without its items.
const EMPTY_ROW_BYTES: usize = 128;

/// The sizes by which large records are laid out. Only tests depart from the default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSizes {
    /// A record is split from this size on.
    pub large: usize,
    /// The mean size of a row. Smaller ones make a change cheaper, and a read of the whole dearer.
    pub row: usize,
    /// A page of an index is split at this size. That keeps it out of the engine's files for large values.
    pub page: usize,
    /// A paged record is huge beyond this number of entries, or beyond these bytes.
    pub entries: usize,
    pub entry_bytes: usize,
    /// The log of a huge record keeps at least this much.
    pub log: usize,
    /// A message of a replay or a copy is full at this size.
    pub piece: usize,
}

/// A row is missing, damaged, or of another commit than its head.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the entries of a large record do not match its head")]
pub struct RowError;

/// Where the rows of one record are stored.
pub trait RowStore {
    /// The rows of these sorted numbers, under a generation or else under the record's key. Missing ones are left out.
    fn read(&mut self, generation: Option<u64>, numbers: &[u64]) -> Result<Vec<Bytes>, Fault>;

    /// Learns that rows do not match their head.
    fn note_damage(&mut self, _: RowError) {}
}

impl RowSizes {
    pub const DEFAULT: Self = Self {
        large: LARGE_BYTES,
        row: 512,
        page: 2048,
        entries: ENTRIES_MAX,
        entry_bytes: ENTRIES_BYTES,
        log: 64 << 20,
        piece: 1 << 20,
    };
}

impl Default for RowSizes {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The items of a stored row, unless it is of a later commit than `serial`.
pub(super) fn read_row(row: Bytes, serial: u64) -> Result<Vec<Item>, RowError> {
    let bytes = decode_record(row).or(Err(RowError))?.state;
    let mut input = Unpacker(&bytes);
    let own = input.row().and_then(|_| input.number());
    if !own.is_ok_and(|own| own <= serial) {
        return Err(RowError);
    }
    input.list(|it| read_item(it, &bytes)).or(Err(RowError))
}

impl SplitState {
    /// Takes the stored rows of these numbers, and returns about how much memory they take.
    pub fn add_rows(&mut self, numbers: &[u64], rows: Vec<Bytes>) -> Result<usize, RowError> {
        if numbers.len() != rows.len() {
            return Err(RowError);
        }
        let mut bytes = 0;
        for (number, row) in numbers.iter().zip(rows) {
            bytes += EMPTY_ROW_BYTES + row.len();
            let (items, is_changed) = (read_row(row, self.serial)?, false);
            bytes += size_of_val(&items[..]);
            self.rows.insert(*number, ItemRow { items, is_changed });
        }
        Ok(bytes)
    }

    /// Reads the rows of these sorted numbers. It fails with [`Fault::Huge`] if they exceed [their limit](Self::limit_rows).
    pub fn load(&mut self, numbers: &[u64], rows: &mut dyn RowStore) -> Result<(), Fault> {
        let mut budget = self.paged.as_ref().and_then(|it| it.budget);
        let rows_in_all = usize::try_from(self.row_count).unwrap_or(usize::MAX);
        let expected = numbers.len() * (EMPTY_ROW_BYTES + self.whole_bytes() / rows_in_all);
        if budget.is_some_and(|left| expected > left) {
            return Err(self.too_much());
        }
        for numbers in numbers.chunks(budget.map_or(usize::MAX, |_| ROWS_AT_ONCE)) {
            let stored = rows.read(self.generation(), numbers)?;
            let added = self
                .add_rows(numbers, stored)
                .inspect_err(|why| rows.note_damage(*why));
            let bytes = added.or(Err(Fault::Damaged))?;
            if let (Some(left), Some(paged)) = (budget, &mut self.paged) {
                budget = left.checked_sub(bytes);
                paged.budget = budget.or(Some(0));
                budget.ok_or_else(|| self.too_much())?;
            }
        }
        Ok(())
    }
}
