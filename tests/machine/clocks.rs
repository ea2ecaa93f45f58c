//! One node's wall clock is wrong, by libfaketime. Values expire by the cluster's time all the same.

use std::path::PathBuf;
use std::time::Duration;

use quorate::clock::{Stamp, stamp};
use serde_json::json;

use crate::support::advice::shown_by;
use crate::support::{Client, Cluster, Node, eventually};

const TIME: Duration = Duration::from_secs(30);

/// The value of `LD_PRELOAD` that gives a program a wrong clock.
pub(super) fn libfaketime() -> String {
    let path = quorate_lab::harness::libfaketime();
    (path.expect("faketime is needed: apt install faketime")).to_owned()
}

/// Three nodes, of which the first takes the offset of its clock from the returned file.
pub(super) fn with_a_wrong_clock(offset: &str) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::prepare(3, &[]);
    let file = cluster.dir.path().join("offset");
    std::fs::write(&file, offset).expect("the offset");
    cluster.nodes[0].before = vec![
        "env".to_owned(),
        format!("LD_PRELOAD={}", libfaketime()),
        format!("FAKETIME_TIMESTAMP_FILE={}", file.display()),
        "FAKETIME_NO_CACHE=1".to_owned(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
    ];
    cluster.spawn_all();
    cluster.wait_ready();
    (cluster, file)
}

/// Does everything that involves an expiry through the node with the wrong clock.
fn keeps_the_time(wrong: &Node, right: &Node, prefix: &str) {
    let (client, key) = (Client::new(), |name| format!("{prefix}{name}"));
    let before = stamp().0;
    for (name, query) in [("asked", "?ttl=1800"), ("ruled", "")] {
        let put = client.put(&(wrong.url(&key(name)) + query), &json!(1), "latest");
        assert_eq!(put.status, 200, "{put:?}");
        let read = client.get(&right.url(&key(name)));
        let expires = read.json()["expires"][0].as_str().map(str::parse);
        let Some(Ok(Stamp(expires))) = expires else {
            panic!("{name}: {read:?}");
        };
        let written = before - 1000..stamp().0 + 1000;
        assert!(written.contains(&(expires - 1_800_000)), "{read:?}");
    }
    let line = json!({"key": key("imported"), "value": [1], "expires": [Stamp(before + 600_000).to_string()]});
    let imported = client
        .try_post(&wrong.url("?import=merge"), &line)
        .expect("an answer");
    assert_eq!(imported.json()["created"], 1, "{imported:?}");

    let listed = || client.get(&wrong.url(&format!("?prefix={prefix}"))).json()["keys"].take();
    assert_eq!(listed().as_array().map(Vec::len), Some(3), "{}", listed());
    let url = wrong.url(&key("asked"));
    assert_eq!(client.get(&url).status, 200);
    assert_eq!(client.post(&url, &json!(2)).status, 409);
    assert_eq!(client.delete(&url).status, 200);
    assert_eq!(client.get(&right.url(&key("asked"))).status, 404);

    assert_eq!(
        client
            .post(&right.url(&key("brief?ttl=1")), &json!(1))
            .status,
        201
    );
    let url = wrong.url(&key("brief"));
    eventually(TIME, "the value has expired", || {
        client.get(&url).status == 404
    });
    assert_eq!(client.post(&url, &json!(2)).status, 201);
}

#[test]
#[ignore = "make test"]
fn p12_a_clock_that_is_behind_and_then_jumps_ahead_shortens_and_hides_nothing() {
    let (cluster, offset) = with_a_wrong_clock("-3600");
    let [wrong, right, _] = &cluster.nodes[..] else {
        panic!("three nodes");
    };
    for prefix in ["behind-", "ahead-"] {
        let rule = ["expiry", "set", prefix, "--default", "30m"];
        let (code, out, err) = wrong.command_line(&rule);
        assert_eq!(code, 0, "{out}{err}");
    }
    let correction = || wrong.status()["clock_correction_ms"].as_i64();
    keeps_the_time(wrong, right, "behind-");
    assert_eq!(correction().map(|ms| (ms + 500) / 1000), Some(3600));
    let ahead = offset.with_extension("new");
    std::fs::write(&ahead, "+3600").expect("the offset");
    std::fs::rename(ahead, offset).expect("the offset");
    keeps_the_time(wrong, right, "ahead-");
    assert_eq!(correction().map(|ms| (ms - 500) / 1000), Some(-3600));
}

#[test]
#[ignore = "make test"]
fn p12_two_nodes_whose_clocks_disagree_refuse_only_what_involves_an_expiry() {
    let (mut cluster, _offset) = with_a_wrong_clock("+3600");
    let client = Client::new();
    let put = |node: &Node, key| client.put(&node.url(key), &json!(1), "latest");
    assert_eq!(put(&cluster.nodes[1], "session?ttl=1800").status, 200);
    cluster.nodes[2].kill();
    // The running node remembers the third clock. The restarted one has never seen it.
    cluster.nodes[0].stop();
    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_ready(TIME);
    let (wrong, right) = (&cluster.nodes[0], &cluster.nodes[1]);
    let url = wrong.url("session");
    for refused in [
        put(wrong, "new?ttl=9"),
        client.get(&url),
        client.delete(&url),
    ] {
        let body = refused.json();
        let said = (refused.status, &body["reason"], &body["outcome"]);
        assert_eq!(said, (503, &json!("time_unknown"), &json!("not_applied")));
    }
    let refused = client.get(&url).body;
    eventually(TIME, "the advised status shows the clocks", || {
        shown_by(wrong, &refused, "quorate status").contains("the clock of n2 is")
    });
    assert_eq!(put(wrong, "permanent").status, 200);
    eventually(TIME, "the other node serves the value", || {
        client.get(&right.url("session")).status == 200
    });
    assert_eq!(client.post(&right.url("session"), &json!(2)).status, 409);
    cluster.nodes[2].spawn();
    eventually(TIME, "the time is known", || client.get(&url).status == 200);
    cluster.nodes[0].stop();
}
