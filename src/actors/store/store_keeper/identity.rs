//! Changes of the store's identity. Each is a synced commit of its own.

use actix::{Context, Handler};

use super::{NoteCluster, NoteClusterError, RaiseBootNumber, RenewIncarnation, StoreKeeper};
use crate::dynamo::quorum::Fault;

impl Handler<NoteCluster> for StoreKeeper {
    type Result = Result<(), NoteClusterError>;

    fn handle(&mut self, note: NoteCluster, _: &mut Context<Self>) -> Self::Result {
        match (self.ended, self.store.identity.cluster) {
            (Some(_), _) => Err(NoteClusterError::Ended),
            (None, Some(known)) if known == note.cluster => Ok(()),
            (None, Some(known)) => Err(NoteClusterError::Other(known)),
            (None, None) => self
                .store
                .save_identity(|identity| identity.cluster = Some(note.cluster))
                .map_err(|error| {
                    if self.failed(&error) == Fault::StorageFull {
                        NoteClusterError::Full
                    } else {
                        NoteClusterError::Ended
                    }
                }),
        }
    }
}

impl Handler<RenewIncarnation> for StoreKeeper {
    type Result = Result<(), Fault>;

    fn handle(&mut self, renew: RenewIncarnation, _: &mut Context<Self>) -> Self::Result {
        if self.ended.is_some() {
            return Err(Fault::Broken);
        }
        self.store
            .renew(renew.boot)
            .map_err(|error| self.failed(&error))
    }
}

impl Handler<RaiseBootNumber> for StoreKeeper {
    type Result = Result<u64, Fault>;

    fn handle(&mut self, _: RaiseBootNumber, _: &mut Context<Self>) -> Self::Result {
        if self.ended.is_some() {
            return Err(Fault::Broken);
        }
        if !std::mem::take(&mut self.store.has_written) {
            return Ok(self.store.identity.boot);
        }
        let counted = self.store.save_identity(|identity| identity.boot += 1);
        counted.map_err(|error| self.failed(&error))?;
        Ok(self.store.identity.boot)
    }
}
