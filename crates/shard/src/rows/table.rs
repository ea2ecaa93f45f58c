//! Rows that are found by their names, and have no order.
//!
//! Small rows are packed into chunks. So they need no allocation of their own, a look-up touches three cache lines, and
//! a table of a million rows is dropped at once.

use std::hash::BuildHasher;
use std::hint::black_box;
use std::sync::LazyLock;

use bytes::Bytes;
use foldhash::fast::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

/// The most bytes of a packed row. Each read copies its content, while that of a larger row is shared.
const PACKED_BYTES: usize = 512;

/// Each chunk is twice as large as the one before it, within these limits.
const FIRST_CHUNK_BYTES: usize = 2 * PACKED_BYTES;
const CHUNK_BYTES: usize = 1 << 16;

/// About the memory of a row beside its name and its content, if it is packed and if it is not.
const PACKED_OVERHEAD: usize = 32;
pub(super) const ROW_OVERHEAD: usize = 144;

/// An emptied table keeps room for so many rows.
const KEPT_ROWS: usize = 256;

/// All tables share it, so that a name is hashed once on its way through them.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::default);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct NameHash(u32);

/// The name of a row, with its hash.
#[derive(Clone, Copy)]
pub(super) struct HashedName<'a> {
    hash: NameHash,
    pub(super) bytes: &'a [u8],
}

#[derive(Clone, Copy)]
pub(super) enum RowContent<'a> {
    Removed,
    Packed(&'a [u8]),
    Shared(&'a Bytes),
}

#[derive(Clone, Default)]
pub(super) struct RowTable {
    places: HashTable<(NameHash, RowPlace)>,
    stored: RowChunks,
}

#[derive(Clone, Default)]
struct RowChunks {
    chunks: Vec<Vec<u8>>,
    unpacked: Vec<(Box<[u8]>, Option<Bytes>)>,
    /// The memory of all rows, with the parts of chunks that replaced rows have left unused.
    bytes: usize,
}

#[derive(Clone, Copy)]
enum RowPlace {
    Packed(PackedPlace),
    Unpacked(u32),
}

/// The name is followed by the room for the content.
#[derive(Clone, Copy)]
struct PackedPlace {
    chunk: u32,
    offset: u16,
    name: u16,
    room: u16,
    content: Option<u16>,
}

impl NameHash {
    #[expect(clippy::cast_possible_truncation, reason = "a part of a hash is one")]
    pub(crate) fn of(name: &[u8]) -> Self {
        Self(HASHER.hash_one(name) as u32)
    }

    /// The table uses both the lowest and the highest bits.
    fn widened(self) -> u64 {
        u64::from(self.0) << 32 | u64::from(self.0)
    }
}

impl<'a> HashedName<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        let hash = NameHash::of(bytes);
        Self { hash, bytes }
    }
}

impl<'a> From<&'a Option<Bytes>> for RowContent<'a> {
    fn from(content: &'a Option<Bytes>) -> Self {
        content.as_ref().map_or(Self::Removed, Self::Shared)
    }
}

impl<'a> RowContent<'a> {
    pub(super) fn as_slice(self) -> Option<&'a [u8]> {
        match self {
            Self::Removed => None,
            Self::Packed(content) => Some(content),
            Self::Shared(content) => Some(content),
        }
    }

    pub(super) fn to_bytes(self) -> Option<Bytes> {
        match self {
            Self::Removed => None,
            Self::Packed(content) => Some(Bytes::copy_from_slice(content)),
            Self::Shared(content) => Some(content.clone()),
        }
    }

    pub(super) fn len(self) -> usize {
        self.as_slice().map_or(0, <[u8]>::len)
    }
}

#[expect(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    reason = "only these methods make places, within the limits of rows and chunks"
)]
impl RowChunks {
    fn row(&self, place: RowPlace) -> (&[u8], RowContent<'_>) {
        match place {
            RowPlace::Packed(place) => {
                let row = &self.chunks[place.chunk as usize][place.offset.into()..];
                let (name, room) = row.split_at(place.name.into());
                let content = place.content.map(|length| &room[..length.into()]);
                (
                    name,
                    content.map_or(RowContent::Removed, RowContent::Packed),
                )
            }
            RowPlace::Unpacked(index) => {
                let (name, content) = &self.unpacked[index as usize];
                (name, content.into())
            }
        }
    }

    fn add(&mut self, name: &[u8], content: RowContent<'_>) -> RowPlace {
        let size = name.len() + content.len();
        if size > PACKED_BYTES {
            return self.add_unpacked(name, content);
        }
        let last = self.chunks.last();
        if last.is_none_or(|last| last.len() + size >= last.capacity()) {
            let doubled = last.map_or(FIRST_CHUNK_BYTES, |last| 2 * last.capacity());
            (self.chunks).push(Vec::with_capacity(doubled.min(CHUNK_BYTES)));
        }
        let index = self.chunks.len() - 1;
        let chunk = &mut self.chunks[index];
        let place = PackedPlace {
            chunk: index as u32,
            offset: chunk.len() as u16,
            name: name.len() as u16,
            room: content.len() as u16,
            content: content.as_slice().map(|it| it.len() as u16),
        };
        chunk.extend_from_slice(name);
        chunk.extend_from_slice(content.as_slice().unwrap_or_default());
        self.bytes += PACKED_OVERHEAD + size;
        RowPlace::Packed(place)
    }

    fn add_unpacked(&mut self, name: &[u8], content: RowContent<'_>) -> RowPlace {
        self.bytes += ROW_OVERHEAD + name.len() + content.len();
        self.unpacked.push((name.into(), content.to_bytes()));
        RowPlace::Unpacked(self.unpacked.len() as u32 - 1)
    }

    /// A row that outgrows its room is packed again only if its content has doubled. So one that grows in small steps
    /// leaves its chunk once.
    fn replace(&mut self, place: RowPlace, name: &[u8], content: RowContent<'_>) -> RowPlace {
        match place {
            RowPlace::Packed(mut place) if content.len() <= place.room.into() => {
                let start = usize::from(place.offset) + name.len();
                let room = &mut self.chunks[place.chunk as usize][start..][..content.len()];
                room.copy_from_slice(content.as_slice().unwrap_or_default());
                place.content = content.as_slice().map(|it| it.len() as u16);
                RowPlace::Packed(place)
            }
            RowPlace::Packed(old) if content.len() >= 2 * usize::from(old.room) => {
                self.add(name, content)
            }
            RowPlace::Packed(_) => self.add_unpacked(name, content),
            RowPlace::Unpacked(index) => {
                let stored = &mut self.unpacked[index as usize].1;
                let old = std::mem::replace(stored, content.to_bytes());
                self.bytes = self.bytes + content.len() - RowContent::from(&old).len();
                place
            }
        }
    }

    fn has_at(&self, name: HashedName<'_>) -> impl Fn(&(NameHash, RowPlace)) -> bool {
        move |&(hash, place)| hash == name.hash && self.row(place).0 == name.bytes
    }
}

impl RowTable {
    /// An empty table with room for as many rows as this one has.
    pub(super) fn successor(&self) -> Self {
        Self {
            places: HashTable::with_capacity(self.places.len()),
            stored: RowChunks::default(),
        }
    }

    /// About its memory.
    pub(super) fn bytes(&self) -> usize {
        self.stored.bytes
    }

    #[inline]
    pub(super) fn get(&self, name: HashedName<'_>) -> Option<RowContent<'_>> {
        if self.places.is_empty() {
            return None;
        }
        let found = (self.places).find(name.hash.widened(), self.stored.has_at(name));
        found.map(|&(_, place)| self.stored.row(place).1)
    }

    pub(super) fn put(&mut self, name: HashedName<'_>, content: RowContent<'_>) {
        let is_wanted = self.stored.has_at(name);
        match (self.places).entry(name.hash.widened(), is_wanted, |it| it.0.widened()) {
            Entry::Occupied(mut found) => {
                let place = &mut found.get_mut().1;
                *place = self.stored.replace(*place, name.bytes, content);
            }
            Entry::Vacant(free) => {
                free.insert((name.hash, self.stored.add(name.bytes, content)));
            }
        }
    }

    /// Brings the rows with these hashes into the processor's cache. The loops are short, so their cache misses overlap.
    pub(super) fn prefetch(&self, hashes: &[NameHash]) {
        let find = |&hash: &NameHash| self.places.find(hash.widened(), |it| it.0 == hash);
        for &(_, place) in Vec::from_iter(hashes.iter().filter_map(find)) {
            let (name, content) = self.stored.row(place);
            let content = content.as_slice().unwrap_or_default();
            let bytes = [name.first(), content.get(content.len() / 2), content.last()];
            black_box(bytes.map(Option::<&u8>::copied));
        }
    }

    /// Afterwards the table knows nothing of the row.
    pub(super) fn forget(&mut self, name: HashedName<'_>) {
        let found = (self.places).find_entry(name.hash.widened(), self.stored.has_at(name));
        if let Ok(found) = found {
            let ((_, place), _) = found.remove();
            self.stored.replace(place, name.bytes, RowContent::Removed);
        }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = (HashedName<'_>, RowContent<'_>)> {
        self.places.iter().map(|&(hash, place)| {
            let (bytes, content) = self.stored.row(place);
            (HashedName { hash, bytes }, content)
        })
    }

    pub(super) fn clear(&mut self) {
        if self.places.len() > KEPT_ROWS {
            *self = Self::default();
        }
        self.places.clear();
        self.stored.chunks.truncate(1);
        self.stored.chunks.iter_mut().for_each(Vec::clear);
        self.stored.unpacked.clear();
        self.stored.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn put(table: &mut RowTable, name: &[u8], length: usize) {
        table.put(HashedName::new(name), RowContent::Packed(&vec![7; length]));
    }

    #[test]
    fn a_table_has_the_rows_of_a_plain_map_after_any_changes() {
        let mut random = fastrand::Rng::with_seed(3);
        let mut table = RowTable::default();
        let mut expected = BTreeMap::new();
        for step in 0..40_000 {
            let name = (random.usize(..1500).to_string()).repeat([1, 1, 200][step % 3]);
            let hashed = HashedName::new(name.as_bytes());
            let content = Bytes::from(vec![random.u8(..); random.usize(..700)]);
            let content = (random.u8(..8) > 0).then_some(content);
            let found = table.get(hashed).map(RowContent::to_bytes);
            assert_eq!(found.as_ref(), expected.get(&name));
            if [50, 20_000].contains(&step) {
                table.clear();
                expected.clear();
            } else if random.u8(..16) == 0 {
                table.forget(hashed);
                expected.remove(&name);
            } else {
                table.put(hashed, (&content).into());
                expected.insert(name, content);
            }
        }
        let text = |name: HashedName<'_>| str::from_utf8(name.bytes).unwrap().to_owned();
        let rows = table.rows().map(|it| (text(it.0), it.1.to_bytes()));
        assert!(BTreeMap::from_iter(rows) == expected);
    }

    #[test]
    fn a_row_that_is_replaced_often_takes_little_more_memory_than_its_longest_content() {
        let mut table = RowTable::default();
        for length in (0..400).chain((0..400).rev()).cycle().take(10_000) {
            put(&mut table, b"row", length);
            assert!(table.bytes() < 1000, "{} bytes", table.bytes());
        }
    }
}
