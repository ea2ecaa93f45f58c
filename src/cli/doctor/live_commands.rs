//! Finds in the lines of `MONITOR` what the statistics of a Redis do not show: the options of
//! commands, and what scripts do. Findings never contain a key or a value.

use std::collections::BTreeSet;

use sha1::{Digest, Sha1};

use super::CheckResult;
use crate::commands::table::COMMANDS;
use crate::limits::{REDIS_BUFFER_BYTES, SCRIPT_BYTES, WATCHED_KEYS};
use crate::terminal::printable;
use crate::text::{counted, hex};

/// The most problems that are listed. A program may make a new script for each call.
const MAX_PROBLEMS: usize = 100;
/// The most patterns and hashes of scripts that are remembered.
const MAX_NAMES: usize = 10_000;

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
    /// The commands on keys or channels.
    commands: u64,
    problems: BTreeSet<String>,
    /// The limits of which a command has used at least half.
    near_limits: BTreeSet<String>,
    /// The hashes of the scripts that were called, and of those whose source was sent.
    called: BTreeSet<String>,
    sources: BTreeSet<String>,
    /// The hash of the script that was called last. Its commands follow its call.
    script: String,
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
        for (_, option) in LATER_OPTIONS
            .iter()
            .filter(|(of, option)| *of == name && has(option))
        {
            self.add(format!(
                "Quorate lacks the option {option} of {}",
                name.to_uppercase()
            ));
        }
        if args.iter().any(|word| word.len() > REDIS_BUFFER_BYTES) {
            self.add(format!(
                "{} was sent with a value over 64 MiB",
                name.to_uppercase()
            ));
        }
        let longest = args.iter().map(Vec::len).max().unwrap_or(0);
        self.note_size(longest, REDIS_BUFFER_BYTES, "bytes in a value");
        match (&*name, args) {
            _ if line.split(|byte| *byte == b' ').nth(2) == Some(b"lua]") => {
                if row.is_none() {
                    let shown = name.to_uppercase();
                    self.add(format!(
                        "script {} calls {shown}, which Quorate lacks, so it fails",
                        self.script
                    ));
                }
            }
            ("eval" | "eval_ro", [source, ..]) => {
                let hash = self.check_source(source);
                self.begin_script(hash);
            }
            ("evalsha" | "evalsha_ro" | "fcall" | "fcall_ro", [hash, ..]) => {
                self.begin_script(lower(hash));
            }
            ("script", [verb, source]) if lower(verb) == "load" => drop(self.check_source(source)),
            ("watch", keys) if keys.len() > WATCHED_KEYS => self.add(format!(
                "WATCH was sent with more than {WATCHED_KEYS} keys, so Quorate refuses it"
            )),
            ("watch", keys) => self.note_size(keys.len(), WATCHED_KEYS, "watched keys"),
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

    fn begin_script(&mut self, hash: String) {
        if self.called.len() < MAX_NAMES {
            self.called.insert(hash.clone());
        }
        self.script = hash;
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
        if let unread @ 1.. = self.called.difference(&self.sources).count() {
            notes.push(format!("not seen: the source of {}. Search the programs' scripts for coroutine and loadstring", counted(unread, "script")));
        }
    }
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
        let counts = [WATCHED_KEYS / 2 - 1, WATCHED_KEYS / 2, WATCHED_KEYS + 1];
        assert_eq!(counts.map(judged), [(0, 0), (1, 0), (0, 1)]);
    }
}
