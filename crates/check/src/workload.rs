//! The workloads, each exposing a different way to lose data. Pure.

use std::collections::BTreeMap;

use clap::ValueEnum;
use quorate_core::dynamo::record::{Edit, ValueType};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::changes::{self, AMOUNTS, WriteMark};
use crate::history::ClientAction;
use crate::random::Random;

/// One way to use keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// A set of unique elements, grown through siblings
    W1,
    /// A register: read, merge, write
    W2,
    /// Create, delete, create again
    W3,
    /// A counter kept as a map of each client's count, with siblings merged
    W4,
    /// Many keys, each written once and read later
    W5,
    /// Sessions: values that expire after some seconds, unless they are renewed
    W6,
    /// Races of writes without a clock, with and without conditions
    W7,
    /// A server-side counter, with additions and resets
    W8,
    /// A server-side set, with insertions and removals
    W9,
    /// A server-side map, whose fields are set, incremented and removed
    W10,
    /// Sessions as maps that expire, are renewed, and end with a delete
    W11,
    /// Ordinary counters, sets and hashes that Redis clients change and delete
    W12,
    /// Sessions that expire, and whose changes mostly name no lifetime
    W13,
    /// Fixed-window rate limiters: counters that get a lifetime when they are created
    W14,
    /// The keys of W12, changed by Lua scripts
    W15,
    /// Ordinary sorted sets whose members Redis clients add, increment and remove
    W16,
    /// Transfers between accounts, and audits, on strong keys; it adds all clients of --strong
    W17,
}

/// For how many seconds a value of W6, W11, W13 or W14 lasts.
const SESSION_SECONDS: u64 = 3;

/// A lifetime that outlasts most runs.
const LONG_SECONDS: u64 = 3600;

/// One read of W2 and W6 in this many is a list, which costs as much as many reads.
const LIST_EVERY: usize = 8;

/// A session's next operation on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextOperation {
    Read,
    /// Reads it, merges what is there, writes the result.
    Merge,
    /// Writes with its last clock, however old.
    Write,
    Create,
    /// Deletes with its last clock, however old.
    DeleteSeen,
    /// Deletes whatever is there.
    Delete,
    /// Replaces whatever is there.
    Replace,
    /// Writes if the key has no value.
    PutIfAbsent,
    /// Writes, deletes or changes if the key has a value.
    IfPresent(ClientAction),
    /// Writes or deletes with its last `ETag`, however old.
    IfSeen(ClientAction),
    /// Reads it, and writes or deletes with the `ETag` of the answer.
    IfRead(ClientAction),
    /// Changes the counter, the set or the map.
    Change,
    /// The same with a lifetime, in a workload whose other changes name none.
    LogIn,
    /// Gives the key a new lifetime.
    Renew,
}

impl Workload {
    /// Picks the next operation. If it needs a clock and the client has none, the client reads.
    pub fn turn(self, random: &mut Random, has_seen: bool) -> NextOperation {
        let roll = random.below(100);
        let turn = match (self, roll) {
            (Self::W1, 0..25)
            | (Self::W2 | Self::W3 | Self::W7 | Self::W12 | Self::W15 | Self::W16, 0..20)
            | (Self::W4, 0..10)
            | (Self::W5, 50..)
            | (Self::W6, 0..50)
            | (Self::W17, _) => NextOperation::Read,
            (Self::W1, 25..55)
            | (Self::W2, 20..)
            | (Self::W3, 20..35)
            | (Self::W4, 10..60)
            | (Self::W6, 50..70) => NextOperation::Merge,
            (Self::W1, 55..) | (Self::W4, 60..) => NextOperation::Write,
            (Self::W3, 35..65) | (Self::W5, 0..50) | (Self::W6, 70..) | (Self::W7, 20..28) => {
                NextOperation::Create
            }
            (Self::W3, 65..85) => NextOperation::DeleteSeen,
            (Self::W3, 85..) | (Self::W7, 28..35) | (Self::W12 | Self::W15 | Self::W16, 92..) => {
                NextOperation::Delete
            }
            (Self::W7, 35..47) => NextOperation::Replace,
            (Self::W7, 47..55) => NextOperation::PutIfAbsent,
            (Self::W7, 55..63) => NextOperation::IfPresent(ClientAction::Put),
            (Self::W7, 63..67) => NextOperation::IfPresent(ClientAction::Delete),
            (Self::W7, 67..73) => NextOperation::IfSeen(ClientAction::Put),
            (Self::W7, 73..76) => NextOperation::IfSeen(ClientAction::Delete),
            (Self::W7, 76..92) => NextOperation::IfRead(ClientAction::Put),
            (Self::W7, 92..) => NextOperation::IfRead(ClientAction::Delete),
            (Self::W8 | Self::W9 | Self::W10 | Self::W11 | Self::W13 | Self::W14, _) => {
                return self.changing_turn(roll, has_seen);
            }
            (Self::W12 | Self::W15 | Self::W16, 20..92) => NextOperation::Change,
        };
        let needs_clock = matches!(turn, NextOperation::Write | NextOperation::DeleteSeen);
        if needs_clock && !has_seen {
            NextOperation::Merge
        } else {
            turn
        }
    }

    /// Mostly changes, and some whole values and deletes between them.
    fn changing_turn(self, roll: usize, has_seen: bool) -> NextOperation {
        match (self, roll) {
            (Self::W13, 20..35) => NextOperation::LogIn,
            (Self::W14, 20..30) => NextOperation::Create,
            (Self::W13, 80..90) | (Self::W14, 80..) => NextOperation::Change,
            (Self::W11, 45..55) => NextOperation::IfPresent(ClientAction::Patch),
            (Self::W11, 55..80) | (Self::W13, 90..95) | (_, 80..84) => NextOperation::Renew,
            (_, 20..80) => NextOperation::Change,
            (Self::W13, 95..) | (_, 84..92) => NextOperation::Delete,
            (_, 92..95) if has_seen => NextOperation::DeleteSeen,
            (_, 95..97) if has_seen => NextOperation::Write,
            (_, 97..99) => NextOperation::Replace,
            _ => NextOperation::Read,
        }
    }

    /// The type of its values, if the store changes them. W12 and W15 also have keys of the other types.
    pub fn value_type(self) -> Option<ValueType> {
        match self {
            Self::W1 | Self::W2 | Self::W3 | Self::W4 | Self::W5 | Self::W6 | Self::W7 => None,
            Self::W8 | Self::W12 | Self::W14 | Self::W15 => Some(ValueType::Counter),
            Self::W16 => Some(ValueType::SortedSet),
            Self::W9 => Some(ValueType::Set),
            Self::W10 | Self::W11 | Self::W13 | Self::W17 => Some(ValueType::Map),
        }
    }

    /// Whether its clients speak the Redis protocol.
    pub fn uses_redis(self) -> bool {
        matches!(self, Self::W12 | Self::W15 | Self::W16 | Self::W17)
    }

    /// Whether its keys are used slowly, so that their lifetimes end between two operations.
    pub fn outlasts_lifetimes(self) -> bool {
        matches!(self, Self::W13 | Self::W14)
    }

    /// Picks an edit of this type. `seen` names the parts that the client has seen last.
    pub fn edit(
        self,
        of: ValueType,
        mark: &WriteMark,
        seen: &[String],
        random: &mut Random,
    ) -> Edit {
        if self == Self::W13 {
            changes::own_field(mark)
        } else {
            changes::pick(of, mark, seen, random)
        }
    }

    /// Whether a change whose answer shows these parts has opened a window, and must renew its key.
    pub fn opens_window(self, shown: &[String]) -> bool {
        self == Self::W14 && shown.len() == 1
    }

    /// Whether the next read is made by a list.
    pub fn lists(self, random: &mut Random) -> bool {
        matches!(self, Self::W2 | Self::W6) && random.below(LIST_EVERY) == 0
    }

    /// The lifetime in seconds that a write asks for, if any. A renewal always has one.
    pub fn ttl(self, turn: NextOperation, random: &mut Random) -> Option<u64> {
        match (self, turn) {
            (Self::W13 | Self::W14, NextOperation::Change) => None,
            (Self::W11, _) if random.below(4) == 0 => Some(LONG_SECONDS),
            (Self::W6 | Self::W11 | Self::W13 | Self::W14, _) => Some(SESSION_SECONDS),
            _ => (turn == NextOperation::Renew).then_some(LONG_SECONDS),
        }
    }

    /// The name of a whole value. A counter's is the number that it is set to.
    pub fn name(self, mark: WriteMark) -> String {
        if matches!(self, Self::W8 | Self::W14) {
            format!("{:+}", mark.amount)
        } else {
            mark.name
        }
    }

    /// Builds the value that a session writes after it has read `seen`.
    pub fn value(self, name: &str, session: u32, seen: &[Value]) -> Value {
        match self {
            Self::W1 => {
                let sets = seen
                    .iter()
                    .filter_map(|v| Vec::deserialize(v.get("set")?).ok());
                let mut set: Vec<String> = sets.flatten().collect();
                set.push(name.to_owned());
                set.sort_unstable();
                set.dedup();
                json!({"w": name, "set": set})
            }
            Self::W2 => {
                let most = seen.iter().filter_map(|v| v.get("n")?.as_u64()).max();
                json!({"w": name, "n": most.unwrap_or(0) + 1})
            }
            Self::W3
            | Self::W6
            | Self::W7
            | Self::W9
            | Self::W10
            | Self::W11
            | Self::W12
            | Self::W13
            | Self::W15
            | Self::W16
            | Self::W17 => {
                json!({"w": name})
            }
            Self::W8 | Self::W14 => json!(name.parse::<i64>().ok()),
            Self::W4 => json!({"w": name, "counts": count(session, seen)}),
            Self::W5 => json!({"w": name, "pad": "x".repeat(100 + name.len() * 37)}),
        }
    }
}

/// Merges the counts of all siblings, and increments the session's own.
fn count(session: u32, seen: &[Value]) -> BTreeMap<String, u64> {
    let mut out = BTreeMap::new();
    let maps = seen
        .iter()
        .filter_map(|v| BTreeMap::<String, u64>::deserialize(v.get("counts")?).ok());
    for (client, count) in maps.flatten() {
        let most = out.entry(client).or_insert(0);
        *most = count.max(*most);
    }
    *out.entry(session.to_string()).or_insert(0) += 1;
    out
}

/// The keys that a workload's sessions share. Each is retired after a number of operations, to keep
/// the check fast.
pub struct Keys {
    prefix: String,
    /// The number and the use count of each active key.
    slots: Vec<(usize, usize)>,
    next: usize,
    max_uses: usize,
}

/// Keys of a workload in use at once.
const SLOTS: usize = 3;

/// Operations on one key: far below the 200 that are checked quickly.
const USES: usize = 120;

/// The same two for keys that outlast their lifetimes.
const SLOW_SLOTS: usize = 20;
const SLOW_USES: usize = 16;

impl Keys {
    /// Creates keys with this prefix.
    pub fn new(prefix: String, workload: Workload) -> Self {
        let (next, max_uses) = if workload.outlasts_lifetimes() {
            (SLOW_SLOTS, SLOW_USES)
        } else {
            (SLOTS, workload.value_type().map_or(USES, |_| AMOUNTS))
        };
        Self {
            max_uses,
            prefix,
            slots: (0..next).map(|n| (n, 0)).collect(),
            next,
        }
    }

    /// A key in use, and how often it was picked before.
    pub fn pick(&mut self, random: &mut Random) -> (String, usize) {
        let (mut number, mut before) = (0, 0);
        let slot = random.below(self.slots.len());
        if let Some((key, uses)) = self.slots.get_mut(slot) {
            if *uses >= self.max_uses {
                (*key, *uses) = (self.next, 0);
                self.next += 1;
            }
            (number, before) = (*key, *uses);
            *uses += 1;
        }
        (self.name(number), before)
    }

    /// An unused key.
    pub fn fresh(&mut self) -> String {
        self.next += 1;
        self.name(self.next - 1)
    }

    /// Any key created so far.
    pub fn any(&self, random: &mut Random) -> String {
        self.name(random.below(self.next))
    }

    /// The number of keys created so far.
    pub fn made(&self) -> usize {
        self.next
    }

    fn name(&self, number: usize) -> String {
        format!("{}-{number}", self.prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_merge_what_was_seen_and_add_their_own() {
        let rows = [
            (
                Workload::W1,
                vec![json!({"set": ["a", "b"]}), json!({"set": ["b", "c"]})],
                json!({"w": "x", "set": ["a", "b", "c", "x"]}),
            ),
            (
                Workload::W2,
                vec![json!({"n": 3}), json!({"n": 5})],
                json!({"w": "x", "n": 6}),
            ),
            (Workload::W2, vec![], json!({"w": "x", "n": 1})),
            (Workload::W3, vec![json!({})], json!({"w": "x"})),
            (
                Workload::W4,
                vec![
                    json!({"counts": {"1": 4, "2": 1}}),
                    json!({"counts": {"1": 2, "2": 9}}),
                ],
                json!({"w": "x", "counts": {"1": 5, "2": 9}}),
            ),
        ];
        for (workload, seen, want) in rows {
            assert_eq!(workload.value("x", 1, &seen), want, "{workload:?}");
        }
    }

    #[test]
    fn nobody_writes_on_top_of_what_was_never_seen() {
        let mut random = Random::new(1);
        for workload in Workload::value_variants() {
            for _ in 0..500 {
                let turn = workload.turn(&mut random, false);
                assert!(
                    !matches!(turn, NextOperation::Write | NextOperation::DeleteSeen),
                    "{workload:?}"
                );
            }
        }
    }

    #[test]
    fn a_key_is_left_alone_after_its_uses() {
        let (mut keys, mut random) = (Keys::new("k".to_owned(), Workload::W1), Random::new(1));
        let mut uses = BTreeMap::new();
        for _ in 0..5000 {
            *uses.entry(keys.pick(&mut random).0).or_insert(0) += 1;
        }
        assert!(uses.values().all(|n| *n <= USES), "{uses:?}");
        assert_eq!(uses.len(), keys.made());
        let fresh = keys.fresh();
        assert!(!uses.contains_key(&fresh), "{fresh}");
    }
}
