//! A record or a hint from the moment a commit loads it until it is written.

use bytes::Bytes;

use super::store::{Destination, Store};
use crate::actors::store::local_reader::Stored;
use crate::dynamo::key::Key;
use crate::dynamo::merkle::Mark;
use crate::dynamo::quorum::Fault;
use crate::dynamo::version::{Actor, Context, State};
use crate::storage::{EngineError, Mutation, Presence, hint_bytes};
use crate::wire::record::{encode_record, encode_state_record};
use crate::wire::split::{SplitState, is_head, state_digest};
use crate::wire::state::{StateError, decode_state};

/// A record or hint as a batch will leave it.
#[derive(Clone, Default)]
pub(super) struct StagedRecord {
    /// Empty while the record [is split](Self::split).
    pub(super) state: State,
    pub(super) own_actor: Option<Actor>,
    /// Its presence before the batch.
    pub(super) was: Presence,
    /// The size of its encoded state before the batch.
    pub(super) bytes: usize,
    /// Its size as a hint; `None` for a record or a missing hint.
    pub(super) hint_size: Option<u64>,
    /// Whether the batch changes it.
    pub(super) changed: bool,
    /// Whether the engine's record is unreadable. It can then only be replaced.
    pub(super) damaged: bool,
    /// Whether it could not be read before the batch, so that its digest is not known.
    pub(super) was_damaged: bool,
    /// The encoded record and the encoded state in it, if an answer already needed them.
    pub(super) encoded: Option<(Bytes, Bytes)>,
    /// The encoded state and its entry in the digests, while it is exactly what a replica has sent.
    pub(super) received: Option<(Bytes, Mark)>,
    /// Its entry in the digests before the batch.
    pub(super) mark: Mark,
    /// A large record. While `state` is not empty, these rows only tell which ones need no rewrite.
    pub(super) rows: Option<Box<SplitState>>,
    /// The number of its rows in the engine.
    stored_rows: u16,
}

impl Store {
    /// The state of a key as the engine has it; of a large one only the head. A damaged hint counts as missing.
    pub(super) fn load(&self, place: &Destination, key: &Key) -> Result<StagedRecord, EngineError> {
        let mut entry = StagedRecord::default();
        let stored = match place {
            Destination::Record => self.records.record(key.hash().partition(), key)?,
            Destination::Hint(target) => {
                let stored = match self.engine.hint(target, key) {
                    Err(EngineError::Damaged(_)) => Some(Bytes::new()),
                    other => other?,
                };
                entry.hint_size = stored.as_deref().map(|record| hint_bytes(key, record));
                let hint = stored.and_then(|record| self.records.readable_hint(key, record));
                hint.map_or(Stored::Absent, Stored::Whole)
            }
        };
        let record = match stored {
            Stored::Absent => return Ok(entry),
            Stored::Whole(record) => record,
            Stored::Damaged => {
                (entry.damaged, entry.was_damaged) = (true, true);
                return Ok(entry);
            }
        };
        if let Err(why) = entry.decode(key, &record.state) {
            self.records.note_damage(key, &why);
            (entry.damaged, entry.was_damaged) = (true, true);
            return Ok(entry);
        }
        entry.own_actor = match place {
            Destination::Record => {
                (entry.head()).actor_after_crash(record.own_actor, self.lease.since_crash())
            }
            Destination::Hint(_) => record.own_actor,
        };
        Ok(entry)
    }

    /// Reads the chosen rows of a split record. If one is damaged, so is the record.
    pub(super) fn read_rows(
        &self,
        (key, entry): (&Key, &mut StagedRecord),
        choose: impl FnOnce(&SplitState) -> Vec<u16>,
    ) -> Result<(), EngineError> {
        let Some(split) = entry.split_mut() else {
            return Ok(());
        };
        let numbers = choose(split);
        if numbers.is_empty() {
            return Ok(());
        }
        let rows = (self.engine).rows(key.hash().partition(), key, false, &mut |_| numbers.clone());
        match rows.and_then(|rows| Ok(split.add_rows(&numbers, rows)?)) {
            Err(EngineError::Damaged(why)) => self.note_damaged_rows((key, entry), &*why),
            other => other?,
        }
        Ok(())
    }

    /// Makes a split record whole, for an operation that may touch any entry.
    pub(super) fn join_rows(&self, key: &Key, entry: &mut StagedRecord) -> Result<(), EngineError> {
        self.read_rows((key, entry), SplitState::rows_for_whole)?;
        match entry.split().map(SplitState::whole) {
            Some(Ok(state)) => entry.state = state,
            Some(Err(why)) => self.note_damaged_rows((key, entry), &why),
            None => {}
        }
        Ok(())
    }

    fn note_damaged_rows(
        &self,
        (key, entry): (&Key, &mut StagedRecord),
        why: &dyn std::error::Error,
    ) {
        self.records.note_damage(key, why);
        (entry.damaged, entry.was_damaged) = (true, true);
    }
}

impl StagedRecord {
    fn decode(&mut self, key: &Key, encoded: &Bytes) -> Result<(), StateError> {
        if is_head(encoded) {
            let split = SplitState::decode(encoded)?;
            (self.was, self.mark) = (Presence::Live, mark_of_split(key, &split));
            (self.bytes, self.stored_rows) = (split.whole_bytes(), split.row_count());
            self.rows = Some(Box::new(split));
        } else {
            self.state = decode_state(encoded)?;
            (self.was, self.mark) = (presence(&self.state), mark(key, &self.state, encoded));
            self.bytes = encoded.len();
        }
        Ok(())
    }

    /// The record, if it is large and has not been made whole.
    pub(super) fn split(&self) -> Option<&SplitState> {
        self.rows.as_deref().filter(|_| self.state.is_empty())
    }

    pub(super) fn split_mut(&mut self) -> Option<&mut SplitState> {
        self.rows.as_deref_mut().filter(|_| self.state.is_empty())
    }

    /// Splits a whole record, if it is large.
    pub(super) fn split_if_large(&mut self) {
        if !self.state.is_empty() {
            let before = self.rows.take().map(|split| *split);
            self.rows = SplitState::of(&self.state, before).map(Box::new);
            if self.rows.is_some() {
                (self.state, self.encoded, self.received) = Default::default();
            }
        }
    }

    /// The state, of a split record without its items.
    pub(super) fn head(&self) -> &State {
        self.split().map_or(&self.state, |split| &split.head)
    }

    /// The times at which some of it may expire.
    pub(super) fn expiry_times(&self) -> impl Iterator<Item = u64> {
        let of_rows = self.split().into_iter().flat_map(SplitState::expiry_times);
        self.state.expiry_times().chain(of_rows)
    }

    /// The writes that it knows, and this node's actor.
    pub(super) fn history(&self) -> (&Context, Option<Actor>) {
        (&self.head().context, self.own_actor)
    }

    /// Whether it has no value, or is smaller than the stored one. A tombstone may be larger than the
    /// value, but it is reaped.
    pub(super) fn frees_space(&mut self) -> bool {
        match self.split() {
            Some(split) => split.whole_bytes() < self.bytes,
            None => !self.state.is_live() || self.encode().1.len() < self.bytes,
        }
    }

    /// Removes the record, even a damaged one.
    pub(super) fn remove(&mut self) {
        self.set_state(State::default(), None);
        self.changed = true;
    }

    /// The encoded record, and the encoded state in it.
    pub(super) fn encode(&mut self) -> &(Bytes, Bytes) {
        let (state, own_actor) = (&self.state, self.own_actor);
        self.encoded.get_or_insert_with(|| match &self.received {
            Some((state, _)) => (encode_record(state, own_actor), state.clone()),
            None => encode_state_record(state, own_actor),
        })
    }

    /// Adds the changes that store the record, and returns its presence and its entry in the digests.
    pub(super) fn store(&mut self, key: &Key, changes: &mut Vec<Mutation>) -> (Presence, Mark) {
        let partition = key.hash().partition();
        let row = |number, row| Mutation::Row(partition, key.clone(), number, row);
        let rows = self.split().map_or(0, SplitState::row_count);
        changes.extend((rows..self.stored_rows).map(|number| row(number, None)));
        if let Some(split) = self.split() {
            changes.extend(
                split
                    .changed_rows()
                    .map(|(number, it)| row(number, Some(it))),
            );
            let head = encode_record(&split.encode(), self.own_actor);
            changes.push(Mutation::Put(partition, key.clone(), head));
            return (Presence::Live, mark_of_split(key, split));
        }
        let (is, (record, encoded)) = (presence(&self.state), self.encode().clone());
        changes.push(match is {
            Presence::Absent => Mutation::Remove(partition, key.clone()),
            Presence::Live | Presence::Deleted => Mutation::Put(partition, key.clone(), record),
        });
        let known = self.received.as_ref().map(|(_, mark)| *mark);
        (
            is,
            known.unwrap_or_else(|| mark(key, &self.state, &encoded)),
        )
    }

    /// A damaged record is neither merged nor written to: its values and its context are unknown.
    pub(super) fn check_undamaged(&self) -> Result<(), Fault> {
        if self.damaged {
            Err(Fault::Damaged)
        } else {
            Ok(())
        }
    }

    /// Replaces a damaged record by the state of the other owners.
    pub(super) fn recover(&mut self, state: State) {
        self.damaged = false;
        self.changed = true;
        // The counts include the damaged record, most likely with the same presence.
        self.was = presence(&state);
        // The state may lack writes of this node's actor.
        (self.state, self.own_actor) = (state, None);
        (self.encoded, self.received, self.rows) = (None, None, None);
    }

    pub(super) fn set_state(&mut self, state: State, own_actor: Option<Actor>) {
        if state != self.state || own_actor != self.own_actor {
            self.state = state;
            self.own_actor = own_actor;
            self.changed = true;
            (self.encoded, self.received) = (None, None);
        }
    }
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

/// A record's entry in the digests.
pub(super) fn mark(key: &Key, state: &State, encoded: &Bytes) -> Mark {
    if state.is_empty() {
        return Mark::NOTHING;
    }
    Mark {
        digest: state_digest(key.as_bytes(), state, encoded),
        has_value: state.is_live(),
    }
}

fn mark_of_split(key: &Key, split: &SplitState) -> Mark {
    Mark {
        digest: split.digest(key.as_bytes()),
        has_value: true,
    }
}
