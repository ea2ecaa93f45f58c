//! The clients of all sites use keys on the shard that have a home: they take ids, move money, and pass jobs on. At the
//! end the home moves to each site, which must then have the same keys.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::RedisValue;
use quorate_lab::harness::node::admin_beside;
use quorate_lab::verify::SHARD_PREFIX;
use serde_json::json;
use tokio::time::sleep;

use super::{FurtherWorkload, REPAIR_TIME, Stage, ask, ask_redis, of_admin, until_right};

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "homes on the shard",
    prefixes: &[SHARD_PREFIX],
    run: |stage| Box::pin(run(stage)),
};

const TRANSFER: &str =
    "EVAL \"redis.call('DECRBY', KEYS[1], 3) return redis.call('INCRBY', KEYS[2], 3)\" 2";

/// A run with fewer ids has shown little.
const LEAST_IDS: usize = 10;

#[derive(Default)]
struct HomeLedger {
    ids: BTreeSet<i64>,
    /// The acknowledged jobs that no client has got, and the pops that may have got one unseen.
    owed: BTreeSet<i64>,
    popped: BTreeSet<i64>,
    unknown_pops: usize,
    wrong: Vec<String>,
}

/// The reply of a node to one command in the shared database.
async fn reply(at: &str, command: &str) -> Option<RedisValue> {
    ask_redis(at, &["SELECT 12", command]).await?.pop()
}

fn numbers(value: &RedisValue) -> Vec<i64> {
    if let RedisValue::Array(items) = value {
        return items.iter().flat_map(numbers).collect();
    }
    let RedisValue::Bulk(text) = value else {
        return Vec::new();
    };
    Vec::from_iter(String::from_utf8_lossy(text).parse().ok())
}

async fn work(stage: &Stage, ledger: &RefCell<HomeLedger>) {
    while !stage.is_over() {
        sleep(Duration::from_millis(fastrand::u64(20..150))).await;
        let at = fastrand::choice(stage.all_nodes.borrow().clone()).unwrap();
        match fastrand::u8(..4) {
            _ if ask_redis(&at, &[]).await.is_none() => {}
            0 => add_job(&at, ledger).await,
            1 => match reply(&at, "BLPOP jobs 0.2").await {
                Some(job) => ledger.borrow_mut().popped.extend(numbers(&job)),
                None => ledger.borrow_mut().unknown_pops += 1,
            },
            2 => drop(
                reply(
                    &at,
                    &format!("{TRANSFER} a{} a{}", fastrand::u8(..3), fastrand::u8(..3)),
                )
                .await,
            ),
            _ => {
                let sum: i64 = reply(&at, "MGET a0 a1 a2")
                    .await
                    .iter()
                    .flat_map(numbers)
                    .sum();
                ledger
                    .borrow_mut()
                    .wrong
                    .extend((sum != 0).then(|| format!("{at} sees the sum {sum}")));
            }
        }
    }
}

async fn add_job(at: &str, ledger: &RefCell<HomeLedger>) {
    let highest = ledger.borrow().ids.last().copied();
    let Some(RedisValue::Integer(id)) = reply(at, "INCR id").await else {
        return;
    };
    if Some(id) <= highest || !ledger.borrow_mut().ids.insert(id) {
        (ledger.borrow_mut().wrong).push(format!("{at} gives the id {id} after {highest:?}"));
    }
    if let Some(RedisValue::Integer(_)) = reply(at, &format!("RPUSH jobs {id}")).await {
        ledger.borrow_mut().owed.insert(id);
    }
}

/// The id, the accounts and the jobs, once the home answers.
async fn contents(stage: &Stage) -> [Vec<i64>; 2] {
    let mut found = [Vec::new(), Vec::new()];
    for (command, numbers_found) in ["MGET id a0 a1 a2", "LRANGE jobs 0 -1"]
        .iter()
        .zip(&mut found)
    {
        let read = async || match reply(&stage.any_endpoint(), command).await {
            Some(all @ RedisValue::Array(_)) => {
                *numbers_found = numbers(&all);
                None
            }
            other => Some(format!("{command} gets {other:?}")),
        };
        assert_eq!(until_right(REPAIR_TIME, read).await, None);
    }
    found
}

async fn move_home(stage: &Stage, site: &str) {
    let (body, nodes) = (
        json!({"prefix": SHARD_PREFIX, "site": site}),
        stage.all_nodes.borrow().clone(),
    );
    for node in nodes {
        let change = async || match ask(
            &admin_beside(&node).unwrap(),
            "POST",
            "/sites/home",
            Some(&body),
        )
        .await
        {
            Some((status, answer))
                if status != 200 && of_admin(&node, "/sites").await["site"].is_string() =>
            {
                Some(answer.to_string())
            }
            Some(_) | None => None,
        };
        assert_eq!(until_right(REPAIR_TIME, change).await, None);
    }
}

async fn run(stage: Stage) -> Vec<String> {
    let ledger = RefCell::default();
    join_all((0..4).map(|_| work(&stage, &ledger))).await;
    stage.until_settled().await;
    // The pops of a killed node return after 15 s.
    sleep(Duration::from_secs(20)).await;
    let (mut ledger, left) = (ledger.into_inner(), contents(&stage).await);
    let sites = of_admin(&stage.any_endpoint(), "/sites").await;
    let others = sites["sites"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| &it["name"]);
    for site in others.chain([&sites["site"]]) {
        move_home(&stage, site.as_str().unwrap()).await;
        let found = contents(&stage).await;
        ledger.wrong.extend(
            (found != left).then(|| format!("site {site} has {found:?}, and not {left:?}")),
        );
    }
    let is_lost = |it: &&i64| !ledger.popped.contains(it) && !left[1].contains(it);
    let lost = Vec::from_iter(ledger.owed.iter().filter(is_lost));
    if lost.len() > ledger.unknown_pops || ledger.ids.len() < LEAST_IDS {
        ledger
            .wrong
            .push(format!("of {} jobs, {lost:?} are lost", ledger.ids.len()));
    }
    ledger.wrong
}
