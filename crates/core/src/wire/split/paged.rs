//! The form in which a replica keeps a strong key that may outgrow the limits of ordinary keys.
//!
//! The rows of a *paged* record lie under a *generation*, a number that its store never uses again. The head alone
//! decides whether they count, so a delete or the swap for a copy changes only the head. Beside the rows lie the pages
//! of an index and the entries of a log. The form is local: two replicas may differ in it, and have the same digest.
//!
//! A paged record is *huge* while it exceeds the limits of ordinary keys. It is then never read or sent whole.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::index::{IndexPage, OpenIndex, OrderIndex};
use super::log::ChangeLog;
use super::log::LOG_ROWS;
use super::shares::LatestShares;
use super::{ItemRow, RowError, RowSizes, RowStore, SplitState, halved_for, read_row};
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{
    EntryTotals, HugeMark, Item, MemberOrder, RankQuery, Ranked, Score, State, ValueType,
};
use crate::dynamo::version::Context;
use crate::limits::{AT_ONCE_BYTES, AT_ONCE_ENTRIES, ENTRIES_BYTES};
use crate::text::{name_of, stored_name};
use crate::wire::state::encode_state;

/// The first number of the pages among the rows of a generation.
const PAGE_ROWS: u64 = 1 << 62;
/// A record is paged from this fraction of the limits on, and until it has shrunk to this fraction of that.
const PAGED_FRACTION: usize = 4;
/// The log keeps this fraction of its record's size, and at least [`RowSizes::log`] unless that would be over
/// `LOG_FACTOR` times the record.
const LOG_FRACTION: usize = 4;
const LOG_FACTOR: usize = 8;
/// Rows are merged while there are over this many times as many as the record needs.
const SPARE_ROWS: u64 = 4;

/// What the head of a paged record says beside that of another large one, and what has changed since it was loaded.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct PagedForm {
    /// `None` until it is stored for the first time.
    generation: Option<u64>,
    index: OrderIndex,
    pub(super) log: ChangeLog,
    /// Only tests have other sizes than the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) sizes: Option<RowSizes>,
    /// The context before the first change, and the names that were changed since.
    #[serde(skip)]
    written: Option<(Context, BTreeSet<Bytes>)>,
    /// The members that the index must still get or lose, in order.
    #[serde(skip)]
    moved: Vec<(Score, Bytes, bool)>,
    /// The memory that the running request may still take for rows.
    #[serde(skip)]
    pub(super) budget: Option<usize>,
}

/// Checks the rows of a copy against its head, as they arrive in the order of their numbers.
#[derive(Debug, Default)]
pub struct CopyCheck {
    rows: u64,
    digest: u64,
    pages: usize,
    members: usize,
    pointers: usize,
}

/// The stored name and the score of each member that a state shows.
fn members(state: &State) -> impl Iterator<Item = (&Bytes, Score)> {
    let slots = state.entries.named().0.chunk_by(|a, b| a.slot == b.slot);
    slots.filter_map(|items| {
        let slot = &items.first()?.slot;
        Some((&slot.name, slot.of.form().score?(&state.entries, items)))
    })
}

impl PagedForm {
    /// Notes that an excerpt has become another one.
    pub(super) fn note(&mut self, before: &State, after: &State) {
        let (_, names) = self
            .written
            .get_or_insert_with(|| (before.context.clone(), BTreeSet::new()));
        names.extend(
            before
                .entries
                .excerpt
                .iter()
                .flat_map(|it| it.names.iter().cloned()),
        );
        let mut added: BTreeMap<_, _> = members(after).collect();
        for (name, score) in members(before) {
            // The two zeros are equal scores, but a reply shows their signs.
            if added
                .get(name)
                .is_some_and(|new| new.get().to_bits() == score.get().to_bits())
            {
                added.remove(name);
            } else {
                self.moved.push((score, name_of(name), false));
            }
        }
        self.moved.extend(
            added
                .into_iter()
                .map(|(name, score)| (score, name_of(name), true)),
        );
    }
}

impl RowSizes {
    /// Whether a record exceeds this fraction of the limits of ordinary keys.
    fn is_exceeded(self, totals: &EntryTotals, fraction: usize) -> bool {
        totals.count() > self.entries / fraction || totals.bytes > self.entry_bytes / fraction
    }
}

impl SplitState {
    pub fn is_paged(&self) -> bool {
        self.paged.is_some()
    }

    pub fn is_huge(&self) -> bool {
        self.is_paged() && self.sizes.is_exceeded(&self.totals, 1)
    }

    /// Where its rows are; `None` if they lie under its key.
    pub fn generation(&self) -> Option<u64> {
        self.paged.as_ref()?.generation
    }

    /// The memory that a request must reserve if it needs more than a few entries. Of a huge record it gets no more than of
    /// a full ordinary one.
    pub fn needed_room(&self) -> usize {
        self.whole_bytes().min(if self.is_huge() {
            ENTRIES_BYTES
        } else {
            usize::MAX
        })
    }

    /// The refusal of a request that needs more of a huge record than one may take.
    pub fn too_much(&self) -> Fault {
        Fault::Huge(self.value_type())
    }

    /// The type of its entries, if it is uniform.
    pub fn value_type(&self) -> ValueType {
        let found = ValueType::ALL
            .into_iter()
            .rfind(|of| self.totals.slots_of(*of) > 0);
        found.unwrap_or(ValueType::Map)
    }

    /// What its excerpts say about it, if it is huge.
    pub fn huge_mark(&self) -> Option<HugeMark> {
        self.is_huge().then(|| HugeMark {
            bytes: self.totals.json_bytes(),
            at_once: (AT_ONCE_BYTES / (self.totals.bytes / self.totals.count().max(1)).max(1))
                .clamp(1, AT_ONCE_ENTRIES.min(self.sizes.entries)),
            ..HugeMark::default()
        })
    }

    /// Limits the memory of the rows that are read from now on, if the record is huge.
    pub fn limit_rows(&mut self, bytes: Option<usize>) {
        let bytes = bytes.filter(|_| self.is_huge());
        if let Some(paged) = &mut self.paged {
            paged.budget = bytes;
        }
    }

    /// Whether a replica keeps it paged, unless other sites share its key. Only the holder of a strong key leaves a ledger.
    pub fn is_due_for_pages(&self, sizes: RowSizes) -> bool {
        let (sizes, fraction) = match self.paged {
            Some(_) => (self.sizes, PAGED_FRACTION * PAGED_FRACTION),
            None => (sizes, PAGED_FRACTION),
        };
        sizes.is_exceeded(&self.totals, fraction)
            && (self.is_paged() || self.head.ledger.is_some() && self.totals.is_uniform(&self.head))
    }

    /// The paged form of a whole state. `None` if the state is not large.
    pub fn paged(whole: &State, sizes: RowSizes) -> Option<Self> {
        let mut moved: Vec<_> = members(whole)
            .map(|(name, score)| (score, name_of(name), true))
            .collect();
        moved.sort_unstable();
        let mut split = Self::sized(whole, None, sizes)?;
        // No write of a strong key is concurrent with its removal, so that need not leave offsets.
        split.shares = Some(LatestShares::default());
        split.paged = Some(Box::new(PagedForm {
            sizes: Some(sizes).filter(|it| *it != RowSizes::default()),
            moved,
            ..PagedForm::default()
        }));
        Some(split)
    }

    /// Makes the head of another replica that of its copy under this generation.
    pub fn adopt(&mut self, generation: u64) {
        if let Some(paged) = &mut self.paged {
            (paged.generation, paged.log) = (Some(generation), ChangeLog::default());
        }
    }

    /// Whether it is paged, and must be given a generation before it is stored.
    pub fn lacks_generation(&self) -> bool {
        self.is_paged() && self.generation().is_none()
    }

    /// Brings the index up to date with the entries, and then runs a job on it.
    fn with_index<T>(
        &mut self,
        rows: &mut dyn RowStore,
        job: impl FnOnce(&mut OpenIndex<'_>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let (of, serial) = (self.value_type(), self.serial);
        let paged = self.paged.as_deref_mut().ok_or(Fault::Broken)?;
        let generation = paged.generation;
        let mut index = OpenIndex {
            index: &mut paged.index,
            source: &mut |number| {
                let stored = rows.read(generation, &[PAGE_ROWS + number])?.pop();
                stored
                    .and_then(|it| IndexPage::decode(it, serial))
                    .ok_or(Fault::Damaged)
            },
            page_bytes: self.sizes.page,
            of,
        };
        let outcome = index
            .change(paged.moved.drain(..))
            .and_then(|()| job(&mut index));
        if matches!(outcome, Err(Fault::Damaged)) {
            rows.note_damage(RowError);
        }
        outcome
    }

    /// Brings the index of a paged record up to date with its entries.
    pub fn update_index(&mut self, rows: &mut dyn RowStore) -> Result<(), Fault> {
        self.with_index(rows, |_| Ok(()))
    }

    /// Answers a query from the index of a paged record. The row of a member that it names must have been read.
    pub fn rank(&mut self, query: &RankQuery, rows: &mut dyn RowStore) -> Result<Ranked, Fault> {
        let named = query
            .member()
            .map(|name| self.excerpt(vec![stored_name(name)]));
        let score = named.and_then(|it| members(&it).next().map(|(_, score)| score));
        self.with_index(rows, |index| query.answer(index, score))
    }

    /// The number of members of a paged record up to this one, which it need not have.
    pub fn count_up_to(
        &mut self,
        score: Score,
        name: &[u8],
        rows: &mut dyn RowStore,
    ) -> Result<usize, Fault> {
        self.with_index(rows, |index| {
            index.count_while(&|own, its| (own, its) <= (score, name))
        })
    }

    /// The rows that must still be read for [`Self::shrink`].
    pub fn rows_for_shrinking(&self) -> Vec<u64> {
        self.unread(self.spare_rows().flat_map(|last| [last, halved_for(last)]))
    }

    fn spare_rows(&self) -> std::ops::Range<u64> {
        let most = self
            .paged
            .as_ref()
            .map_or(u64::MAX, |_| SPARE_ROWS * self.rows_needed());
        most..self.row_count
    }

    /// Merges the spare rows of a paged record into those that they were taken from.
    pub fn shrink(&mut self) {
        for last in self.spare_rows().rev() {
            self.row_count = last;
            let ItemRow { items, .. } = self.rows.remove(&last).unwrap_or_default();
            let halved = self.rows.entry(halved_for(last)).or_default();
            halved.is_changed |= !items.is_empty();
            halved.items.extend(items);
            halved.items.sort_by(Item::order);
        }
    }

    /// Gives `row` the pages and the log entries that the next commit writes or removes. The head must be encoded
    /// afterwards.
    pub fn store_pages(&mut self, mut row: impl FnMut(u64, Option<Bytes>)) {
        let written = self.paged.as_mut().and_then(|it| it.written.take());
        let entry =
            written.map(|(base, names)| self.excerpt(names.into_iter().collect()).based_on(base));
        let bytes = self.totals.encoded_bytes();
        let allowance = (bytes / LOG_FRACTION).max(self.sizes.log.min(LOG_FACTOR * bytes));
        let Some(paged) = &mut self.paged else { return };
        for (number, page) in paged.index.changes(self.serial + 1) {
            row(PAGE_ROWS + number, page);
        }
        if let Some(entry) = entry {
            paged
                .log
                .push(&encode_state(&entry), (self.sizes, allowance), row);
        }
    }
}

impl CopyCheck {
    /// Takes the next row or page of the record with this head.
    pub fn add(&mut self, head: &SplitState, number: u64, row: Bytes) -> Result<(), RowError> {
        if (PAGE_ROWS..LOG_ROWS).contains(&number) {
            let page = IndexPage::decode(row, head.serial).ok_or(RowError)?;
            let (members, pointers) = page.members_and_pointers();
            (self.members, self.pointers) = (self.members + members, self.pointers + pointers);
            self.pages += 1;
        } else if number == self.rows {
            self.digest ^= EntryTotals::of(&read_row(row, head.serial)?).digest;
            self.rows += 1;
        } else {
            return Err(RowError);
        }
        Ok(())
    }

    /// Checks that nothing is missing.
    pub fn finish(&self, head: &SplitState) -> Result<(), RowError> {
        let members = if head.totals.has_order() {
            head.totals.count()
        } else {
            0
        };
        // Each page but the root has one pointer.
        let found = (self.rows, self.digest, self.members, self.pointers);
        let is_whole = found
            == (
                head.row_count,
                head.totals.digest,
                members,
                self.pages.saturating_sub(1),
            );
        let has_index = head.paged.as_ref().is_some_and(|it| !it.index.is_broken());
        (is_whole && has_index).then_some(()).ok_or(RowError)
    }
}
