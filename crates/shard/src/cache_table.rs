//! The ring's cache rules as a shard applies them. The leader puts this table into the log, so all replicas count each
//! key for the same cache, whichever ring they know.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_commands::grants::prefix_of;
use quorate_core::dynamo::ring::{CacheRule, Ring};
use quorate_core::dynamo::shard_scope::{OTHER_KEYS, split_record};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CacheTable {
    /// The era of its ring. A leader with an older ring leaves the table alone.
    era: u64,
    /// The latest id of a span, in this table or an earlier one.
    last_id: u64,
    /// The rules that cover keys of the shard. The place of a rule names its cache.
    pub(crate) rules: Vec<CacheRule>,
    /// Sorted, so that a longer prefix comes later.
    spans: Vec<CacheSpan>,
}

/// The keys of a database that have this prefix, and not that of a longer span.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CacheSpan {
    database: u8,
    prefix: Bytes,
    /// `None` for keys that an exception or a strong rule takes out of a cache.
    cache: Option<usize>,
    id: u64,
}

/// The keys of a span that is under a rule. They are counted together, and a flush empties the part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CachePart {
    pub(crate) database: u8,
    /// No other part ever has it.
    pub(crate) id: u64,
    /// The place of its rule in the table.
    pub(crate) cache: usize,
}

/// What a cache holds on the shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardCache {
    pub prefix: String,
    pub keys: u64,
    pub bytes: u64,
    /// Until then the figures are too low, and nothing is evicted.
    pub is_counted: bool,
    pub refuses_writes: bool,
}

impl CacheSpan {
    fn covers(&self, database: u8, key: &[u8]) -> bool {
        self.database == database && key.starts_with(&self.prefix)
    }

    fn part(&self) -> Option<CachePart> {
        Some(CachePart {
            database: self.database,
            id: self.id,
            cache: self.cache?,
        })
    }
}

impl CacheTable {
    fn of(ring: &Ring) -> Self {
        let mut table = Self {
            era: ring.era(),
            ..Self::default()
        };
        // No cache has keys that sites share.
        let shared = ring
            .membership
            .linking
            .iter()
            .flat_map(|it| it.list.shared.all());
        let mut borders = BTreeSet::from_iter(shared.map(String::as_str));
        borders.extend(ring.strengths().into_iter().map(|it| it.0));
        let keys = ring.key_table();
        borders.extend(
            keys.wanted
                .all()
                .iter()
                .chain(keys.in_force.all())
                .map(|it| it.0.as_str()),
        );
        for database in 0..=OTHER_KEYS {
            let start = prefix_of(database);
            let inner = (borders.iter()).filter_map(|it| it.as_bytes().strip_prefix(&start[..]));
            for prefix in [&[][..]].into_iter().chain(inner) {
                let border = [&start[..], prefix].concat();
                let is_here = keys.in_force.covers(&border)
                    && split_record(&border.clone().into()).0 == database;
                let rule = ring.cache_rule_of(&border).filter(|_| is_here);
                let cache = rule.map(|rule| table.place_of(rule));
                if cache != table.part_of(database, prefix).map(|it| it.cache) {
                    table.spans.push(CacheSpan {
                        database,
                        prefix: Bytes::copy_from_slice(prefix),
                        cache,
                        id: 0,
                    });
                }
            }
        }
        table
    }

    fn place_of(&mut self, rule: &CacheRule) -> usize {
        let place = self.rules.iter().position(|it| it == rule);
        place.unwrap_or_else(|| {
            self.rules.push(rule.clone());
            self.rules.len() - 1
        })
    }

    /// The table that must replace this one under a ring, if any. A part keeps its id, and so its counts, unless its
    /// rule or its keys change.
    pub(crate) fn successor(&self, ring: &Ring) -> Option<Self> {
        let mut next = Self::of(ring);
        next.last_id = self.last_id + next.spans.len() as u64;
        let fresh_ids = self.last_id + 1..;
        let ids = next.spans.iter().zip(fresh_ids).map(|(span, fresh)| {
            let same = (self.spans.iter()).find(|old| self.scope_of(old) == next.scope_of(span));
            same.map_or(fresh, |old| old.id)
        });
        let ids = Vec::from_iter(ids);
        (next.spans.iter_mut().zip(ids)).for_each(|(span, id)| span.id = id);
        (next.era > self.era && next.spans != self.spans).then_some(next)
    }

    /// The rule of a span, its database, and its prefix with those within it.
    fn scope_of(&self, span: &CacheSpan) -> (Option<&CacheRule>, u8, Vec<&Bytes>) {
        let within = (self.spans.iter()).filter(|it| span.covers(it.database, &it.prefix));
        (
            span.cache.and_then(|it| self.rules.get(it)),
            span.database,
            within.map(|it| &it.prefix).collect(),
        )
    }

    pub(crate) fn part_of(&self, database: u8, key: &[u8]) -> Option<CachePart> {
        let span = self.spans.iter().rfind(|it| it.covers(database, key));
        span?.part()
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = CachePart> {
        self.spans.iter().filter_map(CacheSpan::part)
    }
}
