//! Recognises the job queues of a Redis by the names of its keys, and derives the strong rules that they need.

use std::collections::{BTreeMap, BTreeSet};

use super::strong_rules::{MAX_RULES, leading_words};
use crate::dynamo::record::ValueType;
use crate::text::quoted;

/// The commands that Quorate refuses on ordinary keys.
pub(super) const ON_STRONG_KEYS: &str =
    "blpop brpop blmove brpoplpush blmpop bzpopmin bzpopmax bzmpop xadd xread xreadgroup";

/// A program, the beginning of one of its keys, and the prefix of all its keys.
const PROGRAMS: [(&str, &str, &str); 10] = [
    ("Asynq", "asynq:", "asynq:"),
    ("BullMQ", "bull:", "bull:"),
    ("Celery", "_kombu.binding.", ""),
    ("Celery", "celery-task-meta-", ""),
    ("Dramatiq", "dramatiq:", "dramatiq"),
    ("Huey", "huey.", "huey."),
    ("RQ", "rq:", "rq:"),
    ("Resque", "resque:", "resque:"),
    ("Sidekiq", "stat:processed", ""),
    ("Sidekiq", "stat:failed", ""),
];

/// Laravel's queues have this word after the application's own prefix.
const LARAVEL: &str = "queues:";

/// What needs a rule, if no known program explains a key.
const STREAMS: &str = "streams";
const WAITS: &str = "blocking pops";

/// What needs a rule, by database and prefix.
#[derive(Default)]
pub(super) struct QueueRules(BTreeMap<(u8, String), BTreeSet<&'static str>>);

impl QueueRules {
    /// Notes a key of the sample.
    pub(super) fn take_key(&mut self, database: u8, key: &[u8], of: Option<ValueType>) {
        let known = PROGRAMS.iter().find(|it| key.starts_with(it.1.as_bytes()));
        let is_ordered = matches!(of, Some(ValueType::List | ValueType::SortedSet));
        if let Some((program, _, prefix)) = known {
            self.add(database, (*prefix).to_owned(), program);
        } else if of == Some(ValueType::Stream) {
            self.add(database, first_word(key), STREAMS);
        } else if is_ordered && first_word(key).ends_with(LARAVEL) {
            self.add(database, first_word(key), "Laravel");
        }
    }

    /// Notes a live command by its lower-case name.
    pub(super) fn take_command(&mut self, database: u8, name: &str, args: &[Vec<u8>]) {
        let streams = || {
            args.iter()
                .position(|it| it.eq_ignore_ascii_case(b"streams"))
        };
        let (what, places) = match name {
            "blpop" | "brpop" | "bzpopmin" | "bzpopmax" => (WAITS, 0..args.len().saturating_sub(1)),
            "blmove" | "brpoplpush" => (WAITS, 0..2),
            "blmpop" | "bzmpop" => (WAITS, 2..3),
            "xadd" => (STREAMS, 0..1),
            "xread" | "xreadgroup" if let Some(at) = streams() => (STREAMS, at + 1..at + 2),
            _ => return,
        };
        for key in args.get(places).unwrap_or_default() {
            self.add(database, first_word(key), what);
        }
    }

    /// The shortest prefix stands for all longer ones. With too many rules, the whole database does.
    fn add(&mut self, database: u8, mut prefix: String, what: &'static str) {
        let covers = |(of, shorter): &&(u8, String)| *of == database && prefix.starts_with(shorter);
        if let Some((_, shorter)) = self.0.keys().find(covers) {
            prefix.clone_from(shorter);
        } else if self.0.len() >= MAX_RULES {
            prefix.clear();
        }
        let covered =
            (self.0).extract_if(.., |it, _| it.0 == database && it.1.starts_with(&prefix));
        let all = covered.flat_map(|it| it.1).chain([what]).collect();
        self.0.insert((database, prefix), all);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a rule may cover the keys of this command. One for streams covers no blocking pop.
    pub(super) fn may_cover(&self, command: &str) -> bool {
        (self.0.values().flatten()).any(|it| *it != STREAMS || command.starts_with('x'))
    }

    /// One line for each rule.
    pub(super) fn advice(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|((database, prefix), all)| {
            let is_program = |it: &&str| ![STREAMS, WAITS].contains(it);
            let has_program = all.iter().any(is_program);
            let named = all
                .iter()
                .copied()
                .filter(|it| is_program(it) == has_program);
            format!(
                "a strong rule is required for {}: quorate strong set {}",
                named.collect::<Vec<_>>().join(" and "),
                quoted(&format!("redis/{database}/{prefix}"))
            )
        })
    }
}

/// The first segment of a key. It is empty if that looks like an id.
fn first_word(key: &[u8]) -> String {
    leading_words(key).into_iter().next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_prefix_covers_a_queue_and_a_known_program_names_it() {
        let mut rules = QueueRules::default();
        for (database, words) in [
            (0, "brpop celery 1"),
            (1, "blmove rq:queue:a work:7 LEFT RIGHT 0"),
            (2, "xreadgroup GROUP g c STREAMS messages >"),
            (2, "lpush log x"),
        ] {
            let (name, args) = words.split_once(' ').unwrap();
            let args: Vec<_> = args.split(' ').map(Vec::from).collect();
            rules.take_command(database, name, &args);
        }
        rules.take_key(0, b"_kombu.binding.celery", Some(ValueType::Set));
        rules.take_key(0, b"bull:mail:events", Some(ValueType::Stream));
        rules.take_key(1, b"rq:job:7", Some(ValueType::Map));
        rules.take_key(3, b"shop_queues:default", Some(ValueType::List));
        rules.take_key(3, b"history:7", Some(ValueType::List));
        rules.take_key(4, b"f81d4fae", Some(ValueType::Stream));
        let advice = rules.advice().map(|it| {
            (it.replace("a strong rule is required for ", "")).replace(": quorate strong set", "")
        });
        let expected = [
            "BullMQ and Celery redis/0/",
            "RQ redis/1/rq:",
            "blocking pops redis/1/work:",
            "streams redis/2/messages",
            "Laravel redis/3/shop_queues:",
            "streams redis/4/",
        ];
        assert_eq!(advice.collect::<Vec<_>>(), expected);
    }
}
