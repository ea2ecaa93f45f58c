//! Runs commands on keys in memory. `tests/programs/redis` compares the replies of the handlers with Redis.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::*;
use crate::arguments::{NO_ENTRIES, content};
use crate::dynamo::command::ListCommand;
use crate::dynamo::record::State;
use crate::executor::{ExecutorHooks, RecordCopy, string};
use crate::lua::with_kept_large;
use crate::security::tokens::Grant;
use crate::table::{COMMANDS, find, named};

const NOW: u64 = 1_700_000_000_000;

/// Its pages have three keys, so that a few keys take several.
#[derive(Default)]
struct KeysInMemory {
    records: RefCell<BTreeMap<(u8, Bytes), RecordCopy>>,
    /// The calls that the replies do not show.
    calls: RefCell<Vec<String>>,
}

fn run_on(record: &mut RecordCopy, command: KeyCommand) -> Returned {
    let mut results = record.run(&[command], &|it| it, &mut ExecutorHooks::default());
    results.pop().unwrap()
}

impl AtomicKeys for KeysInMemory {
    fn now(&self) -> Option<u64> {
        Some(NOW)
    }

    fn micros(&self) -> u64 {
        NOW * 1000 + 7
    }

    fn run(&self, database: u8, key: &[u8], command: &KeyCommand) -> Returned {
        if key == b"full" {
            return Returned::Refused(CommandError::Stated("UNSUPPORTED no room".into()));
        } else if matches!(command, KeyCommand::List(it) if matches!(**it, ListCommand::Take(..))) {
            self.calls.borrow_mut().push("take".into());
        }
        let mut command = command.clone();
        command.make_final();
        let mut records = self.records.borrow_mut();
        let record = records.entry((database, Bytes::copy_from_slice(key)));
        run_on(
            record.or_insert_with(|| RecordCopy::new(State::default(), NOW)),
            command,
        )
    }

    fn string(&self, database: u8, key: &Bytes) -> Result<Option<Bytes>, CommandError> {
        let found = self.run(database, key, &NO_ENTRIES);
        if let Returned::Refused(why) = found {
            return Err(why);
        }
        Ok(string(content(found).unwrap().as_ref()).ok().flatten())
    }

    fn rename(&self, database: u8, from: &[u8], to: &[u8]) -> Result<(), CommandError> {
        self.calls.borrow_mut().push("rename".into());
        let mut records = self.records.borrow_mut();
        let record = records.remove(&(database, Bytes::copy_from_slice(from)));
        records.insert((database, Bytes::copy_from_slice(to)), record.unwrap());
        Ok(())
    }

    fn scan(&self, database: u8, cursor: u64, _: usize) -> (Vec<(Bytes, Option<ValueType>)>, u64) {
        let mut records = self.records.borrow_mut();
        let is_last = cursor + 3 >= records.len() as u64;
        let page = records.iter_mut().skip(cursor.try_into().unwrap()).take(3);
        let found = page
            .filter(|it| it.0.0 == database)
            .filter_map(|((_, key), record)| {
                let held = content(run_on(record, NO_ENTRIES)).unwrap()?;
                Some((key.clone(), held.value.value_type()))
            });
        (found.collect(), if is_last { 0 } else { cursor + 3 })
    }

    fn count(&self, database: u8) -> usize {
        self.calls.borrow_mut().push("count".into());
        let pages = (0..self.records.borrow().len() as u64).step_by(3);
        pages
            .map(|cursor| self.scan(database, cursor, 3).0.len())
            .sum()
    }

    fn flush(&self, database: u8) {
        self.calls.borrow_mut().push(format!("flush {database}"));
        self.records.borrow_mut().retain(|key, _| key.0 != database);
    }

    fn publish(&self, is_sharded: bool, channel: &Bytes, message: &Bytes) -> usize {
        let call = format!("{is_sharded} {channel:?} {message:?}");
        self.calls.borrow_mut().push(call);
        2
    }
}

#[derive(Clone)]
struct AtomicClient {
    memory: Rc<KeysInMemory>,
    origin: CommandOrigin,
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|it| it.to_owned().into()).collect()
}

/// An outcome on one line, without the lengths of its strings.
fn text(outcome: AtomicOutcome) -> String {
    let (start, reply) = match outcome {
        AtomicOutcome::Reply(reply) => ("", reply),
        AtomicOutcome::Undone(reply) => ("undone ", reply),
        AtomicOutcome::Waits { .. } => return "waits".into(),
    };
    let encoded = RespVersion::Two.encoded(reply);
    let lines = str::from_utf8(&encoded).unwrap().lines();
    let shown: Vec<_> = lines
        .filter(|it| *it == "$-1" || !it.starts_with('$'))
        .collect();
    format!("{start}{}", shown.join(" "))
}

impl AtomicClient {
    fn new() -> Self {
        let origin = CommandOrigin {
            database: 0,
            version: RespVersion::Two,
            caller: None,
            seed: 1,
            is_alone: true,
            script_bytes: 64 << 20,
        };
        Self {
            memory: Rc::default(),
            origin,
        }
    }

    /// A client of the same keys that has these grants for the keys of database 0 that begin with `a`.
    fn with_grants(&self, grants: &[Grant]) -> Self {
        let caller = Caller::new(
            "app",
            b"token",
            grants.to_vec(),
            vec![b"redis/0/a".to_vec()],
        );
        let mut other = self.clone();
        other.origin.caller = Some(caller.unwrap().into());
        other
    }

    fn keys(&self) -> Rc<dyn AtomicKeys> {
        self.memory.clone()
    }

    fn send(&self, words: &[Bytes]) -> AtomicOutcome {
        run_at_once(&self.keys(), &self.origin, find(words).unwrap(), words)
    }

    fn again(&self, words: &[Bytes], key: &str) -> String {
        let command = find(words).unwrap();
        text(run_again(
            &self.keys(),
            &self.origin,
            command,
            words,
            key.as_bytes(),
        ))
    }

    fn eval(&self, source: &str) -> String {
        text(self.send(&["eval".into(), source.to_owned().into(), "0".into()]))
    }

    /// Sends each command, and checks its outcome.
    #[track_caller]
    fn expect(&self, rows: &[(&str, &str)]) {
        for (line, expected) in rows {
            assert_eq!(text(self.send(&words(line))), *expected, "{line}");
        }
    }

    fn calls(&self) -> Vec<String> {
        self.memory.calls.take()
    }
}

const NO_READ: &str = "-NOPERM The token of app does not grant read here";
const NO_WRITE: &str = "-NOPERM The token of app does not grant write here";

#[test]
fn commands_on_one_key_and_on_several_have_their_replies() {
    AtomicClient::new().expect(&[
        ("set a 1 px 500", "+OK"),
        ("pttl a", ":500"),
        ("mset b 2 c 3", "+OK"),
        ("mget a x c", "*3 1 $-1 3"),
        ("msetnx c 4 d 4", ":0"),
        ("sadd s x y", ":2"),
        ("zadd z 5 y", ":1"),
        ("zinterstore both 2 s z", ":1"),
        ("zscore both y", "6"),
        ("rpush l 1 2", ":2"),
        ("lmove l m left right", "1"),
        ("lrange m 0 -1", "*1 1"),
        ("copy a a db 1", ":1"),
        ("del a b x", ":2"),
    ]);
}

#[test]
fn a_command_on_many_keys_or_entries_ends_without_a_runtime() {
    let client = AtomicClient::new();
    let names: Vec<_> = (0..3000).map(|it| it.to_string()).collect();
    let names = names.join(" ");
    client.expect(&[
        (&format!("mset {names}"), "+OK"),
        (&format!("exists {names}"), ":1500"),
        (&format!("sadd s {names}"), ":3000"),
        ("sunionstore t s s", ":3000"),
    ]);
}

#[test]
fn each_command_that_runs_at_once_has_a_handler() {
    for command in COMMANDS.iter() {
        let mut line = vec![Bytes::from(command.name)];
        line.resize(command.arity.unsigned_abs() as usize, "1".into());
        let client = AtomicClient::new();
        let outcome = text(run_at_once(&client.keys(), &client.origin, command, &line));
        let has_handler = !outcome.contains("cannot run atomically");
        assert_eq!(has_handler, command.runs_at_once(), "{outcome}");
    }
}

#[test]
fn a_rename_copies_nothing() {
    let client = AtomicClient::new();
    client.expect(&[
        ("rename a b", "-ERR no such key"),
        ("mset a 1 b 2", "+OK"),
        ("renamenx a b", ":0"),
        ("rename a a", "+OK"),
        ("rename a b", "+OK"),
        ("renamenx b c", ":1"),
        ("mget a b c", "*3 $-1 $-1 1"),
    ]);
    assert_eq!(client.calls(), ["rename", "rename"]);
}

#[test]
fn the_engine_decides_how_long_a_string_may_be() {
    let client = AtomicClient::new();
    let mset = |bytes| {
        let mut line = words("mset a 1 full");
        line.push(vec![0; bytes].into());
        text(client.send(&line))
    };
    assert!(mset((64 << 20) + 1).starts_with("undone -UNSUPPORTED value too large"));
    client.expect(&[("exists a", ":0")]);
    assert_eq!(mset(2 << 20), "undone -UNSUPPORTED no room");
}

#[test]
fn only_a_command_that_is_alone_waits_or_takes() {
    let mut client = AtomicClient::new();
    let waits = AtomicOutcome::Waits {
        keys: words("a b"),
        timeout: Duration::from_millis(1500),
        words: words("blpop a b 1.5"),
        on_timeout: RespReply::NullArray,
    };
    assert_eq!(client.send(&words("blpop a b 1.5")), waits);
    client.expect(&[
        ("blmove a b left left 0", "waits"),
        ("bzpopmin a 0", "waits"),
    ]);
    client.expect(&[("rpush b 1 2 3 4 5", ":5")]);
    client.calls();
    let pops = [("blpop b 0", "*2 b 1"), ("rpop b", "5")];
    client.expect(&pops);
    assert_eq!(client.calls(), ["take", "take"]);
    assert_eq!(
        client.eval("return {redis.call('blpop', 'a', 0), redis.call('lpop', 'b')}"),
        "*2 $-1 2"
    );
    client.origin.is_alone = false;
    client.expect(&[
        ("blpop a 0", "*-1"),
        ("blpop b 0", "*2 b 3"),
        ("rpop b", "4"),
    ]);
    assert_eq!(client.calls(), [""; 0]);
}

#[test]
fn a_read_of_streams_waits_for_entries_after_those_that_it_has_found() {
    let client = AtomicClient::new();
    client.expect(&[("xadd a 5-1 f v", "5-1")]);
    let outcome = client.send(&words("xread block 0 streams a b c $ $ 7"));
    let AtomicOutcome::Waits { words: next, .. } = outcome else {
        panic!("{outcome:?}");
    };
    assert_eq!(next, words("xread block 0 streams a b c 5-1 0-0 7"));
    client.expect(&[("set b 1", "+OK"), ("xadd a 6-1 f w", "6-1")]);
    assert_eq!(client.again(&next, "b"), "waits");
    assert_eq!(client.again(&next, "a"), "*1 *2 a *1 *2 6-1 *2 f w");
}

#[test]
fn after_a_wait_a_pop_ignores_another_type_and_a_consumer_learns_of_a_delete() {
    let client = AtomicClient::new();
    let read = "xreadgroup group g c block 0 streams s >";
    client.expect(&[
        ("xgroup create s g $ mkstream", "+OK"),
        (read, "waits"),
        ("set s 1", "+OK"),
    ]);
    assert!(text(client.send(&words("blpop s 0"))).starts_with("-WRONGTYPE"));
    assert_eq!(client.again(&words("blpop s 0"), "s"), "waits");
    assert!(client.again(&words(read), "s").starts_with("-UNBLOCKED"));
}

#[test]
fn each_key_needs_its_grant() {
    let admin = AtomicClient::new();
    admin.expect(&[("mset a 1 b 2", "+OK")]);
    let client = admin.with_grants(&[Grant::Read, Grant::Write]);
    client.expect(&[
        ("get a", "1"),
        ("get b", NO_READ),
        ("mget a b", NO_READ),
        ("del a b", NO_WRITE),
        ("rename a b", NO_WRITE),
        ("copy a a db 1", NO_WRITE),
        ("publish b 1", NO_WRITE),
    ]);
    assert_eq!(client.eval("return redis.pcall('set', 'b', 3)"), NO_WRITE);
    admin
        .with_grants(&[Grant::Read])
        .expect(&[("set a 3", NO_WRITE)]);
    admin.with_grants(&[Grant::Write]).expect(&[
        ("getset a 3", NO_READ),
        ("rename a aa", NO_READ),
        ("set ab 3", "+OK"),
    ]);
    admin.expect(&[("mget a b", "*2 1 2")]);
}

#[test]
fn the_commands_on_all_keys_reach_only_the_granted_ones() {
    let admin = AtomicClient::new();
    admin.expect(&[
        ("mset 0 1 1 1 a1 1 a2 1 b 1", "+OK"),
        ("sadd a3 x", ":1"),
        ("copy a1 a1 db 1", ":1"),
    ]);
    let mut client = admin.with_grants(&[Grant::Read, Grant::Write]);
    client.expect(&[
        ("keys *", "*3 a1 a2 a3"),
        ("keys *2", "*1 a2"),
        ("scan 0", "*2 3 *1 a1"),
        ("scan 3 type set", "*2 6 *1 a3"),
        ("scan -1", "*2 0 *0"),
        ("dbsize", ":3"),
        ("randomkey", "a1"),
    ]);
    assert_eq!(
        client.eval("redis.call('flushall') return redis.call('dbsize')"),
        ":0"
    );
    client.expect(&[("randomkey", "$-1")]);
    client.origin.database = 1;
    let refusal = "-NOPERM the token app does not grant write for any key of database 1";
    client.expect(&[("flushdb", refusal)]);
    assert_eq!(admin.calls(), [""; 0]);
    admin.expect(&[("dbsize", ":3"), ("flushdb", "+OK"), ("keys *", "*0")]);
    assert_eq!(admin.calls(), ["count", "flush 0"]);
    admin.expect(&[("flushall async", "+OK")]);
    assert_eq!(admin.calls().len(), 16);
}

#[test]
fn a_script_uses_any_key_and_keeps_its_writes_after_an_error() {
    let client = AtomicClient::new();
    let source = "redis.call('mset', 'a', 1, 'b', 'x') redis.call('spublish', 'c', 'm') redis.call('incr', 'b')";
    assert!(
        client
            .eval(source)
            .starts_with("-ERR value is not an integer")
    );
    client.expect(&[("get a", "1"), ("publish c n", ":2")]);
    assert_eq!(client.calls(), [r#"true b"c" b"m""#, r#"false b"c" b"n""#]);
    assert_eq!(client.eval("return redis.call('time')"), "*2 1700000000 7");
    assert_eq!(
        client.eval("return redis.call('info'):match('redis_version:([%d.]+)')"),
        "7.0.15"
    );
    assert_eq!(
        client.eval("return {err = 'UNSUPPORTED own'}"),
        "-UNSUPPORTED own"
    );
    client.expect(&[
        (
            "eval_ro return(redis.pcall('del','a')) 0",
            "-ERR Write commands are not allowed from read-only scripts.",
        ),
        (
            "publish __redis__:invalidate a",
            "-NOPERM this channel is reserved for CLIENT TRACKING; use another channel",
        ),
    ]);
}

#[test]
fn a_script_that_passes_a_limit_is_undone_whatever_it_catches() {
    let mut client = AtomicClient::new();
    let large = "return #string.rep('a', 20 * 2 ^ 20)";
    assert_eq!(client.eval(large), ":20971520");
    client.origin.script_bytes = 8 << 20;
    let rows = [
        (large, "may each take 8 MiB"),
        ("while true do pcall(error) end", "may compute for 1 s"),
        ("redis.pcall('set', 'full', 1)", "no room"),
        ("redis.pcall('mget', 'a', 'full')", "no room"),
        ("redis.pcall('geoadd', 'a', 1)", "Quorate lacks geoadd"),
    ];
    for (source, why) in rows {
        let outcome = client.eval(source);
        assert!(
            outcome.starts_with("undone -UNSUPPORTED") && outcome.contains(why),
            "{outcome}"
        );
    }
    assert_eq!(client.eval("return 1"), ":1");
}

#[test]
fn a_script_or_a_search_that_passes_its_deadline_is_undone() {
    let client = AtomicClient::new();
    for (name, line) in [("eval", "eval return(1) 0"), ("keys", "keys *")] {
        let late = AtomicDatabase::new(&client.keys(), &client.origin, Duration::ZERO, None);
        let outcome = text(late.outcome_of(named(name.as_bytes()).unwrap(), &words(line)));
        assert!(
            outcome.starts_with("undone") && outcome.contains("5 s"),
            "{outcome}"
        );
    }
}

#[test]
fn the_scripts_of_a_job_queue_stay_compiled() {
    let client = AtomicClient::new();
    let sources = (0..40).map(|it| format!("return {it} --{}", "-".repeat(30_000)));
    let sources: Vec<_> = sources.collect();
    let first = || {
        with_kept_large(|machine| machine.compile(sources[0].as_bytes()))
            .unwrap()
            .unwrap()
    };
    let compiled = first();
    for (number, source) in sources.iter().enumerate() {
        assert_eq!(client.eval(source), format!(":{number}"));
    }
    assert_eq!(first().to_pointer(), compiled.to_pointer());
}
