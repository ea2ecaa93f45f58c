//! The rounds of a following backup. One client writes keys, and asks any node in between which keys have changed. A
//! complete round must have named every key whose write was acknowledged since the last gap.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::{FurtherWorkload, REPAIR_TIME, Stage, ask, until_right};

const PREFIX: &str = "followed-";
const SHARD_PREFIX: &str = "redis/10/followed-";

#[derive(Default)]
struct RoundFollower {
    prefix: &'static str,
    cursor: Value,
    /// The keys that a later round must name.
    owed: BTreeSet<String>,
    wrong: Vec<String>,
}

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "rounds",
    prefixes: &[PREFIX],
    run: |stage| Box::pin(run(stage, PREFIX)),
};

pub const ON_SHARD: FurtherWorkload = FurtherWorkload {
    name: "rounds on the shard",
    prefixes: &[SHARD_PREFIX],
    run: |stage| Box::pin(run(stage, SHARD_PREFIX)),
};

async fn run(stage: Stage, prefix: &'static str) -> Vec<String> {
    let mut follower = RoundFollower {
        prefix,
        ..RoundFollower::default()
    };
    for number in (0..).take_while(|_| !stage.is_over()) {
        sleep(Duration::from_millis(fastrand::u64(20..200))).await;
        if number % 4 == 0 {
            follower.step(&stage.any_endpoint()).await;
            continue;
        }
        let key = format!("{prefix}{number}");
        let (path, body) = (format!("/v1/{key}?mode=strict"), json!({"value": number}));
        if let Some((200..300, _)) = ask(&stage.any_endpoint(), "POST", &path, Some(&body)).await {
            follower.owed.insert(key);
        }
    }
    stage.until_settled().await;
    let last_round = async || {
        let is_complete = follower.step(&stage.any_endpoint()).await;
        (is_complete != Some(true)).then(|| "no round is complete".to_owned())
    };
    let mut wrong = Vec::from_iter(until_right(REPAIR_TIME, last_round).await);
    // Without a fault, there must be no gap.
    let (path, body) = (format!("/v1/{prefix}last?mode=strict"), json!({"value": 0}));
    ask(&stage.any_endpoint(), "POST", &path, Some(&body)).await;
    follower.owed.insert(format!("{prefix}last"));
    if follower.step(&stage.any_endpoint()).await != Some(true) {
        wrong.push("a round is not complete although there is no fault".to_owned());
    }
    [follower.wrong, wrong].concat()
}

impl RoundFollower {
    /// Asks for the next changes. Returns whether the round is complete, if there is an answer.
    async fn step(&mut self, at: &str) -> Option<bool> {
        let query = json!({"prefix": self.prefix, "cursor": self.cursor});
        let answer = ask(at, "POST", "/v1/?many=changes", Some(&query)).await;
        let (_, answer) = answer.filter(|(status, _)| *status == 200)?;
        self.cursor = answer["cursor"].clone();
        for key in answer["keys"].as_array().unwrap() {
            self.owed.remove(key.as_str().unwrap());
        }
        match answer["progress"].as_str().unwrap() {
            "behind" => return Some(false),
            "complete" if !self.owed.is_empty() => {
                let owed = &self.owed;
                (self.wrong).push(format!("a complete round at {at} has missed {owed:?}"));
            }
            _ => {}
        }
        self.owed.clear();
        Some(answer["progress"] == "complete")
    }
}
