//! Sends random sequences of commands to Debian's `redis-server` and to three nodes in turn, and
//! compares the answers. `SEED` is the seed of the first sequence, and `SEQUENCES` their number.

mod grammar;
mod likeness;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::redis::node::KeyEngine;
use crate::support::eventually;
use crate::support::redis::{Frame, RedisConnection, RedisServer, encode, start_cluster};
use grammar::{Args, Step, Steps};
use likeness::{has_same_shape, is_alike, is_choice, is_rounded, name, sorted};

const SEQUENCES: u64 = 120;
const STEPS: usize = 50;

/// Characters shown of an answer.
const SHOWN: usize = 300;

/// A connection to Redis and one to a node, which get the same commands.
struct Pair {
    redis: RedisConnection,
    node: RedisConnection,
    /// The commands that wait for EXEC.
    queued: Vec<Args>,
}

/// Two answers to one command that are not alike.
struct Difference {
    args: Args,
    redis: Frame,
    node: Frame,
}

type Compared<T = ()> = Result<T, Box<Difference>>;

/// One sequence. It ends at its first difference, after which the data may differ too.
struct Sequence<'a> {
    redis: &'a str,
    nodes: &'a [String],
    pairs: Vec<Pair>,
    /// The pair whose turn it is.
    turn: usize,
    began: Instant,
    sent: Vec<String>,
    /// Whether the data differ by chance.
    has_diverged: bool,
    /// The commands that have succeeded at least once.
    exercised: &'a mut BTreeSet<String>,
}

fn words(args: &[&[u8]]) -> Args {
    args.iter().map(|arg| arg.to_vec()).collect()
}

fn quoted(args: &Args) -> String {
    let args = args.iter().map(|arg| format!("\"{}\"", arg.escape_ascii()));
    args.collect::<Vec<_>>().join(" ")
}

fn shown(answer: &Frame) -> String {
    let text = answer.bytes().escape_ascii().to_string();
    text.chars().take(SHOWN).collect()
}

fn require(holds: bool, args: &Args, redis: &Frame, node: &Frame) -> Compared {
    let difference = || Difference {
        args: args.clone(),
        redis: redis.clone(),
        node: node.clone(),
    };
    holds.then_some(()).ok_or_else(|| difference().into())
}

impl Difference {
    /// Differences of one kind probably have one cause.
    fn kind(&self) -> String {
        let of = |answer: &Frame| {
            let length = if answer.is_error() { 24 } else { 1 };
            answer.text().chars().take(length).collect::<String>()
        };
        let (redis, node) = (of(&self.redis), of(&self.node));
        format!("{}: {redis:?}, {node:?}", name(&self.args))
    }
}

impl Pair {
    fn open(redis: &str, node: &str) -> Self {
        Self {
            redis: RedisConnection::to(redis),
            node: RedisConnection::to(node),
            queued: Vec::new(),
        }
    }
}

impl Sequence<'_> {
    fn run(&mut self, seed: u64, phrase: &'static str) -> Compared {
        self.send(&[words(&[b"FLUSHALL"])])?;
        let mut steps = Steps(seed, phrase);
        for step in 0..STEPS {
            self.turn = step % self.pairs.len();
            if step < self.pairs.len() && seed % 2 == 1 {
                self.send(&[words(&[b"HELLO", b"3"])])?;
            }
            match steps.step() {
                Step::Send(commands) => self.send(&commands)?,
                Step::Expire(key) => self.expire(&key)?,
            }
        }
        // Finds the writes that had the right answer and the wrong effect.
        for key in grammar::keys() {
            let read: &[u8] = match &*self.pairs[self.turn].redis.ask(&[b"TYPE", key]).text() {
                "+hash\r\n" => b"HGETALL",
                "+set\r\n" => b"SMEMBERS",
                "+zset\r\n" => {
                    self.send(&[words(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])])?;
                    b"ZCARD"
                }
                "+list\r\n" => {
                    self.send(&[words(&[b"LRANGE", key, b"0", b"-1"])])?;
                    b"LLEN"
                }
                "+stream\r\n" => {
                    self.send(&[
                        words(&[b"XRANGE", key, b"-", b"+"]),
                        words(&[b"XINFO", b"GROUPS", key]),
                        words(&[b"XPENDING", key, b"g", b"-", b"+", b"99"]),
                    ])?;
                    b"XLEN"
                }
                _ => b"GET",
            };
            self.send(&[words(&[read, key]), words(&[b"PEXPIRETIME", key])])?;
        }
        Ok(())
    }

    fn send(&mut self, commands: &[Args]) -> Compared {
        let bytes: Vec<u8> = commands.iter().flat_map(|args| encode(args)).collect();
        let line: Vec<String> = commands.iter().map(quoted).collect();
        self.sent
            .push(format!("n{}: {}", self.turn + 1, line.join("; ")));
        self.pairs[self.turn].redis.send_raw(&bytes);
        self.pairs[self.turn].node.send_raw(&bytes);
        for args in commands {
            let pair = &mut self.pairs[self.turn];
            let redis = pair.redis.receive();
            let node = pair.node.try_receive().unwrap_or_else(|error| {
                panic!("no answer ({error}) after:\n{}", self.sent.join("\n"))
            });
            self.compare(args, &redis, &node)?;
        }
        Ok(())
    }

    fn compare(&mut self, args: &Args, redis: &Frame, node: &Frame) -> Compared {
        let (name, pair) = (name(args), &mut self.pairs[self.turn]);
        if redis.head == b"+QUEUED\r\n" {
            pair.queued.push(args.clone());
        } else if !redis.is_error() {
            self.exercised.insert(name.clone());
        }
        let check = |holds| require(holds, args, redis, node);
        match name.as_str() {
            "exec" if is_refused_whole(redis, node) => self.has_diverged = true,
            // Redis 7.0 lets a stream give the id of a deleted entry out again.
            "xsetid" if !redis.is_error() && node.text().contains("current max_deleted") => {
                self.has_diverged = true;
            }
            _ if redis.is_error() || node.is_error() => {}
            "multi" => pair.queued.clear(),
            "exec" => {
                check(redis.head == node.head)?;
                let queued = std::mem::take(&mut pair.queued);
                let mut all = queued.iter().zip(redis.items.iter().zip(&node.items));
                return all.try_for_each(|(args, (redis, node))| self.compare(args, redis, node));
            }
            "quit" => {
                check(pair.node.try_receive().is_err())?;
                *pair = Pair::open(self.redis, &self.nodes[self.turn]);
            }
            "scan" | "hscan" | "sscan" | "zscan" => return self.compare_scans(args, redis, node),
            // Redis counts a key that was set with a past date until it looks at the key.
            "dbsize" if redis.integer() > node.integer() && has_past_date(&self.sent) => {
                return Ok(());
            }
            "zrandmember" => {
                let all = pair.redis.ask(&[b"ZRANGE", &args[1][..], b"0", b"-1"]);
                return check(has_same_shape(redis, node) && is_choice(args, node, &all));
            }
            // Each has drawn members of its own.
            "spop" if !is_alike(args, redis, node, Duration::ZERO) => {
                check(has_same_shape(redis, node))?;
                self.has_diverged = true;
                return check(false);
            }
            "hrandfield" | "srandmember" => {
                let is_hash = name == "hrandfield";
                let read: &[u8] = if is_hash { b"HGETALL" } else { b"SMEMBERS" };
                let all = pair.redis.ask(&[read, &args[1]]);
                return check(has_same_shape(redis, node) && is_choice(args, node, &all));
            }
            _ => {}
        }
        check(is_alike(args, redis, node, self.began.elapsed()))
    }

    /// Each server has cursors of its own, so only whole iterations are compared.
    fn compare_scans(&mut self, args: &Args, redis: &Frame, node: &Frame) -> Compared {
        let place = if name(args) == "scan" { 1 } else { 2 };
        require(redis.head == node.head, args, redis, node)?;
        if args[place] != b"0" {
            return Ok(());
        }
        let to_the_end = |connection: &mut RedisConnection, first: &Frame| {
            let (mut args, mut page, mut found) = (args.clone(), first.clone(), Vec::new());
            loop {
                assert_eq!(page.head, first.head, "{}: {page:?}", quoted(&args));
                found.append(&mut page.items[1].items);
                args[place] = page.items[0].string().unwrap().to_vec();
                if args[place] == b"0" {
                    page.items = found;
                    return page;
                }
                page = connection.ask(&args);
            }
        };
        let pair = &mut self.pairs[self.turn];
        let redis = to_the_end(&mut pair.redis, redis);
        let node = to_the_end(&mut pair.node, node);
        let group = if matches!(&*name(args), "hscan" | "zscan") {
            2
        } else {
            1
        };
        // Redis may return an element twice.
        let mut expected = sorted(&redis.items, group);
        expected.dedup();
        require(expected == sorted(&node.items, group), args, &redis, &node)
    }

    fn expire(&mut self, key: &[u8]) -> Compared {
        self.send(&[words(&[b"PEXPIRE", key, b"1"])])?;
        let pair = &mut self.pairs[self.turn];
        for connection in [&mut pair.redis, &mut pair.node] {
            let is_gone = || connection.ask(&[b"EXISTS", key]).integer() == Some(0);
            eventually(Duration::from_secs(10), "the key has expired", is_gone);
        }
        Ok(())
    }
}

/// Whether a node has refused a whole transaction for a value that is too large, while Redis has applied some of it.
fn is_refused_whole(redis: &Frame, node: &Frame) -> bool {
    let is_too_large = |it: &Frame| it.text().starts_with("-ERR string exceeds");
    node.text().starts_with("-UNSUPPORTED value too large") && redis.items.iter().any(is_too_large)
}

fn has_past_date(sent: &[String]) -> bool {
    (sent.iter()).any(|line| line.to_lowercase().contains(r#"xat" "1""#))
}

fn variable(name: &str) -> Option<u64> {
    let text = std::env::var(name).ok()?;
    let number = text.parse().ok();
    assert!(number.is_some(), "{name} must be a number, got {text:?}");
    number
}

/// The node's commands, each with the arity and the places of its keys that Redis has for it.
fn commands(pair: &mut Pair) -> BTreeSet<String> {
    let mut table = pair.node.ask(&["COMMAND"]).items;
    // Redis has it only in Sentinel mode.
    table.retain(|row| row.items[0].string() != Some(b"sentinel"));
    let names = table.iter().map(|row| {
        let name = String::from_utf8_lossy(row.items[0].string().unwrap()).into_owned();
        let known = pair.redis.ask(&["COMMAND", "INFO", &name]).items.remove(0);
        let numbers = |row: &Frame| [1, 3, 4, 5].map(|place| row.items[place].integer());
        assert_eq!(numbers(row), numbers(&known), "COMMAND INFO {name}");
        name
    });
    names.collect()
}

/// Compares sequences of a phrase, and returns the commands that have succeeded.
fn compare(redis: &RedisServer, nodes: &[String], phrase: &'static str) -> BTreeSet<String> {
    let first = variable("SEED").unwrap_or(1);
    let (mut exercised, mut kinds) = (BTreeSet::new(), BTreeMap::new());
    for seed in first..first + variable("SEQUENCES").unwrap_or(SEQUENCES) {
        let pairs = nodes.iter().map(|node| Pair::open(&redis.address, node));
        let mut sequence = Sequence {
            redis: &redis.address,
            nodes,
            pairs: pairs.collect(),
            turn: 0,
            began: Instant::now(),
            sent: Vec::new(),
            has_diverged: false,
            exercised: &mut exercised,
        };
        if let Err(found) = sequence.run(seed, phrase)
            && !sequence.has_diverged
            && !is_rounded(&found.args, &found.redis, &found.node)
        {
            kinds.entry(found.kind()).or_insert_with(|| {
                let (sent, args) = (sequence.sent.join("\n"), quoted(&found.args));
                let (redis, node) = (shown(&found.redis), shown(&found.node));
                format!(
                    "SEED={seed} SEQUENCES=1\n{sent}\n> {args}\n> Redis: {redis}\n> node:  {node}"
                )
            });
        }
    }
    let reports: Vec<String> = kinds.into_values().collect();
    let (found, reports) = (reports.len(), reports.join("\n\n"));
    assert!(found == 0, "{found} kinds of differences:\n\n{reports}");
    exercised
}

#[test]
#[ignore = "make test, busy"]
fn random_commands_get_the_answers_of_redis() {
    let redis = RedisServer::start(&[]);
    let (_cluster, nodes) = start_cluster(3, &["--durability", "os"]);
    let mut exercised = compare(&redis, &nodes, "anywhere");
    exercised.extend(compare(&redis, &nodes, "queued"));
    let mut table = commands(&mut Pair::open(&redis.address, &nodes[0]));
    table.retain(|name| !super::conversations::covers(name) || exercised.contains(name));
    if variable("SEQUENCES").is_none() {
        assert_eq!(exercised, table, "the commands that succeeded, and all");
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn random_commands_on_ordinary_keys_get_the_answers_of_redis() {
    let (_cluster, nodes) = KeyEngine::Ring.cluster(3, &["--durability", "os"]);
    compare(&RedisServer::start(&[]), &nodes, "anywhere");
}
