//! The shard's side of a following backup. One client writes keys, and reads the committed entries in between. A round must
//! have every acknowledged write since the last gap.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate::client::{Client, Request};
use quorate::wire::rounds::{CommittedEntries, LogSpan};
use quorate_lab::harness::node::admin_beside;
use serde_json::json;
use tokio::time::sleep;

use super::{ANSWER_TIME, FurtherWorkload, REPAIR_TIME, Stage, ask, until_right};

const PREFIX: &str = "redis/10/logged-";

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "the shard's log",
    prefixes: &[PREFIX],
    run: |stage| Box::pin(run(stage)),
};

#[derive(Default)]
struct LogFollower {
    read: Option<LogSpan>,
    /// The numbers of the keys that a later round must have.
    owed: BTreeSet<u32>,
    wrong: Vec<String>,
}

async fn run(stage: Stage) -> Vec<String> {
    let mut follower = LogFollower::default();
    for number in (1..).take_while(|_| !stage.is_over()) {
        sleep(Duration::from_millis(fastrand::u64(50..400))).await;
        if number % 4 == 0 {
            follower.round(&stage).await;
        } else {
            follower.write(&stage, number).await;
        }
    }
    stage.until_settled().await;
    // Without a fault, there must be no gap.
    let last_round = async || {
        follower.write(&stage, 0).await;
        let is_whole = follower.round(&stage).await;
        (is_whole != Some(true)).then(|| "no round is without a gap".to_owned())
    };
    let unfinished = until_right(REPAIR_TIME, last_round).await;
    follower.wrong.into_iter().chain(unfinished).collect()
}

impl LogFollower {
    async fn write(&mut self, stage: &Stage, number: u32) {
        let (path, body) = (format!("/v1/{PREFIX}{number}."), json!({"value": number}));
        if let Some((200..300, _)) = ask(&stage.any_endpoint(), "POST", &path, Some(&body)).await {
            self.owed.insert(number);
        }
    }

    /// Returns whether the round has no gap, if a leader has answered.
    async fn round(&mut self, stage: &Stage) -> Option<bool> {
        let mut end = None;
        self.read = self.read.as_ref().map(LogSpan::emptied);
        while end.is_none() || self.read.as_ref().map(|it| it.indexes.end) < end {
            let answer = next_entries(stage, self.read.as_ref()).await?;
            end.get_or_insert(answer.committed);
            self.read = Some(answer.read);
            let Some(entries) = answer.entries else {
                self.owed.clear();
                return Some(false);
            };
            let text = String::from_utf8_lossy(&entries.concat()).into_owned();
            (self.owed).retain(|number| !text.contains(&format!("logged-{number}.")));
        }
        if !self.owed.is_empty() {
            let owed = std::mem::take(&mut self.owed);
            self.wrong.push(format!("a round has missed {owed:?}"));
        }
        Some(true)
    }
}

/// The entries behind `read`, from the member that leads.
async fn next_entries(stage: &Stage, read: Option<&LogSpan>) -> Option<CommittedEntries> {
    let query = json!({"reader": 1, "read": read});
    let request = Request::json("POST", "/backup/entries", Some(&query));
    let mut members = stage.endpoints.borrow().clone();
    fastrand::shuffle(&mut members);
    for member in members {
        let admin = admin_beside(&member).unwrap();
        let answer = Client::new(&admin).ask(&request, ANSWER_TIME).await;
        if let Some(answer) = answer.ok().filter(|it| it.status == 200) {
            return Some(rmp_serde::from_slice(&answer.body).unwrap());
        }
    }
    None
}
