//! What a wait for sites may claim, scripts away from their home, a slow link, and a node that stops.

use std::thread;

use serde_json::json;

use super::redis;
use crate::support::eventually;
use crate::support::process::pace;
use crate::support::sites::{LINK_TIME, TestSite, two_sites};

/// Two sites that share ordinary keys, of which those under `lock:` have their home in eu.
fn with_home(nodes_of_eu: usize, extra: &[&str]) -> [TestSite; 2] {
    let [eu, us] =
        [("eu", nodes_of_eu), ("us", 1)].map(|(name, nodes)| TestSite::start(name, nodes, extra));
    eu.create(&["redis/0/"]);
    us.join(&[&eu]);
    for site in [&eu, &us] {
        site.change("home", &json!({"prefix": "redis/0/lock:", "site": "eu"}));
    }
    eventually(LINK_TIME, "the home opens", || {
        redis(&us, "INCRBY lock:id 0") == ":0"
    });
    [eu, us]
}

/// Away from the home, a long script runs on a copy, and again if the key has changed.
/// After 5 s of that it is refused, which happens on a busy machine.
#[test]
#[ignore = "make test"]
fn p17_long_scripts_of_two_sites_on_a_key_with_a_home_lose_no_update() {
    const ADD: &str = "local n = redis.call('get', KEYS[1]) or 0 for _ = 1, 1e6 do end \
        return redis.call('set', KEYS[1], n + 1)";
    let [eu, us] = with_home(1, &[]);
    let replies = thread::scope(|scope| {
        let clients = [&eu, &us, &us].map(|site| {
            let mut client = site.redis(0);
            scope.spawn(move || [(); 8].map(|()| client.ask(&["EVAL", ADD, "1", "lock:n"]).text()))
        });
        clients.map(|it| it.join().unwrap()).concat()
    });
    let is_contended = |reply: &&String| reply.starts_with("-TRYAGAIN the key changes faster");
    let added = replies.iter().filter(|it| *it == "+OK\r\n").count();
    let refused = replies.iter().filter(is_contended).count();
    assert!(added + refused == 24 && refused < 8, "{replies:?}");
    assert_eq!(redis(&us, "INCR lock:n"), format!(":{}", added + 1));
}

#[test]
#[ignore = "make test"]
fn p17_no_later_wait_counts_a_write_that_only_its_former_home_holds() {
    let [eu, us] = with_home(1, &[]);
    us.cut();
    let mut client = us.redis(0);
    assert_eq!(client.ask(&["INCR", "lock:id"]).integer(), Some(1));
    us.change("home", &json!({"prefix": "redis/0/lock:", "site": null}));
    eu.change("home", &json!({"prefix": "redis/0/lock:", "site": null}));
    us.wait_for(&eu);
    for _ in 0..2 {
        assert_eq!(client.ask(&["WAIT", "1", "1000"]).integer(), Some(0));
    }
}

#[test]
#[ignore = "make test"]
fn p17_a_node_of_a_home_stops_in_good_order_and_no_write_of_another_site_fails() {
    let [mut eu, us] = with_home(3, &["--drain-delay", "2"]);
    let (mut client, mut locks) = (us.redis(0), 0..);
    // The node that us calls is one of the first two.
    for node in [0, 1] {
        thread::scope(|scope| {
            let stopping = scope.spawn(|| eu.cluster.nodes[node].stop());
            while !stopping.is_finished() {
                let key = format!("lock:{}", locks.next().unwrap());
                assert_eq!(client.ask(&["SET", &key, "1", "NX"]).text(), "+OK\r\n");
                pace();
            }
        });
        eu.cluster.spawn_dead();
        eu.cluster.wait_ready();
        eu.cluster.wait_in_contact();
    }
}

#[test]
#[ignore = "make test-full"]
fn p17_large_values_cross_a_slow_link_about_once() {
    const VALUES: u64 = 60;
    const BYTES: u64 = 500_000;
    let [eu, us] = two_sites(3, &[], &["redis/0/"]);
    us.slow_down(1_250_000);
    let (mut client, value) = (eu.redis(0), "x".repeat(BYTES.try_into().unwrap()));
    for n in 0..VALUES {
        assert!(!client.ask(&["SET", &n.to_string(), &value]).is_error());
    }
    eu.wait_for(&us);
    assert_eq!(redis(&us, "DBSIZE"), format!(":{VALUES}"));
    let sent = eu.link_to(&us)["sent_bytes"].as_u64().unwrap();
    assert!(sent < VALUES * BYTES * 3 / 2, "{sent}");
}
