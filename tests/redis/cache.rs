//! Cache rules, `quorate usage`, and what `INFO` tells of both.

mod limits;

use std::collections::BTreeSet;
use std::ops::Range;

use serde_json::{Value, json};

use super::node::{KeyEngine, SOON};
use crate::support::redis::{Frame, RedisConnection, start_cluster};
use crate::support::{Client, Cluster, Node, copy_tree, eventually, verify};

pub(crate) const KIB: u64 = 1024;

pub(crate) fn ask(connection: &mut RedisConnection, command: &str) -> Frame {
    connection.ask(&command.split(' ').collect::<Vec<_>>())
}

/// Runs a command that must succeed, and returns its output and its notices.
pub(crate) fn run(node: &Node, words: &str) -> (String, String) {
    let (code, data, said) = node.command_line(&words.split(' ').collect::<Vec<_>>());
    assert_eq!(code, 0, "{words}: {said}");
    (data, said)
}

pub(crate) fn report(node: &Node, words: &str) -> Value {
    serde_json::from_str(&run(node, &format!("{words} -o json")).0).unwrap()
}

pub(crate) fn bytes_under(node: &Node, prefix: &str) -> u64 {
    report(node, &format!("usage {prefix}"))["total"]["bytes"]
        .as_u64()
        .unwrap()
}

/// Sends the commands in pipelines, and returns the replies.
pub(crate) fn pipeline(
    connection: &mut RedisConnection,
    commands: impl Iterator<Item = String>,
) -> Vec<Frame> {
    let mut replies = Vec::new();
    for some in commands.collect::<Vec<_>>().chunks(50) {
        for command in some {
            connection.send(&command.split(' ').collect::<Vec<_>>());
        }
        replies.extend(some.iter().map(|_| connection.receive()));
    }
    replies
}

/// Sets keys to a value of about 1 KB that begins with the first word of `start`. Any further words are options of SET.
pub(crate) fn set(
    connection: &mut RedisConnection,
    prefix: &str,
    numbers: Range<u32>,
    start: &str,
) {
    let (start, options) = start.split_at(start.find(' ').unwrap_or(start.len()));
    let commands = numbers.map(|n| format!("SET {prefix}{n} {start:x<1000}{options}"));
    for reply in pipeline(connection, commands) {
        assert_eq!(reply.text(), "+OK\r\n");
    }
}

/// Reads these keys, and returns the first byte of the value of each key that exists.
pub(crate) fn found(
    connection: &mut RedisConnection,
    prefix: &str,
    numbers: Range<u32>,
) -> Vec<u8> {
    let replies = pipeline(connection, numbers.map(|n| format!("GET {prefix}{n}")));
    assert!(!replies.iter().any(Frame::is_error));
    replies
        .iter()
        .filter_map(|it| it.string()?.first().copied())
        .collect()
}

pub(crate) fn info(connection: &mut RedisConnection, field: &str) -> String {
    let text = ask(connection, "INFO").text();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.unwrap().to_owned()
}

fn sum_of_nodes(addresses: &[String], field: &str) -> u64 {
    let own = |at: &String| {
        info(&mut RedisConnection::to(at), field)
            .parse::<u64>()
            .unwrap()
    };
    addresses.iter().map(own).sum()
}

fn metric_of_nodes(cluster: &Cluster, series: &str) -> f64 {
    let own = |node: &Node| -> f64 {
        let page = Client::new()
            .get(&format!("http://{}/metrics", node.admin))
            .body;
        let value = |line: &str| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok();
        page.lines().find_map(value).unwrap()
    };
    cluster.running().map(own).sum()
}

#[test]
#[ignore = "make test, busy"]
fn p2_a_cache_keeps_its_size_and_its_hot_keys_beside_keys_that_must_stay() {
    let (cluster, addresses) = start_cluster(4, &[]);
    let (node, mut client) = (&cluster.nodes[0], RedisConnection::to(&addresses[0]));
    assert_eq!(info(&mut client, "maxmemory_policy"), "noeviction");
    let script = client.ask(&["SCRIPT", "LOAD", "return 7"]);
    for prefix in ["lock:", "tag:"] {
        set(&mut client, prefix, 0..50, "k");
    }
    set(&mut client, "page:", 0..2000, "a");
    run(node, "cache set redis/0/lock: --size none");
    run(node, "cache set redis/0/tag: --size 64KiB --only-expiring");
    let said = run(node, "cache set redis/ --size 1MiB --dry-run").1;
    assert!(
        said.contains("covers 2000 keys with 1.9 MiB: at least 9"),
        "{said}"
    );
    assert_eq!(found(&mut client, "page:", 0..2000).len(), 2000);
    run(node, "cache set redis/ --size 1MiB");
    eventually(SOON, "the cache fits", || {
        bytes_under(node, "redis/0/page:") <= 1024 * KIB
    });
    assert_eq!(
        Client::new().post(&node.url("session"), &json!(1)).status,
        201
    );

    // The hot keys are read through a node that has no replica of the shard.
    set(&mut client, "hot:", 0..50, "h");
    let mut reader = RedisConnection::to(&addresses[3]);
    for round in 20..100 {
        set(&mut client, "page:", round * 100..(round + 1) * 100, "a");
        set(&mut client, "tag:brief:", round..round + 1, "b EX 3600");
        assert_eq!(found(&mut reader, "hot:", 0..50).len(), 50, "{round}");
    }
    let held = || bytes_under(node, "redis/0/page:") + bytes_under(node, "redis/0/hot:");
    eventually(SOON, "the cache fits again", || held() <= 1024 * KIB);
    assert!(held() > 900 * KIB, "{}", held());
    assert_eq!(found(&mut client, "lock:", 0..50).len(), 50);
    assert_eq!(found(&mut client, "tag:", 0..50).len(), 50);
    assert!(found(&mut client, "tag:brief:", 20..100).len() < 40);
    assert_eq!(Client::new().get(&node.url("session")).status, 200);
    let hash = str::from_utf8(script.string().unwrap()).unwrap();
    assert_eq!(
        ask(&mut reader, &format!("EVALSHA {hash} 0")).integer(),
        Some(7)
    );

    eventually(SOON, "the counts match a scan", || {
        report(node, "cache list")["rules"][0]["bytes"] == held()
    });
    let evicted = sum_of_nodes(&addresses, "evicted_keys");
    assert!((9000..9300).contains(&evicted), "{evicted}");
    assert!(metric_of_nodes(&cluster, "quorate_evicted_keys_total") >= 9000.0);
    assert_eq!(info(&mut client, "maxmemory_policy"), "allkeys-lru");
}

#[test]
#[ignore = "make test"]
fn p13_a_cache_of_permanent_keys_refuses_its_own_writes_and_no_others() {
    let (cluster, addresses) = start_cluster(1, &["--replicas", "1"]);
    let (node, mut client) = (&cluster.nodes[0], RedisConnection::to(&addresses[0]));
    run(node, "cache set redis/0/ --size 3MiB --only-expiring");
    let policy = ask(&mut client, "CONFIG GET maxmemory*").text();
    assert!(
        policy.contains("3145728") && policy.contains("volatile-lru"),
        "{policy}"
    );
    let (value, mut stored) = ("x".repeat(100_000), 0);
    eventually(SOON, "a write is refused", || {
        stored += 1;
        client
            .ask(&["SET", &format!("k{stored}"), &value])
            .is_error()
    });
    assert!(stored > 31, "{stored} values do not fill the size");
    let script = [
        "EVAL",
        "redis.call('DEL', KEYS[1]) redis.call('SET', KEYS[2], 1)",
        "2",
        "k1",
        "new",
    ];
    for refused in [ask(&mut client, "INCR n"), client.ask(&script)] {
        assert!(
            refused
                .text()
                .starts_with("-OOM eviction cannot bring the cache back to its size"),
            "{}",
            refused.text()
        );
    }
    let answer = Client::new().post(&node.url("redis%2F0%2Fn"), &json!(1));
    assert_eq!(
        (answer.status, &answer.json()["reason"]),
        (507, &json!("cache"))
    );
    let joined = ["SET k1 other", "STRLEN k1"].map(str::to_owned);
    assert_eq!(
        pipeline(&mut client, joined.into_iter())[1].integer(),
        Some(100_000)
    );
    let listed = run(node, "cache list -o table").0;
    assert!(
        listed.contains("refuses writes to \"redis/0/\""),
        "{listed}"
    );
    assert!(metric_of_nodes(&cluster, "quorate_cache_refusing{prefix=\"redis/0/\"}") > 0.5);

    let mut other = RedisConnection::to(&addresses[0]);
    ask(&mut other, "SELECT 1");
    assert_eq!(ask(&mut other, "INCR n").integer(), Some(1));
    assert_eq!(info(&mut other, "maxmemory_policy"), "noeviction");
    // A lifetime makes a key evictable.
    pipeline(
        &mut client,
        (1..stored).map(|n| format!("EXPIRE k{n} 3600")),
    );
    eventually(SOON, "writes are taken again", || {
        !ask(&mut client, "INCR n").is_error()
    });
    assert!(node.log_text().contains("cache-full"));
}

#[test]
#[ignore = "make test"]
fn p7_a_node_that_is_restored_from_an_old_copy_brings_no_older_value_into_the_cache() {
    let (mut cluster, addresses) = start_cluster(3, &[]);
    let (mut client, copy) = (
        RedisConnection::to(&addresses[0]),
        tempfile::tempdir().unwrap(),
    );
    run(&cluster.nodes[0], "cache set redis/0/ --size 300KiB");
    set(&mut client, "k", 0..200, "1");
    cluster.nodes[2].stop();
    copy_tree(&cluster.nodes[2].data, &copy.path().join("data"));
    cluster.spawn_dead();
    cluster.wait_in_contact();
    set(&mut client, "k", 0..1000, "2");
    cluster.nodes[2].kill();
    set(&mut client, "k", 1000..1500, "2");
    let fits = |cluster: &Cluster| {
        (250 * KIB..=300 * KIB).contains(&bytes_under(&cluster.nodes[0], "redis/0/"))
    };
    eventually(SOON, "two nodes keep the size", || fits(&cluster));

    std::fs::remove_dir_all(&cluster.nodes[2].data).unwrap();
    copy_tree(&copy.path().join("data"), &cluster.nodes[2].data);
    cluster.spawn_dead();
    cluster.wait_ready();
    let mut restored = RedisConnection::to(&addresses[2]);
    set(&mut restored, "k", 1500..2000, "2");
    assert_eq!(
        BTreeSet::from_iter(found(&mut restored, "k", 0..2000)),
        (*b"2").into()
    );
    eventually(2 * SOON, "three nodes keep the size", || {
        bytes_under(&cluster.nodes[0], "redis/0/") <= 300 * KIB
    });
    assert_eq!(
        BTreeSet::from_iter(found(&mut client, "k", 0..2000)),
        (*b"2").into()
    );
}

#[test]
#[ignore = "make test"]
fn usage_groups_the_keys_of_the_whole_cluster_and_info_counts_their_reads() {
    let (mut cluster, addresses) = KeyEngine::Ring.cluster(4, &[]);
    let mut client = RedisConnection::to(&addresses[0]);
    set(&mut client, "user:", 100..400, "u");
    set(&mut client, "cart:", 100..200, "c");
    ask(&mut client, "DEL cart:100");
    ask(&mut client, "SET brief 1 PX 1");
    eventually(SOON, "the expired key is counted", || {
        sum_of_nodes(&addresses, "expired_keys") == 1
    });
    let rows = |words: &str| {
        let table = run(&cluster.nodes[1], &format!("usage -o table {words}")).0;
        table
            .lines()
            .map(|it| it.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect::<Vec<_>>()
    };
    assert_eq!(rows("--limit 5")[1], "396.6 KiB 100% 399 redis/");
    let shown = rows("redis/0/");
    assert_eq!(
        shown[1..3],
        [
            "298.2 KiB 75% 300 redis/0/user:",
            "98.4 KiB 25% 99 redis/0/cart:"
        ]
    );
    assert!(shown.concat().contains("2 tombstones") && !shown.concat().contains("estimates"));
    assert_eq!(
        rows("--limit 1 redis/0/cart:")[2],
        "97.4 KiB 99% 98 (other keys)"
    );

    assert_eq!(found(&mut client, "cart:", 95..105).len(), 4);
    let figures = [
        "keyspace_hits",
        "keyspace_misses",
        "total_net_input_bytes",
        "total_net_output_bytes",
    ];
    let [hits, misses, received, sent] = figures.map(|name| sum_of_nodes(&addresses, name));
    assert_eq!((hits, misses), (4, 6));
    assert!(received > 400_000 && sent > 4000, "{received} {sent}");

    cluster.nodes[3].kill();
    eventually(
        SOON,
        "the next owners report the keys of the dead node",
        || {
            let usage = report(&cluster.nodes[0], "usage");
            let is_marked = usage["total"]["keys"] == 399 || usage["sampled"] == true;
            assert!(
                is_marked && usage["silent"] == json!([cluster.nodes[3].name]),
                "{usage}"
            );
            usage["sampled"] == false
        },
    );
}

#[test]
#[ignore = "make test"]
fn a_rule_is_checked_listed_and_removed_and_the_removal_of_an_exception_says_what_it_evicts() {
    let (cluster, addresses) = start_cluster(1, &["--replicas", "1"]);
    let node = &cluster.nodes[0];
    for (size, why) in [
        ("0", "for no limit, write none"),
        ("2", "write a unit"),
        ("much", "such as 512MiB"),
    ] {
        let (code, _, said) = node.command_line(&["cache", "set", "a/", "--size", size]);
        assert!(code != 0 && said.contains(why), "{said}");
    }
    let (code, _, said) = node.command_line(&["cache", "set", "", "--size", "1GB"]);
    assert!(code != 0 && said.contains("--yes"), "{said}");
    for words in [
        "cache set user:* --size 1GB --dry-run",
        "cache set redis/0/lock: --size NONE",
        "usage user: -o table",
    ] {
        assert!(
            run(node, words).1.contains("begin with redis/0/"),
            "{words}"
        );
    }
    let told = run(node, "cache set redis/ --size 10kb -o table").0;
    assert_eq!(
        told,
        "the cache rule for the prefix \"redis/\" was set: 10.0 KiB, evicts any key\n"
    );
    set(&mut RedisConnection::to(&addresses[0]), "lock:", 0..30, "k");
    let said = run(node, "cache remove redis/0/lock: --dry-run").1;
    assert!(
        said.contains("\"redis/\" covers 30 keys") && said.contains("at least 19."),
        "{said}"
    );
    assert_eq!(
        report(node, "cache list")["rules"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    for (prefix, is_changed) in [("redis/", true), ("redis/", false), ("redis/0/lock:", true)] {
        assert_eq!(
            report(node, &format!("cache remove {prefix}"))["changed"],
            is_changed
        );
    }
    assert_eq!(report(node, "usage")["total"]["keys"], 30);
}

#[test]
#[ignore = "make test-full, busy"]
fn p2_p7_only_keys_under_a_rule_go_while_nodes_are_killed_cut_off_and_wiped() {
    let words = "--cache --nodes 5 --nemesis kill,partition,wipe,pause --sessions 8 --seed 84";
    verify::run_until(words, 45, |report, _| {
        verify::count(report, "evictions_seen") > 100
    });
}

#[test]
#[ignore = "make test"]
fn an_oversized_value_evicts_no_other_and_info_counts_lifetimes_whatever_the_names() {
    let (cluster, addresses) = start_cluster(1, &["--replicas", "1"]);
    let (node, mut client) = (&cluster.nodes[0], RedisConnection::to(&addresses[0]));
    run(node, "cache set redis/ --size 200KiB");
    pipeline(
        &mut client,
        (0..1000).map(|n| format!("SET a{n} 1 EX 3600")),
    );
    pipeline(&mut client, (0..1000).map(|n| format!("SET b{n} 1")));
    assert!(
        !client
            .ask(&["SET", "huge", &"x".repeat(300_000)])
            .is_error()
    );
    eventually(SOON, "it is evicted", || {
        ask(&mut client, "EXISTS huge").integer() == Some(0)
    });
    assert_eq!(ask(&mut client, "DBSIZE").integer(), Some(2000));
    let counts = info(&mut client, "db0");
    let field = |name| {
        counts
            .split(',')
            .find_map(|it| it.strip_prefix(name))
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    assert!(
        (25..75).contains(&(100 * field("expires=") / field("keys="))),
        "{counts}"
    );
}
