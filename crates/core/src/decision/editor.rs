//! Changes an open record, and reads only those of its rows that the change needs.

use std::sync::MutexGuard;

use bytes::Bytes;

use super::cache::{KeptOrder, LargeRecordCache, OrderSlot};
use super::open_record::OpenRecord;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{RankQuery, Ranked, precedence};
use crate::dynamo::record::{Ranking, State, decided_names, merge, supersedes, sync};
use crate::dynamo::update::DecideRequest;
use crate::dynamo::version::WriterId;
use crate::executor::RecordRows;
use crate::wire::split::{RowError, RowStore, SplitState};
use std::cmp::Ordering;

/// A record with all that belongs to it. A row that is damaged makes the record so, and fails the call.
pub struct RecordEditor<'a> {
    pub key: &'a Key,
    pub record: &'a mut OpenRecord,
    pub rows: &'a mut dyn RowStore,
    pub cache: &'a LargeRecordCache,
}

impl RecordEditor<'_> {
    /// Merges another replica's state or excerpt.
    pub fn merge(&mut self, incoming: &State) -> Result<(), Fault> {
        self.merge_since(incoming, None)
    }

    /// Like [`Self::merge`], for a key that may be strong since an era.
    pub fn merge_since(&mut self, incoming: &State, since: Option<u64>) -> Result<(), Fault> {
        self.record.check_undamaged()?;
        match precedence(incoming, self.record.head(), since) {
            Some(Ordering::Greater) => return self.yield_to(incoming),
            Some(Ordering::Less | Ordering::Equal) => return Ok(()),
            None => self.leave_pages()?,
        }
        if incoming.is_excerpt() {
            return self.merge_excerpt(incoming);
        }
        if !self
            .record
            .split()
            .is_some_and(|it| it.is_emptied_by(incoming))
        {
            self.join()?;
        }
        let own = self.record.head();
        if incoming != own {
            let merged = if supersedes(incoming, own) {
                incoming.clone()
            } else {
                sync(own, incoming)
            };
            if self.record.has_rows() {
                let contexts = (&own.context, &merged.context);
                (self.cache.changes()).note_merge(self.key, contexts, &incoming.context);
            }
            self.record.set_state(merged, self.record.own_writer);
        }
        Ok(())
    }

    /// Replaces the record by a state with a higher stamp. The record may have a write of a dead holder that this state
    /// lacks. An excerpt cannot remove that write, and the record's writer must not give its dot to another one.
    fn yield_to(&mut self, incoming: &State) -> Result<(), Fault> {
        let own = &self.record.head().context;
        let keeps_all = incoming.context.covers_all(own);
        if let Some(excerpt) = &incoming.entries.excerpt {
            if !keeps_all || !own.covers_all(&excerpt.base) {
                return Err(Fault::Behind);
            }
            return self.apply_excerpt(incoming);
        }
        if self.record.has_rows() && keeps_all {
            let contexts = (own, &incoming.context);
            (self.cache.changes()).note_merge(self.key, contexts, &incoming.context);
        } else if !keeps_all {
            self.cache.forget(self.key);
        }
        // The rows of another record tell which ones need no rewrite.
        if !(self.record.split()).is_some_and(|it| it.is_paged() || it.is_emptied_by(incoming)) {
            self.join()?;
        }
        let own_writer = self.record.own_writer.filter(|_| keeps_all);
        self.record.set_state(incoming.clone(), own_writer);
        Ok(())
    }

    fn merge_excerpt(&mut self, incoming: &State) -> Result<(), Fault> {
        let (known, excerpt) = (&self.record.head().context, incoming.entries.excerpt.iter());
        // These two need no row.
        if excerpt.clone().any(|it| !known.covers_all(&it.base)) {
            return Err(Fault::Behind);
        } else if known.covers_all(&incoming.context) {
            return Ok(());
        }
        self.apply_excerpt(incoming)
    }

    fn apply_excerpt(&mut self, incoming: &State) -> Result<(), Fault> {
        let excerpt = incoming.entries.excerpt.iter();
        if let Some(own) = self.excerpt(excerpt.flat_map(|it| it.names.iter()))? {
            self.replace(&own, &merge(&own, incoming).ok_or(Fault::Behind)?);
        } else {
            let merged = merge(self.record.head(), incoming).ok_or(Fault::Behind)?;
            self.record.set_state(merged, self.record.own_writer);
        }
        Ok(())
    }

    /// Stores the whole state that a decision has produced. If that state was assembled from rows and the change is
    /// small, the changed names are remembered, so that the change can be sent as an excerpt.
    pub fn set_decided(&mut self, state: State, own_writer: Option<WriterId>) {
        let before = self.record.head();
        let is_joined = self.record.has_rows() && self.record.split().is_none();
        let writer = own_writer.filter(|_| is_joined);
        if let Some(names) = writer.and_then(|it| decided_names(before, &state, it)) {
            let contexts = (&before.context, &state.context);
            self.cache.changes().note(self.key, contexts, &names);
        }
        self.record.set_state(state, own_writer);
    }

    /// Makes a split record whole, for an operation that may touch any entry.
    pub fn join(&mut self) -> Result<(), Fault> {
        if let Some(whole) = self.joined()? {
            self.record.make_whole(whole);
        }
        Ok(())
    }

    /// See [`State::removal_of_expired`].
    pub fn removal_of_expired(
        &mut self,
        now: u64,
        id: u128,
    ) -> Result<Option<DecideRequest>, Fault> {
        if let Some(split) = self
            .record
            .split()
            .filter(|it| it.totals.is_uniform(&it.head))
        {
            return Ok(split.excerpt(Vec::new()).removal_of_expired(now, id));
        }
        self.join()?;
        Ok(self.record.head().removal_of_expired(now, id))
    }

    /// Gives a changed record the form and the number of rows that its size calls for. A key that other sites share is not
    /// paged.
    pub fn lay_out(&mut self, is_shared: impl Fn() -> bool) -> Result<(), Fault> {
        self.record.split_if_large();
        let Some(split) = self.record.split() else {
            return self.record.check_undamaged();
        };
        let sizes = self.cache.sizes;
        let needs_pages = split.is_huge() || split.is_due_for_pages(sizes) && !is_shared();
        if split.has_shrunk() || split.is_paged() != needs_pages {
            // If a row turns out to be damaged, the record is stored as it is.
            self.update_index()?;
            self.join()?;
            if needs_pages {
                self.record.make_paged(sizes);
            }
            self.record.split_if_large();
        }
        self.update_index()?;
        self.read_rows(SplitState::rows_for_growth)?;
        self.read_rows(SplitState::rows_for_shrinking)?;
        self.record.check_undamaged()?;
        if let Some(split) = self.record.split_mut() {
            split.grow();
            split.shrink();
        }
        Ok(())
    }

    /// Makes a paged record whole, before a write or a merge of a key that is not strong any more.
    pub(super) fn leave_pages(&mut self) -> Result<(), Fault> {
        if self.record.is_paged()
            && let Some(whole) = self.joined_at_any_size()?
        {
            self.record.make_whole(whole);
        }
        Ok(())
    }

    /// Brings the index of a paged record up to date with its entries.
    pub(super) fn update_index(&mut self) -> Result<(), Fault> {
        let paged = self.record.split_mut().filter(|it| it.is_paged());
        let updated = paged.map_or(Ok(()), |it| it.update_index(self.rows));
        self.noting_damage(updated)
    }

    /// Replaces some entries of a split record by what `change` makes of their excerpt, which may be a whole state.
    pub fn rewrite<'n>(
        &mut self,
        names: impl IntoIterator<Item = &'n Bytes>,
        change: impl FnOnce(State) -> State,
    ) -> Result<(), Fault> {
        let before = self.excerpt(names)?.ok_or(Fault::Broken)?;
        let mut after = change(before.clone());
        if self
            .record
            .split()
            .is_some_and(|it| it.complete_if_emptied(&mut after))
        {
            self.record.set_state(after, None);
        } else {
            self.replace(&before, &after);
        }
        Ok(())
    }

    /// The excerpt for a write or a merge of these names, if the record is large.
    pub(super) fn excerpt<'n>(
        &mut self,
        names: impl IntoIterator<Item = &'n Bytes>,
    ) -> Result<Option<State>, Fault> {
        // Hints are stored whole.
        if !self.record.has_rows() {
            return Ok(None);
        }
        self.record.split_if_large();
        let names = self.record.head().names_to_write(names);
        self.read_rows(|split| split.rows_for(&names))?;
        Ok(self.record.split().map(|split| split.excerpt(names)))
    }

    /// Stores what has become of such an excerpt.
    pub(super) fn replace(&mut self, before: &State, after: &State) {
        let (Some(split), Some(excerpt), true) = (
            self.record.split_mut(),
            &before.entries.excerpt,
            before != after,
        ) else {
            return;
        };
        split.replace(before, after);
        self.record.changed = true;
        let contexts = (&before.context, &after.context);
        (self.cache.changes()).note(self.key, contexts, &excerpt.names);
    }

    /// Sorts a split sorted set, unless its order can follow it.
    pub(super) fn keep_order(&mut self, slot: &OrderSlot) -> Result<(), Fault> {
        let (now, order) = (&self.record.head().context, slot.lock());
        let is_kept = order
            .iter()
            .any(|it| it.lacks(self.key, now, self.cache).is_some());
        drop(order);
        if !is_kept && let Some(whole) = self.joined()? {
            self.cache.sort(slot, &whole);
        }
        Ok(())
    }

    pub(super) fn read_rows(
        &mut self,
        choose: impl FnOnce(&SplitState) -> Vec<u64>,
    ) -> Result<(), Fault> {
        let Some(split) = self.record.split_mut() else {
            return Ok(());
        };
        let loaded = split.load(&choose(split), self.rows);
        self.noting_damage(loaded)
    }

    fn noting_damage<T>(&mut self, outcome: Result<T, Fault>) -> Result<T, Fault> {
        self.record.damaged |= matches!(outcome, Err(Fault::Damaged));
        outcome
    }

    /// The whole state, if the record is split. It fails for a huge one.
    pub(super) fn joined(&mut self) -> Result<Option<State>, Fault> {
        match self.record.split().filter(|it| it.is_huge()) {
            Some(split) => Err(split.too_much()),
            None => self.joined_at_any_size(),
        }
    }

    fn joined_at_any_size(&mut self) -> Result<Option<State>, Fault> {
        self.read_rows(SplitState::rows_for_whole)?;
        let whole = self.record.split().map(SplitState::whole).transpose();
        whole.map_err(|why| self.damaged(why))
    }

    fn damaged(&mut self, why: RowError) -> Fault {
        self.rows.note_damage(why);
        self.record.damaged = true;
        Fault::Damaged
    }
}

/// Why commands run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RunPurpose {
    Decision,
    /// Only to read their rows. It must not hold an order while it waits for the disk.
    Rehearsal,
}

/// The rows and the order of a split record, while commands run on it.
pub(super) struct CommandRows<'e, 'a> {
    editor: &'e mut RecordEditor<'a>,
    slot: Option<&'e OrderSlot>,
    purpose: RunPurpose,
    /// Locked from the first query on, since the order then shows changes that are not committed.
    order: Option<MutexGuard<'e, Option<KeptOrder>>>,
}

impl<'e, 'a> CommandRows<'e, 'a> {
    pub(super) fn new(
        editor: &'e mut RecordEditor<'a>,
        slot: Option<&'e OrderSlot>,
        purpose: RunPurpose,
    ) -> Self {
        let order = None;
        Self {
            editor,
            slot,
            purpose,
            order,
        }
    }
}

/// It drops faults, since the run on the whole record meets them again.
impl RecordRows for CommandRows<'_, '_> {
    fn copy_rows(&mut self, numbers: &[u64], to: &mut SplitState) -> Option<()> {
        self.order
            .take_if(|_| self.purpose == RunPurpose::Rehearsal);
        let unread = |split: &SplitState| split.unread(numbers.iter().copied());
        self.editor.read_rows(unread).ok()?;
        to.copy_rows(self.editor.record.split()?, numbers)
    }

    fn ask_index(&mut self, copy: &mut SplitState, query: &RankQuery) -> Option<Ranked> {
        let ranked = copy.rank(query, self.editor.rows);
        self.editor.noting_damage(ranked).ok()
    }

    fn ranking(&mut self, moved: &[Bytes]) -> Option<&mut Ranking> {
        if self.order.is_none() {
            let (editor, mut guard) = (&mut *self.editor, self.slot?.lock());
            let order = guard.as_mut()?;
            let lacking = order.lacks(editor.key, &editor.record.head().context, editor.cache)?;
            order.follow(&editor.excerpt(&lacking).ok()??);
            self.order = Some(guard);
        }
        let order = self.order.as_mut()?.as_mut()?;
        (order.doubtful).extend(moved.iter().map(|name| Bytes::copy_from_slice(name)));
        Some(&mut order.ranking)
    }
}
