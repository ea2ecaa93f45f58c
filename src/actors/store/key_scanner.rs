//! Lists this node's keys, on a thread of its own: a page may take longer than other requests can
//! wait for a worker.

#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::collections::vec_deque::VecDeque;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::actors::store::local_reader::{KeySource, LocalRecords, Stored};
use crate::actors::view::replica::ReplicaKeys;
use crate::actors::view::ring_view::RingView;
use crate::clock::stamp;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::listing::{KeyFound, KeyRange, KeyReply, SERVES, SERVES_NEXT, last_of};
use crate::dynamo::quorum::Fault;
use crate::wire::state::{decode_state, is_deleted};

/// Part of its time after which a page ends where it is. The rest is for the answer, and for what the
/// coordinator has to read.
const TIME_SHARE: u32 = 4;

/// Records read from one partition at once, at most and in bytes: what is read ahead may be in vain.
const READ_AHEAD: usize = 256;
const READ_AHEAD_BYTES: usize = 256 * 1024;

/// One for each node.
#[derive(Debug)]
pub struct KeyScanner {
    records: LocalRecords,
    view: RingView,
}

/// A page while it is made: a merge of all partitions.
struct Scan<'a> {
    records: &'a LocalRecords,
    range: KeyRange,
    /// The present, in milliseconds since 1970.
    now: u64,
    /// How many records a shelf is read for at first.
    share: usize,
    /// The records read so far, and their bytes.
    read: (usize, usize),
}

/// One partition, or the hints for one node in it. Its next key decides its place in the heap.
struct Source {
    shelf: KeySource,
    /// Read and not looked at yet; keys without a value among them.
    ahead: VecDeque<KeyFound>,
    /// Where to read on.
    after: Option<Key>,
    /// Whether there is no more to read.
    is_read: bool,
    reads: u32,
}

impl KeyScanner {
    /// Lists these records, under the ring in force.
    #[must_use]
    pub fn new(records: LocalRecords, view: RingView) -> Self {
        Self { records, view }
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
        let mut shelves: Vec<KeySource> = served.map(|(p, _)| KeySource::Records(p)).collect();
        let with_hints = call.with_hints && view.trusts_its_hints();
        for target in self.records.hint_targets().iter().filter(|_| with_hints) {
            shelves.extend(Partition::all().map(|p| KeySource::Hints(target.clone(), p)));
        }
        // A second read of a shelf costs as much as a dozen records, so few are to need one.
        let mean = call.limit.div_ceil(shelves.len().max(1));
        let mut scan = Scan {
            records: &self.records,
            range: call.range,
            now: stamp().0,
            share: mean + mean.isqrt() + 2,
            read: (0, 0),
        };
        let page = scan.page(shelves, call.limit, left / TIME_SHARE)?;
        Ok(KeyReply {
            roles: roles.into(),
            with_hints,
            ..page
        })
    }
}

impl Scan<'_> {
    fn page(
        &mut self,
        shelves: Vec<KeySource>,
        limit: usize,
        time: Duration,
    ) -> Result<KeyReply, Fault> {
        let (start, mut page) = (self.range.start(), KeyReply::default());
        let mut sources = BinaryHeap::with_capacity(shelves.len());
        for shelf in shelves {
            let mut source = Source {
                shelf,
                ahead: VecDeque::new(),
                after: start.clone(),
                is_read: false,
                reads: 0,
            };
            self.fill(&mut source)?;
            sources.push(source);
        }
        // From here on, or a page of long records would have none.
        let end = Instant::now() + time;
        let mut folded: Option<Key> = None;
        loop {
            let left = sources.len();
            let Some(mut first) = sources.peek_mut() else {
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

    /// Reads on if nothing is left of what was read; more each time.
    fn fill(&mut self, source: &mut Source) -> Result<(), Fault> {
        while source.ahead.is_empty() && !source.is_read {
            let (records, bytes) = self.read;
            let usual = bytes
                .checked_div(records)
                .unwrap_or(READ_AHEAD_BYTES)
                .max(1);
            let wanted = match source.reads {
                0 => self.share,
                reads => self.share.isqrt() << reads.min(8),
            };
            let wanted = wanted.min(READ_AHEAD);
            let most = wanted.min(READ_AHEAD_BYTES / usual).max(1);
            source.reads += 1;
            let read = (self.records).entries(&source.shelf, source.after.as_ref(), most)?;
            source.is_read = read.len() < most;
            let mut read = read.into_iter().peekable();
            while let Some((key, stored)) = read.next() {
                if !key.as_bytes().starts_with(&self.range.prefix) {
                    source.is_read = true;
                    break;
                }
                let found = summary(&stored, self.now);
                // Of the keys without a value the last one is enough, to say how far this has come.
                if found.siblings > 0 || read.peek().is_none() {
                    let key = key.as_bytes().clone();
                    source.ahead.push_back(KeyFound { key, ..found });
                }
                let bytes = match stored {
                    Stored::Whole(record) => record.state.len(),
                    Stored::Absent | Stored::Damaged => 0,
                };
                self.read = (self.read.0 + 1, self.read.1 + bytes);
                source.after = Some(key);
            }
            if source.ahead.iter().all(|found| found.siblings == 0) {
                // Where there are only deleted keys, more of them are likely.
                source.reads += 6;
            }
        }
        Ok(())
    }
}

/// What is told of a record beside its key. One that cannot be read may have a value: other nodes are asked.
fn summary(stored: &Stored, now: u64) -> KeyFound {
    let none = KeyFound::default();
    let unreadable = |none| KeyFound {
        siblings: 1,
        ..none
    };
    let record = match stored {
        Stored::Absent => return none,
        Stored::Damaged => return unreadable(none),
        Stored::Whole(record) if is_deleted(&record.state) => return none,
        Stored::Whole(record) => record,
    };
    let Ok(state) = decode_state(&record.state) else {
        return unreadable(none);
    };
    let state = state.at(now);
    let live = state.live();
    KeyFound {
        // Nodes need not agree on the function: a key whose digests differ is read.
        digest: xxh3_64(&record.state),
        expiries: state.expiries(),
        siblings: live.len(),
        bytes: live.iter().map(|(_, value)| value.len() as u64).sum(),
        ..none
    }
}

impl Source {
    /// Passes over the keys up to the last one of a folded prefix.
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

/// The source with the first key is the greatest, as a heap wants it; one without any is greater yet.
impl Ord for Source {
    fn cmp(&self, other: &Self) -> Ordering {
        other.next().cmp(&self.next())
    }
}

impl PartialOrd for Source {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Source {
    fn eq(&self, other: &Self) -> bool {
        self.next() == other.next()
    }
}

impl Eq for Source {}
