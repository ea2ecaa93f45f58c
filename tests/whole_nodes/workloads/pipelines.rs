//! Pipelines on a shard (P20). Each pushes the numbers from 0 on to a list of its own. The list must then have them once
//! and in their order, without the refused ones, and without a gap before the last one that has run.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::{RedisClient, RedisValue, write_command};
use quorate_lab::harness::node::redis_beside;
use tokio::time::{sleep, timeout};

use super::{FurtherWorkload, Stage, ask_redis, words};
use crate::scheduler::up_to;

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "pipelines",
    prefixes: &["redis/8/"],
    run: |stage| Box::pin(run(stage)),
};

const CLIENTS: usize = 3;
const PUSHES: usize = 12;
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// Longer than a node waits for a leader.
const PATIENCE: Duration = Duration::from_secs(15);

/// The list of a pipeline, and the replies to its first pushes.
struct SentPipeline {
    key: u64,
    replies: Vec<RedisValue>,
}

async fn run(stage: Stage) -> Vec<String> {
    let client = async |_| {
        let mut all = Vec::new();
        while !stage.is_over() {
            let mut pipeline = SentPipeline {
                key: fastrand::u64(..),
                replies: Vec::new(),
            };
            drop(timeout(PATIENCE, pipeline.send(&stage.any_endpoint())).await);
            all.push(pipeline);
            sleep(up_to(LONGEST_PAUSE * stage.conditions.pause_factor.max(1))).await;
        }
        all
    };
    let all = join_all((0..CLIENTS).map(client)).await;
    stage.until_settled().await;
    let mut wrong = Vec::new();
    if !all.iter().flatten().any(|it| it.accepted().len() == PUSHES) {
        wrong.push("no pipeline was acknowledged".to_owned());
    }
    for pipeline in all.iter().flatten() {
        wrong.extend(pipeline.flaw(&stage.any_endpoint()).await);
    }
    wrong
}

impl SentPipeline {
    /// A blocking command divides the pushes into batches, and the second piece may arrive while one runs.
    async fn send(&mut self, at: &str) -> Option<()> {
        let mut commands = vec!["SELECT 8".to_owned()];
        for number in 0..PUSHES {
            commands.push(format!("RPUSH {} {number}", self.key));
            commands.extend((fastrand::u8(..8) == 0).then(|| "BLPOP empty 0.01".to_owned()));
        }
        let mut bytes = Vec::new();
        for command in &commands {
            write_command(&mut bytes, &words(command));
        }
        let mut client = RedisClient::connect(&redis_beside(at)?, None).await.ok()?;
        let (first, second) = bytes.split_at(fastrand::usize(..bytes.len()));
        client.send(first).await.ok()?;
        sleep(up_to(Duration::from_millis(5))).await;
        client.send(second).await.ok()?;
        for command in &commands {
            let reply = client.receive().await.ok()?.value;
            (self.replies).extend(command.starts_with("RPUSH").then_some(reply));
        }
        Some(())
    }

    /// The numbers that were acknowledged.
    fn accepted(&self) -> Vec<usize> {
        let is_accepted = |it: &usize| matches!(self.replies[*it], RedisValue::Integer(_));
        (0..self.replies.len()).filter(is_accepted).collect()
    }

    async fn flaw(&self, at: &str) -> Option<String> {
        let Self { key, replies } = self;
        let read = ask_redis(at, &["SELECT 8", &format!("LRANGE {key} 0 -1")]).await;
        let Some([_, RedisValue::Array(list)]) = read.as_deref() else {
            return Some(format!("the final read of the list {key} gives {read:?}"));
        };
        let accepted = self.accepted();
        let has_lengths = (accepted.iter().zip(1..))
            .all(|(number, length)| replies[*number] == RedisValue::Integer(length));
        let possible = accepted.iter().copied().chain(replies.len()..PUSHES);
        let possible = Vec::from_iter(possible.map(|it| RedisValue::Bulk(it.to_string().into())));
        let is_right = has_lengths && list.len() >= accepted.len() && possible.starts_with(list);
        (!is_right).then(|| format!("the list {key} has {list:?} after the replies {replies:?}"))
    }
}
