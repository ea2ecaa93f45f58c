//! What transactions on several keys have left in the records of keys that were strong on the ring.
//!
//! Each written key first stores an [`Intent`]. One of those keys is the *anchor*, and a single write of the anchor
//! decides the transaction: it either applies the anchor's intent and leaves a [`AnchorVerdict`], or drops that intent.

use bytes::Bytes;

/// The effects that a transaction has on this key if it commits. No other request may use the key until it has ended.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Intent {
    /// Identifies one run of the transaction.
    pub id: u128,
    pub anchor: Bytes,
    /// The transaction's time, at which the effects are applied.
    pub at: u64,
    /// The encoded commands. Only the holder takes them apart.
    pub effects: Bytes,
}

/// Says that a transaction has committed. It stays in the anchor until the other keys have applied their intents.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AnchorVerdict {
    pub id: u128,
    pub others: Vec<Bytes>,
}

/// The part of a [ledger](super::Ledger) that belongs to transactions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct TransactionMarks {
    pub intent: Option<Intent>,
    /// The oldest comes first.
    pub verdicts: Vec<AnchorVerdict>,
    /// How often a transaction was aborted at this anchor. It is part of the key's version, so that a late prepare of an
    /// aborted transaction is refused.
    pub aborts: u64,
}

impl TransactionMarks {
    pub fn has_verdict(&self, id: u128) -> bool {
        self.verdicts.iter().any(|it| it.id == id)
    }

    /// About how many bytes it takes in a record.
    pub fn size(&self) -> usize {
        let intent = self
            .intent
            .iter()
            .map(|it| 64 + it.anchor.len() + it.effects.len());
        let keys = self.verdicts.iter().flat_map(|it| &it.others);
        intent.chain(keys.map(|key| 4 + key.len())).sum::<usize>() + 32 * self.verdicts.len()
    }
}
