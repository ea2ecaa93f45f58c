//! The checks after the faults: replica convergence, and the final reads from every node.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_check::history::{ClientOutcome, Convergence, Operation, RunPhase, micros};
use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep};

use super::VerifyOptions;
use super::answer::{ListedPage, ask_json};
use super::recorder::{Payload, Recorder, perform};
use super::redis::{self, RedisCaller};
use super::strong::{QUEUE_PREFIX, STRONG_PREFIX, is_of_group};
use crate::client::connection::segment;
use crate::client::{Client, Request};

/// How often the replicas are compared.
const COMPARE_EVERY: Duration = Duration::from_millis(500);

/// Keys compared at once.
const LANES: usize = 8;

/// Connections to each node for the final reads.
const READERS: usize = 3;

/// Final readers are numbered from here.
const FIRST_READER: u32 = 1000;

/// The attempts of a final read, each recorded as an operation, and the pause after a failure.
const ATTEMPTS: usize = 5;
const AFTER_FAILURE: Duration = Duration::from_millis(200);

/// A key's owners, from the admin API.
#[derive(Deserialize)]
struct KeyOwners {
    owners: Vec<String>,
}

/// The values of each key.
type Listed = BTreeMap<String, Vec<Box<RawValue>>>;

/// A connection to each node's admin listener, by the node's name.
type Admins = BTreeMap<String, Client>;

/// Waits until all owners agree on every key, without causing read repair.
pub(super) async fn converge(
    keys: &BTreeSet<String>,
    admins: &[(String, String)],
    limit: Duration,
) -> Convergence {
    let connect = |(name, admin): &(String, String)| (name.clone(), Client::new(admin));
    let connect_all = || admins.iter().map(connect).collect();
    until_equal(keys, limit, connect_all, is_equal).await
}

/// Waits until each key has been equal once. Every lane of comparisons has its own connections.
pub(super) async fn until_equal<C>(
    keys: &BTreeSet<String>,
    limit: Duration,
    connect: impl Fn() -> C,
    is_equal: impl AsyncFn(&str, &mut C) -> Option<bool>,
) -> Convergence {
    let begin = Instant::now();
    let lanes = (0..LANES).map(async |lane| {
        let mut connections = connect();
        let mut keys: Vec<String> = keys.iter().skip(lane).step_by(LANES).cloned().collect();
        loop {
            for key in std::mem::take(&mut keys) {
                if is_equal(&key, &mut connections).await != Some(true) {
                    keys.push(key);
                }
            }
            if keys.is_empty() || begin.elapsed() > limit {
                return keys;
            }
            sleep(COMPARE_EVERY).await;
        }
    });
    let mut differing = join_all(lanes).await.concat();
    differing.sort_unstable();
    let after = micros(begin.elapsed());
    Convergence { after, differing }
}

/// Whether all owners of the key hold the same; `None` if any of them does not answer.
async fn is_equal(key: &str, admins: &mut Admins) -> Option<bool> {
    let key = segment(key);
    let any = admins.values_mut().next()?;
    let home: KeyOwners = ask_json(any, &Request::get(format!("/ring/{key}"))).await?;
    let request = Request::get(format!("/replica/{key}"));
    let mut held: Vec<Value> = Vec::new();
    for owner in &home.owners {
        held.push(ask_json(admins.get_mut(owner)?, &request).await?);
    }
    Some(!held.is_empty() && held.windows(2).all(|two| two.first() == two.last()))
}

/// Reads every key from every node, alone and in a list. Keys of Redis clients are also read as
/// these read them.
pub(super) async fn read_all(
    phase: RunPhase,
    endpoints: &[String],
    options: &VerifyOptions,
    recorder: &RefCell<Recorder>,
) {
    let credentials = &options.credentials;
    let keys: &Vec<String> = &recorder.borrow().keys.iter().cloned().collect();
    let operation = |session, key: &String| Operation {
        session,
        phase,
        key: key.clone(),
        ..Operation::default()
    };
    let lanes = endpoints.iter().flat_map(|at| repeat(at).zip(0..READERS));
    let readers = (FIRST_READER..)
        .zip(lanes)
        .map(async |(session, (endpoint, lane))| {
            let mut client = Client::new(endpoint).with(credentials);
            let mut caller = RedisCaller::default();
            for key in keys.iter().skip(lane).step_by(READERS) {
                read(&mut client, recorder, operation(session, key)).await;
                if redis::type_of(key).is_some() {
                    let read = Operation {
                        endpoint: endpoint.clone(),
                        ..operation(session, key)
                    };
                    let ask = async || caller.perform(recorder, read.clone(), None).await;
                    until_answered(ask).await;
                }
            }
        });
    let sessions = (FIRST_READER..).skip(endpoints.len() * READERS);
    let listers = sessions.zip(endpoints).map(async |(session, endpoint)| {
        let mut client = Client::new(endpoint).with(credentials);
        let invoked = recorder.borrow().now();
        let Some(mut listed) = list(&mut client, &common_prefix(keys)).await else {
            let why = format!("{endpoint} did not answer it");
            return recorder.borrow_mut().skip("a final list", why);
        };
        let is_further = |key: &str| options.simulator.iter().any(|it| it.is_further_key(key));
        let aside = [STRONG_PREFIX, QUEUE_PREFIX];
        let is_aside = |key: &str| aside.iter().any(|it| key.starts_with(it));
        listed.retain(|key, _| !is_further(key) && !is_aside(key) && !is_of_group(key));
        for key in keys {
            listed.entry(key.clone()).or_default();
        }
        for (key, values) in listed {
            let read = Operation {
                endpoint: endpoint.clone(),
                ..operation(session, &key)
            };
            recorder.borrow_mut().listed(read, invoked, values);
        }
    });
    tokio::join!(join_all(readers), join_all(listers));
}

/// A node's list with values; `None` if the node does not answer it.
async fn list(client: &mut Client, prefix: &str) -> Option<Listed> {
    let (mut listed, mut after, mut failures) = (Listed::new(), String::new(), 0);
    loop {
        let path = format!("/v1/?values=true&prefix={}{after}", segment(prefix));
        let page: Option<ListedPage> = ask_json(client, &Request::get(path)).await;
        let Some(page) = page else {
            failures += 1;
            if failures == ATTEMPTS {
                return None;
            }
            sleep(AFTER_FAILURE).await;
            continue;
        };
        listed.extend(page.keys.into_iter().map(|one| (one.key, one.value)));
        let Some(next) = page.next else {
            return Some(listed);
        };
        after = format!("&after={}", segment(&next));
    }
}

/// The common prefix of the run's keys. It keeps other keys out of the list.
fn common_prefix(keys: &[String]) -> String {
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
        return String::new();
    };
    // The keys are sorted, so the first and the last determine the prefix.
    let shared = first.chars().zip(last.chars());
    shared.take_while(|(a, b)| a == b).map(|(a, _)| a).collect()
}

/// Reads in strict mode. On an overloaded machine, owners can seem unreachable, and the fallbacks
/// that answer in their place do not have the key.
async fn read(client: &mut Client, recorder: &RefCell<Recorder>, mut operation: Operation) {
    operation.strict = true;
    let ask = async || {
        let (_, answer) = perform(recorder, client, operation.clone(), Payload::default()).await;
        (answer.result == ClientOutcome::Ok).then_some(())
    };
    until_answered(ask).await;
}

async fn until_answered<T>(mut ask: impl AsyncFnMut() -> Option<T>) {
    for _ in 0..ATTEMPTS {
        if ask().await.is_some() {
            return;
        }
        sleep(AFTER_FAILURE).await;
    }
}
