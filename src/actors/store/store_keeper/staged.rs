//! A record or a hint from the moment a commit loads it until it is written.

use bytes::Bytes;

use super::known_digests::KnownDigests;
use super::outcome::Stop;
use super::store::{Destination, Store};
use crate::actors::store::local_reader::{LocalRecords, Stored};
use crate::decision::{OpenRecord, RecordEditor};
use crate::dynamo::key::Key;
use crate::dynamo::merkle::DigestEntry;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::State;
use crate::storage::{EngineError, EngineRows, Mutation, Presence, RowShelf, hint_bytes};
use crate::wire::record::stored_checksum;

/// A record or hint as a batch will leave it, and what the counts and digests have of it so far.
#[derive(Clone, Default)]
pub(super) struct StagedRecord {
    pub(super) record: OpenRecord,
    /// Its presence before the batch.
    pub(super) was: Presence,
    /// Its entry in the digests before the batch.
    pub(super) digested: DigestEntry,
    /// Whether it could not be read, so that this entry is not known.
    pub(super) was_damaged: bool,
    /// Its size as a hint; `None` for a record or a missing hint.
    pub(super) hint_size: Option<u64>,
    /// Whether the operation that is changing the record may use the allowance of a full disk.
    pub(super) has_allowance: bool,
}

impl Store {
    pub(super) fn load(
        &self,
        place: &Destination,
        key: &Key,
    ) -> Result<Box<StagedRecord>, EngineError> {
        let known = Some(&self.known_digests);
        StagedRecord::load(&self.records, place, key, self.lease.since_crash(), known)
    }
}

impl StagedRecord {
    /// The state of a key as the engine has it; of a large one only the head. A damaged hint counts as missing.
    pub(super) fn load(
        records: &LocalRecords,
        place: &Destination,
        key: &Key,
        since_crash: u64,
        known: Option<&KnownDigests>,
    ) -> Result<Box<Self>, EngineError> {
        // It is large, and a commit moves it often.
        let mut entry = Box::<Self>::default();
        let stored = match place {
            Destination::Record => records.record(key.hash().partition(), key)?,
            Destination::Hint(target) => {
                let stored = match records.engine().hint(target, key) {
                    Err(EngineError::Damaged(_)) => Some(Bytes::new()),
                    other => other?,
                };
                entry.hint_size = stored.as_deref().map(|record| hint_bytes(key, record));
                let hint = stored.and_then(|record| records.readable_hint(key, record));
                hint.map_or(Stored::Absent, Stored::Whole)
            }
        };
        let opened = match stored {
            Stored::Absent => return Ok(entry),
            Stored::Whole(stored) => {
                let loaded = entry.record.load(&stored.state);
                loaded
                    .inspect_err(|why| records.note_damage(key, why))
                    .ok()
                    .and(Some(stored))
            }
            Stored::Damaged => None,
        };
        let Some(stored) = opened else {
            (entry.record.damaged, entry.was_damaged) = (true, true);
            return Ok(entry);
        };
        if entry.record.has_rows() && records.damage().is_closed(key) {
            (entry.record.damaged, entry.was_damaged) = (true, true);
        }
        entry.was = presence_of_open(&entry.record);
        let (has_value, own_writer) = (entry.was == Presence::Live, stored.own_writer);
        entry.digested = match known.and_then(|it| it.of(key, stored.checksum)) {
            Some(digest) => DigestEntry { digest, has_value },
            None => entry.record.digest_entry(key, &stored.state),
        };
        entry.record.own_writer = match place {
            Destination::Record => entry
                .record
                .head()
                .writer_after_crash(own_writer, since_crash),
            Destination::Hint(_) => own_writer,
        };
        Ok(entry)
    }

    /// Runs a job on the record and its rows.
    pub(super) fn edit<T>(
        &mut self,
        records: &LocalRecords,
        key: &Key,
        job: impl FnOnce(&mut RecordEditor<'_>) -> Result<T, Fault>,
    ) -> Result<T, Stop> {
        let mut rows = EngineRows::latest(records.engine(), key);
        let outcome = job(&mut RecordEditor {
            key,
            record: &mut self.record,
            rows: &mut rows,
            cache: records.large(),
        });
        self.was_damaged |= self.record.damaged;
        match rows.failure {
            Some(EngineError::Damaged(why)) => records.note_damage(key, &*why),
            // It fails the whole batch, whatever the editor has made of the fault that it got.
            Some(error) => return Err(error.into()),
            None => {}
        }
        Ok(outcome?)
    }

    /// The same for a job whose caller goes on if a row is damaged.
    pub(super) fn despite_damage(
        &mut self,
        records: &LocalRecords,
        key: &Key,
        job: impl FnOnce(&mut RecordEditor<'_>) -> Result<(), Fault>,
    ) -> Result<(), EngineError> {
        match self.edit(records, key, job) {
            Ok(()) | Err(Stop::Refuse(Fault::Damaged)) => Ok(()),
            Err(Stop::Refuse(_)) => Err(EngineError::Full),
            Err(Stop::Engine(error)) => Err(error),
        }
    }

    /// Adds the changes that store the record, and returns its presence and its entry in the digests.
    pub(super) fn store(
        &mut self,
        key: &Key,
        changes: &mut Vec<Mutation>,
        known: &mut KnownDigests,
    ) -> (Presence, DigestEntry) {
        let partition = key.hash().partition();
        let row = |generation, number, row| {
            changes.push(Mutation::Row(RowShelf::of(key, generation), number, row));
        };
        let (record, digested) = self.record.store(key, row);
        changes.push(match record {
            None => Mutation::Remove(partition, key.clone()),
            Some(record) => {
                known.note(key, stored_checksum(&record), digested.digest);
                Mutation::Put(partition, key.clone(), record)
            }
        });
        (presence_of_open(&self.record), digested)
    }

    /// Replaces a damaged record by the state of the other owners.
    pub(super) fn recover(&mut self, state: State) {
        // The counts include the damaged record, most likely with the same presence.
        self.was = presence(&state);
        // The state may lack writes of this node's writer.
        self.record.overwrite(state, None);
    }
}

/// Like [`presence`], for a record that may be split.
pub(super) fn presence_of_open(record: &OpenRecord) -> Presence {
    if record.is_live() {
        return Presence::Live;
    }
    presence(record.head())
}

/// Whether a state is live, deleted or absent.
pub(super) fn presence(state: &State) -> Presence {
    if state.is_live() {
        Presence::Live
    } else if state.is_empty() {
        Presence::Absent
    } else {
        Presence::Deleted
    }
}
