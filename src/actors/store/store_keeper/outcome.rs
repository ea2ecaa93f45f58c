//! What becomes of an operation, and of its commit.

use bytes::Bytes;

use crate::actors::store::local_reader::LocalRecords;
use crate::dynamo::key::Partition;
use crate::dynamo::quorum::Fault;
use crate::storage::EngineError;

/// An operation's reply, held until its batch is committed.
pub(super) struct PendingReply<T> {
    pub(super) result: Result<T, Fault>,
    /// Whether the result depends on a change that is not durable yet.
    pub(super) depends: bool,
}

/// What became of a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Committed {
    All,
    /// There was no space for the records, so they are unchanged.
    OnlyMeta,
    /// There was no space for the metadata either.
    Nothing,
}

/// The notifications about a commit, which are sent once reads can see its changes.
pub(super) struct CommitNews {
    /// The keys for watching nodes.
    pub(super) watched: Vec<Bytes>,
    /// When the new values expire.
    pub(super) ends: Vec<(Partition, u64)>,
}

impl CommitNews {
    pub(super) fn publish(self, records: &LocalRecords) {
        records.commits().publish(self.watched);
        for (partition, end) in self.ends {
            records.next_expiry().note(partition, [end]);
        }
    }
}

/// Why an operation has no reply.
pub(super) enum Stop {
    /// It is refused.
    Refuse(Fault),
    /// The engine failed, and with it the whole batch.
    Engine(EngineError),
}

impl<T> PendingReply<T> {
    pub(super) fn map<U>(self, change: impl FnOnce(T) -> U) -> PendingReply<U> {
        PendingReply {
            result: self.result.map(change),
            depends: self.depends,
        }
    }

    pub(super) fn refused(fault: Fault) -> Self {
        let (result, depends) = (Err(fault), false);
        Self { result, depends }
    }

    pub(super) fn after(self, committed: Committed) -> Result<T, Fault> {
        match committed {
            Committed::OnlyMeta | Committed::Nothing if self.depends => Err(Fault::StorageFull),
            Committed::All | Committed::OnlyMeta | Committed::Nothing => self.result,
        }
    }
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        Self::Refuse(fault)
    }
}

impl From<EngineError> for Stop {
    fn from(error: EngineError) -> Self {
        if matches!(error, EngineError::Full) {
            Self::Refuse(Fault::StorageFull)
        } else {
            Self::Engine(error)
        }
    }
}
