//! The rows for [other sites](crate::sharing): the table of spans, the outbox, and the pieces of a copy.

use std::rc::Rc;

use bytes::Bytes;
use quorate_core::dynamo::key::KeyHash;
use serde::{Deserialize, Serialize};

use crate::data::ShardData;
use crate::effect::SharingEffect;
use crate::names::{INBOX, OUTBOX, PIECE, SPAN_TABLE, number_at, row_name};
use crate::span_table::{OutboxPlace, SpanTable};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SharingTotals {
    /// The hash of the table's row, once there has been one.
    pub(crate) table: Option<u64>,
    /// The outbox has the records after this number, up to its end.
    pub(crate) trimmed: u64,
    pub(crate) end: OutboxPlace,
    pub(crate) bytes: u64,
}

impl ShardData {
    /// `None` if the shard has never had shared keys.
    #[inline]
    pub(crate) fn span_table(&mut self) -> Option<Rc<SpanTable>> {
        let hash = self.totals.sharing.table?;
        if self.spans.0 != hash {
            self.spans = (hash, Rc::new(self.decoded(SPAN_TABLE)));
        }
        Some(self.spans.1.clone())
    }

    /// The place before a record of the outbox, and its effects.
    pub(crate) fn outbox_record(&mut self, number: u64) -> Option<(OutboxPlace, Bytes)> {
        let row = self.rows.get(&row_name(&[OUTBOX], &[number], &[]))?;
        let before = OutboxPlace {
            number: number - 1,
            run: number_at(&row, 0),
        };
        Some((before, row.slice(size_of::<u64>()..)))
    }

    pub(super) fn apply_to_sharing(&mut self, effect: SharingEffect) {
        let totals = &mut self.totals.sharing;
        match effect {
            SharingEffect::Table(table) => {
                totals.table = Some(KeyHash::of(&table).as_u64());
                self.rows.put(SPAN_TABLE, Some(table));
            }
            SharingEffect::Record(run, effects) => {
                let (number, row) = (
                    totals.end.number + 1,
                    row_name(&[], &[totals.end.run], &effects),
                );
                totals.end = OutboxPlace { number, run };
                totals.bytes += effects.len() as u64;
                (self.rows).put(&row_name(&[OUTBOX], &[number], &[]), Some(row));
            }
            SharingEffect::Trim(last, bytes) => {
                for number in std::mem::replace(&mut totals.trimmed, last) + 1..=last {
                    self.rows.put(&row_name(&[OUTBOX], &[number], &[]), None);
                }
                totals.bytes -= bytes;
            }
            SharingEffect::Inbox(inbox) => self.rows.put(INBOX, inbox),
            SharingEffect::Piece(copy, number, effects) => {
                (self.rows).put(&row_name(&[PIECE], &[copy, number], &[]), Some(effects));
            }
            SharingEffect::DiscardPieces(copy) => self.discard(&row_name(&[PIECE], &[copy], &[])),
        }
    }
}
