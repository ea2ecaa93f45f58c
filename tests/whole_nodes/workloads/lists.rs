//! Lists of the keys on a shard (P20). A client replaces its one key by the next in a transaction, and then lists its
//! keys at any node. It must find exactly one, and none that is older than the last acknowledged one.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::redis::RedisValue;
use tokio::time::sleep;

use super::{FurtherWorkload, Stage, ask, ask_redis};
use crate::scheduler::up_to;

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "lists",
    prefixes: &["redis/13/"],
    run: |stage| Box::pin(run(stage)),
};

const CLIENTS: usize = 2;
const LONGEST_PAUSE: Duration = Duration::from_millis(200);

/// Moves the key on unless a later attempt has overtaken this one.
const MOVE: &str = "for _, key in ipairs(redis.call('keys', ARGV[1] .. '*')) do \
    if key > KEYS[1] then return 0 end redis.call('del', key) end \
    redis.call('set', KEYS[1], 1) return 1";

async fn run(stage: Stage) -> Vec<String> {
    let client = async |client| {
        let (mut acknowledged, mut lists) = (None, 0);
        for number in (0_u32..).take_while(|_| !stage.is_over()) {
            let key = format!("{client}:{number:06}");
            let script = format!("EVAL \"{MOVE}\" 1 {key} {client}:");
            let replies = ask_redis(&stage.any_endpoint(), &["SELECT 13", &script]).await;
            if matches!(replies.as_deref(), Some([_, RedisValue::Integer(1)])) {
                acknowledged = Some(key);
            }
            if let Some(least) = &acknowledged
                && let Some(found) = keys_of(client, &stage.any_endpoint()).await
            {
                if !matches!(&found[..], [key] if key >= least) {
                    return Some(format!("a list has {found:?} after the write of {least}"));
                }
                lists += 1;
            }
            sleep(up_to(LONGEST_PAUSE * stage.conditions.pause_factor.max(1))).await;
        }
        (lists == 0).then(|| "no list was answered".to_owned())
    };
    let flaws = join_all((0..CLIENTS).map(client)).await;
    flaws.into_iter().flatten().collect()
}

/// By `KEYS`, or by the only page of a list that also covers the ring.
async fn keys_of(client: usize, at: &str) -> Option<Vec<String>> {
    if fastrand::bool() {
        let replies = ask_redis(at, &["SELECT 13", &format!("KEYS {client}:*")]).await?;
        let [_, RedisValue::Array(keys)] = &replies[..] else {
            return None;
        };
        let text = |key: &RedisValue| {
            let RedisValue::Bulk(key) = key else {
                panic!("{key:?} is no key");
            };
            String::from_utf8_lossy(key).into_owned()
        };
        return Some(keys.iter().map(text).collect());
    }
    let (_, page) = ask(at, "GET", "/v1/?prefix=redis/13", None).await?;
    let keys = page["keys"].as_array().filter(|_| page["next"].is_null())?;
    let names = keys
        .iter()
        .filter_map(|it| it["key"].as_str()?.strip_prefix("redis/13/"));
    let own = names.filter(|name| name.starts_with(&format!("{client}:")));
    Some(own.map(str::to_owned).collect())
}
