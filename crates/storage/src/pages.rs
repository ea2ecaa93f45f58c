//! Pages of records and hints that are limited in bytes too, for work in the background.

use bytes::Bytes;
use quorate_core::dynamo::key::{Key, Partition};
use quorate_core::dynamo::node_id::NodeId;

use super::engine::not_a_key;
use super::{Engine, EngineError, Entry, KeySource, Visitor};

/// A page ends once its records have this size.
const PAGE_BYTES: usize = 2 * 1024 * 1024;

/// The hints that are read at once, before their size is known.
const HINTS_AT_ONCE: usize = 8;

/// Entries in key order.
#[derive(Debug, Default)]
pub struct BoundedPage {
    /// The keys and their records.
    pub entries: Vec<Entry>,
    /// Whether it has reached a limit, so that more entries may follow.
    pub is_full: bool,
    bytes: usize,
}

impl BoundedPage {
    fn of(
        limit: usize,
        scan: impl FnOnce(Visitor<'_>) -> Result<(), EngineError>,
    ) -> Result<Self, EngineError> {
        let (mut page, mut is_valid) = (Self::default(), true);
        if limit == 0 {
            return Ok(page);
        }
        scan(&mut |key, record| {
            match Key::new(Bytes::copy_from_slice(key)) {
                Ok(key) => page.push((key, Bytes::copy_from_slice(record)), limit),
                Err(_) => is_valid = false,
            }
            is_valid && !page.is_full
        })?;
        is_valid.then_some(page).ok_or_else(not_a_key)
    }

    fn push(&mut self, entry: Entry, limit: usize) {
        self.bytes += entry.1.len();
        self.entries.push(entry);
        self.is_full = self.entries.len() >= limit || self.bytes >= PAGE_BYTES;
    }

    /// The key after which the next page begins, if there may be one.
    pub fn next_after(&self) -> Option<Key> {
        let last = self.entries.last().filter(|_| self.is_full);
        last.map(|(key, _)| key.clone())
    }
}

impl dyn Engine + '_ {
    /// Up to `limit` records of a partition in key order, after the given key. A page of large
    /// records ends early, but is not empty while records are left.
    pub fn page(
        &self,
        partition: Partition,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<BoundedPage, EngineError> {
        let source = KeySource::Records(partition);
        BoundedPage::of(limit, |visit| self.scan_whole(&source, (&[], after), visit))
    }

    /// The same with only the heads of large records.
    pub fn page_of_heads(
        &self,
        partition: Partition,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<BoundedPage, EngineError> {
        let source = KeySource::Records(partition);
        BoundedPage::of(limit, |visit| self.scan(&source, &[], after, visit))
    }

    /// Like [`Engine::hints`], but a page of large hints ends early.
    pub fn bounded_hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<BoundedPage, EngineError> {
        let mut page = BoundedPage::default();
        loop {
            let wanted = HINTS_AT_ONCE.min(limit - page.entries.len());
            let after = page.entries.last().map(|(key, _)| key).or(after);
            let found = self.hints(target, after, wanted)?;
            let is_last = found.len() < HINTS_AT_ONCE;
            for hint in found {
                page.push(hint, limit);
            }
            if is_last || page.is_full {
                return Ok(page);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryEngine, Mutation, Sync};

    /// The lengths of all pages.
    fn lengths(read: impl Fn(Option<&Key>) -> Result<BoundedPage, EngineError>) -> Vec<usize> {
        let next = |page: &BoundedPage| Some(read(Some(&page.next_after()?)).unwrap());
        let pages = std::iter::successors(Some(read(None).unwrap()), next);
        pages.map(|page| page.entries.len()).collect()
    }

    #[test]
    fn pages_end_at_their_count_or_their_size_and_miss_nothing() {
        let (partition, target) = (Partition::new(0).unwrap(), NodeId::new("b").unwrap());
        let rows: [(_, &[_]); 2] = [(9, &[20, 15]), (PAGE_BYTES / 16, &[16, 16, 3])];
        for (size, expected) in rows {
            let engine: &dyn Engine = &MemoryEngine::default();
            let record = Bytes::from(vec![0; size]);
            for key in (0..35).map(|n: u8| Key::new(n.to_string().into()).unwrap()) {
                let put = Mutation::Put(partition, key.clone(), record.clone());
                let hint = Mutation::PutHint(target.clone(), key, record.clone());
                engine.commit(vec![put, hint], Sync::Os).unwrap();
            }
            let records = lengths(|after| engine.page(partition, after, 20));
            assert_eq!(records, expected);
            let hints = lengths(|after| engine.bounded_hints(&target, after, 20));
            assert_eq!(hints, expected);
        }
    }
}
