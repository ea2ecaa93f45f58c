//! The result of a long write, from the thread that has worked it out until its commit.

use std::sync::Arc;

use bytes::Bytes;

use super::received::ReceivedWrite;
use super::staged::StagedRecord;
use super::store::{Destination, Store};
use crate::actors::view::replica::DecideReply;
use crate::actors::view::ring_view::View;
use crate::decision::OpenRecord;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::update::{DecideRequest, RequestMemory};
use crate::storage::Engine;

/// What a long write makes of its record.
pub(super) struct PreparedRecord {
    pub(super) key: Key,
    pub(super) basis: WriteBasis,
    /// The outline of the record that it began with.
    pub(super) before: OpenRecord,
    pub(super) entry: Box<StagedRecord>,
    pub(super) outcome: PreparedOutcome,
}

/// A long write, and what it leaves beside its record.
pub(super) enum PreparedOutcome {
    Merged(Box<ReceivedWrite>),
    Decided(Arc<DecideRequest>, Box<DecideReply>, Box<RequestMemory>),
}

/// What the result of a write depends on.
pub(super) struct WriteBasis {
    pub(super) view: Arc<View>,
    pub(super) place: Destination,
    record: Option<Bytes>,
    /// These decide which writers may still write.
    writers: (Incarnation, u64),
}

impl PartialEq for WriteBasis {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.view, &other.view)
            && self.place == other.place
            && self.record == other.record
            && self.writers == other.writers
    }
}

impl Store {
    /// The encoded state of a hint that takes long to decode.
    pub(super) fn long_hint(&self, place: &Destination, key: &Key) -> Option<Bytes> {
        self.records.long_hint(place.hint_target()?, key)
    }

    pub(super) fn basis(
        &self,
        place: Destination,
        key: &Key,
        view: Arc<View>,
    ) -> Option<WriteBasis> {
        let record = match &place {
            Destination::Record => self.engine.get(key.hash().partition(), key),
            Destination::Hint(target) => self.engine.hint(target, key),
        };
        Some(WriteBasis {
            view,
            place,
            record: record.ok()?,
            writers: (self.identity.incarnation, self.lease.since_crash()),
        })
    }
}
