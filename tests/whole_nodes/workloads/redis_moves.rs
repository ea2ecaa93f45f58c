//! Moves keys between a real Redis and the shard with `import --follow` and `export --follow`, while a program changes them.
//!
//! A move may fail during a fault. After one that succeeds, both sides must be equal, and they must stay so.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::client::redis::RedisValue;
use quorate_lab::harness::node::redis_beside;
use tokio::time::sleep;

use super::{FurtherWorkload, REPAIR_TIME, Stage, ask_redis, until_right};
use crate::commands::RunningCommand;
use crate::redis_bridge::{BRIDGED_REDIS, RedisBridge};
use crate::scheduler::up_to;

const SELECT: &str = "SELECT 12";

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "moves with Redis",
    prefixes: &["redis/12/"],
    run: |stage| Box::pin(run(stage)),
};

const SORTED_MEMBERS: &str =
    "EVAL \"local all = redis.call('smembers', KEYS[1]) table.sort(all) return all\" 1 @";

/// For each type, a write and the read of the whole value. `@` stands for the key, and `#` for a rising number.
const TYPES: [[&str; 2]; 6] = [
    ["SET @ v#", "GET @"],
    ["RPUSH @ #", "LRANGE @ 0 -1"],
    ["HSET @ a # b x#", "HMGET @ a b"],
    ["SADD @ #", SORTED_MEMBERS],
    ["ZADD @ # m#", "ZRANGE @ 0 -1 WITHSCORES"],
    ["XADD @ #-1 f #", "XRANGE @ - +"],
];

/// Each trial has its own keys, since a request without an answer may take effect much later.
struct MoveTrial<'a> {
    stage: &'a Stage,
    is_import: bool,
    id: u32,
    writes: u32,
    /// The types whose keys have had a write without an answer.
    doubted: BTreeSet<usize>,
}

/// A read, and the reply that it has had in the source of a move.
type MovedValue = (String, RedisValue);

async fn run(stage: Stage) -> Vec<String> {
    let _redis = RedisBridge::start(&stage.dir);
    let mut moved = Vec::new();
    let mut trial = async |is_import| {
        let values = MoveTrial::new(&stage, is_import).run().await;
        values.map(|values| moved.extend(values))
    };
    while !stage.is_over() {
        trial(fastrand::bool()).await;
        sleep(up_to(Duration::from_secs(3))).await;
    }
    stage.until_settled().await;
    let is_import = fastrand::bool();
    let last = async || (trial(is_import).await.is_none()).then(|| "no move succeeds".to_owned());
    let mut wrong = Vec::from_iter(until_right(REPAIR_TIME, last).await);
    for (read, value) in moved {
        let found = say(&stage.any_endpoint(), &read).await;
        if found.as_ref() != Some(&value) {
            wrong.push(format!(
                "{read} was {value:?} after its move, and is {found:?}"
            ));
        }
    }
    wrong
}

/// `None` unless the command has succeeded.
async fn say(at: &str, command: &str) -> Option<RedisValue> {
    let reply = ask_redis(at, &[SELECT, command]).await?.pop();
    reply.filter(|it| !matches!(it, RedisValue::Error(_)))
}

impl<'a> MoveTrial<'a> {
    fn new(stage: &'a Stage, is_import: bool) -> Self {
        Self {
            stage,
            is_import,
            id: fastrand::u32(..),
            writes: 0,
            doubted: BTreeSet::new(),
        }
    }

    /// The addresses of the source and the target.
    fn sides(&self) -> [String; 2] {
        let mut sides = [self.stage.any_endpoint(), BRIDGED_REDIS.to_owned()];
        sides.rotate_left(self.is_import.into());
        sides
    }

    fn command(&self, pattern: &str, of_type: usize) -> String {
        let command = pattern.replace('@', &format!("{}-{of_type}", self.id));
        command.replace('#', &self.writes.to_string())
    }

    async fn write(&mut self) {
        self.writes += 1;
        let of_type = fastrand::usize(..TYPES.len());
        let pattern = if fastrand::u8(..6) == 0 {
            "DEL @"
        } else {
            TYPES[of_type][0]
        };
        let [source, _] = self.sides();
        if say(&source, &self.command(pattern, of_type))
            .await
            .is_none()
        {
            self.doubted.insert(of_type);
        }
        sleep(up_to(Duration::from_millis(150))).await;
    }

    /// `None` if a fault has ended it early.
    async fn run(mut self) -> Option<Vec<MovedValue>> {
        for _ in 0..6 {
            self.write().await;
        }
        let verb = if self.is_import {
            "import --from"
        } else {
            "export --to"
        };
        let redis = redis_beside(BRIDGED_REDIS)?;
        let endpoints = self.stage.endpoints.borrow().join(",");
        let moving = RunningCommand::start(&format!(
            "{verb} redis://{redis}/12 --follow --overwrite --endpoints {endpoints}"
        ));
        while !(moving.has_said("all keys are compared") || moving.has_ended()) {
            self.write().await;
        }
        for _ in 0..fastrand::u8(..24) {
            self.write().await;
        }
        moving.interrupt().await.ok()?;
        let mut moved = Vec::new();
        for of_type in (0..TYPES.len()).filter(|it| !self.doubted.contains(it)) {
            let read = self.command(TYPES[of_type][1], of_type);
            let [source, target] = self.sides();
            let value = say(&source, &read).await?;
            assert_eq!(say(&target, &read).await?, value, "{read} after {verb}");
            moved.push((read, value));
        }
        Some(moved)
    }
}
