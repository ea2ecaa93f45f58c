//! `SCAN`, `KEYS`, `DBSIZE`, `FLUSHDB` and `FLUSHALL`.

use sha2::{Digest, Sha256};

use quorate::dynamo::key::KeyHash;
use quorate::dynamo::listing::sweep::MAX_SWEPT;

use super::node::KeyEngine;
use crate::support::redis::{Frame, RedisConnection};

fn ask(connection: &mut RedisConnection, command: &str) -> Frame {
    connection.ask(&command.split(' ').collect::<Vec<_>>())
}

fn names(list: &Frame) -> Vec<String> {
    let name = |item: &Frame| String::from_utf8(item.string().unwrap().to_vec()).unwrap();
    let mut names: Vec<String> = list.items.iter().map(name).collect();
    names.sort();
    names
}

fn set_all(connection: &mut RedisConnection, keys: &[String]) {
    for some in keys.chunks(500) {
        let pairs = some.iter().flat_map(|key| [key, "1"]);
        let command: Vec<&str> = std::iter::once("MSET").chain(pairs).collect();
        assert_eq!(connection.ask(&command).text(), "+OK\r\n");
    }
}

/// The pages of a whole scan. `call` sends each command.
fn scan(options: &str, mut call: impl FnMut(&str) -> Frame) -> Vec<Vec<String>> {
    let (mut cursor, mut pages) = (0, Vec::new());
    loop {
        let answer = call(format!("SCAN {cursor} {options}").trim_end());
        assert!(!answer.is_error(), "{}", answer.text());
        pages.push(names(&answer.items[1]));
        let next = str::from_utf8(answer.items[0].string().unwrap());
        cursor = next.unwrap().parse::<u64>().unwrap();
        assert!(cursor < 1 << 53);
        if cursor == 0 {
            return pages;
        }
    }
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort();
    keys
}

#[test]
#[ignore = "make test"]
fn p1_p7_a_flush_in_batches_reaches_a_quorum_and_also_works_without_an_owner() {
    let (mut cluster, addresses) = KeyEngine::Ring.cluster(4, &[]);
    let mut client = RedisConnection::to(&addresses[0]);
    let keys = (0..6000).map(|n| format!("k{n}")).collect::<Vec<_>>();
    let fields = (0..3000)
        .map(|n| format!("f{n} {n}"))
        .collect::<Vec<_>>()
        .join(" ");
    for (command, reply) in [
        ("SELECT 1", "+OK"),
        ("SET other 1", "+OK"),
        ("SELECT 0", "+OK"),
    ] {
        assert!(ask(&mut client, command).text().starts_with(reply));
    }
    for are_all_up in [true, false] {
        set_all(&mut client, &keys);
        for command in [
            "INCR n",
            "SADD s a",
            "SET brief 1 EX 100",
            &format!("HSET large {fields}"),
        ] {
            assert!(!ask(&mut client, command).is_error());
        }
        assert_eq!(ask(&mut client, "FLUSHDB").text(), "+OK\r\n");
        // Check that every node, including the one that is killed next, has decided some of the deletes.
        if are_all_up {
            assert!(
                cluster
                    .running()
                    .all(|node| node.log_text().contains("\"flushed\""))
            );
            cluster.nodes[2].kill();
        }
        assert_eq!(ask(&mut client, "DBSIZE").integer(), Some(0));
        assert_eq!(ask(&mut client, "HINCRBY large f7 1").integer(), Some(1));
    }
    cluster.spawn_dead();
    cluster.wait_in_contact();
    let mut returned = RedisConnection::to(&addresses[2]);
    assert_eq!(names(&ask(&mut returned, "KEYS *")), ["large"]);
    ask(&mut returned, "SELECT 1");
    assert_eq!(ask(&mut returned, "DBSIZE").integer(), Some(1));
}

#[test]
#[ignore = "make test"]
fn a_scan_goes_on_at_any_node_while_keys_change_and_a_node_dies() {
    let (mut cluster, addresses) = KeyEngine::Ring.cluster(4, &[]);
    let mut nodes: Vec<_> = addresses[..3]
        .iter()
        .map(|address| RedisConnection::to(address))
        .collect();
    let keys = sorted((0..4000).map(|n| format!("k{n}")).collect());
    set_all(&mut nodes[0], &keys);
    let mut calls = 0;
    let pages = scan("COUNT 10", |command| {
        calls += 1;
        if calls == 2 {
            cluster.nodes[3].kill();
        }
        let node = &mut nodes[calls % 3];
        set_all(
            node,
            &(0..20)
                .map(|n| format!("new{calls}-{n}"))
                .collect::<Vec<_>>(),
        );
        ask(node, command)
    });
    assert!((3..20).contains(&pages.len()), "{}", pages.len());
    assert!(pages.iter().all(|page| page.len() < 2000));
    let mut found = sorted(pages.concat());
    found.retain(|key| key.starts_with('k'));
    assert_eq!(found, keys);
}

#[test]
#[ignore = "make test, busy"]
fn a_large_partition_is_scanned_in_parts_and_counted_and_flushed_in_pages() {
    let (_cluster, addresses) = KeyEngine::Ring.cluster(1, &[]);
    let mut node = RedisConnection::to(&addresses[0]);
    let is_first = |key: &String| KeyHash::of(key.as_bytes()).partition().number() == 0;
    let records = (0..u32::MAX)
        .map(|n| format!("redis/0/{n}"))
        .filter(is_first);
    let keys = records.map(|record| record["redis/0/".len()..].to_owned());
    let keys = sorted(keys.take(MAX_SWEPT + 500).collect());
    set_all(&mut node, &keys);
    let pages = scan("", |command| ask(&mut node, command));
    assert!(pages.iter().all(|page| page.len() <= MAX_SWEPT));
    assert_eq!(sorted(pages.concat()), keys);
    assert_eq!(names(&ask(&mut node, "KEYS *")), keys);
    assert_eq!(
        ask(&mut node, "DBSIZE").text(),
        format!(":{}\r\n", keys.len())
    );
    assert_eq!(ask(&mut node, "FLUSHDB").text(), "+OK\r\n");
    assert_eq!(ask(&mut node, "DBSIZE").text(), ":0\r\n");
}

#[test]
#[ignore = "make test"]
fn a_token_lists_and_flushes_only_the_keys_that_it_grants() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("tokens");
    let tokens = [
        ("all", "read,write *"),
        ("some", "read,write redis/0/a redis/0/c redis/2/"),
        ("reader", "read *"),
        ("writer", "write redis/0/b"),
    ];
    let line = |(name, grants): (&str, &str)| {
        let digest = Sha256::digest(name);
        let digits: Vec<String> = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        format!("{name} sha256:{} {grants}\n", digits.concat())
    };
    std::fs::write(&file, tokens.map(line).concat()).unwrap();
    for engine in KeyEngine::BOTH {
        let (mut cluster, addresses) = engine.cluster(1, &[]);
        let node = &mut cluster.nodes[0];
        node.kill();
        node.extra
            .push(format!("--client-tokens-file={}", file.display()));
        node.spawn();
        cluster.wait_ready();
        let [mut all, mut some, mut reader, mut writer] = tokens.map(|(token, _)| {
            let mut connection = RedisConnection::to(&addresses[0]);
            assert_eq!(connection.ask(&["AUTH", token]).text(), "+OK\r\n");
            connection
        });
        let is_refused = |answer: Frame| answer.text().starts_with("-NOPERM ");
        ask(&mut all, "MSET a1 1 a2 1 b1 1 c1 1 d1 1");
        assert_eq!(names(&ask(&mut some, "KEYS *")), ["a1", "a2", "c1"]);
        assert_eq!(
            scan("MATCH *1", |command| ask(&mut some, command)),
            [["a1", "c1"]]
        );
        assert!(
            scan("MATCH b*", |command| ask(&mut some, command))
                .concat()
                .is_empty()
        );
        assert_eq!(ask(&mut some, "DBSIZE").integer(), Some(3));
        for command in ["SCAN 0", "KEYS *", "DBSIZE"] {
            assert!(is_refused(ask(&mut writer, command)), "{command}");
        }
        assert!(
            is_refused(ask(&mut reader, "FLUSHDB")) && is_refused(ask(&mut reader, "FLUSHALL"))
        );
        ask(&mut some, "SELECT 1");
        assert!(is_refused(ask(&mut some, "FLUSHDB")) && is_refused(ask(&mut some, "SCAN 0")));
        assert_eq!(ask(&mut some, "FLUSHALL").text(), "+OK\r\n");
        assert_eq!(names(&ask(&mut all, "KEYS *")), ["b1", "d1"]);
        assert_eq!(ask(&mut writer, "FLUSHDB").text(), "+OK\r\n");
        assert_eq!(names(&ask(&mut all, "KEYS *")), ["d1"]);
    }
}
