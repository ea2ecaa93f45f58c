//! Finds in the lines of `MONITOR` what the statistics of a Redis do not show: the options of
//! commands, and what scripts do. Findings never contain a value, and of keys only the prefixes for strong rules.

use std::collections::BTreeSet;

use sha1::{Digest, Sha1};

use super::CheckResult;
use super::queue_rules::QueueRules;
use super::strong_rules::NeededRules;
use crate::commands::table::COMMANDS;
use crate::limits::{DELETED_KEYS, SCRIPT_BYTES, TRANSACTION_KEYS, VALUE_BYTES};
use crate::terminal::printable;
use crate::text::{counted, hex};

/// The most problems that are listed. A program may make a new script for each call.
const MAX_PROBLEMS: usize = 100;
/// The most patterns and hashes of scripts that are remembered.
const MAX_NAMES: usize = 10_000;

const SCRIPT_KEYS: &str = "keys in an atomic script";
const SCRIPT_DELETES: &str = "deleted keys in an atomic script";

/// A script with one of these commands is not atomic on ordinary keys.
const ON_ALL_KEYS: [&str; 4] = ["scan", "keys", "dbsize", "randomkey"];
/// What the scripts of Redis have, and those of Quorate lack.
const MISSING_IN_LUA: [&str; 2] = ["coroutine.", "loadstring"];
/// The options that came after Redis 7.0. Each follows at least two arguments.
const LATER_OPTIONS: [(&str, &str); 8] = [
    ("hscan", "NOVALUES"),
    ("set", "IFEQ"),
    ("set", "IFNE"),
    ("set", "IFDEQ"),
    ("set", "IFDNE"),
    ("zrank", "WITHSCORE"),
    ("zrevrank", "WITHSCORE"),
    ("zscan", "NOSCORES"),
];

/// What the commands have shown so far.
#[derive(Default)]
pub(super) struct LiveCommands {
    /// Whether a client has subscribed to keyspace events.
    pub(super) has_events: bool,
    pub(super) patterns: BTreeSet<Vec<u8>>,
    pub(super) queues: QueueRules,
    /// The commands on keys or channels.
    commands: u64,
    has_locks: bool,
    rules: NeededRules,
    problems: BTreeSet<String>,
    /// The limits of which a command has used at least half.
    near_limits: BTreeSet<String>,
    /// The hashes of the scripts that were called, and of those whose source was sent.
    called: BTreeSet<String>,
    sources: BTreeSet<String>,
    script: MonitoredScript,
}

/// The script that was called last. Its commands follow its call.
#[derive(Default)]
struct MonitoredScript {
    hash: String,
    declared: BTreeSet<Vec<u8>>,
    /// The keys of its commands. If it declares several keys, those of its deletes are in `deleted` instead.
    used: BTreeSet<Vec<u8>>,
    deleted: BTreeSet<Vec<u8>>,
}

/// Whether a channel or a pattern is one of keyspace events.
pub(super) fn is_event_channel(name: &[u8]) -> bool {
    name.starts_with(b"__key")
}

impl LiveCommands {
    /// Takes a line such as `+1.5 [0 lua] "get" "k"`.
    pub(super) fn take(&mut self, line: &[u8]) {
        let words = words(line);
        let Some((name, args)) = words.split_first() else {
            return;
        };
        let name = lower(name);
        let row = COMMANDS.iter().find(|row| row.name == name);
        self.commands += u64::from(row.is_some_and(|row| row.grant.is_some()));
        let has = |option: &str| {
            args.iter()
                .skip(2)
                .any(|word| word.eq_ignore_ascii_case(option.as_bytes()))
        };
        self.has_locks |= name == "set" && has("NX");
        if let Some((database, key)) = database(line).zip(args.first()) {
            self.rules.take(database, &name, key, has("NX"));
            self.queues.take_command(database, &name, args);
        }
        for (_, option) in LATER_OPTIONS
            .iter()
            .filter(|(of, option)| *of == name && has(option))
        {
            self.add(format!(
                "Quorate lacks the option {option} of {}",
                name.to_uppercase()
            ));
        }
        if args.iter().any(|word| word.len() > VALUE_BYTES) {
            self.add(format!(
                "{} was sent with a value over 1 MiB",
                name.to_uppercase()
            ));
        }
        let longest = args.iter().map(Vec::len).max().unwrap_or(0);
        self.note_size(longest, VALUE_BYTES, "bytes in a value");
        match (&*name, args) {
            _ if line.split(|byte| *byte == b' ').nth(2) == Some(b"lua]") => {
                self.in_script(&name, &words);
            }
            ("eval" | "eval_ro", [source, rest @ ..]) => {
                let hash = self.check_source(source);
                self.begin_script(hash, database(line), rest);
            }
            ("evalsha" | "evalsha_ro" | "fcall" | "fcall_ro", [hash, rest @ ..]) => {
                self.begin_script(lower(hash), database(line), rest);
            }
            ("script", [verb, source]) if lower(verb) == "load" => drop(self.check_source(source)),
            ("watch", keys) if keys.len() > TRANSACTION_KEYS => self.add(format!(
                "WATCH was sent with more than {TRANSACTION_KEYS} keys, so Quorate refuses it"
            )),
            ("watch", keys) => self.note_size(keys.len(), TRANSACTION_KEYS, "watched keys"),
            ("subscribe" | "psubscribe", _) => {
                self.has_events |= args.iter().any(|name| is_event_channel(name));
                if name == "psubscribe" && self.patterns.len() < MAX_NAMES {
                    self.patterns.extend(args.iter().cloned());
                }
            }
            _ => {}
        }
    }

    /// Returns the hash of the script.
    fn check_source(&mut self, source: &[u8]) -> String {
        let (hash, text) = (hex(&Sha1::digest(source)), String::from_utf8_lossy(source));
        if source.len() > SCRIPT_BYTES {
            self.add(format!(
                "script {hash} is longer than {SCRIPT_BYTES} bytes, so Quorate refuses it"
            ));
        }
        self.note_size(source.len(), SCRIPT_BYTES, "bytes in a script");
        for word in MISSING_IN_LUA.iter().filter(|word| text.contains(**word)) {
            self.add(format!(
                "script {hash} names {}, which Quorate lacks",
                word.trim_end_matches('.')
            ));
        }
        if self.sources.len() < MAX_NAMES {
            self.sources.insert(hash.clone());
        }
        hash
    }

    fn begin_script(&mut self, hash: String, database: Option<u8>, args: &[Vec<u8>]) {
        let count = args.first().and_then(|count| lower(count).parse().ok());
        let keys = args.get(1..=count.unwrap_or(0)).unwrap_or_default();
        if let Some(database) = database {
            self.rules.take_script(database, keys);
        }
        let declared: BTreeSet<_> = keys.iter().cloned().collect();
        if self.called.len() < MAX_NAMES {
            self.called.insert(hash.clone());
        }
        self.script = MonitoredScript {
            hash,
            declared,
            ..MonitoredScript::default()
        };
    }

    fn in_script(&mut self, name: &str, words: &[Vec<u8>]) {
        let (script, shown) = (&mut self.script, name.to_uppercase());
        let (named, verb, limit, unit) = match name {
            "del" | "unlink" if script.declared.len() > 1 => {
                (&mut script.deleted, "deletes", DELETED_KEYS, SCRIPT_DELETES)
            }
            _ => (&mut script.used, "names", TRANSACTION_KEYS, SCRIPT_KEYS),
        };
        let result = if script.declared.len() > 1 {
            "and declares several keys, so Quorate refuses it"
        } else {
            "so Quorate runs it command by command, not atomically"
        };
        let problem = match COMMANDS.iter().find(|row| row.name == name) {
            None => format!(
                "calls {shown}, which Quorate lacks, so it fails; an atomic script then applies nothing"
            ),
            Some(_) if name.starts_with("flush") => format!("calls {shown}, {result}"),
            Some(_) if ON_ALL_KEYS.contains(&name) => {
                format!("calls {shown}, {result}, unless it scans only strong keys")
            }
            Some(_) if named.len() > limit => return,
            Some(row) => {
                let (first, last, step) = row.keys;
                let is_key = |at: i32| {
                    step > 0 && at >= first && (last < 0 || at <= last) && (at - first) % step == 0
                };
                let keys = (0..).zip(words).filter(|(at, _)| is_key(*at));
                named.extend(keys.map(|(_, key)| key.clone()));
                let count = named.len();
                if count <= limit {
                    return self.note_size(count, limit, unit);
                }
                format!("{verb} more than {limit} keys, {result}")
            }
        };
        self.add(format!("script {} {problem}", self.script.hash));
    }

    /// Records the limit as nearly reached if `size` is between half of `limit` and `limit`.
    fn note_size(&mut self, size: usize, limit: usize, unit: &str) {
        if (limit / 2..=limit).contains(&size) {
            self.near_limits.insert(format!("{limit} {unit}"));
        }
    }

    fn add(&mut self, problem: String) {
        let has_room = self.problems.len() < MAX_PROBLEMS || self.problems.contains(&problem);
        self.problems.insert(if has_room {
            problem
        } else {
            "the watch has found more problems than it lists".to_owned()
        });
    }

    /// Adds what the watch has seen, and what it could not see.
    pub(super) fn judge(&self, notes: &mut Vec<String>, findings: &mut Vec<CheckResult>) {
        findings.push(match self.commands {
            0 => Err(
                "not seen: any command on a key during --watch. Watch while the programs run"
                    .to_owned(),
            ),
            commands => Ok(format!(
                "watched {} and {}",
                counted(commands, "command"),
                counted(self.called.len(), "script")
            )),
        });
        findings.extend(self.problems.iter().cloned().map(Err));
        let warning =
            |limit| format!("warning: a command has used at least half of the limit of {limit}");
        notes.extend(self.near_limits.iter().map(warning));
        if self.has_locks {
            notes.push(
                "SET with NX: during a failure two clients can both win, unless the key is strong"
                    .to_owned(),
            );
        }
        notes.extend(self.rules.notes());
        if let unread @ 1.. = self.called.difference(&self.sources).count() {
            notes.push(format!("not seen: the source of {}. Search the programs' scripts for coroutine and loadstring", counted(unread, "script")));
        }
    }
}

/// The number after the opening bracket of a line.
fn database(line: &[u8]) -> Option<u8> {
    let word = line
        .split(|byte| *byte == b' ')
        .nth(1)?
        .strip_prefix(b"[")?;
    str::from_utf8(word).ok()?.parse().ok()
}

fn lower(word: &[u8]) -> String {
    printable(&String::from_utf8_lossy(word)).to_lowercase()
}

/// The quoted words of a line, without their escapes.
fn words(line: &[u8]) -> Vec<Vec<u8>> {
    let (mut bytes, mut words) = (line.iter().copied(), Vec::new());
    while bytes.any(|byte| byte == b'"') {
        let next = || match bytes.next()? {
            b'"' => None,
            b'\\' => Some(match bytes.next()? {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'a' => 7,
                b'b' => 8,
                b'x' => {
                    u8::from_str_radix(str::from_utf8(&[bytes.next()?, bytes.next()?]).ok()?, 16)
                        .ok()?
                }
                other => other,
            }),
            other => Some(other),
        };
        words.push(std::iter::from_fn(next).collect());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_live_command_is_noted_from_half_of_a_limit_on_and_is_a_problem_beyond_it() {
        let judged = |keys: usize| {
            let (mut live, mut notes, mut findings) = (LiveCommands::default(), vec![], vec![]);
            let names = (0..keys).map(|n| format!(" \"k{n}\""));
            let watch = names.fold("+1.5 [0 127.0.0.1:1] \"watch\"".to_owned(), |a, b| a + &b);
            live.take(b"+1.4 [0 127.0.0.1:1] \"get\" \"k\"");
            live.take(watch.as_bytes());
            live.judge(&mut notes, &mut findings);
            (
                notes.len(),
                findings.iter().filter(|it| it.is_err()).count(),
            )
        };
        let counts = [
            TRANSACTION_KEYS / 2 - 1,
            TRANSACTION_KEYS / 2,
            TRANSACTION_KEYS + 1,
        ];
        assert_eq!(counts.map(judged), [(0, 0), (1, 0), (0, 1)]);
    }
}
