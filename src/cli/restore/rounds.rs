//! Applies the rounds of a following backup to a store that has been loaded from their base.
//!
//! A key's state in a round replaces its record and its hints on every node. A merge with them would bring back a value
//! whose tombstone is gone.

use std::collections::BTreeSet;
use std::fmt::Display;

use bytes::Bytes;

use crate::cli::backup::source::BackupSource;
use crate::cli::failure::CliError;
use crate::decision::OpenRecord;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::record::State;
use crate::dynamo::ring::Ring;
use crate::storage::{
    Counts, Engine, EngineError, HintTally, KeySource, META_RING, Mutation, Presence, Sync,
    hint_bytes,
};
use crate::wire::record::{decode_record, encode_state_record};
use crate::wire::ring::decode_ring;
use crate::wire::state::{decode_state, is_excerpt};

/// The store of one node, with the totals that it keeps beside its records and hints.
struct RestoredStore<'a> {
    engine: &'a dyn Engine,
    node: &'a NodeId,
    ring: Ring,
    counts: Counts,
    hints: HintTally,
}

/// Brings the store of `node` to the last round of `source`. The `huge` keys stay as the base has them. `on_page` is
/// called after each page of states.
pub(super) fn apply(
    source: &BackupSource,
    huge: &BTreeSet<Bytes>,
    (engine, node): (&dyn Engine, &NodeId),
    mut on_page: impl FnMut(usize) -> Result<(), CliError>,
) -> Result<(), CliError> {
    if source.last_round().is_none() {
        return Ok(());
    }
    let ring = engine.meta(META_RING).map_err(failed)?.unwrap_or_default();
    let mut store = RestoredStore {
        engine,
        node,
        ring: decode_ring(&ring).map_err(failed)?,
        counts: Counts::read(engine).map_err(failed)?,
        hints: HintTally::read(engine).map_err(failed)?,
    };
    if source.leaves_out_any() {
        for partition in Partition::all() {
            let cached = store.keys(partition, |key| source.leaves_out(key));
            let cached = cached.map_err(failed)?.into_iter();
            store.replace(cached.map(|key| (key, Bytes::new())))?;
        }
    }
    source.read_rounds(|mut states| {
        states.retain(|(key, state)| !is_excerpt(state) && !huge.contains(key));
        on_page(states.len())?;
        store.replace(states)
    })
}

impl RestoredStore<'_> {
    /// The chosen keys among the records and the hints of a partition.
    fn keys(
        &self,
        partition: Partition,
        is_chosen: impl Fn(&[u8]) -> bool,
    ) -> Result<BTreeSet<Bytes>, EngineError> {
        let hints = self.hints.iter();
        let hints = hints.map(|(target, _)| KeySource::Hints(target.clone(), partition));
        let mut keys = BTreeSet::new();
        for source in hints.chain([KeySource::Records(partition)]) {
            self.engine.scan(&source, b"", None, &mut |key, _| {
                keys.extend(is_chosen(key).then(|| Bytes::copy_from_slice(key)));
                true
            })?;
        }
        Ok(keys)
    }

    /// Gives distinct keys these encoded states, in one commit. An empty state removes its key.
    fn replace(
        &mut self,
        states: impl IntoIterator<Item = (Bytes, Bytes)>,
    ) -> Result<(), CliError> {
        let mut changes = Vec::new();
        for (key, state) in states {
            let key = Key::new(key).map_err(|_invalid| failed("a round has an invalid key"))?;
            let placement = self.ring.placement(key.hash().partition());
            let state = if placement.involves(self.node) && !state.is_empty() {
                // A stamp may be of a later ring than the restored one, and would then fence every holder. All owners
                // get the same state, so a strong key can begin again as it does under a new rule.
                State {
                    ledger: None,
                    ..decode_state(&state).map_err(failed)?
                }
            } else {
                State::default()
            };
            self.remove_hints(&key, &mut changes).map_err(failed)?;
            self.set_record(key, &state, &mut changes).map_err(failed)?;
        }
        if changes.is_empty() {
            return Ok(());
        }
        changes.extend([self.counts.change(), self.hints.change()]);
        self.engine.commit(changes, Sync::Os).map_err(failed)
    }

    fn remove_hints(&mut self, key: &Key, changes: &mut Vec<Mutation>) -> Result<(), EngineError> {
        let targets: Vec<_> = self.hints.iter().map(|(id, _)| id.clone()).collect();
        for target in targets {
            if let Some(hint) = self.engine.hint(&target, key)? {
                (self.hints).shift(&target, Some(hint_bytes(key, &hint)), None);
                changes.push(Mutation::RemoveHint(target, key.clone()));
            }
        }
        Ok(())
    }

    /// If the old record is paged, the node sweeps its rows after the start.
    fn set_record(
        &mut self,
        key: Key,
        state: &State,
        changes: &mut Vec<Mutation>,
    ) -> Result<(), EngineError> {
        let partition = key.hash().partition();
        let old = self.engine.get(partition, &key)?;
        let was = old.map_or(Presence::Absent, stored_presence);
        if !state.is_empty() {
            self.counts.shift(was, presence(state.is_live()));
            let (record, _) = encode_state_record(state, None);
            changes.push(Mutation::Put(partition, key, record));
        } else if was != Presence::Absent {
            self.counts.shift(was, Presence::Absent);
            changes.push(Mutation::Remove(partition, key));
        }
        Ok(())
    }
}

fn presence(is_live: bool) -> Presence {
    if is_live {
        Presence::Live
    } else {
        Presence::Deleted
    }
}

/// A damaged record most likely had a value when it was counted.
fn stored_presence(record: Bytes) -> Presence {
    let record = decode_record(record).ok();
    let record = record.and_then(|it| OpenRecord::decode(&it.state).ok());
    presence(record.is_none_or(|it| it.is_live()))
}

fn failed(why: impl Display) -> CliError {
    CliError::Backup(format!(
        "cannot apply the rounds, so nothing was restored: {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, ring};
    use crate::storage::MemoryEngine;
    use crate::testing::fake::{key, state};
    use crate::wire::state::encode_state;

    #[test]
    fn a_state_replaces_the_hints_and_old_copies_of_its_key_and_goes_only_to_owners() {
        let (ring, key) = (ring(&["a", "b", "c", "d"]), key("k"));
        let partition = key.hash().partition();
        let (old, _) = encode_state_record(&state(&[1]), None);
        for member in &ring.members {
            let engine = MemoryEngine::default();
            let loaded = vec![
                Mutation::Put(partition, key.clone(), old.clone()),
                Mutation::PutHint(id("x"), key.clone(), old.clone()),
            ];
            engine.commit(loaded, Sync::Os).unwrap();
            let mut store = RestoredStore {
                engine: &engine,
                node: &member.id,
                ring: ring.clone(),
                counts: Counts::default(),
                hints: HintTally::default(),
            };
            store.counts.shift(Presence::Absent, Presence::Live);
            (store.hints).shift(&id("x"), None, Some(hint_bytes(&key, &old)));
            let owns = ring.placement(partition).involves(&member.id);
            for (new, stays) in [(encode_state(&state(&[2])), owns), (Bytes::new(), false)] {
                (store.replace([(key.as_bytes().clone(), new.clone())])).unwrap();
                let stored = engine.get(partition, &key).unwrap();
                let stored = stored.map(|it| decode_record(it).unwrap().state);
                assert_eq!(stored, stays.then_some(new));
                assert_eq!(Counts::read(&engine).unwrap().live, u64::from(stays));
                assert_eq!(engine.hint(&id("x"), &key).unwrap(), None);
                assert_eq!(HintTally::read(&engine).unwrap(), HintTally::default());
            }
        }
    }
}
