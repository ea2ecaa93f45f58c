//! The list of a store's generations, and the rows of paged records in a snapshot.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::dynamo::key::Key;
use quorate_core::wire::backup::StoredItem;
use quorate_core::wire::record::{decode_record, encode_record};
use quorate_core::wire::split::{LOG_ROWS, SplitState};

use super::engine::{Engine, EngineError, Mutation, RowShelf};
use super::rows::{FoundRecord, found};

/// No record has this generation. It has a row with the number of each other one, which holds that one's key.
pub const GENERATIONS: u64 = 0;

/// The change that adds a generation to the list with its key, or removes it.
pub fn list_generation(generation: u64, key: Option<&Key>) -> Mutation {
    let row = key.map(|key| encode_record(key.as_bytes(), None));
    Mutation::Row(RowShelf::Generation(GENERATIONS), generation, row)
}

impl dyn Engine + '_ {
    /// Up to `limit` of a generation's rows from this number on, and at most about `bytes` of them.
    pub fn rows_from(
        &self,
        generation: u64,
        first: u64,
        (limit, mut bytes): (usize, usize),
    ) -> Result<Vec<(u64, Bytes)>, EngineError> {
        let mut rows = Vec::new();
        self.at_one_moment(&mut |moment| {
            let mut cursor = moment.cursor(generation, first..u64::MAX, limit)?;
            while bytes > 0
                && let Some(StoredItem::Row(_, number, row)) = cursor.next().transpose()?
            {
                bytes = bytes.saturating_sub(row.len());
                rows.push((number, row));
            }
            Ok(())
        })?;
        Ok(rows)
    }

    /// Every generation that may have rows, with its key. One whose key is unreadable is left out, and so is never removed.
    pub fn generations(&self) -> Result<Vec<(u64, Key)>, EngineError> {
        let rows = self
            .rows_from(GENERATIONS, 0, (usize::MAX, usize::MAX))?
            .into_iter();
        let with_key =
            |(generation, row)| Some((generation, Key::new(decode_record(row).ok()?.state).ok()?));
        Ok(rows.filter_map(with_key).collect())
    }

    /// The key and the head of every paged record.
    pub fn paged_heads(&self) -> Result<Vec<(Key, Box<SplitState>)>, EngineError> {
        let mut heads = Vec::new();
        for (generation, key) in self.generations()? {
            if let FoundRecord::Split(head, _) = found(self.get(key.hash().partition(), &key)?)
                && head.generation() == Some(generation)
            {
                heads.push((key, head));
            }
        }
        Ok(heads)
    }
}

/// Leaves those rows out of a snapshot that no record in it names, and all logs.
pub(super) fn without_garbage(
    items: impl Iterator<Item = Result<StoredItem, EngineError>>,
) -> impl Iterator<Item = Result<StoredItem, EngineError>> {
    let mut named = BTreeSet::new();
    items.filter(move |item| match item {
        Ok(StoredItem::Record(_, record)) => {
            if let FoundRecord::Split(head, _) = found(Some(record.clone())) {
                named.extend(head.generation());
            }
            true
        }
        Ok(StoredItem::Row(GENERATIONS, generation, _)) => named.contains(generation),
        Ok(StoredItem::Row(generation, number, _)) => {
            named.contains(generation) && *number < LOG_ROWS
        }
        Ok(StoredItem::Note(..) | StoredItem::Hint(..) | StoredItem::ShardRow(..)) | Err(_) => true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FjallEngine, MemoryEngine, Sync};

    #[test]
    fn a_cursor_shows_one_generation_as_of_its_moment_and_a_snapshot_has_none_that_no_record_names()
    {
        let dir = tempfile::tempdir().unwrap();
        let engines: [&dyn Engine; 2] = [
            &MemoryEngine::default(),
            &FjallEngine::open(dir.path()).unwrap(),
        ];
        let key = Key::new("k".into()).unwrap();
        let set = |generation, number, row: Option<&'static str>| {
            Mutation::Row(
                RowShelf::Generation(generation),
                number,
                row.map(Bytes::from),
            )
        };
        for engine in engines {
            let rows = [(4, 0), (5, 0), (5, 1 << 40), (5, LOG_ROWS), (6, 0)]
                .map(|(generation, number)| set(generation, number, Some("old")));
            engine
                .commit(
                    [&rows[..], &[list_generation(5, Some(&key))]].concat(),
                    Sync::Os,
                )
                .unwrap();
            let mut cursor = None;
            engine
                .at_one_moment(&mut |moment| {
                    moment.cursor(5, 0..LOG_ROWS, 9).map(|it| cursor = Some(it))
                })
                .unwrap();
            engine
                .commit(
                    vec![
                        set(5, 0, None),
                        set(5, 1, Some("new")),
                        set(5, 1 << 40, Some("new")),
                    ],
                    Sync::Os,
                )
                .unwrap();
            let shown: Vec<_> = cursor.unwrap().map(Result::unwrap).collect();
            assert_eq!(
                shown,
                [0, 1 << 40].map(|number| StoredItem::Row(5, number, "old".into()))
            );
            assert_eq!(
                engine.rows_from(5, 0, (2, 99)).unwrap(),
                [(1, "new".into()), (1 << 40, "new".into())]
            );
            assert_eq!(engine.generations().unwrap(), [(5, key.clone())]);
            assert_eq!(engine.snapshot().unwrap().count(), 0);
        }
    }
}
