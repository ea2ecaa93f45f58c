//! An operator moves two prefixes between the ring and the shard again and again, and sometimes reverses a change that is
//! still pending. Clients add to counters and sets meanwhile, and create and delete keys. In the end each acknowledged
//! write counts once, and no deleted key is back.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::RedisValue;
use quorate_lab::harness::node::admin_beside;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{FurtherWorkload, Stage, ask, ask_redis, eventually, of_admin};

const PREFIXES: [&str; 2] = ["moving/", "redis/14/m"];

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "key moves",
    prefixes: &["moving/", "redis/14/"],
    run: |stage| Box::pin(run(stage)),
};

/// What one client has done under one prefix. `None` stands for an unknown outcome.
#[derive(Default)]
struct MovingWrites {
    additions: Vec<Option<bool>>,
    members: Vec<Option<bool>>,
    /// Whether each key must be there.
    keys: Vec<Option<bool>>,
}

async fn run(stage: Stage) -> Vec<String> {
    let clients = join_all((0..4).map(|client| write(&stage, client)));
    let (written, ()) = tokio::join!(clients, operate(&stage));
    stage.until_repaired().await;
    let mut wrong = Vec::new();
    // A key that an engine has kept from an earlier move would show only there.
    for is_strong in [false, true] {
        for prefix in PREFIXES {
            eventually("the keys have moved", async || {
                settle(&stage, prefix, is_strong).await
            })
            .await;
        }
        for (client, writes) in written.iter().enumerate() {
            wrong.extend(writes.judge(&stage, &name_of(client)).await);
        }
    }
    wrong
}

fn name_of(client: usize) -> String {
    format!("{}{client}", PREFIXES[client % 2])
}

async fn change(stage: &Stage, prefix: &str, is_strong: bool) -> Option<()> {
    let body = json!({"prefix": prefix, "remove": !is_strong});
    let admin = admin_beside(&stage.any_endpoint())?;
    (ask(&admin, "POST", "/cluster/strong", Some(&body)).await?.0 == 200).then_some(())
}

async fn settle(stage: &Stage, prefix: &str, is_strong: bool) -> Option<()> {
    change(stage, prefix, is_strong).await?;
    (of_admin(&stage.any_endpoint(), "/cluster/strong").await["pending"] == false).then_some(())
}

async fn operate(stage: &Stage) {
    let mut are_strong = [false, true];
    while !stage.is_over() {
        let which = fastrand::usize(..2);
        are_strong[which] ^= true;
        change(stage, PREFIXES[which], are_strong[which]).await;
        let longest = [300, 2000, 5000][fastrand::usize(..3)];
        sleep(Duration::from_millis(fastrand::u64(..longest))).await;
    }
}

/// Whether a write was applied, and its answer.
async fn send(at: &str, method: &'static str, key: &str, body: Value) -> (Option<bool>, Value) {
    match ask(at, method, &format!("/v1/{key}"), Some(&body)).await {
        Some((200 | 201, answer)) => (Some(true), answer),
        Some((status, answer)) if status < 500 || answer["outcome"] == "not_applied" => {
            (Some(false), answer)
        }
        Some(_) | None => (None, Value::Null),
    }
}

/// One write of the kind, through Redis in half of the cases where that is possible.
async fn patch(at: &str, key: &str, command: [&str; 2], body: Value) -> Option<bool> {
    let Some(name) = key.strip_prefix("redis/14/").filter(|_| fastrand::bool()) else {
        return send(at, "PATCH", key, body).await.0;
    };
    let command = format!("{} {name} {}", command[0], command[1]);
    let reply = ask_redis(at, &["SELECT 14", &command]).await?.pop()?;
    let is_refused =
        matches!(&reply, RedisValue::Error(why) if why.contains("nothing was applied"));
    (is_refused || matches!(reply, RedisValue::Integer(_))).then_some(!is_refused)
}

async fn write(stage: &Stage, client: usize) -> MovingWrites {
    let (name, mut done) = (name_of(client), MovingWrites::default());
    while !stage.is_over() {
        let at = stage.any_endpoint();
        match fastrand::u8(..3) {
            0 => {
                let counter = format!("{name}-count");
                (done.additions)
                    .push(patch(&at, &counter, ["INCRBY", "1"], json!({"add": 1})).await);
            }
            1 => {
                let (set, member) = (format!("{name}-set"), done.members.len().to_string());
                (done.members)
                    .push(patch(&at, &set, ["SADD", &member], json!({"insert": [member]})).await);
            }
            _ => {
                let key = format!("{name}-key{}", done.keys.len());
                let (mut exists, answer) = send(&at, "POST", &key, json!({"value": 1})).await;
                if exists == Some(true) && fastrand::bool() {
                    sleep(Duration::from_millis(fastrand::u64(..200))).await;
                    let body = json!({"clock": answer["clock"]});
                    exists = (send(&at, "DELETE", &key, body).await.0).map(|it| !it);
                }
                done.keys.push(exists);
            }
        }
        sleep(Duration::from_millis(fastrand::u64(10..60)) * stage.conditions.pause_factor).await;
    }
    done
}

/// The first of these numbered items that is there and must not be, or the reverse.
fn first_wrong(expected: &[Option<bool>], found: &BTreeSet<String>) -> Option<usize> {
    let mut items = expected.iter().enumerate();
    items.position(|(number, it)| it.is_some_and(|it| it != found.contains(&number.to_string())))
}

impl MovingWrites {
    async fn judge(&self, stage: &Stage, name: &str) -> Vec<String> {
        let get = async |path: String| {
            let read = async || {
                ask(&stage.any_endpoint(), "GET", &path, None)
                    .await
                    .filter(|it| it.0 < 500)
            };
            eventually("a key can be read", read).await.1
        };
        let count = get(format!("/v1/{name}-count")).await["value"][0]
            .as_u64()
            .unwrap_or(0) as usize;
        let [least, most] = [false, true].map(|unknown| {
            self.additions
                .iter()
                .filter(|it| it.unwrap_or(unknown))
                .count()
        });
        let texts = |all: &Value, text: &dyn Fn(&Value) -> Option<&str>| {
            BTreeSet::from_iter(
                all.as_array()
                    .into_iter()
                    .flatten()
                    .filter_map(text)
                    .map(str::to_owned),
            )
        };
        let members = texts(
            &get(format!("/v1/{name}-set")).await["value"][0],
            &Value::as_str,
        );
        let page = get(format!("/v1/?limit=1000&prefix={name}-key")).await;
        let keys = texts(&page["keys"], &|it| {
            it["key"].as_str()?.rsplit("key").next()
        });
        let wrong = [
            (least == 0 && !self.members.contains(&Some(true)))
                .then(|| "no write was acknowledged".to_owned()),
            (!(least..=most).contains(&count))
                .then(|| format!("its count is {count}, and not from {least} to {most}")),
            first_wrong(&self.members, &members)
                .map(|it| format!("member {it} is lost, or was refused")),
            first_wrong(&self.keys, &keys).map(|it| format!("key {it} is lost, or is back")),
        ];
        wrong
            .into_iter()
            .flatten()
            .map(|it| format!("{name}: {it}"))
            .collect()
    }
}
