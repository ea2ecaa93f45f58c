//! A list and a counter that only grow together, and the judge of their history through restores, recoveries, undos
//! and the loss of a home.
//!
//! Those steps may take back the last writes. They never take a part of a write, an earlier write, or a later one.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate::client::redis::RedisValue;
use quorate::clock::Stamp;

use crate::scheduler::now;
use crate::workloads::{Stage, ask_redis};

/// Its keys are the list, the counter and the seal.
const APPEND: &str = "if redis.call('exists', KEYS[3]) == 1 then return redis.error_reply('ERR sealed') end \
    local time = redis.call('time') \
    return {redis.call('rpush', KEYS[1], ARGV[1]), redis.call('incr', KEYS[2]), time[1] * 1000 + time[2] / 1000}";

const READ: &str =
    "return {tonumber(redis.call('get', KEYS[2]) or 0), redis.call('lrange', KEYS[1], 0, -1)}";

/// Only its first run has an effect, so a request without an answer can do no harm later.
const DELETE_ONCE: &str = "if redis.call('append', KEYS[3], 'x') == 2 then redis.call('del', KEYS[1], KEYS[2]) end return 1";

const SEAL: &str = "redis.call('setnx', KEYS[3], 'x') return 1";

/// Writes that are this far apart have different times, also under leaders with different clocks.
const TIME_MARGIN: Duration = Duration::from_millis(100);

pub struct Ledger {
    database: u8,
    name: String,
    writes: RefCell<Vec<LedgerWrite>>,
    pub losses: RefCell<Vec<Loss>>,
}

#[derive(Debug, Clone, Copy)]
struct LedgerWrite {
    sent: Duration,
    ended: Duration,
    outcome: WriteOutcome,
    /// Whether `WAIT` has reported it in another site.
    has_spread: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum WriteOutcome {
    /// With its index in the list.
    Acknowledged(usize),
    Refused,
    Unknown,
}

/// The moment to which the keys go back lies between these times.
#[derive(Debug, Clone, Copy)]
pub struct Moment {
    pub earliest: Duration,
    pub latest: Duration,
}

/// A step that has taken back the writes since a moment.
#[derive(Debug, Clone, Copy)]
pub struct Loss {
    pub back_to: Moment,
    pub struck_at: Duration,
    /// From the strike until then, no write can succeed.
    pub repair_began: Duration,
    /// Whether a write that it takes may return at another place. After a recovery it may, since a former leader keeps
    /// the entries that it could not commit.
    pub reorders: bool,
}

impl Loss {
    /// A loss whose repair begins at once.
    pub fn now(back_to: Moment) -> Self {
        Self {
            back_to,
            struck_at: now(),
            repair_began: now(),
            reorders: false,
        }
    }

    fn may_take(&self, write: &LedgerWrite) -> bool {
        write.ended >= self.back_to.earliest && write.sent <= self.struck_at && !write.has_spread
    }

    fn may_move(&self, write: &LedgerWrite) -> bool {
        self.reorders && self.may_take(write)
    }

    fn must_take(&self, write: &LedgerWrite) -> bool {
        write.sent > self.back_to.latest && write.ended < self.struck_at
    }

    fn forbids(&self, write: &LedgerWrite) -> bool {
        write.sent > self.struck_at && write.ended < self.repair_began
    }
}

impl Ledger {
    pub fn new(database: u8, id: u32) -> Self {
        Self {
            database,
            name: format!("ledger-{id}"),
            writes: RefCell::default(),
            losses: RefCell::default(),
        }
    }

    /// The prefix of the list and the counter, as HTTP names them.
    pub fn prefix(&self) -> String {
        format!("redis/{}/{}:", self.database, self.name)
    }

    /// The reply to a script, and to the further commands on its connection.
    async fn eval_and(
        &self,
        at: &str,
        (script, argument): (&str, usize),
        further: &[&str],
    ) -> Option<Vec<RedisValue>> {
        let name = &self.name;
        let select = format!("SELECT {}", self.database);
        let eval = format!("EVAL \"{script}\" 3 {name}:list {name}:count {name}-seal {argument}");
        let mut replies = ask_redis(at, &[&[&*select, &eval], further].concat()).await?;
        Some(replies.split_off(1))
    }

    async fn eval(&self, at: &str, script: &str) -> Option<RedisValue> {
        self.eval_and(at, (script, 0), &[]).await?.pop()
    }

    /// Sends one write. If it is acknowledged, returns the cluster's time of it, and when that time was.
    pub async fn append(&self, at: &str) -> Option<(Stamp, Moment)> {
        self.append_and(at, &[]).await
    }

    /// Sends one write, and waits until another site has it.
    pub async fn append_and_wait(&self, at: &str) {
        self.append_and(at, &["WAIT 1 9000"]).await;
    }

    /// How many writes `WAIT` has reported in another site.
    pub fn spread(&self) -> usize {
        self.writes
            .borrow()
            .iter()
            .filter(|it| it.has_spread)
            .count()
    }

    async fn append_and(&self, at: &str, wait: &[&str]) -> Option<(Stamp, Moment)> {
        let mut write = LedgerWrite {
            sent: now(),
            ended: Duration::MAX,
            outcome: WriteOutcome::Unknown,
            has_spread: false,
        };
        let number = self.writes.borrow().len();
        self.writes.borrow_mut().push(write);
        let replies = self.eval_and(at, (APPEND, number), wait).await?;
        write.ended = now();
        write.outcome = WriteOutcome::Refused;
        let mut time = None;
        if let RedisValue::Array(numbers) = &replies[0] {
            let [length, count, millis] = [0, 1, 2].map(|it| integer(&numbers[it]));
            assert_eq!(length, count, "the list and the counter of {}", self.name);
            write.outcome = WriteOutcome::Acknowledged(length - 1);
            write.has_spread = matches!(replies.get(1), Some(RedisValue::Integer(1..)));
            time = Some(Stamp(millis as u64));
        } else {
            println!("{:.3?}: {at} refuses a write: {:?}", now(), replies[0]);
        }
        self.writes.borrow_mut()[number] = write;
        let moment = Moment {
            earliest: write.sent,
            latest: write.ended + TIME_MARGIN,
        };
        Some((time?, moment))
    }

    /// No write has an effect afterwards.
    pub async fn seal(&self, stage: &Stage) -> Option<()> {
        let reply = self.eval(&stage.any_endpoint(), SEAL).await?;
        (reply == RedisValue::Integer(1)).then_some(())
    }

    /// Deletes the keys of a sealed ledger.
    pub async fn delete(&self, stage: &Stage) -> Option<()> {
        let reply = self.eval(&stage.any_endpoint(), DELETE_ONCE).await?;
        (reply == RedisValue::Integer(1)).then_some(())
    }

    /// Reads the keys through a node, and fails unless they fit all writes and losses. Returns the length of the list.
    pub async fn check(&self, at: &str) -> Option<usize> {
        let asked = now();
        let RedisValue::Array(reply) = self.eval(at, READ).await? else {
            return None;
        };
        let [count, RedisValue::Array(list)] = &reply[..] else {
            panic!("{reply:?}");
        };
        let places: BTreeMap<_, _> = list.iter().map(integer).zip(0..).collect();
        let name = &self.name;
        assert_eq!(places.len(), list.len(), "{name} has a write twice");
        assert_eq!(integer(count), list.len(), "{name} has half of a write");
        let losses = self.losses.borrow();
        for (number, write) in self.writes.borrow().iter().enumerate() {
            let any =
                |rule: fn(&Loss, &LedgerWrite) -> bool| losses.iter().any(|it| rule(it, write));
            let found = places.get(&number);
            let is_right = match (write.outcome, found) {
                (WriteOutcome::Acknowledged(_), _) if any(Loss::forbids) => false,
                (WriteOutcome::Acknowledged(place), Some(at)) => {
                    (place == *at || any(Loss::may_move)) && !any(Loss::must_take)
                }
                (WriteOutcome::Acknowledged(_), None) => {
                    write.ended >= asked || any(Loss::may_take)
                }
                (WriteOutcome::Refused, _) => found.is_none(),
                (WriteOutcome::Unknown, _) => true,
            };
            assert!(
                is_right,
                "{name} has write {number} at {found:?}: {write:?}, with {losses:?}"
            );
        }
        Some(list.len())
    }
}

fn integer(value: &RedisValue) -> usize {
    if let RedisValue::Bulk(text) = value {
        return str::from_utf8(text).unwrap().parse().unwrap();
    }
    let RedisValue::Integer(number) = value else {
        panic!("{value:?} is no number");
    };
    *number as usize
}
