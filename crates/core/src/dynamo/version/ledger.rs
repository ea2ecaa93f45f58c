//! What the record of a key that was strong on the ring holds beside its value.

use bytes::Bytes;

use super::{TransactionMarks, WriteStamp};

/// The stamp, the receipts and the marks of a state.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Ledger {
    pub stamp: WriteStamp,
    /// The highest id whose receipt was dropped without a confirmation, or 0.
    pub horizon: u128,
    /// The receipts, packed. Nothing reads them, but they are part of the record's digest.
    pub receipts: Bytes,
    pub marks: TransactionMarks,
}

impl Ledger {
    /// About how many bytes it takes in a record.
    pub fn size(&self) -> usize {
        96 + self.receipts.len() + self.marks.size()
    }
}
