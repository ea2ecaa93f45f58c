//! Tells listening nodes which keys have changed. The leader derives a notice from each effect on a key.
//!
//! A listener asks with a request, so its answer leaves like any reply: when all that it names is committed. Its cursor
//! is a count of writes, which means the same under every leader.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quorate_commands::grants::prefix_of;
use quorate_core::dynamo::watch::Interest;
use serde::{Deserialize, Serialize};

use crate::effect::{ShardEffect, ShardKeyName};

/// The limit of the log, and the memory of a notice without its name. A listener that is further behind has a gap.
const LOG_BYTES: usize = if cfg!(test) { 1 << 10 } else { 8 << 20 };
const NOTICE_BYTES: usize = 80;

/// A page examines about so many notices, since all clients wait meanwhile.
const PAGE_NOTICES: usize = if cfg!(test) { 4 } else { 1 << 14 };

/// A key has changed, or a database was flushed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardNotice {
    /// The count of writes after the change.
    pub moment: u64,
    /// The key's record, or the prefix of the flushed records.
    pub name: Bytes,
    pub is_flush: bool,
    /// The [author](crate::ShardBatch::author) whose command has changed the key. An expiry has none.
    pub author: Option<u64>,
}

/// Its reply is a [`NoticePage`] as MessagePack.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NoticeQuery {
    /// The end of the previous page.
    pub after: Option<u64>,
    pub interest: Interest,
    /// Whether it waits for a notice, if it is a batch of its own.
    pub waits: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NoticePage {
    /// The wanted notices in their order. `None` if some may be missing.
    pub notices: Option<Vec<ShardNotice>>,
    /// The count of writes up to which the page reaches.
    pub end: u64,
    /// Whether that includes every write before the query.
    pub is_last: bool,
}

/// The latest notices of one run of a leader, committed or not.
pub(crate) struct NoticeLog {
    notices: VecDeque<ShardNotice>,
    bytes: usize,
    /// It has all notices after this count of writes.
    since: u64,
    pub(crate) last_query: Duration,
    /// The author of the next notices.
    pub(crate) author: Option<u64>,
}

impl ShardNotice {
    fn bytes(&self) -> usize {
        NOTICE_BYTES + self.name.len()
    }

    fn is_wanted(&self, interest: &Interest) -> bool {
        let is_flushed = |prefix: &Bytes| self.is_flush && prefix.starts_with(&self.name);
        interest.covers(&self.name) || interest.prefixes().iter().any(is_flushed)
    }
}

impl NoticeLog {
    /// An empty log that begins after this count of writes.
    pub(crate) fn after(writes: u64) -> Self {
        Self {
            notices: VecDeque::new(),
            bytes: 0,
            since: writes,
            last_query: Duration::ZERO,
            author: None,
        }
    }

    /// Notes the effect that makes this count of writes. Its request began at the count `kept`.
    pub(crate) fn note(&mut self, effect: &ShardEffect, moment: u64, kept: u64) {
        let author = self.author;
        let changed = |key: &ShardKeyName| ShardNotice {
            moment,
            name: key.record(),
            is_flush: false,
            author,
        };
        match effect {
            ShardEffect::OnKey(key, _) => self.push(changed(key), kept),
            ShardEffect::Rename(from, to) => {
                self.push(changed(from), kept);
                self.push(changed(&from.renamed(to)), kept);
            }
            ShardEffect::Flush(database) => {
                let flush = ShardNotice {
                    moment,
                    name: prefix_of(*database),
                    is_flush: true,
                    author: None,
                };
                self.push(flush, kept);
            }
            ShardEffect::OpenCaller
            | ShardEffect::OpenGuest
            | ShardEffect::Sharing(_)
            | ShardEffect::EndCaller(_)
            | ShardEffect::Answered(..)
            | ShardEffect::Hold(..)
            | ShardEffect::Release(..)
            | ShardEffect::Cache(_)
            | ShardEffect::Generation(_)
            | ShardEffect::KeyTable(_)
            | ShardEffect::Keyed(_) => {}
        }
    }

    /// A request that changes one key again and again leaves one notice.
    fn push(&mut self, notice: ShardNotice, kept: u64) {
        let is_repeated = |last: &mut ShardNotice| {
            last.moment > kept
                && (&last.name, last.is_flush, last.author)
                    == (&notice.name, notice.is_flush, notice.author)
        };
        if self.notices.pop_back_if(is_repeated).is_none() {
            self.bytes += notice.bytes();
        }
        self.notices.push_back(notice);
        while let Some(oldest) = self.notices.pop_front_if(|_| self.bytes > LOG_BYTES) {
            self.bytes -= oldest.bytes();
            self.since = oldest.moment;
        }
    }

    /// Drops the notices of a request that has no effect.
    pub(crate) fn take_back(&mut self, kept: u64) {
        while let Some(undone) = self.notices.pop_back_if(|it| it.moment > kept) {
            self.bytes -= undone.bytes();
        }
        self.since = self.since.min(kept);
    }

    pub(crate) fn page(&self, query: &NoticeQuery, writes: u64) -> NoticePage {
        let Some(after) = query.after.filter(|it| (self.since..=writes).contains(it)) else {
            return NoticePage {
                notices: None,
                end: writes,
                is_last: true,
            };
        };
        let place_after = |moment| self.notices.partition_point(|it| it.moment <= moment);
        let first = place_after(after);
        let last = self.notices.get(first + PAGE_NOTICES - 1);
        let end = last.map_or(writes, |it| it.moment);
        let examined = self.notices.range(first..place_after(end));
        let wanted = examined.filter(|it| it.is_wanted(&query.interest));
        NoticePage {
            notices: Some(wanted.cloned().collect()),
            end,
            is_last: end == writes,
        }
    }
}
