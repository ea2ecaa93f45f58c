//! Clients add elements to a few ordinary `HyperLogLog`s through any node. In the end each has every element that was
//! acknowledged, on whichever side of a cut, and none that was never sent.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::RedisValue;
use quorate::dynamo::command::RegisterChange;
use quorate::executor::HyperLogLog;
use tokio::time::sleep;

use super::{FurtherWorkload, REPAIR_TIME, Stage, ask_redis, until_right};

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "hyperloglogs",
    prefixes: &["redis/9/"],
    run: |stage| Box::pin(run(stage)),
};

/// A key, some elements, and whether they were acknowledged.
type Addition = (u8, Vec<String>, bool);

async fn run(stage: Stage) -> Vec<String> {
    stage.ask_for_rule("redis/9/", false).await;
    let added: Vec<Addition> = join_all((0..3).map(|client| add(&stage, client)))
        .await
        .concat();
    let mut wrong = Vec::from_iter(
        added
            .iter()
            .all(|it| !it.2)
            .then(|| "no PFADD was acknowledged".to_owned()),
    );
    stage.until_settled().await;
    for key in 0..2 {
        let [least, most] = [true, false].map(|needs_ack| {
            let elements = added
                .iter()
                .filter(|it| it.0 == key && (it.2 || !needs_ack))
                .flat_map(|it| &it.1);
            let (ranks, mut all) = (
                elements
                    .map(|it| HyperLogLog::register_of(it.as_bytes()))
                    .collect(),
                HyperLogLog::default(),
            );
            all.apply(&RegisterChange {
                ranks,
                merges_dense: None,
            });
            all.count()
        });
        let miscount = async || match ask_redis(
            &stage.any_endpoint(),
            &["SELECT 9", &format!("PFCOUNT {key}")],
        )
        .await
        .as_deref()
        {
            Some([_, RedisValue::Integer(count)]) if (least..=most).contains(count) => None,
            other => Some(format!(
                "PFCOUNT {key} gives {other:?}, and not from {least} to {most}"
            )),
        };
        wrong.extend(until_right(REPAIR_TIME, miscount).await);
    }
    wrong
}

/// The first key stays sparse. A client repeats what has failed, so that few additions stay in doubt.
async fn add(stage: &Stage, client: u8) -> Vec<Addition> {
    let mut added: Vec<Addition> = Vec::new();
    while !stage.is_over() {
        let (key, turn) = (fastrand::u8(..2), added.len());
        let new = || {
            (
                key,
                (0..=19 * key)
                    .map(|it| format!("{client}-{turn}-{it}"))
                    .collect(),
                false,
            )
        };
        let (key, elements, _) = added.pop_if(|it| !it.2).unwrap_or_else(new);
        let replies = ask_redis(
            &stage.any_endpoint(),
            &["SELECT 9", &format!("PFADD {key} {}", elements.join(" "))],
        )
        .await;
        added.push((
            key,
            elements,
            matches!(replies.as_deref(), Some([_, RedisValue::Integer(_)])),
        ));
        sleep(Duration::from_millis(fastrand::u64(20..100)) * stage.conditions.pause_factor).await;
    }
    added
}
