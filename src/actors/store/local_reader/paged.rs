//! Reads of paged records: for clients, and for the replicas that replay or copy one.

use bytes::Bytes;

use super::LocalRecords;
use crate::actors::view::pull_board::PullBoard;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, Wanted};
use crate::dynamo::version::{Context, WriteStamp};
use crate::storage::{EngineSnapshot, FoundRecord};
use crate::wire::backup::StoredItem;
use crate::wire::record::{decode_record, record_parts};
use crate::wire::split::{LOG_ROWS, LoggedChanges, RowError, SplitState, is_head};
use crate::wire::state::{decode_context, decode_stamp, encode_state};

/// A copy goes in this fraction of a piece, since the receiver's next sync for its clients must write that too.
const COPIED_FRACTION: usize = 4;

/// The rows and the index of a paged record as of one moment, while they are sent to another node.
pub(crate) struct OpenedCopy {
    key: Key,
    pub(crate) head: Bytes,
    piece_bytes: usize,
    rows: EngineSnapshot,
}

/// A whole state as it is, and the head of a huge record as the excerpt that other nodes get for it.
pub(super) fn as_sent(state: Bytes) -> Bytes {
    let head = is_head(&state)
        .then(|| SplitState::decode(&state).ok())
        .flatten();
    head.map_or(state, |it| encode_state(&it.in_place_of_whole()))
}

impl LocalRecords {
    /// The huge keys on which this node is behind.
    pub fn pulls(&self) -> &PullBoard {
        &self.pulls
    }

    /// The excerpt that a read wants. `None` if it must be answered with the whole record.
    pub(super) fn read_paged(&self, key: &Key, wanted: &Wanted) -> Result<Option<State>, Fault> {
        let read = self.engine.with_record(key, |found, rows| match found {
            FoundRecord::Split(mut split, _) if split.is_paged() => split.answer(wanted, rows),
            FoundRecord::Split(..) | FoundRecord::Plain(_) => Ok(None),
        });
        self.rows_or_fault(key, read)
    }

    /// The part of a huge record after a cursor, for its move to the shard. `None` if this node's record is not huge.
    pub async fn stored_part(&self, (key, after): (Bytes, Bytes)) -> Result<Option<Bytes>, Fault> {
        let key = Key::new(key).or(Err(Fault::Broken))?;
        let read = move |records: &Self| {
            let part = records.engine.with_record(&key, |found, rows| match found {
                FoundRecord::Split(split, _) if split.is_huge() => {
                    split.stored_part(&after, rows).map(Some)
                }
                FoundRecord::Split(..) | FoundRecord::Plain(_) => Ok(None),
            });
            Ok(records
                .rows_or_fault(&key, part)?
                .map(|it| encode_state(&it)))
        };
        self.in_pool(read).await
    }

    /// The stamp and the context of this node's record of a key.
    pub(crate) fn version_of(&self, key: &Key) -> Result<(WriteStamp, Context), Fault> {
        let Some(stored) = self.stored(key)? else {
            return Ok(Default::default());
        };
        let context = match is_head(&stored).then(|| SplitState::decode(&stored)) {
            Some(split) => split.map(|it| it.head.context),
            None => decode_context(&stored),
        };
        Ok((decode_stamp(&stored), context.or(Err(Fault::Damaged))?))
    }

    /// The next changes for a replica with this stamp and context, or else the whole state. `None` if that replica must
    /// copy a huge record.
    pub(crate) fn changes_after(
        &self,
        key: &Key,
        known: (WriteStamp, &Context),
    ) -> Result<Option<LoggedChanges>, Fault> {
        let read = self.engine.with_record(key, |found, rows| match found {
            FoundRecord::Split(split, _) => {
                Ok((split.changes_after(known, rows)?, split.is_huge()))
            }
            FoundRecord::Plain(_) => Ok((None, false)),
        });
        Ok(match self.rows_or_fault(key, read)? {
            (None, false) => Some(LoggedChanges {
                state: self.peek(key)?,
                has_more: false,
            }),
            (changes, _) => changes,
        })
    }

    /// Opens a copy of a record. `None` if that is not paged.
    pub(crate) fn open_copy(&self, key: &Key) -> Result<Option<OpenedCopy>, Fault> {
        let mut copy = None;
        let opened = self.engine.at_one_moment(&mut |moment| {
            let head = moment
                .record(key)?
                .and_then(|it| decode_record(it).ok())
                .map(|it| it.state);
            if let Some(head) = head.filter(|it| is_head(it))
                && let Ok(split) = SplitState::decode(&head)
                && let Some(generation) = split.generation()
            {
                let rows = moment.cursor(generation, 0..LOG_ROWS, usize::MAX)?;
                copy = Some(OpenedCopy {
                    key: key.clone(),
                    head,
                    piece_bytes: split.sizes.piece / COPIED_FRACTION,
                    rows,
                });
            }
            Ok(())
        });
        self.rows_or_fault(key, opened).map(|()| copy)
    }

    /// The next rows of a copy, each with its number. There are none after the last.
    pub(crate) fn next_piece(&self, copy: &mut OpenedCopy) -> Result<Vec<(u64, Bytes)>, Fault> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < copy.piece_bytes
            && let Some(StoredItem::Row(_, number, row)) =
                self.rows_or_fault(&copy.key, copy.rows.next().transpose())?
        {
            self.rows_or_fault(
                &copy.key,
                record_parts(&row).map(drop).or(Err(RowError.into())),
            )?;
            // An empty row costs its receiver about as much as a short one.
            bytes += 64 + row.len();
            rows.push((number, row));
        }
        Ok(rows)
    }

    /// See `Engine::rows_from`.
    pub(crate) fn rows_from(
        &self,
        generation: u64,
        first: u64,
        most: (usize, usize),
    ) -> Result<Vec<(u64, Bytes)>, Fault> {
        self.or_fault(self.engine.rows_from(generation, first, most))
    }
}
