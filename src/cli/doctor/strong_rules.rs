//! Derives the strong rules that the locks and counters of a Redis need from the keys of its live commands.

use std::collections::BTreeMap;

use crate::text::{counted, quoted};

/// The commands whose programs rely on one winner, or on a number that never repeats. `SET` with `NX` is one too.
const ORDERED: [&str; 7] = [
    "setnx", "hsetnx", "getdel", "incr", "incrby", "decr", "decrby",
];
/// The most rules that are remembered, and listed.
pub(super) const MAX_RULES: usize = 32;
/// A longer segment of a key is taken for an id.
const WORD_BYTES: usize = 24;
const DELIMITERS: &[u8] = b":/";
/// Redisson's unlock is a script that writes the lock, which is its first key, and a key with this prefix.
const REDISSON_LATCH: &str = "redisson_unlock_latch:";

/// The prefixes of the keys of locks and counters.
#[derive(Default)]
pub(super) struct NeededRules {
    /// By database and first segment: the prefix that all keys share, and the number of their commands.
    rules: BTreeMap<(u8, String), (String, u64)>,
    /// The commands for whose keys no rule was derived.
    others: u64,
    has_redisson: bool,
}

impl NeededRules {
    /// Notes a command by its lower-case name. `has_nx` says whether it has the option `NX`.
    pub(super) fn take(&mut self, database: u8, name: &str, key: &[u8], has_nx: bool) {
        if ORDERED.contains(&name) || name == "set" && has_nx {
            self.cover(database, key);
        }
    }

    /// Notes the call of a script by its declared keys.
    pub(super) fn take_script(&mut self, database: u8, keys: &[Vec<u8>]) {
        if let [lock, others @ ..] = keys
            && (others.iter()).any(|key| key.starts_with(REDISSON_LATCH.as_bytes()))
        {
            self.has_redisson = true;
            self.cover(database, REDISSON_LATCH.as_bytes());
            self.cover(database, lock);
        }
    }

    fn cover(&mut self, database: u8, key: &[u8]) {
        let words = leading_words(key);
        let group = words.first().map(|first| (database, first.clone()));
        let has_room = |it: &_| self.rules.len() < MAX_RULES || self.rules.contains_key(it);
        let Some(group) = group.filter(has_room) else {
            self.others += 1;
            return;
        };
        let (prefix, count) = self.rules.entry(group).or_insert((words.concat(), 0));
        let shared = (1..=words.len())
            .rev()
            .map(|count| words.iter().take(count).cloned().collect());
        *prefix = shared
            .into_iter()
            .find(|it: &String| prefix.starts_with(it))
            .unwrap_or_default();
        *count += 1;
    }

    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let rules = self.rules.iter().map(|((database, _), (prefix, count))| {
            let prefix = quoted(&format!("redis/{database}/{prefix}"));
            format!(
                "for {} on locks or counters: quorate strong set {prefix}",
                counted(*count, "command")
            )
        });
        let others = (self.others > 0).then(|| {
            format!(
                "no rule was derived for {} on locks or counters: give their keys a common prefix, and make it strong",
                counted(self.others, "command")
            )
        });
        let redisson = self.has_redisson.then(|| {
            format!(
                "Redisson's unlock writes its lock and a key under {REDISSON_LATCH} together. So once that prefix is strong, every lock of Redisson in that database needs a rule"
            )
        });
        rules.chain(others).chain(redisson)
    }
}

/// The first segments of a key that look like words and not like ids, each with its delimiter. The last segment is
/// left out unless it is the only one, so that a rule covers similar keys and shows no token.
pub(super) fn leading_words(key: &[u8]) -> Vec<String> {
    let is_word = |segment: &&[u8]| {
        let is_letter = |it: &u8| it.is_ascii_alphabetic() || b"_-.{}".contains(it);
        segment.len() <= WORD_BYTES
            && segment
                .iter()
                .all(|it| is_letter(it) || DELIMITERS.contains(it))
    };
    let is_last =
        |it: &[u8]| it.len() < key.len() && !it.last().is_some_and(|end| DELIMITERS.contains(end));
    let segments = key.split_inclusive(|it| DELIMITERS.contains(it));
    let words = segments.take_while(is_word).filter(|it| !is_last(it));
    words
        .map(|it| String::from_utf8_lossy(it).into_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use crate::cli::doctor::live_commands::LiveCommands;

    #[test]
    fn a_rule_is_the_prefix_that_the_keys_of_locks_or_counters_share_and_has_no_id() {
        let (mut live, mut notes) = (LiveCommands::default(), Vec::new());
        for (database, words) in [
            (0, "SET app:lock:order:7 x NX PX 100"),
            (0, "SETNX app:lock:cart:anna x"),
            (0, "SET app:page:home x"),
            (0, "INCR order_id"),
            (3, "INCRBY rate:10.0.0.1:login 2"),
            (3, "GETDEL reset:secret"),
            (3, "GETDEL f81d4fae"),
            (4, "EVALSHA 9f 2 cart:7 stock:7 redisson_unlock_latch:"),
            (
                4,
                "EVALSHA 3a 3 order:7 redisson_lock__channel:{order:7} redisson_unlock_latch:{order:7}:e1 0",
            ),
        ] {
            let from = if words.starts_with("EVAL") {
                "127.0.0.1:1"
            } else {
                "lua"
            };
            let words = words.replace(' ', "\" \"");
            live.take(format!("+1.5 [{database} {from}] \"{words}\"").as_bytes());
        }
        live.judge(&mut notes, &mut Vec::new());
        let rules = notes.iter().filter_map(|it| it.split_once("strong set "));
        assert_eq!(
            rules.map(|it| it.1).collect::<Vec<_>>(),
            [
                "redis/0/app:lock:",
                "redis/0/order_id",
                "redis/3/rate:",
                "redis/3/reset:",
                "redis/4/order:",
                "redis/4/redisson_unlock_latch:"
            ]
        );
        assert!(
            notes
                .iter()
                .any(|it| it.starts_with("no rule was derived for 1 command"))
        );
    }
}
