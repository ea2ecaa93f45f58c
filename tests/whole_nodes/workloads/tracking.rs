//! Two programs cache keys by `CLIENT TRACKING`, while another one writes them through any node. Each key is written for
//! a short time only, so that a missed invalidation stays visible. In the end, no cache may differ from a read.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use quorate::client::redis::{RedisClient, RedisValue};
use quorate_lab::harness::node::redis_beside;
use tokio::time::{sleep, timeout};

use super::{ANSWER_TIME, FurtherWorkload, REPAIR_TIME, Stage, ask_redis, until_right, words};

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "tracking",
    prefixes: &["redis/8/"],
    run: |stage| Box::pin(run(stage)),
};

/// The writes to one key.
const TURNS: usize = 4;

/// A program with a cache. With a `subscriber`, that connection gets the invalidations.
struct CachingProgram {
    data: RedisClient,
    subscriber: Option<RedisClient>,
    cache: BTreeMap<String, RedisValue>,
}

/// Sends a command, and applies the invalidations that come before its reply.
async fn call(
    client: &mut RedisClient,
    command: &str,
    cache: &mut BTreeMap<String, RedisValue>,
) -> Option<RedisValue> {
    let talk = async {
        let mut answer = client.call(&words(command)).await.ok()?;
        while let RedisValue::Array(parts) = &answer.value
            && (answer.raw[0] == b'>' || parts[0] == RedisValue::Bulk("message".into()))
        {
            match parts.last() {
                Some(RedisValue::Array(keys)) => {
                    cache.retain(|key, _| !keys.contains(&RedisValue::Bulk(key.clone().into())));
                }
                Some(_) | None => cache.clear(),
            }
            answer = client.receive().await.ok()?;
        }
        Some(answer.value).filter(|it| !matches!(it, RedisValue::Error(_)))
    };
    timeout(ANSWER_TIME, talk).await.ok()?
}

impl CachingProgram {
    async fn connect(stage: &Stage, redirects: bool) -> Option<Self> {
        let open = async || {
            timeout(
                ANSWER_TIME,
                RedisClient::connect(&redis_beside(&stage.any_endpoint())?, None),
            )
            .await
            .ok()?
            .ok()
        };
        let (mut data, mut subscriber, mut cache) = (open().await?, None, BTreeMap::new());
        let mut tracking = format!(
            "CLIENT TRACKING ON {}",
            ["", "NOLOOP", "BCAST PREFIX cached-"][fastrand::usize(..3)]
        );
        if redirects {
            let other = subscriber.insert(open().await?);
            let RedisValue::Integer(id) = call(other, "CLIENT ID", &mut cache).await? else {
                return None;
            };
            call(other, "SUBSCRIBE __redis__:invalidate", &mut cache).await?;
            tracking = format!("{tracking} REDIRECT {id}");
        }
        for command in ["HELLO 3", "SELECT 8", &tracking] {
            call(&mut data, command, &mut cache).await?;
        }
        Some(Self {
            data,
            subscriber,
            cache,
        })
    }

    /// Takes the invalidations, and reads the latest keys that it lacks. After a failure the program starts anew.
    async fn refresh(&mut self, keys: usize) -> Option<()> {
        call(
            self.subscriber.as_mut().unwrap_or(&mut self.data),
            "PING",
            &mut self.cache,
        )
        .await?;
        let names = (0..keys).rev().map(|it| format!("cached-{it}"));
        for name in names
            .filter(|it| !self.cache.contains_key(it))
            .take(4)
            .collect::<Vec<_>>()
        {
            let value = call(&mut self.data, &format!("GET {name}"), &mut self.cache).await?;
            self.cache.insert(name, value);
        }
        Some(())
    }
}

async fn run(stage: Stage) -> Vec<String> {
    let turn = Cell::new(0);
    let writing = async {
        while !stage.is_over() {
            let name = format!("cached-{}", turn.replace(turn.get() + 1) / TURNS);
            let write = fastrand::choice(["INCR #", "INCR #", "SET # 7", "PEXPIRE # 900", "DEL #"])
                .unwrap()
                .replace('#', &name);
            ask_redis(&stage.any_endpoint(), &["SELECT 8", &write]).await;
            sleep(Duration::from_millis(fastrand::u64(10..60)) * stage.conditions.pause_factor)
                .await;
        }
    };
    let ((), direct, redirected) = tokio::join!(
        writing,
        cache(&stage, &turn, false),
        cache(&stage, &turn, true)
    );
    direct.into_iter().chain(redirected).collect()
}

async fn cache(stage: &Stage, turn: &Cell<usize>, redirects: bool) -> Option<String> {
    let mut program: Option<CachingProgram> = None;
    let step = async |program: &mut Option<CachingProgram>| {
        if let Some(running) = program
            && running.refresh(turn.get() / TURNS + 2).await.is_some()
        {
            return;
        }
        *program = CachingProgram::connect(stage, redirects).await;
    };
    while !stage.is_over() {
        step(&mut program).await;
        sleep(Duration::from_millis(25) * stage.conditions.pause_factor).await;
    }
    stage.until_settled().await;
    until_right(REPAIR_TIME, async || {
        step(&mut program).await;
        let Some(cache) = program
            .as_ref()
            .map(|it| &it.cache)
            .filter(|it| !it.is_empty())
        else {
            return Some("a tracking client has cached nothing".to_owned());
        };
        for (name, cached) in cache {
            let read =
                ask_redis(&stage.any_endpoint(), &["SELECT 8", &format!("GET {name}")]).await;
            if read.as_ref().map(|it| &it[1]) != Some(cached) {
                return Some(format!(
                    "a client has cached {cached:?} for {name}, and a read gives {read:?}"
                ));
            }
        }
        None
    })
    .await
}
