//! One client writes to two Redis databases, and flushes the ordinary one again and again. No write that was acknowledged
//! before an acknowledged flush may be seen after it (P7), and a flush must take no other write (P1). A flush may miss
//! writes if its node cannot reach several members, since fallbacks then answer in place of the owners.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate::client::redis::RedisValue;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{FurtherWorkload, Stage, ask, ask_redis, of_admin};

const FLUSHED: &str = "redis%2F5%2F";
const KEPT: &str = "redis%2F6%2F";
const KEYS: u8 = 12;

/// With so many further keys, a flush deletes in batches.
const BATCHED_FROM: usize = 500;

/// What a strict read of a key may show.
#[derive(Default)]
struct FlushedKey {
    /// The last acknowledged write, unless a flush may have taken it.
    certain: Option<u64>,
    /// The writes that may be there.
    possible: BTreeSet<u64>,
    /// The writes with an unknown outcome. They may appear at any time.
    unknown: BTreeSet<u64>,
}

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "flushes",
    prefixes: &["redis/5/", "redis/6/"],
    run: |stage| Box::pin(run(stage)),
};

async fn run(stage: Stage) -> Vec<String> {
    stage.ask_for_rule("redis/5/", false).await;
    let (mut keys, mut wrong) = (BTreeMap::<String, FlushedKey>::new(), Vec::new());
    let batched_at = fastrand::u64(20..150);
    for version in (1..).take_while(|_| !stage.is_over()) {
        sleep(Duration::from_millis(fastrand::u64(20..120))).await;
        let (at, database) = (
            stage.any_endpoint(),
            fastrand::choice([FLUSHED, FLUSHED, KEPT]),
        );
        let name = format!("{}{}", database.unwrap(), fastrand::u8(..KEYS));
        let key = keys.entry(name.clone()).or_default();
        match fastrand::u8(..40) {
            _ if version == batched_at => {
                let pairs = (0..BATCHED_FROM).map(|n| format!("further-{n} 1"));
                let fill = format!("MSET {}", pairs.collect::<Vec<_>>().join(" "));
                ask_redis(&at, &["SELECT 5", &fill]).await;
                flush(&at, &mut keys).await;
            }
            0 => flush(&at, &mut keys).await,
            1..20 => wrong.extend(key.read(&at, &name).await.flatten()),
            _ => key.write(&at, &name, version).await,
        }
    }
    if keys.values().all(|key| key.possible.is_empty()) {
        wrong.push("no write beside the flushes was acknowledged".to_owned());
    }
    stage.until_settled().await;
    for (name, key) in &keys {
        let read = key.read(&stage.any_endpoint(), name).await;
        wrong.extend(read.unwrap_or(Some(format!("the final read of {name} has failed"))));
    }
    wrong
}

async fn flush(at: &str, keys: &mut BTreeMap<String, FlushedKey>) {
    let had_owners = reaches_all_but_one(at).await;
    let replies = ask_redis(at, &["SELECT 5", "FLUSHDB"]).await;
    let is_acknowledged = replies.is_some_and(|it| it[1] == RedisValue::Simple("OK".into()));
    let is_complete = is_acknowledged && had_owners && reaches_all_but_one(at).await;
    for (_, key) in keys.iter_mut().filter(|it| it.0.starts_with(FLUSHED)) {
        key.certain = None;
        key.possible.retain(|_| !is_complete);
    }
}

async fn reaches_all_but_one(at: &str) -> bool {
    let status = of_admin(at, "/status").await;
    let away = |members: &Vec<Value>| members.iter().filter(|it| it["reachable"] != true).count();
    status["members"].as_array().is_some_and(|it| away(it) <= 1)
}

impl FlushedKey {
    async fn write(&mut self, at: &str, name: &str, version: u64) {
        let path = format!("/v1/{name}?mode=strict&clock=latest");
        match ask(at, "PUT", &path, Some(&json!({"value": version}))).await {
            Some((200..300, _)) => {
                (self.certain, self.possible) = (Some(version), [version].into());
            }
            Some(_) | None => drop(self.unknown.insert(version)),
        }
    }

    /// What is wrong with the answer, if there is one.
    async fn read(&self, at: &str, name: &str) -> Option<Option<String>> {
        let (status, body) = ask(at, "GET", &format!("/v1/{name}?mode=strict"), None).await?;
        [200, 404].contains(&status).then_some(())?;
        let values = body["value"].as_array().into_iter().flatten();
        let shown: Vec<u64> = values.map(|it| it.as_u64().unwrap()).collect();
        let may_be = |it: &u64| self.possible.contains(it) || self.unknown.contains(it);
        Some(if let Some(version) = shown.iter().find(|it| !may_be(it)) {
            Some(format!(
                "{name} shows the flushed or replaced write {version} at {at}"
            ))
        } else {
            let lost = self.certain.filter(|_| shown.is_empty());
            lost.map(|version| format!("{name} has lost the write {version} at {at}"))
        })
    }
}
