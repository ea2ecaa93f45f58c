//! Reads of strong keys, which show this node's promise and how its copy has come.

use super::{LocalRecords, Stored};
use crate::actors::view::open_keys::OpenKeys;
use crate::actors::view::replica::{ReadReply, ReplicaRead};
use crate::actors::view::ring_view::View;
use crate::actors::view::term_board::PromiseBoard;
use crate::decision::OpenRecord;
use crate::dynamo::coordinator::CopyHeader;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Wanted;
use crate::dynamo::version::WriteStamp;
use crate::wire::split::is_head;
use crate::wire::state::decode_stamp;
use crate::wire::strong::encode_copy;

impl LocalRecords {
    /// This node's promises, and the terms that it holds.
    pub fn promises(&self) -> &PromiseBoard {
        &self.promises
    }

    /// The keys whose records may have an intent or a verdict.
    pub fn open_keys(&self) -> &OpenKeys {
        &self.open_keys
    }

    /// The oldest transaction that has an intent or a verdict in this node's record of a key.
    pub fn oldest_transaction(&self, key: &Key) -> Option<u128> {
        let record = OpenRecord::decode(&self.stored(key).ok()??).ok()?;
        record.head().ledger.as_ref()?.marks.oldest()
    }

    /// The promise is read first. Every write of a lower term that this node will ever accept is then in the record.
    pub(super) fn copy_of_strong_key(
        &self,
        view: &View,
        read: &ReplicaRead,
        may_read_rows: bool,
    ) -> Result<ReadReply, Fault> {
        let since = view.strong_since(&read.key).ok_or(Fault::NotOwner)?;
        let partition = read.key.hash().partition();
        let mut header = CopyHeader {
            promise: self.promises.load().promises.of(partition),
            stamp: WriteStamp::NONE,
            is_first_hand: true,
        };
        let record = match self.or_fault(self.record(partition, &read.key))? {
            Stored::Absent => return Ok(Some(encode_copy(header, None))),
            Stored::Whole(record) => record,
            Stored::Damaged => return Err(Fault::Damaged),
        };
        header.stamp = decode_stamp(&record.state).since(since);
        header.is_first_hand = record.is_first_hand && header.stamp > WriteStamp::NONE;
        let is_read_again = is_head(&record.state) && read.wanted != Wanted::Context;
        let state = self.wanted_of(Some(record.state), read, may_read_rows)?;
        if is_read_again {
            // The rows of a large record may be those of a later commit.
            let stamp = decode_stamp(state.as_deref().unwrap_or_default()).since(since);
            header.is_first_hand &= stamp == header.stamp;
            header.stamp = stamp;
        }
        Ok(Some(encode_copy(header, state.as_deref())))
    }
}
