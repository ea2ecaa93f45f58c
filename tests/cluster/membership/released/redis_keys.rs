//! The contents of the keys that `tests/golden/redis.sh` writes. Their names begin with a place,
//! which the commands here write as `@`.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::redis::{Frame, RedisConnection};

/// The number of entries with which a large key was created.
const ENTRIES: usize = 500;
/// The end of all lifetimes: the first second of the year 2100.
const EXPIRY: &str = "4102444800";
/// The hash of the loaded script, which adds its argument to the field `runs`.
const SCRIPT: &str = "a9d8cd30daf72815fea7bb1c8d311b25bb4d181d";

/// The strings and numbers of a reply. An absent value is `nil`.
fn words(reply: &Frame) -> Vec<String> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match reply.head[0] {
        b'*' => reply.items.iter().flat_map(words).collect(),
        b'$' => vec![text(reply.string().unwrap_or(b"nil"))],
        _ => vec![text(reply.head[1..].trim_ascii_end())],
    }
}

fn ask(redis: &mut RedisConnection, place: &str, command: &str) -> Vec<String> {
    let command = command.replace('@', place);
    let reply = redis.ask(&command.split(' ').collect::<Vec<_>>());
    assert!(!reply.is_error(), "{command}: {}", reply.text());
    words(&reply)
}

/// Sends each command, and compares the words of its reply.
pub(super) fn replies(redis: &mut RedisConnection, place: &str, rows: &[(&str, &str)]) {
    for (command, expected) in rows {
        let reply = ask(redis, place, command).join(" ");
        assert_eq!(reply, *expected, "{command}, with {place} for @");
    }
}

/// The numbers of the entries that `edit` leaves in a large key.
fn remaining() -> impl Iterator<Item = usize> {
    (1..=ENTRIES).filter(|i| !i.is_multiple_of(7))
}

/// Checks the keys of database 0 after `fill` and `edit`.
pub(super) fn are_edited(redis: &mut RedisConnection, place: &str) {
    let rows = [
        ("HLEN @-large-hash", "432"),
        ("HMGET @-large-hash entry-2 entry-7 visits", "value-2 nil 5"),
        ("EXPIRETIME @-large-hash", EXPIRY),
        ("SCARD @-large-set", "429"),
        ("SMISMEMBER @-large-set entry-2 entry-7", "1 0"),
        ("EXPIRETIME @-large-set", "-1"),
        ("ZRANK @-large-scores entry-8", "5"),
        ("EXPIRETIME @-large-scores", EXPIRY),
        ("EXISTS @-deleted @-expired", "0"),
        ("SMEMBERS @-shrunk", "entry-1"),
        ("ZRANGE @-scores 0 -1 WITHSCORES", "cy -inf bob 2 ann 2.75"),
        ("GET @-hits", "5"),
        ("EXPIRETIME @-hits", EXPIRY),
        ("GET @-scripted", "[1,2]"),
        ("EXPIRETIME @-scripted", EXPIRY),
    ];
    replies(redis, place, &rows);
    large_keys_hold(redis, place, &remaining().collect(), "5");
}

/// Compares the whole of each large key.
fn large_keys_hold(
    redis: &mut RedisConnection,
    place: &str,
    numbers: &BTreeSet<usize>,
    visits: &str,
) {
    let fields = numbers
        .iter()
        .map(|i| (format!("entry-{i}"), format!("value-{i}")));
    let mut fields: BTreeMap<String, String> = fields.collect();
    let mut members = ask(redis, place, "SMEMBERS @-large-set");
    members.sort();
    assert!(members.iter().eq(fields.keys()), "{place}: {members:?}");

    let others = [
        ("entry-1", "replaced"),
        ("reset", "1"),
        ("runs", "3"),
        ("visits", visits),
    ];
    fields.extend(others.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let found = ask(redis, place, "HGETALL @-large-hash");
    let found = found.chunks(2).map(|it| (it[0].clone(), it[1].clone()));
    assert_eq!(found.collect::<BTreeMap<_, _>>(), fields, "{place}");

    let scores = numbers.iter().skip(1).map(|i| format!("entry-{i} {i}"));
    let scores = scores.collect::<Vec<_>>().join(" ") + " entry-1 1001.5";
    let found = ask(redis, place, "ZRANGE @-large-scores 0 -1 WITHSCORES");
    assert_eq!(found.join(" "), scores, "{place}");
}

pub(super) fn are_in_other_databases(redis: &mut RedisConnection, place: &str) {
    let rows = [
        ("SELECT 1", "OK"),
        ("GET @-database", "one"),
        ("SELECT 15", "OK"),
        ("HGETALL @-database", "number fifteen"),
        ("SELECT 0", "OK"),
        ("EXISTS @-database", "0"),
    ];
    replies(redis, place, &rows);
}

/// Removes an old entry of each large key, brings a removed one back, and adds to the counters.
pub(super) fn take_changes(redis: &mut RedisConnection, place: &str) {
    let rows = [
        ("HDEL @-large-hash entry-2", "1"),
        ("HSET @-large-hash entry-7 value-7", "1"),
        ("HINCRBY @-large-hash visits 1", "6"),
        ("SREM @-large-set entry-2", "1"),
        ("SADD @-large-set entry-7 entry-8", "1"),
        ("ZREM @-large-scores entry-2", "1"),
        ("ZINCRBY @-large-scores 7 entry-7", "7"),
        ("ZINCRBY @-scores 0.25 ann", "3"),
        ("INCR @-hits", "6"),
        ("SADD @-deleted new", "1"),
        ("SADD @-expired new", "1"),
    ];
    replies(redis, place, &rows);
}

/// Checks the keys after [`take_changes`].
pub(super) fn are_changed(redis: &mut RedisConnection, place: &str) {
    let rows = [
        ("EXPIRETIME @-large-hash", EXPIRY),
        ("EXPIRETIME @-large-scores", EXPIRY),
        ("SMEMBERS @-deleted", "new"),
        ("SMEMBERS @-expired", "new"),
    ];
    replies(redis, place, &rows);
    let numbers = remaining().filter(|i| *i != 2).chain([7]);
    large_keys_hold(redis, place, &numbers.collect(), "6");
}

/// Runs the script by its hash. No client has sent its source to these processes.
pub(super) fn script_is_loaded(redis: &mut RedisConnection, place: &str) {
    let command = format!("EVALSHA {SCRIPT} 1 @-large-hash 2");
    assert_eq!(ask(redis, place, &command), ["5"]);
}
