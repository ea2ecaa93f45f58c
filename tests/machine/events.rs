//! `quorate events` and `quorate get --written` say what has happened, when, and who has done it.

use std::time::Duration;

use quorate::clock::{Stamp, stamp};
use quorate::wire::events::ClusterTimeline;
use serde_json::{Value, json};

use crate::support::advice::{printed_with, typed};
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::tools::quorate;
use crate::support::{Client, Cluster, Node, eventually};

const PATIENCE: Duration = Duration::from_mins(1);

/// Fails unless the text has these parts in this order.
#[track_caller]
fn assert_in_order(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        let found = rest.split_once(part);
        rest = found
            .unwrap_or_else(|| panic!("no {part:?} in its place:\n{text}"))
            .1;
    }
}

/// Waits until the node's own journal has an event with this text.
fn wait_observed(node: &Node, text: &str) {
    eventually(PATIENCE, text, || {
        let shown = typed(node, "quorate events --all --limit 1000");
        let timeline: ClusterTimeline = serde_json::from_str(&shown).unwrap();
        (timeline.events.iter())
            .any(|it| it.event.text.contains(text) && it.seen_by.contains(&node.name))
    });
}

#[test]
#[ignore = "make test"]
fn acts_name_their_token_and_outlast_their_node_a_flood_of_flushes_and_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).display().to_string();
    for (name, grants) in [("anna", "--operate --read --write *"), ("bert", "--status")] {
        let mut new = quorate();
        new.args(["token", "new", name, "--file", &path("tokens")]);
        let token = new.args(grants.split(' ')).output().unwrap().stdout;
        std::fs::write(path(name), token).unwrap();
    }
    let (mut cluster, redis) = start_cluster(3, &["--admin-token-file", &path("tokens")]);
    let by = |name, words| format!("quorate {words} --token-file {}", path(name));
    let events = by("anna", "events -o table --limit 1000");
    let node = &cluster.nodes[1];
    typed(node, &by("anna", "cache set redis/1/ --size 3MiB"));
    typed(node, &by("anna", "expiry set cart/ --max 1h"));
    typed(node, &by("anna", "cluster down n3"));
    typed(node, &by("anna", "cluster up n3"));
    let logged = r#""quorate.change":"n3 was marked up""#;
    eventually(PATIENCE, "the act is logged", || {
        let log = node.log_text();
        (log.lines()).any(|it| it.contains(logged) && it.contains(r#""user.name":"anna""#))
    });
    let mut client = RedisConnection::to(&redis[1]);
    eventually(PATIENCE, "flushes have filled their share", || {
        (0..20).for_each(|_| assert!(!client.ask(&["FLUSHDB"]).is_error()));
        typed(node, &events).matches("FLUSHDB").count() > 300
    });
    typed(node, "quorate create secret/1 1");
    let delete = format!("delete --prefix secret/ -y --endpoints {}", node.admin);
    typed(node, &by("anna", &delete));
    let saved = cluster.nodes[0].data.join("events");
    eventually(PATIENCE, "another member has saved the act", || {
        std::fs::read_to_string(&saved).is_ok_and(|it| it.contains("delete --prefix"))
    });

    cluster.nodes[1].kill();
    let who = " (from 127.0.0.1, with the token anna)\n";
    let acts = [
        "\"redis/1/\" was set: 3.0 MiB, evicts any key",
        "\"cart/\" was set: maximum 3600 s",
        "n3 was marked down",
        "n3 was marked up",
        "delete --prefix secret/ for 1 key",
    ]
    .map(|act| act.to_owned() + who);
    let acts = acts.each_ref().map(String::as_str);
    let shown = printed_with(&cluster.nodes[0], &events, "n1,n3  n2 does not answer");
    assert_in_order(&shown, &acts);
    assert_eq!(shown.matches("cache rule for").count(), 1, "{shown}");
    assert!(shown.contains("the events of n2 are missing"), "{shown}");
    let hidden = typed(&cluster.nodes[0], &by("bert", "events"));
    assert!(hidden.contains("(hash ") && !hidden.contains("secret/"));

    check_restart(&mut cluster, &events, &acts);
}

/// Stops n1, kills n3, and starts all nodes. `events` is the command, and `acts` are the lines that must remain.
fn check_restart(cluster: &mut Cluster, events: &str, acts: &[&str]) {
    assert!(cluster.nodes[0].stop().success());
    cluster.nodes[2].kill();
    cluster.spawn_all();
    cluster.wait_ready();
    let node = &cluster.nodes[2];
    let mut shown = String::new();
    eventually(PATIENCE, "all journals are shown", || {
        shown = printed_with(node, events, "no record of a clean stop");
        !shown.contains("are missing")
    });
    assert_in_order(&shown, acts);
    let started = format!("started with version {}", env!("CARGO_PKG_VERSION"));
    let own = format!("{events} --member n1");
    let shown = printed_with(node, &own, "n1 is shutting down");
    assert_in_order(
        &shown,
        &["n1 joined", "n2 does not answer", "n1 is shutting down"],
    );
    assert!(
        !shown.contains("clean stop") && !shown.contains("FLUSHDB"),
        "{shown}"
    );
    let killed = format!("n2 {started}, and has no record of a clean stop");
    printed_with(node, events, &killed);
    assert!(std::fs::metadata(node.data.join("events")).unwrap().len() < 5 * (64 << 10));
}

#[test]
#[ignore = "make test"]
fn a_rule_that_is_set_through_another_node_and_a_leave_appear_in_order() {
    let mut cluster = Cluster::prepare(3, &["--replicas", "2"]);
    cluster.spawn_all();
    cluster.wait_ready();
    let [node, other] = [0, 1].map(|at| &cluster.nodes[at]);
    wait_observed(node, "n1 joined");
    let began = stamp().0;
    typed(other, "quorate expiry set k --default 1m");
    wait_observed(node, "default 60 s");
    typed(
        node,
        "quorate cluster leave n3 && quorate cluster commit --wait",
    );
    let shown = printed_with(node, "quorate events", "n3 left the cluster");
    let timeline: ClusterTimeline = serde_json::from_str(&shown).unwrap();
    let events = timeline.events.into_iter().map(|it| it.event);
    let later = events.filter(|it| it.time_ms >= began);
    let actions = later.map(|it| format!("{} {};", it.action, it.by.is_some()));
    let expected = [
        "expiry-rule true",
        "staged true",
        "committed true",
        "member-left false",
    ];
    assert_in_order(&actions.collect::<String>(), &expected);
}

#[test]
#[ignore = "make test"]
fn every_kind_of_value_says_when_it_was_last_written() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let printed = |words: &str| typed(node, &format!("quorate get --written {words} 2>/dev/null"));
    let time = |words: &str| {
        let line = printed(words);
        line.split_once('\t').unwrap().0.parse::<Stamp>().unwrap()
    };
    for (key, first, second) in [
        ("plain", "create plain 1", "put plain 2 --clock latest"),
        ("counter", "create counter 5", "add counter 1"),
        ("set", "insert set a", "insert set b"),
        ("map", "field set map a 1", "field set map b 2"),
    ] {
        for words in [first, second] {
            let before = stamp();
            typed(node, &format!("quorate {words}"));
            assert!((before..=stamp()).contains(&time(key)), "{words}");
        }
    }
    assert!(time("map --entry a") < time("map --entry b"));
    let [plain, set] = ["plain", "set"].map(time);
    assert_eq!(
        printed("plain set"),
        format!("plain\t{plain}\t2\nset\t{set}\t[\"a\",\"b\"]\n")
    );
    let client = Client::new();
    let written = |query| client.get(&node.url(query)).json()["written"].clone();
    assert_eq!(written("plain?written=true"), json!([plain.to_string()]));
    assert_eq!(written("plain?written=false"), Value::Null);
    assert_eq!(client.get(&node.url("plain?written=1")).status, 400);
}
