//! All keys of a shard, as the Redis commands and the scripts of `quorate_commands` see them.

use std::cell::RefCell;

use bytes::Bytes;
use quorate_commands::atomic::AtomicKeys;
use quorate_core::dynamo::command::{CommandError, KeyCommand, Returned, ScriptLimit};
use quorate_core::dynamo::record::ValueType;

use crate::effect::{KeyEffect, ShardEffect, ShardKeyName};
use crate::names::{EXPIRY, POSITION, end_of, number_at, row_name};
use crate::protocol::ShardMessage;
use crate::request::{RequestReach, RunningRequest};

/// Ends the script of a request that was stopped. Its client gets the reason of the stop instead.
const STOPPED: CommandError = CommandError::ScriptLimit(ScriptLimit::Memory);

/// Where the position or the expiry begins in the name of a row that orders keys, and where the key begins.
pub(crate) const NUMBER_AT: usize = 10;
pub(crate) const KEY_AT: usize = 18;

/// The keys of a page of `SCAN`. As in Redis, a few keys are one page, whatever its `COUNT`.
const LEAST_SCANNED: usize = 100;
const MOST_SCANNED: usize = 10_000;

/// The most expired keys of a database that one request deletes.
const EXPIRED_AT_ONCE: usize = 1000;

pub(crate) struct ShardKeys(pub(crate) RefCell<RunningRequest>);

fn name(database: u8, key: &[u8]) -> ShardKeyName {
    let key = Bytes::copy_from_slice(key);
    ShardKeyName { database, key }
}

impl RunningRequest {
    /// Deletes expired keys whose rows follow `from`, and moves that on. Returns whether there may be more.
    pub(crate) fn delete_expired(&mut self, database: u8, from: &mut Bytes) -> bool {
        let data = &self.state.data;
        let has_any = data.database(database).expiring > 0;
        let Some(now) = has_any.then(|| self.known_time()).flatten() else {
            return false;
        };
        let start = data.start_of(EXPIRY, database);
        let end = row_name(&start, &[now + 1], &[]);
        let page = data
            .rows
            .scan((&from[..]).max(&start[..]), &end, EXPIRED_AT_ONCE);
        for (row, _) in page.rows {
            let key = row.slice(KEY_AT..);
            self.open(ShardKeyName { database, key });
        }
        let has_more = page.next.is_some();
        *from = page.next.unwrap_or(end);
        has_more
    }

    /// About `count` keys from a position on, among them expired ones, and the next position.
    pub(crate) fn keys_from(&self, database: u8, cursor: u64, count: usize) -> (Vec<Bytes>, u64) {
        let start = self.state.data.start_of(POSITION, database);
        let (from, end) = (row_name(&start, &[cursor], &[]), end_of(&start));
        let rows = &self.state.data.rows;
        let mut page = rows.scan(&from, &end, count.clamp(LEAST_SCANNED, MOST_SCANNED));
        // A page has all keys of its last position.
        let next = page.next.map_or(0, |rest| {
            let next = number_at(&rest, NUMBER_AT) + 1;
            (page.rows).extend(rows.scan_all(&rest, &row_name(&start, &[next], &[])));
            next
        });
        let keys = page.rows.into_iter().map(|(row, _)| row.slice(KEY_AT..));
        (keys.collect(), next)
    }
}

impl AtomicKeys for ShardKeys {
    fn now(&self) -> Option<u64> {
        Some(self.0.borrow().time())
    }

    fn micros(&self) -> u64 {
        let request = self.0.borrow();
        (request.around).script_micros(request.known_time().unwrap_or(0))
    }

    fn run(&self, database: u8, key: &[u8], command: &KeyCommand) -> Returned {
        let mut request = self.0.borrow_mut();
        let run = |request: &mut RunningRequest| request.key(name(database, key)).run(command);
        let returned = request.tracked(database, &[key], || !command.writes(), run);
        let returned = request.notes.stop.get().map_or(returned, |_| Err(STOPPED));
        returned.unwrap_or_else(Returned::Refused)
    }

    fn string(&self, database: u8, key: &Bytes) -> Result<Option<Bytes>, CommandError> {
        let mut request = self.0.borrow_mut();
        let name = ShardKeyName {
            database,
            key: key.clone(),
        };
        let string = request.tracked(database, &[key], || true, |it| it.key(name).string());
        request
            .notes
            .stop
            .get()
            .map_or(Ok(string), |_| Err(STOPPED))
    }

    fn rename(&self, database: u8, from: &[u8], to: &[u8]) -> Result<(), CommandError> {
        let mut request = self.0.borrow_mut();
        let target = name(database, to);
        request.check_reach(&name(database, from));
        request.check_reach(&target);
        let source = request.open(name(database, from));
        source.head.value.as_ref().ok_or(CommandError::NoKey)?;
        if from == to {
            return Ok(());
        }
        request.share_rename(&source.name, &target);
        request.expect_move(&source.name, &target);
        request.note_growth(&target);
        request
            .changed
            .extend([source.name.clone(), target.clone()]);
        let effect = ShardEffect::Rename(source.name, target.key.clone());
        request.tracked(database, &[from, to], || false, |it| it.state.emit(effect));
        let expiry = request.ruled(&target, source.head.expires.or(Some(u64::MAX)));
        let expires = expiry.filter(|expiry| *expiry < u64::MAX);
        if expires != source.head.expires {
            let mut target = request.open(target);
            request.change(&mut target, KeyEffect::Renew(expires));
        }
        Ok(())
    }

    fn expect_move(&self, database: u8, from: &[u8], to: &[u8]) {
        let mut request = self.0.borrow_mut();
        if !request.full_caches.is_empty() {
            request.expect_move(&name(database, from), &name(database, to));
        }
    }

    fn scan(
        &self,
        database: u8,
        cursor: u64,
        count: usize,
    ) -> (Vec<(Bytes, Option<ValueType>)>, u64) {
        let mut request = self.0.borrow_mut();
        request.check_database(database);
        let (keys, next) = request.keys_from(database, cursor, count);
        let found = keys.into_iter().filter_map(|key| {
            let key = request.open(ShardKeyName { database, key });
            let of = key.head.root().map(|root| root.of);
            key.head.value.map(|_| (key.name.key, of))
        });
        (found.collect(), next)
    }

    /// It first deletes the expired keys, and then needs the head of none.
    fn walk(&self, database: u8, cursor: u64, count: usize) -> (Vec<Bytes>, u64) {
        let mut request = self.0.borrow_mut();
        request.check_database(database);
        if cursor == 0 && request.state.data.database(database).expiring > 0 {
            // Without the time, that stops the request.
            request.time();
            let mut from = Bytes::new();
            while request.notes.stop.get().is_none() && request.delete_expired(database, &mut from)
            {
            }
        }
        request.keys_from(database, cursor, count)
    }

    fn count(&self, database: u8) -> usize {
        self.0.borrow_mut().check_database(database);
        let keys = self.0.borrow().state.data.database(database).keys;
        usize::try_from(keys).unwrap_or(usize::MAX)
    }

    fn flush(&self, database: u8) {
        let mut request = self.0.borrow_mut();
        request.share_flush(database);
        request.state.emit(ShardEffect::Flush(database));
        request.notes.flushed.push(database);
        request.notes.removes_data = true;
    }

    fn publish(&self, is_sharded: bool, channel: &Bytes, message: &Bytes) -> usize {
        let mut request = self.0.borrow_mut();
        let message = ShardMessage {
            is_sharded,
            channel: channel.clone(),
            text: message.clone(),
        };
        let is_guest = request.notes.reach == RequestReach::Guest;
        let receivers = if is_guest {
            0
        } else {
            request.around.receivers(&message)
        };
        request.hold_message(message);
        receivers
    }
}
