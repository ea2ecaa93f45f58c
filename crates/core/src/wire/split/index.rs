//! The order of a paged record: a B+tree of scores and names, with a count in each pointer.
//!
//! Pages change in place, and are only read by their numbers. A page is removed when it is empty, and never merged
//! with its neighbour (Johnson and Shasha, 1993).

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{MemberOrder, Score, ValueType};
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX};
use crate::wire::pack::{Malformed, RowWriter, Unpacker, write_list};
use crate::wire::record::{decode_record, encode_record};

/// The serial number of the head that it was written with, and the slots.
const PAGE_PARTS: u8 = 2;
/// The score, the name, the child and the count.
const SLOT_PARTS: u8 = 4;
/// About the encoded size of a slot without its name.
const SLOT_BYTES: usize = 12;
/// A page with fewer slots is not split, however long their names are.
const LEAST_SPLIT: usize = 4;
/// The number of no page. It is the root of an empty index, and the child of each member.
const NO_PAGE: u64 = 0;
/// The root of an index that a failed change has left incomplete. No page has this number.
const BROKEN: u64 = 1 << 61;

/// The index as its record's head describes it, and the pages that have been read or changed since.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct OrderIndex {
    root: u64,
    last_page: u64,
    #[serde(skip)]
    read: BTreeMap<u64, Arc<IndexPage>>,
    /// `None` stands for a page that is removed.
    #[serde(skip)]
    changed: BTreeMap<u64, Option<Arc<IndexPage>>>,
}

/// Slots in their order. Either all are members, or all point to children.
#[derive(Debug, Clone, Default)]
pub(super) struct IndexPage(Vec<PageSlot>);

/// A member, or a pointer. No member of a child is below the score and the name of its pointer, except in the first
/// child of a page.
#[derive(Debug, Clone)]
struct PageSlot {
    score: Score,
    name: Bytes,
    child: u64,
    count: usize,
}

/// An index with access to its stored pages. All its methods fail with [`Fault::Damaged`] if pages do not fit together.
pub(super) struct OpenIndex<'a> {
    pub(super) index: &'a mut OrderIndex,
    pub(super) source: &'a mut dyn FnMut(u64) -> Result<IndexPage, Fault>,
    pub(super) page_bytes: usize,
    pub(super) of: ValueType,
}

impl IndexPage {
    /// Reads a stored page. `None` if it is damaged, or of a later commit than `serial`.
    pub(super) fn decode(stored: Bytes, serial: u64) -> Option<Self> {
        let bytes = decode_record(stored).ok()?.state;
        let mut input = Unpacker(&bytes);
        input
            .row()
            .and_then(|_| input.number())
            .ok()
            .filter(|own| *own <= serial)?;
        let slots = input.list(|input| {
            input.row()?;
            Ok::<_, Malformed>(PageSlot {
                score: Score::new(f64::from_bits(input.number()?)).ok_or(Malformed)?,
                name: bytes.slice_ref(input.bytes()?),
                child: input.number()?,
                count: input.number()?.try_into().or(Err(Malformed))?,
            })
        });
        slots.ok().map(Self)
    }

    fn encode(&self, serial: u64) -> Bytes {
        let mut out = Vec::with_capacity(16 + self.bytes());
        RowWriter::new(&mut out, PAGE_PARTS).number(serial);
        write_list(&mut out, &self.0, |out, slot| {
            RowWriter::new(out, SLOT_PARTS)
                .number(slot.score.get().to_bits())
                .bytes(&slot.name)
                .number(slot.child)
                .number(slot.count as u64);
        });
        encode_record(&out, None)
    }

    fn bytes(&self) -> usize {
        self.0.iter().map(|slot| SLOT_BYTES + slot.name.len()).sum()
    }

    fn is_leaf(&self) -> bool {
        self.0.first().is_none_or(|slot| slot.child == NO_PAGE)
    }

    fn count(&self) -> usize {
        self.0.iter().map(|slot| slot.count).sum()
    }

    /// The number of members in it, and that of its pointers.
    pub(super) fn members_and_pointers(&self) -> (usize, usize) {
        if self.is_leaf() {
            (self.0.len(), 0)
        } else {
            (0, self.0.len())
        }
    }

    /// In a leaf, the place of the first member that is not before. Otherwise that of the child in which it would be.
    fn place(&self, is_before: &dyn Fn(Score, &[u8]) -> bool) -> usize {
        let slots = self
            .0
            .get(usize::from(!self.is_leaf())..)
            .unwrap_or_default();
        slots.partition_point(|slot| is_before(slot.score, &slot.name))
    }

    /// The score and the shortest name that separate this page from the one before it.
    fn separator(&self, before: &Self) -> Option<(Score, Bytes)> {
        let (last, first) = (before.0.last()?, self.0.first()?);
        let common = last
            .name
            .iter()
            .zip(&first.name)
            .take_while(|(a, b)| a == b);
        let length = match self.is_leaf() {
            true if last.score < first.score => 0,
            true => common.count() + 1,
            false => first.name.len(),
        };
        Some((
            first.score,
            Bytes::copy_from_slice(first.name.get(..length)?),
        ))
    }
}

impl OrderIndex {
    /// The pages to write or to remove with the head of this serial number.
    pub(super) fn changes(&self, serial: u64) -> impl Iterator<Item = (u64, Option<Bytes>)> {
        (self.changed.iter())
            .map(move |(number, page)| (*number, page.as_ref().map(|it| it.encode(serial))))
    }

    /// Whether a change has failed.
    pub(super) fn is_broken(&self) -> bool {
        self.root == BROKEN
    }
}

impl OpenIndex<'_> {
    /// Adds or removes members, in this order. After a failure every use of the index fails, also once it is stored.
    pub(super) fn change(
        &mut self,
        moved: impl IntoIterator<Item = (Score, Bytes, bool)>,
    ) -> Result<(), Fault> {
        let changed = moved.into_iter().try_for_each(|(score, name, is_added)| {
            let member = PageSlot {
                score,
                name,
                child: NO_PAGE,
                count: 1,
            };
            self.change_root(member, is_added)
        });
        changed.inspect_err(|_| self.index.root = BROKEN)
    }

    fn change_root(&mut self, member: PageSlot, is_added: bool) -> Result<(), Fault> {
        if self.index.root == NO_PAGE {
            self.index.root = self.add_page(IndexPage::default());
        }
        let root = self.index.root;
        let (count, split) = self.change_page(root, member, is_added)?;
        if let Some(second) = split {
            let (score, name) = Default::default();
            let first = PageSlot {
                score,
                name,
                child: root,
                count,
            };
            self.index.root = self.add_page(IndexPage(vec![first, second]));
        } else if count == 0 {
            self.index.root = NO_PAGE;
        } else if let [only] = &self.page(root)?.0[..]
            && only.child != NO_PAGE
        {
            self.index.changed.insert(root, None);
            self.index.root = only.child;
        }
        Ok(())
    }

    /// Returns how many members the page has afterwards, and the pointer to its second half if it was split.
    fn change_page(
        &mut self,
        number: u64,
        member: PageSlot,
        is_added: bool,
    ) -> Result<(usize, Option<PageSlot>), Fault> {
        let mut shared = self.page(number)?;
        // Without these two references, the page is changed without a copy.
        self.index.read.remove(&number);
        self.index.changed.insert(number, None);
        let (page, key) = (Arc::make_mut(&mut shared), (member.score, &member.name[..]));
        let at = page.place(&|score, name| (score, name) <= key);
        if page.is_leaf() {
            let is_member = |at: &usize| {
                page.0
                    .get(*at)
                    .is_some_and(|it| (it.score, &it.name[..]) == key)
            };
            match (at.checked_sub(1).filter(is_member), is_added) {
                (None, true) => page.0.insert(at, member),
                (Some(found), false) => drop(page.0.remove(found)),
                (None, false) | (Some(_), true) => return Err(Fault::Damaged),
            }
        } else {
            let slot = page.0.get_mut(at).ok_or(Fault::Damaged)?;
            let (count, split) = self.change_page(slot.child, member, is_added)?;
            slot.count = count;
            if count == 0 {
                page.0.remove(at);
            } else if let Some(second) = split {
                page.0.insert(at + 1, second);
            }
        }
        let is_full = is_added && page.0.len() >= LEAST_SPLIT && page.bytes() > self.page_bytes;
        let mut split = None;
        if is_full {
            let second = IndexPage(page.0.split_off(page.0.len() / 2));
            let ((score, name), count) = (
                second.separator(page).ok_or(Fault::Damaged)?,
                second.count(),
            );
            let child = self.add_page(second);
            split = Some(PageSlot {
                score,
                name,
                child,
                count,
            });
        }
        let count = page.count();
        self.index
            .changed
            .insert(number, (count > 0).then_some(shared));
        Ok((count, split))
    }

    fn add_page(&mut self, page: IndexPage) -> u64 {
        self.index.last_page += 1;
        self.index
            .changed
            .insert(self.index.last_page, Some(page.into()));
        self.index.last_page
    }

    fn page(&mut self, number: u64) -> Result<Arc<IndexPage>, Fault> {
        if number == NO_PAGE {
            return Ok(Arc::default());
        } else if let Some(changed) = self.index.changed.get(&number) {
            return changed.clone().ok_or(Fault::Damaged);
        } else if let Some(read) = self.index.read.get(&number) {
            return Ok(read.clone());
        }
        let page = Arc::new((self.source)(number)?);
        self.index.read.insert(number, page.clone());
        Ok(page)
    }

    fn child(&mut self, pointer: &PageSlot) -> Result<Arc<IndexPage>, Fault> {
        Some(self.page(pointer.child)?)
            .filter(|it| it.count() == pointer.count)
            .ok_or(Fault::Damaged)
    }

    /// Appends the members at these places of a page, and subtracts their names from `room`.
    fn collect(
        &mut self,
        page: &IndexPage,
        places: Range<usize>,
        (found, room): (&mut Vec<(Bytes, Score)>, &mut usize),
    ) -> Result<(), Fault> {
        let mut start = 0;
        for slot in &page.0 {
            let within = places.start.saturating_sub(start)
                ..places.end.saturating_sub(start).min(slot.count);
            start += slot.count;
            if within.is_empty() {
                continue;
            }
            if slot.child == NO_PAGE {
                *room = room
                    .checked_sub(slot.name.len())
                    .ok_or(Fault::Huge(self.of))?;
                found.push((slot.name.clone(), slot.score));
            } else {
                let child = self.child(slot)?;
                self.collect(&child, within, (found, room))?;
            }
        }
        Ok(())
    }
}

impl MemberOrder for OpenIndex<'_> {
    type Error = Fault;

    fn length(&mut self) -> Result<usize, Fault> {
        Ok(self.page(self.index.root)?.count())
    }

    fn count_while(&mut self, is_before: &dyn Fn(Score, &[u8]) -> bool) -> Result<usize, Fault> {
        let (mut page, mut count) = (self.page(self.index.root)?, 0);
        loop {
            let (before, rest) = page.0.split_at(page.place(is_before));
            count += before.iter().map(|slot| slot.count).sum::<usize>();
            match rest.first().filter(|slot| slot.child != NO_PAGE) {
                Some(pointer) => page = self.child(pointer)?,
                None => return Ok(count),
            }
        }
    }

    /// Fails with [`Fault::Huge`] for more members than an ordinary key holds.
    fn members(&mut self, places: Range<usize>) -> Result<Vec<(Bytes, Score)>, Fault> {
        if places.len() > ENTRIES_MAX {
            return Err(Fault::Huge(self.of));
        }
        let (root, mut found) = (
            self.page(self.index.root)?,
            Vec::with_capacity(places.len()),
        );
        self.collect(&root, places, (&mut found, &mut { ENTRIES_BYTES }))?;
        Ok(found)
    }
}
