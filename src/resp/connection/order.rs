//! Which commands of one connection wait for earlier ones on other keys.
//!
//! A delete or a script may release a lock, so it must not overtake the commands that the lock protects.
//! It waits for all earlier commands but those of its own kind, which keeps a pipeline of deletes, or of
//! scripts, concurrent.

use std::collections::BTreeMap;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::commands::row::{CommandFlag, CommandRun, RespCommand};
use crate::commands::scripts::keys::keeps_to_its_key;
use crate::resp::server::RespServer;

/// The kinds of some commands, as a set. Two more sets hold a bit for each of their keys, and for each key of
/// a script on several. Keys that share a bit only wait needlessly.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OrderKinds(u8, u64, u64);

impl OrderKinds {
    pub(super) const NONE: Self = Self(0, 0, 0);
    pub(super) const PLAIN: Self = Self(1, 0, 0);
    /// Removes a key or some of its entries.
    pub(super) const DELETE: Self = Self(2, 0, 0);
    /// A script that touches only its declared keys.
    pub(super) const SCRIPT: Self = Self(4, 0, 0);
    /// Adds a job to a queue, whose worker may rely on the earlier commands.
    pub(super) const PUSH: Self = Self(16, 0, 0);
    /// Waits for all earlier commands, and all later ones wait for it.
    pub(super) const BARRIER: Self = Self(8, 0, 0);

    pub(super) fn with(self, other: Self) -> Self {
        Self(self.0 | other.0, self.1 | other.1, self.2 | other.2)
    }

    pub(super) fn on_key(self, key: &[u8]) -> Self {
        self.with(Self(0, 1 << (xxh3_64(key) % 64), 0))
    }

    pub(super) fn on_one_of_several(self, key: &[u8]) -> Self {
        let bit = Self::NONE.on_key(key).1;
        self.with(Self(0, bit, bit))
    }

    pub(super) fn has(self, kind: Self) -> bool {
        self.0 & kind.0 != 0
    }

    /// Whether these commands may start only after earlier ones on another key have ended.
    pub(super) fn must_follow(self, earlier: Self) -> bool {
        let differs = |kind: Self| self.has(kind) && earlier.0 & !kind.0 != 0;
        earlier != Self::NONE && self.with(earlier).has(Self::BARRIER)
            || differs(Self::DELETE)
            || differs(Self::SCRIPT)
            || differs(Self::PUSH)
            || (self.1 & earlier.2) | (self.2 & earlier.1) != 0
    }
}

impl RespServer {
    /// The kind of a command. This also makes the script of an EVAL known to a later EVALSHA.
    pub(super) fn order_of(&self, command: &RespCommand, args: &[Bytes]) -> OrderKinds {
        let kind = match matches!(command.run, CommandRun::Script) {
            true if self.keeps_to_its_keys(command, args) => OrderKinds::SCRIPT,
            true => OrderKinds::BARRIER,
            false if (command.removes)(args) => OrderKinds::DELETE,
            false if command.has(CommandFlag::Pushes) => OrderKinds::PUSH,
            false => OrderKinds::PLAIN,
        };
        if self.has_strict_order {
            OrderKinds::BARRIER
        } else {
            kind
        }
    }

    /// Whether the script of this command is known to touch only its declared keys.
    pub(super) fn keeps_to_its_keys(&self, command: &RespCommand, args: &[Bytes]) -> bool {
        let Some(named) = args.get(1) else {
            return false;
        };
        // The command's own run reports any error.
        let hash = if command.has(CommandFlag::ByHash) {
            named.to_ascii_lowercase().into()
        } else {
            self.scripts.remember(named).unwrap_or_default()
        };
        self.scripts.passes(&hash, keeps_to_its_key)
    }
}

/// Keys that run at the same time, each with its commands.
pub(super) type KeyStage<T> = Vec<(Bytes, Vec<T>)>;

/// Sorts the commands of a transaction into stages that run one after the other. The commands on a key
/// stay in one stage, and so in one commit, as far as the order allows.
pub(super) struct KeyStages<T> {
    earlier: Vec<KeyStage<T>>,
    /// Where a key stands last in those, unless a barrier has come since.
    places: BTreeMap<Bytes, (usize, usize)>,
    last: BTreeMap<Bytes, (OrderKinds, Vec<T>)>,
    /// The kinds that any key of the last stage has, and those that several have.
    kinds: (u8, u8),
}

impl<T> KeyStages<T> {
    pub(super) fn new() -> Self {
        Self {
            earlier: Vec::new(),
            places: BTreeMap::new(),
            last: BTreeMap::new(),
            kinds: (0, 0),
        }
    }

    pub(super) fn push(&mut self, key: Bytes, kind: OrderKinds, command: T) {
        let own = self.last.get(&key).map_or(0, |(kinds, _)| kinds.0);
        if (kind, own) == (OrderKinds::PLAIN, 0)
            && let Some((stage, place)) = self.places.get(&key)
            && let Some((_, queue)) =
                (self.earlier.get_mut(*stage)).and_then(|it| it.get_mut(*place))
        {
            return queue.push(command);
        }
        let (any, several) = self.kinds;
        if kind.must_follow(OrderKinds(several | any & !own, 0, 0)) {
            // No command of this stage waits for another, so those of this key can move on with it.
            let moved = self.last.remove_entry(&key);
            let stage = self.take_last();
            let places = stage.iter().enumerate();
            let places = places.map(|(at, (key, _))| (key.clone(), (self.earlier.len(), at)));
            self.places.extend(places);
            self.earlier.push(stage);
            self.last.extend(moved);
            self.kinds = (own, 0);
        }
        if kind.has(OrderKinds::BARRIER) {
            self.places.clear();
        }
        let ((any, several), new) = (self.kinds, kind.0 & !own);
        self.kinds = (any | new, several | any & new);
        let (kinds, queue) = self.last.entry(key).or_default();
        *kinds = kinds.with(kind);
        queue.push(command);
    }

    /// Removes all stages.
    pub(super) fn take(&mut self) -> impl Iterator<Item = KeyStage<T>> + use<T> {
        let last = self.take_last();
        let earlier = std::mem::replace(self, Self::new()).earlier;
        earlier.into_iter().chain([last])
    }

    fn take_last(&mut self) -> KeyStage<T> {
        let keys = std::mem::take(&mut self.last).into_iter();
        keys.map(|(key, (_, queue))| (key, queue)).collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// The kind of a word of a test: `-` ends a delete, `$` a script, and `!` a barrier.
    pub(in crate::resp) fn kind_of(word: &str) -> OrderKinds {
        match word.chars().last() {
            Some('-') => OrderKinds::DELETE,
            Some('$') => OrderKinds::SCRIPT,
            Some('!') => OrderKinds::BARRIER,
            _ => OrderKinds::PLAIN,
        }
    }

    /// The first letter of a word is its key.
    fn staged<'a>(words: &[&'a str]) -> Vec<KeyStage<(usize, &'a str)>> {
        let mut stages = KeyStages::new();
        for (at, word) in words.iter().enumerate() {
            stages.push(word[..1].to_owned().into(), kind_of(word), (at, *word));
        }
        stages.take().collect()
    }

    #[test]
    fn a_transaction_has_as_few_stages_and_commits_as_its_order_needs() {
        let rows = [
            ("a b a", "aa b"),
            ("a- b- c", "a- b- c"),
            ("a$ b$ a$", "a$a$ b$"),
            ("a b-", "a | b-"),
            ("a$ b- c$", "a$ | b- | c$"),
            ("a b- a", "aa | b-"),
            ("a b a-", "b | aa-"),
            ("a b a- b-", "b | aa- | b-"),
            ("a a! b", "aa! | b"),
            ("a b! a", "a | b! | a"),
        ];
        for (words, expected) in rows {
            let stages = staged(&words.split(' ').collect::<Vec<_>>());
            let commit = |(_, queue): &(_, Vec<(_, &str)>)| queue.iter().map(|it| it.1).collect();
            let stage = |keys: &Vec<_>| keys.iter().map(commit).collect::<Vec<String>>().join(" ");
            let stages: Vec<_> = stages.iter().map(stage).collect();
            assert_eq!(stages.join(" | "), expected, "{words}");
        }
    }

    #[test]
    fn no_command_is_staged_before_one_that_it_must_follow() {
        let all = [
            "a", "b", "c", "a", "b", "a-", "b-", "c-", "a$", "b$", "a!", "c!",
        ];
        let mut random = fastrand::Rng::with_seed(65);
        for _ in 0..3000 {
            let words: Vec<_> = (0..8).map(|_| all[random.usize(..all.len())]).collect();
            let mut places = vec![None; words.len()];
            for (stage, keys) in staged(&words).into_iter().enumerate() {
                for (turn, (at, _)) in keys.into_iter().flat_map(|it| it.1).enumerate() {
                    places[at] = Some((stage, turn));
                }
            }
            for (earlier, later) in (0..8).flat_map(|later| (0..later).map(move |it| (it, later))) {
                let (first, second) = (places[earlier].unwrap(), places[later].unwrap());
                if words[earlier][..1] == words[later][..1] {
                    assert!(first < second, "{words:?}");
                } else if kind_of(words[later]).must_follow(kind_of(words[earlier])) {
                    assert!(first.0 < second.0, "{words:?}");
                }
            }
        }
    }

    #[test]
    fn an_expiry_deletes_only_if_its_time_has_passed() {
        let rows = [
            ("expire k 0", true),
            ("pexpire k -1", true),
            ("expire k 1", false),
            ("expireat k 5", true),
            ("expireat k 99000000000", false),
            ("pexpireat k 99000000000", true),
            ("pexpireat k x", false),
            ("getex k EXAT 5", true),
            ("getex k ex 5", false),
            ("set k v xx pxat 5000", true),
            ("set k v pxat 99000000000000", false),
            ("set k exat 5", false),
        ];
        for (line, expected) in rows {
            let args: Vec<_> = line.split(' ').map(Bytes::from).collect();
            let row = crate::commands::table::find(&args).unwrap();
            assert_eq!((row.removes)(&args), expected, "{line}");
        }
    }
}
