//! Lists this node's keys, on a thread of its own: a page may take longer than other requests can
//! wait for a worker.

mod sweep;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::collections::vec_deque::VecDeque;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use bytes::Bytes;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::cluster_time::ClusterTime;
use crate::actors::view::replica::ReplicaKeys;
use crate::actors::view::ring_view::RingView;
use crate::dynamo::key::{Key, PARTITIONS, Partition};
use crate::dynamo::listing::{KeyFound, KeyRange, KeyReply, last_of};
use crate::dynamo::quorum::{Fault, SERVES, SERVES_NEXT};
use crate::dynamo::record::{State, ValueType};
use crate::storage::KeySource;
use crate::wire::split::{SplitState, is_head};
use crate::wire::state::{decode_state, is_deleted};
use crate::wire::value::length;

/// A scan stops after this fraction of its time. The rest is for the reply and the coordinator's
/// reads.
const TIME_SHARE: u32 = 4;

/// Limits of the read-ahead in one partition, in records and bytes. It may be wasted.
const READ_AHEAD: usize = 512;
const READ_AHEAD_BYTES: usize = 256 * 1024;

/// The sample size of an estimate. The error is usually below 5 %.
const SAMPLE: u64 = 2000;

/// One for each node.
#[derive(Debug)]
pub struct KeyScanner {
    records: LocalRecords,
    view: RingView,
    time: ClusterTime,
}

/// The scan for one page: a merge of all partitions.
struct Scan<'a> {
    records: &'a LocalRecords,
    range: KeyRange,
    /// The cluster's time. If it is unknown, this is 0, and the coordinator hides what has expired.
    now: u64,
    /// The number of live keys in the first read of each source.
    share: usize,
}

/// One partition, or the hints for one node in it. Its next key decides its place in the heap.
struct KeyCursor {
    source: KeySource,
    /// Keys that are read but not merged yet, including some without a value.
    ahead: VecDeque<KeyFound>,
    /// The key after which the next read starts.
    after: Option<Key>,
    /// Whether there is no more to read.
    is_read: bool,
    reads: u32,
}

impl KeyScanner {
    /// Lists these records, under the ring in force.
    pub fn new(records: LocalRecords, view: RingView, time: ClusterTime) -> Self {
        Self {
            records,
            view,
            time,
        }
    }
}

impl Actor for KeyScanner {
    type Context = Context<Self>;
}

impl Handler<ReplicaKeys> for KeyScanner {
    type Result = Result<KeyReply, Fault>;

    fn handle(&mut self, asked: ReplicaKeys, _: &mut Self::Context) -> Self::Result {
        let (view, call) = (self.view.load(), asked.call);
        let left = asked.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(Fault::Overloaded);
        }
        view.check_epoch(call.epoch)?;
        let roles: Vec<u8> = Partition::all().map(|p| view.roles(p)).collect();
        let served =
            (Partition::all().zip(&roles)).filter(|(_, r)| **r & (SERVES | SERVES_NEXT) != 0);
        let mut sources: Vec<KeySource> = served.map(|(p, _)| KeySource::Records(p)).collect();
        let with_hints = call.with_hints && view.trusts_its_hints();
        for target in self.records.hint_targets().iter().filter(|_| with_hints) {
            sources.extend(Partition::all().map(|p| KeySource::Hints(target.clone(), p)));
        }
        // A second read of a source costs as much as a dozen records, so few sources should need
        // one.
        let mean = call.limit.div_ceil(sources.len().max(1));
        let scan = Scan {
            records: &self.records,
            range: call.range.clone(),
            now: self.time.now().unwrap_or(0),
            share: mean + mean.isqrt() + 2,
        };
        if call.estimate {
            let estimate = scan.estimate(&sources, left / TIME_SHARE)?;
            return Ok(KeyReply {
                estimate,
                ..KeyReply::default()
            });
        }
        let page = match scan.range.sweep {
            None => scan.page(sources, call.limit, left / TIME_SHARE)?,
            Some(sweep) => scan.sweep(&sources, sweep, &call, asked.deadline)?,
        };
        Ok(KeyReply {
            roles: roles.into(),
            with_hints,
            ..page
        })
    }
}

impl Scan<'_> {
    fn page(
        &self,
        sources: Vec<KeySource>,
        limit: usize,
        time: Duration,
    ) -> Result<KeyReply, Fault> {
        let (start, mut page) = (self.range.start(), KeyReply::default());
        let mut cursors = BinaryHeap::with_capacity(sources.len());
        for source in sources {
            let mut cursor = KeyCursor {
                source,
                ahead: VecDeque::new(),
                after: start.clone(),
                is_read: false,
                reads: 0,
            };
            self.fill(&mut cursor)?;
            cursors.push(cursor);
        }
        // The time starts after the first reads. Otherwise a page of large records would be empty.
        let end = Instant::now() + time;
        let mut folded: Option<Key> = None;
        loop {
            let left = cursors.len();
            let Some(mut first) = cursors.peek_mut() else {
                return Ok(page);
            };
            let Some(found) = first.ahead.pop_front() else {
                PeekMut::pop(first);
                continue;
            };
            let key = found.key.clone();
            if folded.as_ref().is_some_and(|last| key <= last.as_bytes()) {
                first.pass(folded.as_ref());
            } else if found.siblings > 0 {
                folded = self.range.folded(&key).and_then(last_of);
                page.keys.push(found);
            }
            self.fill(&mut first)?;
            let is_last = left == 1 && first.ahead.is_empty();
            if !is_last && (page.keys.len() >= limit || Instant::now() >= end) {
                page.until = Some(key);
                return Ok(page);
            }
        }
    }

    /// Refills an empty cursor, with more records each time.
    fn fill(&self, cursor: &mut KeyCursor) -> Result<(), Fault> {
        if !cursor.ahead.is_empty() || cursor.is_read {
            return Ok(());
        }
        let wanted = match cursor.reads {
            0 => self.share,
            reads => self.share.isqrt() << reads.min(8),
        };
        cursor.reads += 1;
        let (after, mut records, mut bytes) = (cursor.after.take(), 0, 0);
        let range = (&self.range.prefix[..], after.as_ref());
        self.records
            .visit_heads(&cursor.source, range, |key, state| {
                let found = summary(state, self.now);
                (records, bytes) = (records + 1, bytes + state.map_or(0, <[u8]>::len));
                let live = cursor.ahead.len() + usize::from(found.siblings > 0);
                let is_last = live >= wanted || records >= READ_AHEAD || bytes >= READ_AHEAD_BYTES;
                // Of the keys without a value only the last is kept, to show how far the scan has come.
                if found.siblings > 0 || is_last {
                    let key = Bytes::copy_from_slice(key);
                    if is_last {
                        cursor.after = Key::new(key.clone()).ok();
                    }
                    cursor.ahead.push_back(KeyFound { key, ..found });
                }
                !is_last
            })?;
        cursor.is_read = cursor.after.is_none();
        Ok(())
    }

    /// About how many keys the whole cluster has in the range. Each partition is a random sample of them.
    /// `None` if not even one could be counted in the time.
    fn estimate(&self, sources: &[KeySource], time: Duration) -> Result<Option<u64>, Fault> {
        let (start, end) = (self.range.start(), Instant::now() + time);
        let (mut keys, mut partitions) = (0, 0);
        for source in sources
            .iter()
            .filter(|source| matches!(source, KeySource::Records(_)))
        {
            let mut found = 0;
            self.records.visit_heads(
                source,
                (&self.range.prefix, start.as_ref()),
                |_, state| {
                    found += u64::from(summary(state, self.now).siblings > 0);
                    Instant::now() < end
                },
            )?;
            if Instant::now() >= end {
                break;
            }
            (keys, partitions) = (keys + found, partitions + 1);
            if keys >= SAMPLE {
                break;
            }
        }
        Ok((keys * u64::from(PARTITIONS)).checked_div(partitions))
    }
}

/// The summary of a record, or of the head of a large one. The key is read if it is damaged, has an intent or only taken
/// elements, or if its entries differ in type or expiry.
fn summary(encoded: Option<&[u8]>, now: u64) -> KeyFound {
    let none = KeyFound::default();
    if encoded.is_some_and(|it| !is_head(it) && is_deleted(it)) {
        return none;
    }
    let encoded = Bytes::copy_from_slice(encoded.unwrap_or_default());
    // Nodes need not agree on the digest's function: a key whose digests differ is read.
    let found = if is_head(&encoded) {
        let split = SplitState::decode(&encoded).ok();
        let split = split.filter(|it| it.totals.is_uniform(&it.head));
        split.map(|it| {
            (
                it.excerpt(Vec::new()),
                it.digest(&[]),
                Some(it.totals.json_bytes()),
            )
        })
    } else {
        (decode_state(&encoded).ok()).map(|state| (state, xxh3_64(&encoded), None))
    };
    let is_plain = |it: &State| {
        it.intent().is_none() && (it.entries.of(ValueType::List).is_empty() || it.shows_value())
    };
    let Some((state, digest, bytes)) = found.filter(|it| is_plain(&it.0)) else {
        return KeyFound {
            siblings: 1,
            ..none
        };
    };
    let state = state.at(now);
    let values = state.values();
    KeyFound {
        digest,
        expiries: state.expiries(),
        siblings: values.len(),
        types: state.types(),
        bytes: match bytes {
            Some(bytes) => bytes as u64,
            None => values.iter().map(|one| length(one.shape)).sum(),
        },
        ..none
    }
}

impl KeyCursor {
    /// Skips the rest of a folded prefix.
    fn pass(&mut self, last: Option<&Key>) {
        let is_passed = |found: &KeyFound| last.is_some_and(|last| found.key <= last.as_bytes());
        while self.ahead.pop_front_if(|found| is_passed(found)).is_some() {}
        if self.ahead.is_empty() {
            self.after = last.cloned().max(self.after.take());
        }
    }

    fn next(&self) -> Option<&[u8]> {
        self.ahead.front().map(|found| &found.key[..])
    }
}

/// The heap yields its greatest element, so the order is reversed. An empty cursor comes first.
impl Ord for KeyCursor {
    fn cmp(&self, other: &Self) -> Ordering {
        other.next().cmp(&self.next())
    }
}

impl PartialOrd for KeyCursor {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for KeyCursor {
    fn eq(&self, other: &Self) -> bool {
        self.next() == other.next()
    }
}

impl Eq for KeyCursor {}
