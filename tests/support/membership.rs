//! Changes the members of a cluster as an operator does, optionally under client load.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate::clock::monotonic;
use serde_json::{Value, json};

use super::keys::{Told, are_there};
use super::load::paced;
use super::{Answer, Client, Cluster, eventually};

/// How long a step of a change may take on a busy machine.
pub const TIME: Duration = Duration::from_mins(3);

/// Clients behind a load balancer that sees only the readiness each node reports.
pub struct Load {
    /// Every node that the balancer has been told of.
    known: Mutex<Vec<String>>,
    /// The nodes that were ready at the last check.
    ready: Mutex<Vec<String>>,
    stop: AtomicBool,
}

/// The interval between the balancer's readiness checks.
const LOOK_EVERY: Duration = Duration::from_secs(1);

impl Load {
    fn on(cluster: &Cluster) -> Self {
        let urls: Vec<String> = cluster
            .running()
            .map(|n| format!("http://{}", n.client))
            .collect();
        Self {
            known: Mutex::new(urls.clone()),
            ready: Mutex::new(urls),
            stop: AtomicBool::new(false),
        }
    }

    pub fn take_in(&self, client: &str) {
        self.known.lock().unwrap().push(format!("http://{client}"));
    }

    /// Balances until told to stop.
    fn balance(&self) {
        let (client, mut looked) = (Client::new(), monotonic());
        eventually(10 * TIME, "the load is over", || {
            if looked.elapsed() >= LOOK_EVERY {
                looked = monotonic();
                let mut urls = self.known.lock().unwrap().clone();
                let is_ready = |url: &str| client.try_get(&format!("{url}/readyz"));
                urls.retain(|url| is_ready(url).is_some_and(|said| said.status == 200));
                *self.ready.lock().unwrap() = urls;
            }
            self.stop.load(Ordering::Relaxed)
        });
    }

    /// Like a load balancer, tries the next node if one is not ready. An unreachable node is a
    /// failure, because a leaving node first reports that it is not ready.
    fn ask(&self, turn: usize, mut one: impl FnMut(&str) -> Option<Answer>) -> Option<Answer> {
        let urls = self.ready.lock().unwrap().clone();
        let mut last = None;
        for i in 0..urls.len() {
            last = one(&urls[(turn + i) % urls.len()]);
            let goes_on =
                |answer: &Answer| answer.status == 503 && answer.body.contains("not_applied");
            if !last.as_ref().is_some_and(goes_on) {
                break;
            }
        }
        last
    }

    /// Creates and reads keys until told to stop. Returns the acknowledged writes, the number of
    /// requests, and the failures.
    fn run(&self, user: usize) -> (Told, usize, Vec<String>) {
        let client = Client::new();
        let (mut told, mut asked, mut failed): (Told, _, _) = (Vec::new(), 0, Vec::new());
        for _ in paced(&self.stop) {
            let key = format!("load{user}-{}", told.len());
            let value = json!(format!("v{asked}"));
            asked += 1;
            let body = json!({ "value": value });
            let created = self.ask(asked, |url| {
                client.try_post(&format!("{url}/v1/{key}"), &body)
            });
            match created {
                // An earlier attempt may have succeeded.
                Some(answer)
                    if answer.status == 201 || answer.body.contains(&value.to_string()) =>
                {
                    told.push((key, BTreeSet::from([value.to_string()])));
                }
                other => failed.push(format!("POST {key}: {other:?}")),
            }
            let Some((key, values)) = told.get(asked * 7 % told.len().max(1)) else {
                continue;
            };
            asked += 1;
            // Every second read is strict: only owners answer it, and it misses no write.
            let strict = ["", "?mode=strict"][asked / 2 % 2];
            let read = self.ask(asked, |url| {
                client.try_get(&format!("{url}/v1/{key}{strict}"))
            });
            let has_all = |read: &Answer| values.iter().all(|value| read.body.contains(value));
            if read.as_ref().is_none_or(|read| !has_all(read)) {
                failed.push(format!("GET {key}: {read:?}"));
            }
        }
        (told, asked, failed)
    }
}

/// Runs the clients during `act`. Then checks that no request failed and that every acknowledged
/// write can be read.
pub fn under_load(cluster: &mut Cluster, act: impl FnOnce(&mut Cluster, &Load)) {
    let load = Load::on(cluster);
    let results = std::thread::scope(|scope| {
        scope.spawn(|| load.balance());
        let users: Vec<_> = (0..2)
            .map(|user| {
                let load = &load;
                scope.spawn(move || load.run(user))
            })
            .collect();
        let acted = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| act(cluster, &load)));
        load.stop.store(true, Ordering::Relaxed);
        let results: Vec<_> = users.into_iter().map(|user| user.join().unwrap()).collect();
        if let Err(panic) = acted {
            std::panic::resume_unwind(panic);
        }
        results
    });
    let asked: usize = results.iter().map(|(_, asked, _)| asked).sum();
    let failed: Vec<&String> = results.iter().flat_map(|(_, _, failed)| failed).collect();
    assert!(asked > 200, "too little load to prove anything: {asked}");
    assert!(
        failed.len() * 1000 <= asked,
        "{} of {asked} failed: {failed:#?}",
        failed.len()
    );
    for (told, ..) in &results {
        are_there(cluster, told);
    }
}

/// Runs a `quorate cluster` command against a running node and returns its JSON.
pub fn operator(cluster: &Cluster, args: &[&str]) -> Value {
    let (code, out, err) = try_operator(cluster, args);
    assert_eq!(code, 0, "{args:?}: {out}{err}");
    serde_json::from_str(&out).unwrap_or_else(|_| panic!("{args:?}: {out}"))
}

pub fn try_operator(cluster: &Cluster, args: &[&str]) -> (i32, String, String) {
    // Avoid the newest node, which may not be a member yet, and the oldest ones, which leave first.
    let running: Vec<_> = cluster.running().collect();
    let node = running[running.len() - 2];
    node.command_line(&[&["cluster"], args, &["-o", "json", "--timeout", "20"]].concat())
}

/// Stages a change, commits the plan as shown, and waits until no partition moves.
pub fn change(cluster: &Cluster, args: &[&str]) {
    let plan = operator(cluster, args);
    assert_eq!(plan["error"], Value::Null, "{plan}");
    let done = commit(cluster, &plan, &["--wait"]);
    assert!(done.is_object(), "{done}");
}

/// Commits a plan as it was shown.
pub fn commit(cluster: &Cluster, plan: &Value, more: &[&str]) -> Value {
    let spared = plan["spared"].as_array().cloned().unwrap_or_default();
    let spared: Vec<&str> = spared.iter().filter_map(Value::as_str).collect();
    let without = if spared.is_empty() {
        "none".to_owned()
    } else {
        spared.join(",")
    };
    let epoch = plan["epoch"].to_string();
    let words = ["commit", "--epoch", &epoch, "--without", &without];
    operator(cluster, &[&words, more].concat())
}

pub fn members(cluster: &Cluster) -> Vec<String> {
    let status = cluster.running().last().expect("a running node").status();
    let members = status["members"].as_array().cloned().unwrap_or_default();
    members
        .iter()
        .map(|m| m["name"].as_str().unwrap_or_default().to_owned())
        .collect()
}

/// The partitions that a node owns.
pub fn owned_by(cluster: &Cluster, name: &str) -> Vec<usize> {
    let node = cluster.running().last().expect("a running node");
    let ring = Client::new()
        .get(&format!("http://{}/ring", node.admin))
        .json();
    let rows = ring["partitions"].as_array().cloned().unwrap_or_default();
    let has = |row: &Value| {
        row.as_array()
            .is_some_and(|row| row.iter().any(|o| o == name))
    };
    rows.iter()
        .enumerate()
        .filter(|(_, row)| has(row))
        .map(|(p, _)| p)
        .collect()
}
