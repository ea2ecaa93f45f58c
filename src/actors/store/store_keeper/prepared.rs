//! The result of a long write, from the thread that has worked it out until its commit.

use std::sync::Arc;

use bytes::Bytes;

use super::StoreOp;
use super::staged::StagedRecord;
use super::store::Store;
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::Incarnation;
use crate::wire::peer::Done;

/// What a long write makes of its record.
pub(super) struct PreparedRecord {
    pub(super) op: StoreOp,
    pub(super) basis: WriteBasis,
    pub(super) entry: StagedRecord,
    pub(super) done: Done,
}

/// What the result of a write depends on.
pub(super) struct WriteBasis {
    pub(super) view: Arc<View>,
    record: Option<Bytes>,
    /// These decide which actors may still write.
    actors: (Incarnation, u64),
}

impl PartialEq for WriteBasis {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.view, &other.view)
            && self.record == other.record
            && self.actors == other.actors
    }
}

impl Store {
    pub(super) fn basis(&self, key: &Key, view: Arc<View>) -> Option<WriteBasis> {
        Some(WriteBasis {
            view,
            record: self.engine.get(key.hash().partition(), key).ok()?,
            actors: (self.identity.incarnation, self.lease.since_crash()),
        })
    }
}
