//! The clients of `quorate verify --cache`. In the end, the shard's own counts must also equal those of a scan.

use std::time::Duration;

use quorate_lab::verify::CacheClients;

use super::{FurtherWorkload, REPAIR_TIME, Stage, of_admin, until_right};

/// What the keys and rules of the caches in a Redis database begin with.
const REDIS_ROOT: &str = "redis/15/";

/// The rules move these HTTP keys to the shard while the clients work.
pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "caches",
    prefixes: &["cache/", "mixed/", "session/"],
    run: |stage| Box::pin(run(stage, "")),
};

pub const OF_REDIS: FurtherWorkload = FurtherWorkload {
    name: "caches of Redis keys",
    prefixes: &[REDIS_ROOT],
    run: |stage| Box::pin(run(stage, REDIS_ROOT)),
};

async fn run(stage: Stage, root: &'static str) -> Vec<String> {
    let prepared = CacheClients::prepare(&stage.endpoints, root, 2, stage.seed);
    let mut clients = match prepared.await {
        Ok(clients) => clients,
        Err(why) => return vec![why.to_string()],
    };
    clients
        .work(
            Duration::from_millis(15) * stage.conditions.pause_factor,
            || stage.is_over(),
        )
        .await;
    stage.until_settled().await;
    let mut wrong = clients.violations(REPAIR_TIME).await;
    let at = stage.any_endpoint();
    wrong.extend(until_right(REPAIR_TIME, async || miscount(&at).await).await);
    wrong
}

/// The first cache whose figures are not those that a scan finds. The only rules below a cache must be exemptions.
pub async fn miscount(at: &str) -> Option<String> {
    let listed = of_admin(at, "/cluster/cache").await;
    let rules = listed["rules"].as_array().unwrap();
    for cache in rules.iter().filter(|it| it["size"].is_u64()) {
        let prefix = cache["prefix"].as_str().unwrap();
        let prefixes = rules.iter().map(|it| it["prefix"].as_str().unwrap());
        let (mut keys, mut bytes) = (0, 0);
        for inner in prefixes.filter(|it| it.starts_with(prefix)) {
            let total = &of_admin(at, &format!("/usage?prefix={inner}")).await["total"];
            let sign = if inner == prefix { 1 } else { -1 };
            keys += sign * total["keys"].as_i64().unwrap();
            bytes += sign * total["bytes"].as_i64().unwrap();
        }
        if cache["keys"] != keys || cache["bytes"] != bytes || cache["estimated"] != false {
            return Some(format!(
                "a scan finds {keys} keys and {bytes} bytes in the cache {cache}"
            ));
        }
    }
    None
}
