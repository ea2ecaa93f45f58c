//! Which keys the shard serves, and its part in their moves from and to the ring.
//!
//! The leader puts the ring's [`KeyTable`] into the log, so a later leader with an older ring cannot serve a key that this
//! one has closed. The rows of other keys are copies for a move, or are left from one. No client sees them.

use bytes::Bytes;
use quorate_commands::grants::prefix_of;
use quorate_core::dynamo::command::{HeldValue, MovedValues, RingVersion};
use quorate_core::dynamo::record::ValueType;
use quorate_core::dynamo::ring::{KeyEngineKind, KeyTable, MoveStage, Ring};
use quorate_core::limits::{ENTRIES_BYTES, ENTRIES_MAX, VALUE_BYTES};

use crate::collection::{content_bytes, score_content};
use crate::data::{FormerRecord, LoadedKey, ServedKeys};
use crate::effect::{HeldPop, KeyEffect, ShardEffect, ShardKeyName, encoded};
use crate::head::{HeadValue, KeyHead};
use crate::move_request::{KeyInTransit, MoveReply, MoveRequest, MoveStep};
use crate::names::{HELD, end_of, number_at, row_name};
use crate::request::{RequestStop, RunningRequest};

/// A read ends once its values have this size.
const READ_BYTES: usize = 1 << 20;

/// Begins the reply to a request that has met a key which the shard does not serve. No other reply begins with this byte,
/// and has this length.
const MOVED: u8 = 0xc1;

/// The epoch of the table under which the leader has refused a request, if this is the reply for that.
pub fn refusing_table(reply: &[u8]) -> Option<u64> {
    let [MOVED, epoch @ ..] = reply else {
        return None;
    };
    Some(u64::from_be_bytes(epoch.try_into().ok()?))
}

impl RunningRequest {
    #[inline]
    pub(crate) fn serves(&mut self, name: &ShardKeyName) -> bool {
        (self.state.data.served_keys())
            .is_none_or(|it| it.table.engine_of(&name.record()) == Some(KeyEngineKind::Shard))
    }

    pub(crate) fn serves_all_of(&mut self, database: u8) -> bool {
        self.state.data.served_keys().is_none_or(|it| {
            let prefix = prefix_of(database);
            it.table.is_all_on_shard(&prefix) && !it.table.has_closed_keys(&prefix)
        })
    }

    pub(crate) fn moved_reply(&mut self) -> Bytes {
        let served = self.state.data.served_keys().unwrap_or_default();
        row_name(&[MOVED], &[served.table.changed], &[])
    }

    /// Puts a later table into the log. Returns whether there was one.
    pub(crate) fn follow_key_table(&mut self, ring: &Ring) -> bool {
        if ring.membership.keys.is_none() && self.state.data.totals.key_table.is_none() {
            return false;
        }
        let (own, table) = (
            self.state.data.served_keys().unwrap_or_default(),
            ring.key_table(),
        );
        let generation = self.around.generation();
        if (generation, table.changed) <= (own.generation, own.table.changed) {
            return false;
        }
        let table = table.clone();
        // The listeners then read their keys again, from the engine that has them now.
        (self.state.notices).take_if(|_| table.switched != own.table.switched);
        let served = encoded(&ServedKeys { generation, table });
        self.state.emit(ShardEffect::KeyTable(served));
        self.keep_upkeep();
        true
    }

    /// The concurrent values that a key has brought from the ring, without the expired ones.
    pub(crate) fn conflicts_of(&self, head: &KeyHead) -> Option<MovedValues> {
        let mut values = self.state.data.former_record(head)?.conflicts?;
        (values.0).retain(|(_, expires)| expires.is_none_or(|it| it > self.time()));
        Some(values)
    }

    /// Gives a key these values. Without any, it deletes the key.
    pub(crate) fn replace(
        &mut self,
        key: &mut LoadedKey,
        values: &MovedValues,
        version: Option<RingVersion>,
    ) {
        let last = values.0.last().cloned();
        if !key.head.is_absent() && !matches!(last, Some((HeldValue::Plain(..), _))) {
            self.change(key, KeyEffect::Delete);
        }
        let Some((value, expires)) = last else { return };
        self.change(key, effect_of(value, expires, true));
        if key.head.expires != expires {
            self.change(key, KeyEffect::Renew(expires));
        }
        let conflicts = values.has_conflicts().then(|| values.clone());
        if version.is_some() || conflicts.is_some() {
            let record = encoded(&FormerRecord {
                version,
                conflicts,
                renewed_from: None,
            });
            self.change(key, KeyEffect::Former(record));
        }
    }

    /// Runs the request and ends it.
    pub(crate) fn run_move(&mut self, request: &MoveRequest) -> MoveReply {
        let table = &self.state.data.served_keys().unwrap_or_default().table;
        if table.changed < request.table {
            return MoveReply::NotYet;
        } else if table.changed > request.table {
            return MoveReply::Outdated;
        }
        let reply = match &request.step {
            MoveStep::Read(records) => self.read_moved(records),
            MoveStep::Write(keys) => self.write_moved(table, keys),
            MoveStep::Extend(record, _) | MoveStep::Run(record, ..)
                if table.holder_of(record) == KeyEngineKind::Shard =>
            {
                MoveReply::Outdated
            }
            MoveStep::Extend(record, part) => {
                let mut key = self.state.data.load(ShardKeyName::of_record(record));
                let effect = effect_of(part.clone(), None, key.head.is_absent());
                self.notes.adds_data = true;
                self.change(&mut key, effect);
                MoveReply::Done(Vec::new())
            }
            MoveStep::Run(record, commands, at) => {
                self.set_time(Some(*at));
                self.run_on_copy(ShardKeyName::of_record(record), commands);
                MoveReply::Done(Vec::new())
            }
            MoveStep::Check if self.holds_closed_pop(table) => MoveReply::NotYet,
            MoveStep::Check => MoveReply::Done(Vec::new()),
        };
        let is_done = matches!(reply, MoveReply::Done(_));
        match self.end(!is_done).stop.get().filter(|_| is_done) {
            None => reply,
            Some(RequestStop::DisksFull) => MoveReply::DisksFull,
            Some(_) => MoveReply::NotYet,
        }
    }

    fn read_moved(&mut self, records: &[Bytes]) -> MoveReply {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        for record in records {
            if bytes >= READ_BYTES {
                break;
            }
            let key = self.open(ShardKeyName::of_record(record));
            let Some(values) = self.ordinary_values(&key) else {
                return MoveReply::Unfit(record.clone());
            };
            bytes += values.size();
            keys.push(KeyInTransit {
                record: record.clone(),
                version: key.head.version,
                on_ring: None,
                values,
            });
        }
        MoveReply::Done(keys)
    }

    /// `None` if the ring cannot hold the key.
    fn ordinary_values(&mut self, key: &LoadedKey) -> Option<MovedValues> {
        if let Some(values) = self.conflicts_of(&key.head) {
            return Some(values);
        }
        let value = match &key.head.value {
            None => return Some(MovedValues::default()),
            Some(HeadValue::Plain(value, media)) => (value.len() <= VALUE_BYTES)
                .then(|| HeldValue::Plain(value.clone(), media.clone()))?,
            Some(HeadValue::Entries(root)) => {
                let mut entries = self.state.data.entries(key.name.database, root);
                let fits =
                    entries.count() <= ENTRIES_MAX && content_bytes(root) <= ENTRIES_BYTES as u64;
                let all =
                    (fits && root.of != ValueType::Stream).then(|| entries.at(0..usize::MAX))?;
                entries.held_value(all)
            }
        };
        Some(MovedValues(vec![(value, key.head.expires)]))
    }

    fn write_moved(&mut self, table: &KeyTable, keys: &[KeyInTransit]) -> MoveReply {
        for KeyInTransit {
            record,
            values,
            on_ring,
            ..
        } in keys
        {
            if table.holder_of(record) == KeyEngineKind::Shard {
                return MoveReply::Outdated;
            }
            let mut key = self.state.data.load(ShardKeyName::of_record(record));
            self.notes.adds_data |= !values.0.is_empty();
            self.replace(&mut key, values, on_ring.clone());
            if self.notes.stop.get() == Some(RequestStop::ManyEffects) {
                return MoveReply::Unfit(record.clone());
            }
        }
        MoveReply::Done(Vec::new())
    }

    /// Whether popped elements may still return to a list that is closed.
    fn holds_closed_pop(&mut self, table: &KeyTable) -> bool {
        let data = &mut self.state.data;
        let is_closed = |pop: HeldPop| table.engine_of(&pop.list.record()).is_none();
        let held = data.rows.scan_all(&[HELD], &end_of(&[HELD]));
        let mut pops = held
            .iter()
            .filter_map(|(row, _)| data.held_pop(number_at(row, 1), number_at(row, 9)));
        table.stage == MoveStage::Closed && pops.any(is_closed)
    }
}

/// The effect that gives a key this value, or adds its entries. A value with entries still lacks its expiry.
fn effect_of(value: HeldValue, expires: Option<u64>, is_absent: bool) -> KeyEffect {
    let (of, mut entries): (_, Vec<_>) = match value {
        HeldValue::Plain(value, media) => return KeyEffect::Put(value, media, expires, None),
        HeldValue::Set(members) => {
            let members = members.into_iter().map(|name| (name, Bytes::new()));
            (ValueType::Set, members.collect())
        }
        HeldValue::SortedSet(members) => {
            let members = members
                .into_iter()
                .map(|(name, it)| (name, score_content(it)));
            (ValueType::SortedSet, members.collect())
        }
        HeldValue::Map(fields) => (ValueType::Map, fields),
        HeldValue::Ordered(of, entries) => (of, entries),
    };
    // The last of a field's concurrent values counts.
    entries.reverse();
    entries.dedup_by(|a, b| a.0 == b.0);
    let changes = entries
        .into_iter()
        .map(|(name, content)| (name, Some(content)));
    KeyEffect::Edit(of, changes.collect(), is_absent)
}
