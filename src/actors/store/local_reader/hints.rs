//! Reads of what this node keeps for others.

use std::sync::Arc;

use bytes::Bytes;
use slog::warn;

use super::LocalRecords;
use crate::actors::view::replica::ReadReply;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::{State, sync};
use crate::logging::shown_hash;
use crate::storage::HintTally;
use crate::wire::record::{Record, RecordError, decode_record, unchecked_state};
use crate::wire::state::{decode_state, encode_state, has_many_entries};

/// Some of the hints for a node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HintPage {
    /// Keys and encoded states, by partition and key. The state of a damaged hint is empty bytes.
    pub entries: Vec<(Key, Bytes)>,
    /// Where the next page begins: after this key. `None` when this was the last page.
    pub next_after: Option<Key>,
}

impl LocalRecords {
    /// Whether anything is kept here for another node.
    pub fn holds_hints(&self) -> bool {
        !self.hint_targets().is_empty()
    }

    /// The merged hints of a key for all target nodes, encoded.
    pub fn hinted(&self, key: &Key) -> Result<ReadReply, Fault> {
        let mut merged: Option<State> = None;
        for target in self.hint_targets().iter() {
            let hint = self.or_fault(self.engine.hint(target, key))?;
            let hint = hint.and_then(|record| self.readable_hint(key, record));
            let state = hint.and_then(|hint| decode_state(&hint.state).ok());
            merged = match (merged, state) {
                (Some(one), Some(other)) => Some(sync(&one, &other)),
                (one, other) => one.or(other),
            };
        }
        Ok(merged.as_ref().map(encode_state))
    }

    /// The encoded hint of a key for a node, if it has so many entries that decoding it takes long.
    pub(crate) fn long_hint(&self, target: &NodeId, key: &Key) -> Option<Bytes> {
        let is_held = self.hinted.load().contains(target);
        let record = is_held.then(|| self.engine.hint(target, key))?.ok()??;
        let state = record.slice_ref(unchecked_state(&record));
        has_many_entries(&state).then_some(state)
    }

    /// The nodes that this node holds hints for. The target of every acknowledged hint is included.
    pub fn hint_targets(&self) -> Arc<Vec<NodeId>> {
        self.hinted.load_full()
    }

    /// Publishes the targets of hints. Must be called before any of these hints is acknowledged.
    pub(crate) fn publish_hint_targets(&self, hints: &HintTally) {
        let targets = || hints.iter().map(|(target, _)| target);
        if !targets().eq(self.hinted.load().iter()) {
            self.hinted.store(Arc::new(targets().cloned().collect()));
        }
    }

    /// At most `limit` hints for a node, after the given key.
    pub fn hints(
        &self,
        target: &NodeId,
        after: Option<&Key>,
        limit: usize,
    ) -> Result<HintPage, Fault> {
        let found = self.or_fault(self.engine.bounded_hints(target, after, limit))?;
        let (next_after, found) = (found.next_after(), found.entries);
        let readable = found.into_iter().map(|(key, record)| {
            let record = self.readable_hint(&key, record);
            (key, record.map_or_default(|r| r.state))
        });
        Ok(HintPage {
            entries: readable.collect(),
            next_after,
        })
    }

    /// Decodes a hint. A damaged one counts as missing and is not repaired, since each owner has
    /// its own record or another hint.
    pub(crate) fn readable_hint(&self, key: &Key, record: Bytes) -> Option<Record> {
        let told = |why: &RecordError| {
            warn!(self.log, "damaged hint treated as missing";
                "quorate.partition" => key.hash().partition().number(),
                "quorate.key.hash" => shown_hash(key.hash()),
                "error.message" => why.to_string());
        };
        decode_record(record).inspect_err(told).ok()
    }
}
