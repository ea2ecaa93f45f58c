//! The engines' key layout. A record's key begins with its partition, and a hint's with its target
//! node, so each of those is one range.

use std::ops::Bound;

use bytes::Bytes;
use quorate_core::dynamo::key::{Key, PARTITIONS, Partition};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::wire::backup::StoredItem;

use super::engine::RowShelf;
use super::{Entry, KeySource};

/// Ends the node name in a hint's key. No name contains this byte.
const NAME_ENDS: u8 = 0;

/// Added to the partition in the key of a row.
const FIRST_ROW: u16 = PARTITIONS;

/// In the place of the partition in the key of a generation's row.
const GENERATION_ROW: u16 = FIRST_ROW + PARTITIONS;

pub(super) type Range = (Bound<Vec<u8>>, Bound<Vec<u8>>);

pub(super) fn of_record(partition: Partition, key: &Key) -> Vec<u8> {
    [partition.number().to_be_bytes().as_slice(), key.as_bytes()].concat()
}

pub(super) fn of_row(place: &RowShelf, row: u64) -> Vec<u8> {
    match place {
        RowShelf::Key(key) => of_keyed_row(key.hash().partition(), key.as_bytes(), row),
        RowShelf::Generation(generation) => [
            &GENERATION_ROW.to_be_bytes()[..],
            &generation.to_be_bytes(),
            &row.to_be_bytes(),
        ]
        .concat(),
    }
}

/// The range of a generation's rows with these numbers.
pub(super) fn of_rows(generation: u64, numbers: std::ops::Range<u64>) -> Range {
    let at = |row| of_row(&RowShelf::Generation(generation), row);
    (
        Bound::Included(at(numbers.start)),
        Bound::Excluded(at(numbers.end)),
    )
}

/// The range of the rows of all generations.
pub(super) fn generations() -> Range {
    within(GENERATION_ROW.to_be_bytes().to_vec(), None)
}

/// A generation's row as an item of a snapshot; `None` if its stored key is malformed.
pub(super) fn row_item(stored: &[u8], row: Bytes) -> Option<StoredItem> {
    let ([generation, number], []) = stored.get(size_of::<u16>()..)?.as_chunks() else {
        return None;
    };
    Some(StoredItem::Row(
        u64::from_be_bytes(*generation),
        u64::from_be_bytes(*number),
        row,
    ))
}

/// Rows that lie under their keys are behind all records, in the order of their records.
pub(super) fn of_keyed_row(partition: Partition, key: &[u8], row: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(key.len() + 8);
    out.extend((FIRST_ROW + partition.number()).to_be_bytes());
    // Two zeros end the key, so a zero within it is followed by a one.
    for part in key.split_inclusive(|byte| *byte == 0) {
        out.extend(part);
        out.extend(part.ends_with(&[0]).then_some(1));
    }
    out.extend([0, 0]);
    out.extend(u16::try_from(row).unwrap_or(u16::MAX).to_be_bytes());
    out
}

/// The ranges of all records, and of all rows that lie under their keys.
pub(super) fn records_and_rows() -> [Range; 2] {
    let at = |number: u16| number.to_be_bytes().to_vec();
    let range = |from| {
        (
            Bound::Included(at(from)),
            Bound::Excluded(at(from + PARTITIONS)),
        )
    };
    [range(0), range(FIRST_ROW)]
}

pub(super) fn of_hint(target: &NodeId, key: &Key) -> Vec<u8> {
    [named(target), of_record(key.hash().partition(), key)].concat()
}

fn named(target: &NodeId) -> Vec<u8> {
    [target.as_str().as_bytes(), &[NAME_ENDS]].concat()
}

/// The range of a source with this prefix and after this key, and the length of each key's header.
/// `None` if the key is past the prefix.
pub(super) fn of_source(
    source: &KeySource,
    prefix: &[u8],
    after: Option<&Key>,
) -> Option<(Range, usize)> {
    let (name, partition) = match source {
        KeySource::Records(partition) => (Vec::new(), partition),
        KeySource::Hints(target, partition) => (named(target), partition),
    };
    let stored = |key: &[u8]| [&name[..], &partition.number().to_be_bytes(), key].concat();
    let after = after
        .map(|key| &key.as_bytes()[..])
        .filter(|key| *key >= prefix);
    let range = || within(stored(prefix), after.map(stored));
    let is_within = after.is_none_or(|key| key.starts_with(prefix));
    is_within.then(|| (range(), name.len() + size_of::<u16>()))
}

/// The hints for a node, after this key.
pub(super) fn hints(target: &NodeId, after: Option<&Key>) -> Range {
    within(named(target), after.map(|key| of_hint(target, key)))
}

/// The hints for the nodes that come after this one by name.
pub(super) fn hints_behind(target: Option<&NodeId>) -> Range {
    let from = target.map_or(Bound::Unbounded, |target| hints(target, None).1);
    (from, Bound::Unbounded)
}

/// The range of keys with this prefix, after the given key.
fn within(front: Vec<u8>, after: Option<Vec<u8>>) -> Range {
    let mut end = front.clone();
    while end.pop_if(|byte| *byte == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    let from = after.map_or(Bound::Included(front), Bound::Excluded);
    (from, Bound::Excluded(end))
}

/// Decodes a hint's stored key into its target node and entry; `None` if the key is malformed.
pub(super) fn hint(stored: &[u8], hint: Bytes) -> Option<(NodeId, Entry)> {
    let end = stored.iter().position(|byte| *byte == NAME_ENDS)?;
    let (name, key) = stored.split_at_checked(end)?;
    let target = NodeId::new(std::str::from_utf8(name).ok()?).ok()?;
    let key = Bytes::copy_from_slice(key.get(1 + size_of::<u16>()..)?);
    Some((target, (Key::new(key).ok()?, hint)))
}

/// A record as an item of a snapshot; `None` if its stored key is in no partition, like those of an
/// index that some releases kept.
pub(super) fn record_item(stored: &[u8], record: Bytes) -> Option<StoredItem> {
    let (partition, key) = stored.split_first_chunk()?;
    Partition::new(u16::from_be_bytes(*partition))?;
    Some(StoredItem::Record(Bytes::copy_from_slice(key), record))
}

/// A hint as an item of a snapshot; `None` if its stored key is malformed.
pub(super) fn hint_item(stored: &[u8], record: Bytes) -> Option<StoredItem> {
    let (target, (key, record)) = hint(stored, record)?;
    Some(StoredItem::Hint(target, key.as_bytes().clone(), record))
}
