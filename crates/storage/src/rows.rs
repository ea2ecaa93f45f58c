//! Large records, which are stored as a head and rows. Scans and snapshots give them whole, except that scans
//! give only the head of a huge one, and snapshots give a paged one as it is stored.

use std::iter::Peekable;
use std::sync::{Condvar, Mutex, PoisonError};

use bytes::Bytes;
use quorate_core::dynamo::key::{Key, KeyHash, Partition};
use quorate_core::dynamo::quorum::Fault;
use quorate_core::dynamo::version::WriterId;
use quorate_core::wire::backup::StoredItem;
use quorate_core::wire::record::{decode_record, encode_record, encode_state_record};
use quorate_core::wire::split::{RowError, RowStore, SplitState, is_head_record};

use super::engine::{EngineMoment, RowShelf, not_a_key};
use super::{Engine, EngineError, KeySource, Visitor, keys};

/// Records are made whole side by side until they have this size together, since that takes several times as
/// much memory. Those below a sixteenth of it do not count.
const JOINING_BYTES: usize = 16 << 20;

/// The size of the records that are being made whole, and its fall.
static JOINING: (Mutex<usize>, Condvar) = (Mutex::new(0), Condvar::new());

/// One record's part of that.
struct JoiningCharge(usize);

impl JoiningCharge {
    fn await_room(bytes: usize) -> Self {
        let taken = JOINING.0.lock().unwrap_or_else(PoisonError::into_inner);
        let taken = JOINING.1.wait_while(taken, |taken| *taken >= JOINING_BYTES);
        *taken.unwrap_or_else(PoisonError::into_inner) += bytes;
        Self(bytes)
    }
}

impl Drop for JoiningCharge {
    fn drop(&mut self) {
        *JOINING.0.lock().unwrap_or_else(PoisonError::into_inner) -= self.0;
        JOINING.1.notify_all();
    }
}

/// A record as of one moment.
#[derive(Debug)]
pub enum FoundRecord {
    /// It is stored in one piece, or absent.
    Plain(Option<Bytes>),
    /// With the chosen rows, and this node's writer for it.
    Split(Box<SplitState>, Option<WriterId>),
}

pub(super) fn found(record: Option<Bytes>) -> FoundRecord {
    let head = record.clone().filter(|record| is_head_record(record));
    let head = head.and_then(|head| decode_record(head).ok());
    match head.and_then(|head| Some((SplitState::decode(&head.state).ok()?, head.own_writer))) {
        Some((split, own_writer)) => FoundRecord::Split(Box::new(split), own_writer),
        None => FoundRecord::Plain(record),
    }
}

impl FoundRecord {
    fn into_whole(self) -> Result<Option<Bytes>, RowError> {
        match self {
            Self::Plain(record) => Ok(record),
            Self::Split(split, writer) if split.is_huge() => {
                Ok(Some(encode_record(&split.encode(), writer)))
            }
            Self::Split(split, writer) => {
                Ok(Some(encode_state_record(&split.into_whole()?, writer).0))
            }
        }
    }
}

impl From<RowError> for EngineError {
    fn from(why: RowError) -> Self {
        Self::Damaged(why.into())
    }
}

/// The rows of one record in an engine.
pub struct EngineRows<'a> {
    engine: RowSource<'a>,
    key: &'a Key,
    /// The error behind the first fault that it has given, or else the damage that it was told of.
    pub failure: Option<EngineError>,
}

enum RowSource<'a> {
    Latest(&'a dyn Engine),
    Moment(&'a dyn EngineMoment),
}

impl<'a> EngineRows<'a> {
    /// Each read shows the latest commit, so no other thread may change the record meanwhile.
    pub fn latest(engine: &'a dyn Engine, key: &'a Key) -> Self {
        Self {
            engine: RowSource::Latest(engine),
            key,
            failure: None,
        }
    }
}

impl RowStore for EngineRows<'_> {
    fn read(&mut self, generation: Option<u64>, numbers: &[u64]) -> Result<Vec<Bytes>, Fault> {
        let (place, mut rows) = (RowShelf::of(self.key, generation), Vec::new());
        let mut read =
            |moment: &dyn EngineMoment| moment.rows(&place, numbers).map(|found| rows = found);
        let outcome = match self.engine {
            RowSource::Latest(engine) => engine.at_one_moment(&mut read),
            RowSource::Moment(moment) => read(moment),
        };
        outcome.map(|()| rows).map_err(|error| {
            let is_damage = matches!(error, EngineError::Damaged(_));
            if !is_damage || self.failure.is_none() {
                self.failure = Some(error);
            }
            if is_damage {
                Fault::Damaged
            } else {
                Fault::Broken
            }
        })
    }

    fn note_damage(&mut self, why: RowError) {
        self.failure.get_or_insert(why.into());
    }
}

impl dyn Engine + '_ {
    /// Runs a job on a record and its rows as of one moment.
    pub fn with_record<T>(
        &self,
        key: &Key,
        mut job: impl FnMut(FoundRecord, &mut dyn RowStore) -> Result<T, Fault>,
    ) -> Result<T, EngineError> {
        let mut made = None;
        self.at_one_moment(&mut |moment| {
            let mut rows = EngineRows {
                engine: RowSource::Moment(moment),
                key,
                failure: None,
            };
            made = job(found(moment.record(key)?), &mut rows).ok();
            rows.failure.map_or(Ok(()), Err)
        })?;
        Ok(made.ok_or(RowError)?)
    }

    /// Reads a record with the rows that `choose` names, and makes something of it.
    pub fn with_rows<T>(
        &self,
        key: &Key,
        mut choose: impl FnMut(&SplitState) -> Vec<u64>,
        make: impl Fn(FoundRecord) -> Result<T, RowError>,
    ) -> Result<T, EngineError> {
        let read = |mut record, rows: &mut dyn RowStore| {
            if let FoundRecord::Split(split, _) = &mut record {
                split.load(&choose(split), rows)?;
            }
            Ok(record)
        };
        Ok(make(self.with_record(key, read)?)?)
    }

    /// A record as it would be stored in one piece, or the head of a huge one.
    pub fn whole(&self, partition: Partition, key: &Key) -> Result<Option<Bytes>, EngineError> {
        self.with_all_rows(partition, key, FoundRecord::into_whole)
    }

    /// Like [`Self::with_rows`] for all of them, once there is memory for that. Of a huge record it reads none.
    pub fn with_all_rows<T>(
        &self,
        partition: Partition,
        key: &Key,
        make: impl Fn(FoundRecord) -> Result<T, RowError>,
    ) -> Result<T, EngineError> {
        let bytes = match found(self.get(partition, key)?) {
            FoundRecord::Split(split, _) if !split.is_huge() => split.whole_bytes(),
            found @ (FoundRecord::Plain(_) | FoundRecord::Split(..)) => return Ok(make(found)?),
        };
        // It waits before it takes its snapshot, for which it reads the head again.
        let _charge = (bytes > JOINING_BYTES / 16).then(|| JoiningCharge::await_room(bytes));
        let all = |split: &SplitState| {
            if split.is_huge() {
                Vec::new()
            } else {
                split.rows_for_whole()
            }
        };
        self.with_rows(key, all, make)
    }

    /// Like [`Engine::scan`], with whole records in the place of heads.
    pub fn scan_whole(
        &self,
        source: &KeySource,
        (prefix, after): (&[u8], Option<&Key>),
        visit: Visitor<'_>,
    ) -> Result<(), EngineError> {
        let mut failure = None;
        self.scan(source, prefix, after, &mut |key, record| {
            let (KeySource::Records(partition), true) = (source, is_head_record(record)) else {
                return visit(key, record);
            };
            let owned = Key::new(Bytes::copy_from_slice(key)).or(Err(not_a_key()));
            match owned.and_then(|key| self.whole(*partition, &key)) {
                Ok(record) => record.is_none_or(|record| visit(key, &record)),
                Err(EngineError::Damaged(_)) => visit(key, &[]),
                Err(why) => failure.replace(why).is_some(),
            }
        })?;
        failure.map_or(Ok(()), Err)
    }
}

/// Makes an item of a snapshot whole. `rows` are all stored rows that earlier items have left. A record
/// with damaged rows becomes empty, which no valid record is.
pub(super) fn whole_item<K: AsRef<[u8]>>(
    item: StoredItem,
    rows: &mut Peekable<impl Iterator<Item = Result<(K, Bytes), EngineError>>>,
) -> Result<StoredItem, EngineError> {
    let StoredItem::Record(key, record) = &item else {
        return Ok(item);
    };
    let FoundRecord::Split(mut split, own_writer) = found(Some(record.clone())) else {
        return Ok(item);
    };
    if split.is_paged() {
        return Ok(item);
    }
    let at = |row| keys::of_keyed_row(KeyHash::of(key).partition(), key, row);
    let (first, end, mut own) = (at(0), at(split.row_count()), Vec::new());
    let is_due =
        |row: &Result<(K, _), _>| !row.as_ref().is_ok_and(|(at, _)| at.as_ref() >= &end[..]);
    while let Some((at, row)) = rows.next_if(is_due).transpose()? {
        own.extend((at.as_ref() >= &first[..]).then_some(row));
    }
    let added = split.add_rows(&split.rows_for_whole(), own);
    let whole = added.and_then(|_| FoundRecord::Split(split, own_writer).into_whole());
    Ok(StoredItem::Record(
        key.clone(),
        whole.ok().flatten().unwrap_or_default(),
    ))
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::fixture::sibling;
    use quorate_core::dynamo::record::{Body, Content, Item, ItemSlot, State, ValueType};
    use quorate_core::wire::record::encode_record;

    use super::*;
    use crate::{FjallEngine, MemoryEngine, Mutation, Sync};

    /// Stores a set in rows, and returns its record in one piece.
    fn store(engine: &dyn Engine, key: &Key, members: usize) -> Bytes {
        let (mut state, dot) = (State::default(), sibling(1, Body::Tombstone).dot);
        state.context.add(dot);
        state.entries.items.extend((0..members).map(|n| Item {
            slot: ItemSlot {
                of: ValueType::Set,
                name: format!("{n:04}").into(),
            },
            dot,
            written: 9,
            born: 9,
            content: Content::Value(Bytes::new()),
        }));
        let (split, at) = (
            SplitState::of(&state, None).unwrap(),
            key.hash().partition(),
        );
        let rows = split.changed_rows();
        let rows =
            rows.map(|(number, row)| Mutation::Row(RowShelf::Key(key.clone()), number, Some(row)));
        let head = Mutation::Put(at, key.clone(), encode_record(&split.encode(), None));
        let changes = rows.chain([head]).collect();
        engine.commit(changes, Sync::Os).unwrap();
        encode_state_record(&state, None).0
    }

    #[test]
    fn pages_and_snapshots_give_large_records_whole_or_as_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let engines: [&dyn Engine; 2] = [
            &MemoryEngine::default(),
            &FjallEngine::open(dir.path()).unwrap(),
        ];
        for engine in engines {
            // Some share a partition, and each is a prefix of the next.
            let keys = (1..60).map(|length| Key::new(vec![0; length].into()).unwrap());
            let mut all: Vec<_> = keys
                .map(|key| (store(engine, &key, 120 + 3 * key.as_bytes().len()), key))
                .collect();
            let (record, key) = &mut all[7];
            let lost = Mutation::Row(RowShelf::Key(key.clone()), 1, None);
            engine.commit(vec![lost], Sync::Os).unwrap();
            record.clear();
            let snapshot: Vec<_> = engine.snapshot().unwrap().map(Result::unwrap).collect();
            assert_eq!(snapshot.len(), all.len());
            for (record, key) in all {
                assert!(
                    snapshot.contains(&StoredItem::Record(key.as_bytes().clone(), record.clone()))
                );
                let page = engine.page(key.hash().partition(), None, 99).unwrap();
                assert!(page.entries.contains(&(key, record)));
            }
        }
    }
}
