//! Removes tombstones, each only if it still equals the state that all owners agreed on.

use actix::{Context, Handler, Message};
use bytes::Bytes;

use super::StoreKeeper;
use super::digests::DigestUpdate;
use super::store::{Destination, Store};
use crate::dynamo::key::Key;
use crate::dynamo::merkle::DigestEntry;
use crate::dynamo::quorum::Fault;
use crate::storage::{EngineError, Mutation, Presence};
use crate::wire::state::encode_state;

/// Removes the records that have exactly these encoded states, durably. Returns how many of the
/// keys have no record afterwards.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<u64, Fault>")]
pub struct Reap(pub Vec<(Key, Bytes)>);

impl Store {
    fn reap(&mut self, records: Vec<(Key, Bytes)>) -> Result<u64, EngineError> {
        let (mut gone, mut counts) = (0, self.counts);
        let (mut changes, mut digests) = (Vec::new(), Vec::new());
        for (key, state) in records {
            let held = self.load(&Destination::Record, &key)?;
            let absent = held.was == Presence::Absent && !held.record.damaged;
            let exact = held.was == Presence::Deleted && encode_state(held.record.head()) == state;
            gone += u64::from(absent || exact);
            if exact {
                counts.shift(Presence::Deleted, Presence::Absent);
                digests.push(DigestUpdate::of(&key, &held, DigestEntry::NOTHING));
                // A copy that began before the delete would bring the key back.
                self.generations.drop_copies(|copied| *copied == key);
                changes.push(Mutation::Remove(key.hash().partition(), key));
            }
        }
        if !changes.is_empty() {
            changes.push(counts.change());
            self.commit_synced(changes)?;
            self.counts = counts;
            for digest in digests {
                digest.apply(&mut self.tree);
            }
        }
        Ok(gone)
    }
}

impl Handler<Reap> for StoreKeeper {
    type Result = Result<u64, Fault>;

    fn handle(&mut self, Reap(records): Reap, _: &mut Context<Self>) -> Self::Result {
        self.finish_pending()?;
        let reaped = self.store.reap(records);
        reaped.map_err(|error| self.failed(&error))
    }
}
