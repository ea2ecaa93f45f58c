//! After the faults: do the replicas become equal, and what does every node show?

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use serde::Deserialize;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::answer::{ObservedAnswer, ask_json};
use super::history::{ClientAction, ClientOutcome, Convergence, Operation, RunPhase};
use super::recorder::{Recorder, perform};
use crate::client::connection::segment;
use crate::client::{Client, Credentials, Request};

/// How often the replicas are compared.
const COMPARE_EVERY: Duration = Duration::from_millis(500);

/// Keys compared at once.
const LANES: usize = 8;

/// Connections to each node for the final reads.
const READERS: usize = 3;

/// Final readers are numbered from here.
const FIRST_READER: u32 = 1000;

/// How often a final read is tried, each time as a new operation, and how long after the last time.
const ATTEMPTS: usize = 5;
const AFTER_FAILURE: Duration = Duration::from_millis(200);

/// A key's owners, from the admin API.
#[derive(Deserialize)]
struct Home {
    owners: Vec<String>,
}

/// A page of a list.
#[derive(Deserialize)]
struct ListedPage {
    keys: Vec<ListedKey>,
    next: Option<String>,
}

#[derive(Deserialize)]
struct ListedKey {
    key: String,
    value: Vec<Box<RawValue>>,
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
    let begin = Instant::now();
    let mut lanes = JoinSet::new();
    for lane in 0..LANES {
        let keys: Vec<String> = keys.iter().skip(lane).step_by(LANES).cloned().collect();
        let admins = admins.iter();
        let admins = admins.map(|(name, admin)| (name.clone(), Client::new(admin)));
        lanes.spawn_local(compare(keys, admins.collect(), begin, limit));
    }
    let mut whole = Convergence::default();
    for lane in lanes.join_all().await {
        whole.after = whole.after.max(lane.after);
        whole.differing.extend(lane.differing);
    }
    whole.differing.sort_unstable();
    whole
}

/// Polls these keys until their replicas agree or the time is over.
async fn compare(
    mut keys: Vec<String>,
    mut admins: Admins,
    begin: Instant,
    limit: Duration,
) -> Convergence {
    loop {
        let mut differing = Vec::new();
        for key in keys {
            if is_equal(&key, &mut admins).await != Some(true) {
                differing.push(key);
            }
        }
        let elapsed = begin.elapsed();
        if differing.is_empty() || elapsed > limit {
            let after = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
            return Convergence { after, differing };
        }
        keys = differing;
        sleep(COMPARE_EVERY).await;
    }
}

/// Whether all owners of the key hold the same; `None` if any of them does not answer.
async fn is_equal(key: &str, admins: &mut Admins) -> Option<bool> {
    let key = segment(key);
    let any = admins.values_mut().next()?;
    let home: Home = ask_json(any, &Request::get(format!("/ring/{key}"))).await?;
    let request = Request::get(format!("/replica/{key}"));
    let mut held: Vec<Value> = Vec::new();
    for owner in &home.owners {
        held.push(ask_json(admins.get_mut(owner)?, &request).await?);
    }
    Some(!held.is_empty() && held.windows(2).all(|two| two.first() == two.last()))
}

/// Reads every key from every node, alone and in a list.
pub(super) async fn read_all(
    phase: RunPhase,
    (endpoints, credentials): (&[String], &Credentials),
    recorder: &Rc<RefCell<Recorder>>,
) {
    let keys: Rc<[String]> = recorder.borrow().keys.iter().cloned().collect();
    let mut readers = JoinSet::new();
    let lanes = endpoints
        .iter()
        .flat_map(|at| (0..READERS).map(move |lane| (at, lane)));
    for ((endpoint, lane), session) in lanes.zip(FIRST_READER..) {
        let (keys, recorder) = (Rc::clone(&keys), Rc::clone(recorder));
        let mut client = Client::new(endpoint).with(credentials);
        readers.spawn_local(async move {
            for key in keys.iter().skip(lane).step_by(READERS) {
                read(&mut client, &recorder, key, (phase, session)).await;
            }
        });
    }
    let listers = (FIRST_READER..).skip(endpoints.len() * READERS);
    for (endpoint, session) in endpoints.iter().zip(listers) {
        let (keys, recorder) = (Rc::clone(&keys), Rc::clone(recorder));
        let mut client = Client::new(endpoint).with(credentials);
        readers.spawn_local(async move {
            let Some(listed) = list(&mut client, &common_prefix(&keys)).await else {
                return;
            };
            let unlisted = keys.iter().filter(|key| !listed.contains_key(*key));
            let unlisted = unlisted.map(|key| (key.clone(), Vec::new()));
            let unlisted: Vec<_> = unlisted.collect();
            for (key, values) in listed.into_iter().chain(unlisted) {
                let operation = Operation {
                    session,
                    phase,
                    key,
                    endpoint: client.endpoint.clone(),
                    ..Operation::default()
                };
                let answer = ObservedAnswer {
                    text: "listed".to_owned(),
                    result: ClientOutcome::Ok,
                    values: Some(values),
                    ..ObservedAnswer::default()
                };
                recorder.borrow_mut().listed(operation, &answer);
            }
        });
    }
    readers.join_all().await;
}

/// A node's list with values; `None` if it cannot list, like version 0.1.0.
async fn list(client: &mut Client, prefix: &str) -> Option<Listed> {
    let (mut listed, mut behind, mut failures) = (Listed::new(), String::new(), 0);
    loop {
        let path = format!("/v1/?values=true&prefix={}{behind}", segment(prefix));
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
        behind = format!("&after={}", segment(&next));
    }
}

/// What all of them begin with; other keys are not of this run.
fn common_prefix(keys: &[String]) -> String {
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
        return String::new();
    };
    // They are in order, so what these two share all of them do.
    let shared = first.chars().zip(last.chars());
    shared.take_while(|(a, b)| a == b).map(|(a, _)| a).collect()
}

async fn read(
    client: &mut Client,
    recorder: &RefCell<Recorder>,
    key: &str,
    (phase, session): (RunPhase, u32),
) {
    for _ in 0..ATTEMPTS {
        let operation = Operation {
            session,
            phase,
            key: key.to_owned(),
            op: ClientAction::Get,
            ..Operation::default()
        };
        let (_, answer) = perform(recorder, client, operation, None).await;
        if answer.result == ClientOutcome::Ok {
            return;
        }
        sleep(AFTER_FAILURE).await;
    }
}
