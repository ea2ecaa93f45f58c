//! Scripts on two strong hashes, beside plain writes to them (P21). Under any fault, a reply must tell what was applied.
//! If all faults are planned steps, no request may fail (P19).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::RedisValue;
use tokio::time::sleep;

use super::{FurtherWorkload, Stage, ask_redis};
use crate::scheduler::up_to;

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "transactions",
    prefixes: &["redis/7/"],
    run: |stage| Box::pin(run(stage)),
};

const CLIENTS: usize = 8;
const LONGEST_PAUSE: Duration = Duration::from_millis(300);

/// The beginning of every script.
const GET: &str =
    "local function get(key, field) return tonumber(redis.call('hget', key, field) or 0) end";
/// Overwrites what it has read, and returns the sum of both accounts.
const TRANSFER: &str = "local a, b = get('a', 'n'), get('b', 'n') \
    redis.call('hset', 'a', 'n', a - 1) redis.call('hset', 'b', 'n', b + 1) return a + b";
/// Moves what the plain writes have added.
const DRAIN: &str = "redis.call('hincrby', 'b', 'hits', get('a', 'hits')) return redis.call('hset', 'a', 'hits', 0)";
/// Adds 1 to a field of its own in both keys.
const MARK: &str =
    "redis.call('hincrby', 'a', ARGV[1], 1) return redis.call('hincrby', 'b', ARGV[1], 1)";

/// What the replies have told the clients.
#[derive(Default)]
struct Replies {
    transfers: i64,
    hits: i64,
    ids: BTreeSet<(&'static str, i64)>,
    /// The field of each mark, and the number of keys that may have it.
    marks: Vec<(u64, RangeInclusive<i64>)>,
    /// What a single server would not have answered.
    disorder: Vec<String>,
}

async fn run(stage: Stage) -> Vec<String> {
    let replies = RefCell::new(Replies::default());
    let client = async |_| {
        while !stage.is_over() {
            take_turn(&stage.any_endpoint(), &replies).await;
            sleep(up_to(LONGEST_PAUSE * stage.conditions.pause_factor)).await;
        }
    };
    join_all((0..CLIENTS).map(client)).await;
    stage.until_repaired().await;
    replies.into_inner().judge(&stage).await
}

async fn call(at: &str, command: &str) -> Option<RedisValue> {
    ask_redis(at, &["SELECT 7", command]).await?.pop()
}

/// A script uses both keys, even if it declares only one.
fn script(body: &str) -> String {
    let keys = fastrand::choice(["2 a b", "2 b a", "1 a", "1 b"]).unwrap();
    format!("EVAL \"{GET} {body}\" {keys}")
}

async fn take_turn(at: &str, replies: &RefCell<Replies>) {
    let turn = fastrand::choice([
        "transfer", "drain", "mark", "hit", "a", "b", "c", "c", "d", "d",
    ])
    .unwrap();
    let field = fastrand::u64(..);
    let command = match turn {
        "transfer" => script(TRANSFER),
        "drain" => script(DRAIN),
        "mark" => format!("{} {field}", script(MARK)),
        "hit" => "HINCRBY a hits 1".to_owned(),
        key => format!("HINCRBY {key} id 1"),
    };
    let reply = call(at, &command).await;
    let mut replies = replies.borrow_mut();
    if turn == "mark" {
        let keys = match &reply {
            Some(RedisValue::Integer(_)) => 2..=2,
            Some(RedisValue::Error(why)) if why.starts_with("LOADING") => 0..=0,
            Some(_) | None => 0..=2,
        };
        replies.marks.push((field, keys));
    }
    match (turn, &reply) {
        ("transfer", Some(RedisValue::Integer(0))) => replies.transfers += 1,
        ("hit", Some(RedisValue::Integer(_))) => replies.hits += 1,
        ("drain" | "mark", Some(RedisValue::Integer(_))) => {}
        ("a" | "b" | "c" | "d", Some(RedisValue::Integer(id)))
            if replies.ids.insert((turn, *id)) => {}
        _ => replies
            .disorder
            .push(format!("{command} at {at} has given {reply:?}")),
    }
}

impl Replies {
    async fn judge(self, stage: &Stage) -> Vec<String> {
        let (endpoints, mut wrong) = (stage.endpoints.borrow().clone(), Vec::new());
        let number = async |at: &str, command: &str| match call(at, command).await {
            Some(RedisValue::Integer(number)) => number,
            other => panic!("{command} at {at} gives {other:?} after the last fault"),
        };
        for at in &endpoints {
            number(at, &format!("{} last", script(MARK))).await;
        }
        let both = async |field: &str| {
            let of = async |key| {
                number(
                    &endpoints[0],
                    &format!("EVAL_RO \"{GET} return get(KEYS[1], ARGV[1])\" 1 {key} {field}"),
                )
                .await
            };
            [of("a").await, of("b").await]
        };
        for (field, keys) in self.marks {
            let [a, b] = both(&field.to_string()).await;
            if a != b || a > 1 || !keys.contains(&(a + b)) {
                wrong.push(format!(
                    "the mark {field} counts {a} and {b} times, and its reply allows {keys:?} keys"
                ));
            }
        }
        if stage.conditions.is_planned {
            wrong.extend(self.disorder);
            let ([a, b], hits) = (both("n").await, both("hits").await);
            let (found, told) = (
                [-a, b, hits[0] + hits[1]],
                [self.transfers, self.transfers, self.hits],
            );
            if found != told {
                wrong.push(format!(
                    "the debits, credits and hits are {found:?}, and not {told:?}"
                ));
            }
        }
        wrong
    }
}
