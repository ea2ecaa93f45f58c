//! The feature level in clusters with the real programs of earlier releases.

use std::path::Path;

use serde_json::json;

use crate::support::keys::{are_there, store};
use crate::support::membership::TIME;
use crate::support::redis::RedisConnection;
use crate::support::tools::{release, this_build};
use crate::support::{Client, Cluster, Node, copy_tree, eventually, free_address};

fn started(programs: [&Path; 3]) -> Cluster {
    let mut cluster = Cluster::prepare(3, &[]);
    for (node, program) in cluster.nodes.iter_mut().zip(programs) {
        program.clone_into(&mut node.program);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    cluster
}

/// Stops the node if it runs, and starts this program on its data directory.
fn start_as(node: &mut Node, program: &Path) {
    if node.runs() {
        assert!(node.stop().success());
    }
    program.clone_into(&mut node.program);
    node.spawn();
}

fn switch(cluster: &mut Cluster, n: usize, program: &Path) {
    start_as(&mut cluster.nodes[n], program);
    cluster.nodes[n].wait_ready(TIME);
}

fn is_marked(node: &Node) -> bool {
    let format = std::fs::read_to_string(node.data.join("format")).unwrap();
    format.ends_with("format 6\n")
}

fn comes_to(node: &Node, level: &str, held_back_by: &[&str]) {
    let expected = json!({"name": level, "held_back_by": held_back_by});
    let what = format!("{} shows {expected}", node.name);
    eventually(TIME, &what, || node.status()["level"] == expected);
}

fn has_metric(node: &Node, line: &str) -> bool {
    let page = Client::new().get(&format!("http://{}/metrics", node.admin));
    page.body.lines().any(|shown| shown == line)
}

fn comes_to_log(node: &Node, text: &str) {
    let what = format!("{} logs {text:?}", node.name);
    eventually(TIME, &what, || node.log_text().contains(text));
}

#[test]
#[ignore = "make test-full, busy"]
fn the_level_rises_after_the_last_upgrade_and_only_then_is_there_no_way_back() {
    let (old, new) = (release("0.3.3"), this_build());
    let mut cluster = started([&old, &old, &old]);
    let told = store(&cluster, 30);
    switch(&mut cluster, 0, &new);
    switch(&mut cluster, 1, &new);
    let n1 = &cluster.nodes[0];
    comes_to(n1, "operations", &["n3"]);
    assert!(has_metric(n1, "quorate_ring_level 1"));
    assert!(has_metric(
        n1,
        r#"quorate_ring_level_held_back{peer="n2"} 0"#
    ));
    assert!(has_metric(
        n1,
        r#"quorate_ring_level_held_back{peer="n3"} 1"#
    ));
    let (_, shown, _) = n1.command_line(&["status"]);
    assert!(
        shown.contains("the feature level is held back by n3"),
        "{shown}"
    );

    switch(&mut cluster, 1, &old);
    assert!(cluster.nodes[2].stop().success());
    let backup = cluster.dir.path().join("backup");
    copy_tree(&cluster.nodes[2].data, &backup);
    switch(&mut cluster, 2, &new);
    comes_to(&cluster.nodes[0], "operations", &["n2"]);
    assert!(!cluster.nodes.iter().any(is_marked));

    switch(&mut cluster, 1, &new);
    for node in &cluster.nodes {
        comes_to(node, "strong", &[]);
        assert!(is_marked(node) && has_metric(node, "quorate_ring_level 5"));
    }
    assert!(cluster.nodes[2].stop().success());
    for program in [release("0.1.0"), release("7710563"), old] {
        cluster.nodes[2].program = program;
        let refused = cluster.nodes[2].command().output().unwrap();
        let said = String::from_utf8([refused.stdout, refused.stderr].concat()).unwrap();
        assert!(!refused.status.success(), "{said}");
        assert!(said.contains("has format 6"), "{said}");
    }
    restores_a_backup_from_before_the_upgrade(&mut cluster, &backup);
    are_there(&cluster, &told);
}

/// The old program can open it, but no call passes in either direction.
fn restores_a_backup_from_before_the_upgrade(cluster: &mut Cluster, backup: &Path) {
    let n3 = &mut cluster.nodes[2];
    std::fs::remove_dir_all(&n3.data).unwrap();
    copy_tree(backup, &n3.data);
    start_as(n3, &release("0.3.3"));
    comes_to_log(n3, "upgrade the caller to quorate");
    comes_to_log(&cluster.nodes[0], "the caller uses version 6");
    let (client, counter) = (Client::new(), cluster.nodes[0].url("visits"));
    assert_eq!(client.patch(&counter, &json!({"add": 7})).status, 200);
    let from_all = format!("{counter}?quorum=3");
    assert_eq!(client.get(&from_all).status, 503);
    assert_eq!(cluster.nodes[2].status()["ring"]["epoch"], 1);

    switch(cluster, 2, &this_build());
    comes_to(&cluster.nodes[2], "strong", &[]);
    assert!(is_marked(&cluster.nodes[2]));
    cluster.wait_ready();
    eventually(TIME, "all three have the counter", || {
        let read = client.get(&from_all);
        read.status == 200 && read.values() == [json!(7)]
    });
}

#[test]
#[ignore = "make test-full"]
fn a_new_cluster_begins_at_the_level_and_only_this_release_may_join_it() {
    let mut cluster = Cluster::start(2);
    for node in &cluster.nodes {
        let added = Client::new().patch(&node.url(&node.name), &json!({"add": 1}));
        assert_eq!(added.status, 200, "{added:?}");
        let status = node.status();
        assert_eq!(status["level"]["name"], "strong");
        assert_eq!(status["ring"]["epoch"], 1);
        assert!(is_marked(node));
    }
    let joiner = cluster.add();
    start_as(joiner, &release("0.3.3"));
    comes_to_log(joiner, "upgrade the caller to quorate");
    assert_eq!(joiner.status()["ring"], json!(null));
    switch(&mut cluster, 2, &this_build());
    assert!(is_marked(&cluster.nodes[2]));
}

/// The deciding owner runs these reads, and it may be of either release.
fn read_entries_in_a_transaction(address: &str, key: &str) {
    let mut client = RedisConnection::to(address);
    client.ask(&["MULTI"]);
    client.ask(&["HSET", key, "a", "1", "b", "2"]);
    client.ask(&["HGET", key, "b"]);
    client.ask(&["HLEN", key]);
    let answers = client.ask(&["EXEC"]).text();
    assert_eq!(answers, "*3\r\n:2\r\n$1\r\n2\r\n:2\r\n");
}

/// Commands with lifetimes pass between both programs, and what they wrote keeps its lifetime.
#[test]
#[ignore = "make test-full, busy"]
fn lifetimes_of_0_3_hold_during_its_upgrade_and_afterwards() {
    let (mut cluster, addresses) = (Cluster::prepare(3, &[]), [(); 3].map(|()| free_address()));
    for (node, address) in cluster.nodes.iter_mut().zip(&addresses) {
        node.program = release("0.3.3");
        node.extra.extend(["--redis".to_owned(), address.clone()]);
    }
    cluster.spawn_all();
    let ask = |at: usize, line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        let answer = RedisConnection::to(&addresses[at % 3]).ask(&words);
        assert!(!answer.is_error(), "{line}: {}", answer.text());
        answer.integer().unwrap_or(-9)
    };
    for upgraded in 0..=3 {
        cluster.wait_ready();
        let level = if upgraded < 3 { "operations" } else { "strong" };
        for node in &cluster.nodes {
            eventually(TIME, level, || node.status()["level"]["name"] == level);
        }
        for (at, key) in (0..12).map(|n| (n, format!("{upgraded}-{n}"))) {
            ask(at, &format!("HSET s{key} user ada"));
            ask(at, &format!("EXPIRE s{key} 3600"));
            ask(at, &format!("SET n{key} 5 EX 3600 NX"));
            ask(at, &format!("HSET gone{key} user ada"));
            ask(at, &format!("PEXPIRE gone{key} 1"));
            read_entries_in_a_transaction(&addresses[at % 3], &format!("t{key}"));
        }
        for (at, round) in (0..12).flat_map(|n| (0..=upgraded).map(move |round| (n, round))) {
            let key = format!("{round}-{at}");
            ask(at + 1, &format!("HSET s{key} seen{upgraded} 1"));
            let expected: [i64; 3] =
                [2 + upgraded - round, 6 + upgraded - round, 1].map(|n| n.try_into().unwrap());
            eventually(TIME, "the key expires", || {
                ask(at, &format!("HEXISTS gone{key} user")) == 0
            });
            ask(at + 1, &format!("HSET gone{key} seen 1"));
            let lines = ["HLEN s", "INCR n", "HLEN gone"];
            assert_eq!(
                lines.map(|line| ask(at + 2, &format!("{line}{key}"))),
                expected
            );
            let left = ["s", "n", "gone"].map(|name| ask(at, &format!("TTL {name}{key}")));
            assert!(
                matches!(left, [3000..=3600, 3000..=3600, -1]),
                "{key}: {left:?}"
            );
        }
        if upgraded < 3 {
            switch(&mut cluster, upgraded, &this_build());
        }
    }
}

/// The level cannot rise while a member is dead, so the earlier forms of writes must stay.
#[test]
#[ignore = "make test-full, busy"]
fn directories_of_0_3_take_writes_while_a_dead_member_holds_the_level_back() {
    let old = release("0.3.3");
    let mut cluster = started([&old, &old, &old]);
    for node in &mut cluster.nodes {
        assert!(node.stop().success());
    }
    for node in &mut cluster.nodes[..2] {
        start_as(node, &this_build());
    }
    for node in &mut cluster.nodes[..2] {
        node.wait_ready(TIME);
    }
    comes_to(&cluster.nodes[0], "operations", &["n3"]);
    are_there(&cluster, &store(&cluster, 30));
}

/// Both sides name the ways up, and the second way works. With a secret, 0.1.0 lacks TLS too.
#[test]
#[ignore = "make test-full, busy"]
fn a_node_before_0_3_is_refused_until_all_nodes_are_stopped_and_upgraded() {
    let rows = [
        (release("0.1.0"), false),
        (release("0.1.0"), true),
        (release("7710563"), true),
    ];
    std::thread::scope(|scope| {
        for (old, has_secret) in rows {
            scope.spawn(move || is_refused_and_upgraded_at_once(&old, has_secret));
        }
    });
}

fn is_refused_and_upgraded_at_once(old: &Path, has_secret: bool) {
    const WAYS_UP: &str = "to 0.3.3 first, one at a time, or stop all nodes";
    let mut cluster = Cluster::prepare(3, &[]);
    let file = cluster.dir.path().join("secret");
    std::fs::write(&file, "the-secret-of-a-cluster-that-is-upgraded").unwrap();
    for node in &mut cluster.nodes {
        old.clone_into(&mut node.program);
        let flag = ["--cluster-secret-file", file.to_str().unwrap()].map(str::to_owned);
        node.extra.extend(flag.into_iter().filter(|_| has_secret));
    }
    cluster.spawn_all();
    cluster.wait_ready();
    let told = store(&cluster, 30);
    start_as(&mut cluster.nodes[0], &this_build());
    comes_to_log(&cluster.nodes[1], WAYS_UP);
    eventually(TIME, "the status of n1 names the ways up", || {
        cluster.nodes[0]
            .command_line(&["status"])
            .1
            .contains(WAYS_UP)
    });
    assert!(!is_marked(&cluster.nodes[0]));
    for node in &mut cluster.nodes {
        assert!(node.stop().success());
        node.program = this_build();
    }
    cluster.spawn_all();
    cluster.wait_ready();
    for node in &cluster.nodes {
        comes_to(node, "strong", &[]);
    }
    are_there(&cluster, &told);
}
