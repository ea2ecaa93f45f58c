//! Lists, counts and deletes the keys of a database that a token grants.

use std::time::Instant;

use bytes::Bytes;

use super::AtomicKeys;
use crate::arguments::{Parsed, fixed, is, plain};
use crate::clock::monotonic;
use crate::data::TOO_MANY_KEYS;
use crate::dynamo::command::KeyCommand;
use crate::dynamo::record::ValueType;
use crate::engine::ScanOptions;
use crate::executor::glob;
use crate::grants::{granted_prefixes, prefix_of};
use crate::limits::REDIS_BUFFER_BYTES;
use crate::reply::RespReply;
use crate::security::tokens::{Caller, Grant};

/// All cursors are below this.
const CURSORS: u64 = 1 << 53;
/// About how many keys `RANDOMKEY` draws from.
const DRAWN_FROM: usize = 16;
/// The keys on the longest page.
const PAGE_KEYS: usize = 5000;

const TOO_SLOW: RespReply = fixed(
    "UNSUPPORTED the command was stopped after 5 s, and nothing was applied; use SCAN to list the keys in parts",
);

/// A key, and the type of its value unless that is a string.
type TypedKey = (Bytes, Option<ValueType>);

/// The keys of one database for which a caller has a grant.
pub(super) struct GrantedKeys<'a> {
    keys: &'a dyn AtomicKeys,
    database: u8,
    /// Each of the keys begins with one of these.
    prefixes: Vec<Vec<u8>>,
    deadline: Instant,
}

impl<'a> GrantedKeys<'a> {
    pub(super) fn new(
        keys: &'a dyn AtomicKeys,
        database: u8,
        (caller, grant): (Option<&Caller>, Grant),
        deadline: Instant,
    ) -> Parsed<Self> {
        let common = prefix_of(database);
        let mut prefixes = granted_prefixes(caller, database, common.to_vec(), grant)?;
        for prefix in &mut prefixes {
            prefix.drain(..common.len());
        }
        Ok(Self {
            keys,
            database,
            prefixes,
            deadline,
        })
    }

    fn are_all(&self) -> bool {
        self.prefixes.iter().any(Vec::is_empty)
    }

    fn has(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|it| key.starts_with(it))
    }

    fn check_time(&self) -> Parsed<()> {
        (monotonic() < self.deadline).then_some(()).ok_or(TOO_SLOW)
    }

    fn page(&self, cursor: u64, count: usize) -> Parsed<(Vec<TypedKey>, u64)> {
        self.check_time()?;
        let (mut found, next) = self.keys.scan(self.database, cursor, count);
        found.retain(|(key, _)| self.has(key));
        Ok((found, next))
    }

    fn for_each(&self, mut visit: impl FnMut(Bytes) -> Parsed<()>) -> Parsed<()> {
        let mut cursor = 0;
        loop {
            self.check_time()?;
            let (found, next) = self.keys.walk(self.database, cursor, PAGE_KEYS);
            let mut granted = found.into_iter().filter(|key| self.has(key));
            granted.try_for_each(&mut visit)?;
            if next == 0 {
                return Ok(());
            }
            cursor = next;
        }
    }

    /// One match of a long pattern can take milliseconds.
    fn matches(&self, pattern: &[u8], key: &[u8]) -> Parsed<bool> {
        self.check_time().map(|()| glob::matches(pattern, key))
    }

    pub(super) fn scan(&self, cursor: u64, options: &ScanOptions<'_>) -> Parsed<(Vec<Bytes>, u64)> {
        let mut names = Vec::new();
        if cursor >= CURSORS {
            return Ok((names, 0));
        }
        let (found, next) = self.page(cursor, options.count.min(PAGE_KEYS))?;
        for (key, of) in found {
            let type_name = of.map_or("string", |of| of.form().redis_name);
            if options.of_type.is_none_or(|wanted| is(wanted, type_name))
                && self.matches(options.pattern, &key)?
            {
                names.push(key);
            }
        }
        Ok((names, next))
    }

    pub(super) fn matching(&self, pattern: &[u8]) -> Parsed<Vec<RespReply>> {
        let mut names = Vec::new();
        let mut bytes = 0;
        self.for_each(|key| {
            if self.matches(pattern, &key)? {
                bytes += size_of::<RespReply>() + key.len();
                names.push(RespReply::Bulk(key));
            }
            (bytes <= REDIS_BUFFER_BYTES)
                .then_some(())
                .ok_or(TOO_MANY_KEYS)
        })?;
        Ok(names)
    }

    /// Draws from the keys that follow a random cursor, or else from the first ones.
    pub(super) fn draw(&self, seed: u64) -> Parsed<Option<Bytes>> {
        let mut random = fastrand::Rng::with_seed(seed);
        let count = if self.are_all() {
            DRAWN_FROM
        } else {
            PAGE_KEYS
        };
        for mut cursor in [random.u64(..CURSORS), 0] {
            loop {
                let (found, next) = self.page(cursor, count)?;
                if let Some((key, _)) = random.choice(found) {
                    return Ok(Some(key));
                } else if next == 0 {
                    break;
                }
                cursor = next;
            }
        }
        Ok(None)
    }

    pub(super) fn count(&self) -> Parsed<usize> {
        if self.are_all() {
            return Ok(self.keys.count(self.database));
        }
        let mut count = 0;
        self.for_each(|_| {
            count += 1;
            Ok(())
        })?;
        Ok(count)
    }

    pub(super) fn flush(&self) -> Parsed<()> {
        if self.are_all() {
            self.keys.flush(self.database);
            return Ok(());
        }
        self.for_each(|key| {
            plain(self.keys.run(self.database, &key, &KeyCommand::Delete)).map(drop)
        })
    }
}
