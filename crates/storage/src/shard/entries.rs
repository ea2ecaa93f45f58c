//! The rules for the indexes of a log, which both implementations share.

use std::collections::VecDeque;
use std::ops::Range;

use super::LogChange;
use crate::EngineError;

/// One item for each entry of a log.
pub(super) struct LogEntries<T> {
    first: u64,
    items: VecDeque<T>,
}

impl<T> Default for LogEntries<T> {
    fn default() -> Self {
        Self {
            first: 0,
            items: VecDeque::new(),
        }
    }
}

impl<T> LogEntries<T> {
    pub(super) fn indexes(&self) -> Range<u64> {
        if self.items.is_empty() {
            return 0..0;
        }
        self.first..self.first + self.items.len() as u64
    }

    /// Refuses changes that would leave a gap between two entries, or repeat an index.
    pub(super) fn check(&self, changes: &[LogChange]) -> Result<(), EngineError> {
        let mut held = self.indexes();
        for change in changes {
            match *change {
                LogChange::Append(index, _) if held.is_empty() => held = index..index + 1,
                LogChange::Append(index, _) if index == held.end => held.end += 1,
                LogChange::Append(index, _) => {
                    let why = format!("entry {index} does not follow the log's entries {held:?}");
                    return Err(EngineError::Broken(why.into()));
                }
                LogChange::Truncate(index) => held.end = held.end.min(index),
                LogChange::Note(_) => {}
            }
        }
        Ok(())
    }

    pub(super) fn append(&mut self, index: u64, item: T) {
        if self.items.is_empty() {
            self.first = index;
        }
        self.items.push_back(item);
    }

    pub(super) fn truncate(&mut self, index: u64) {
        self.items.truncate(self.count_below(index));
    }

    /// Drops the first items, as long as `is_dropped` holds for their indexes and them.
    pub(super) fn drop_while(&mut self, is_dropped: impl Fn(u64, &T) -> bool) {
        while (self.items.pop_front_if(|item| is_dropped(self.first, item))).is_some() {
            self.first += 1;
        }
        self.items.shrink_to(4 * self.items.len());
    }

    /// The items from this index on.
    pub(super) fn starting_at(&self, index: u64) -> impl Iterator<Item = &T> {
        self.items.range(self.count_below(index)..)
    }

    /// The items of the entries that [`ShardLog::read`](super::ShardLog::read) returns.
    pub(super) fn to_read(
        &self,
        indexes: Range<u64>,
        bytes: usize,
        length: fn(&T) -> usize,
    ) -> Result<Vec<&T>, EngineError> {
        let held = self.indexes();
        if !indexes.is_empty() && !held.contains(&indexes.start) {
            let why = format!("entry {} is not among the log's {held:?}", indexes.start);
            return Err(EngineError::Broken(why.into()));
        }
        let mut chosen = Vec::new();
        let mut sum = 0;
        for (item, _) in self.starting_at(indexes.start).zip(indexes) {
            chosen.push(item);
            sum += length(item);
            if sum >= bytes {
                break;
            }
        }
        Ok(chosen)
    }

    fn count_below(&self, index: u64) -> usize {
        let count = usize::try_from(index.saturating_sub(self.first));
        count.unwrap_or(usize::MAX).min(self.items.len())
    }
}
