//! The workloads that run beside those of `quorate verify`, and judge their own answers.
//!
//! A feature joins the simulation with one file here, and one entry in [`FURTHER`].

pub mod caches;
pub mod collections;
mod flushes;
pub mod homes;
pub mod hyperloglogs;
pub mod key_moves;
pub mod ledger;
pub mod lists;
pub mod pipelines;
pub mod progress;
pub mod redis_moves;
pub mod rounds;
pub mod shard_backups;
pub mod shard_log;
pub mod tracking;
pub mod transactions;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quorate::client::redis::{RedisClient, RedisValue};
use quorate::client::{Client, Request};
use quorate_lab::harness::Endpoints;
use quorate_lab::harness::node::{admin_beside, redis_beside};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::ledger::Ledger;

#[derive(Clone, Copy)]
pub struct FurtherWorkload {
    pub name: &'static str,
    /// The prefixes of all its keys.
    pub prefixes: &'static [&'static str],
    /// Works until the faults are over, and returns what was wrong.
    pub run: fn(Stage) -> LocalBoxFuture<'static, Vec<String>>,
}

pub const FURTHER: [FurtherWorkload; 7] = [
    caches::WORKLOAD,
    collections::WORKLOAD,
    flushes::WORKLOAD,
    rounds::WORKLOAD,
    transactions::WORKLOAD,
    hyperloglogs::WORKLOAD,
    tracking::WORKLOAD,
];

/// How long a client waits for an answer.
const ANSWER_TIME: Duration = Duration::from_secs(10);

/// How long the cluster may take to repair something after the last fault.
pub const REPAIR_TIME: Duration = Duration::from_mins(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StagePhase {
    Faults,
    /// The last fault is over.
    Repair,
    /// All members are ready, and their replicas are equal.
    Settled,
}

/// How the clients of a run behave, and what they may expect.
#[derive(Clone, Copy, Default)]
pub struct StageConditions {
    /// Whether all faults are planned steps, so that no request may fail (P19).
    pub is_planned: bool,
    /// The clients' pauses are this many times as long as usual.
    pub pause_factor: u32,
}

/// What a workload knows of its run.
#[derive(Clone)]
pub struct Stage {
    pub seed: u64,
    /// The directory for the files of commands.
    pub dir: PathBuf,
    /// The keys whose losses the disasters note.
    pub ledger: Rc<Ledger>,
    pub conditions: StageConditions,
    /// The client addresses of the members.
    pub endpoints: Endpoints,
    /// Those of all nodes that have ever run, in all sites.
    pub all_nodes: Rc<RefCell<BTreeSet<String>>>,
    pub phase: watch::Receiver<StagePhase>,
}

impl Stage {
    pub fn is_over(&self) -> bool {
        *self.phase.borrow() != StagePhase::Faults
    }

    pub async fn until_settled(&self) {
        let mut phase = self.phase.clone();
        (phase.wait_for(|it| *it == StagePhase::Settled).await).unwrap();
    }

    /// Waits until all is well, so that no write of any workload is still kept as a hint.
    pub async fn until_repaired(&self) {
        self.until_settled().await;
        let endpoints = self.endpoints.borrow().clone();
        let problems = async || progress::problems(&endpoints).await;
        assert_eq!(until_right(REPAIR_TIME, problems).await, None);
    }

    /// Asks for the keys of a prefix to become strong, or ordinary. They move as soon as the faults allow it.
    pub async fn ask_for_rule(&self, prefix: &str, is_strong: bool) {
        let rule = json!({"prefix": prefix, "remove": !is_strong});
        eventually("the rule is accepted", async || {
            let admin = admin_beside(&self.any_endpoint())?;
            let answer = ask(&admin, "POST", "/cluster/strong", Some(&rule)).await;
            answer.filter(|it| it.0 == 200)
        })
        .await;
    }

    pub fn any_endpoint(&self) -> String {
        fastrand::choice(self.endpoints.borrow().clone()).unwrap()
    }
}

/// The status and the JSON of an answer, if there is one.
pub async fn ask(
    at: &str,
    method: &'static str,
    path: &str,
    body: Option<&Value>,
) -> Option<(u16, Value)> {
    let request = Request::json(method, path, body);
    let answer = Client::new(at).ask(&request, ANSWER_TIME).await.ok()?;
    Some((
        answer.status,
        serde_json::from_slice(&answer.body).unwrap_or_default(),
    ))
}

/// The answer of the admin listener of the node with this client address, or null.
pub async fn of_admin(at: &str, path: &str) -> Value {
    let answer = ask(&admin_beside(at).unwrap(), "GET", path, None).await;
    answer.unwrap_or_default().1
}

/// The words of a Redis command. Spaces separate them, except within double quotes.
pub fn words(command: &str) -> Vec<&str> {
    let parts = command.split('"').enumerate();
    let words = parts.flat_map(|(place, part)| match place % 2 {
        0 => part.split_whitespace().collect(),
        _ => vec![part],
    });
    words.collect()
}

/// The replies of the node with this client address, on a new connection.
pub async fn ask_redis(at: &str, commands: &[&str]) -> Option<Vec<RedisValue>> {
    let talk = async {
        let mut client = RedisClient::connect(&redis_beside(at)?, None).await.ok()?;
        let mut replies = Vec::new();
        for command in commands {
            replies.push(client.call(&words(command)).await.ok()?.value);
        }
        Some(replies)
    };
    timeout(ANSWER_TIME, talk).await.ok()?
}

/// Waits until `look` finds nothing wrong. After this time, it returns what `look` has found last.
pub async fn until_right(
    within: Duration,
    mut look: impl AsyncFnMut() -> Option<String>,
) -> Option<String> {
    let until = Instant::now() + within;
    loop {
        let wrong = look().await?;
        if Instant::now() > until {
            return Some(format!("after {within:?}, {wrong}"));
        }
        sleep(Duration::from_millis(500)).await;
    }
}

/// Repeats a step that faults may spoil, and fails if it does not succeed within [`REPAIR_TIME`].
pub async fn eventually<T>(what: &str, mut step: impl AsyncFnMut() -> Option<T>) -> T {
    let mut result = None;
    let look = async || {
        result = step().await;
        result.is_none().then(|| format!("not true: {what}"))
    };
    let wrong = until_right(REPAIR_TIME, look).await;
    result.ok_or(wrong).unwrap()
}
