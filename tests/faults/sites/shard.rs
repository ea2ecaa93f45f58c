//! Sites that share the keys of their shards.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use serde_json::json;

use super::redis;
use crate::support::advice::{advised, obey, try_typed, typed};
use crate::support::eventually;
use crate::support::redis::RedisConnection;
use crate::support::sites::{LINK_TIME, TestSite};

/// The connections that count at once.
const CLIENTS: usize = 200;

/// `eu` has three nodes, and is the home of the first database. `us` has one.
fn linked() -> [TestSite; 2] {
    let start = |(name, nodes)| TestSite::start(name, nodes, &[]);
    let [eu, us] = [("eu", 3), ("us", 1)].map(start);
    eu.cluster.wait_for_three_voters();
    eu.create(&["redis/0/"]);
    eu.change("home", &json!({"prefix": "redis/0/", "site": "eu"}));
    us.join(&[&eu]);
    until_served(&us);
    [eu, us]
}

fn until_served(site: &TestSite) {
    eventually(LINK_TIME, "the home opens", || {
        redis(site, "EXISTS none") == ":0"
    });
}

/// Returns the answers to all increments.
fn count_until(is_over: &AtomicBool, mut clients: Vec<RedisConnection>) -> Vec<String> {
    let mut answers = Vec::new();
    while !is_over.load(SeqCst) {
        for client in &mut clients {
            client.send(&["INCR", "n"]);
        }
        answers.extend(clients.iter_mut().map(|it| it.receive().text()));
    }
    answers
}

#[test]
#[ignore = "make test-full, busy"]
fn p20_a_guest_counts_exactly_while_each_node_of_the_home_is_stopped_or_killed() {
    let [mut eu, us] = linked();
    let is_over = AtomicBool::new(false);
    let clients = Vec::from_iter((0..CLIENTS).map(|_| us.redis(0)));
    let mut answers = thread::scope(|scope| {
        let counting = scope.spawn(|| count_until(&is_over, clients));
        let faults = scope.spawn(|| {
            for victim in 0..3 {
                assert!(eu.cluster.nodes[victim].stop().success());
                eu.cluster.spawn_dead();
                eu.cluster.wait_ready();
                eu.cluster.wait_for_three_voters();
            }
            let leader = eu.cluster.wait_for_three_voters();
            eu.cluster.nodes[leader].kill();
            eu.cluster.spawn_dead();
            eu.cluster.wait_ready();
        });
        let ended = faults.join();
        is_over.store(true, SeqCst);
        ended.unwrap();
        counting.join().unwrap()
    });
    assert!(answers.len() > CLIENTS);
    answers.sort_by_key(|it| (it.len(), it.clone()));
    for (number, answer) in (1..).zip(&answers) {
        assert_eq!(*answer, format!(":{number}\r\n"), "{:?}", answers.last());
    }
}

#[test]
#[ignore = "make test, busy"]
fn the_advice_for_a_lost_home_brings_back_the_writes_that_have_waited() {
    let [mut eu, us] = linked();
    let mut client = us.redis(0);
    assert_eq!(client.ask(&["INCRBY", "n", "7"]).integer(), Some(7));
    assert_eq!(client.ask(&["WAIT", "1", "0"]).integer(), Some(1));
    eu.cluster.kill_all();
    let mut status = String::new();
    eventually(LINK_TIME, "the status has advice", || {
        status = try_typed(us.node(), "quorate site status -o table").1;
        status.contains("quorate site forget eu")
    });
    obey(us.node(), &status, "quorate site home", &[]);
    let forget = advised(&status, "quorate site forget")[0];
    typed(us.node(), &format!("{forget} --yes"));
    until_served(&us);
    assert_eq!(redis(&us, "INCR n"), ":8");
}
