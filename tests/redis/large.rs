//! Large hashes on real nodes. Of an ordinary one, only the changes travel and are stored.

mod faults;

use std::collections::BTreeSet;
use std::thread;

use serde_json::{Value, json};

use super::node::{KeyEngine, SOON, talk};
use crate::support::connection::Connection;
use crate::support::eventually;
use crate::support::redis::RedisConnection;

/// A write of so many entries is long.
pub(crate) const MANY_ENTRIES: usize = 1200;

/// Fills the hash `h` with the fields `f0`, `f1` and so on.
fn fill(address: &str, fields: usize) {
    let pairs: Vec<_> = (0..fields).map(|n| format!("f{n} {n}")).collect();
    let set = format!("hset h {}\r\n", pairs.join(" "));
    assert_eq!(talk(address, &set), format!(":{fields}|"));
}

/// Their changes reach the replicas in any order.
#[test]
#[ignore = "make test"]
fn clients_of_all_nodes_change_one_large_hash_and_see_their_own_writes() {
    let (_cluster, addresses) = KeyEngine::Ring.cluster(3, &[]);
    fill(&addresses[0], 2000);
    thread::scope(|scope| {
        for client in 0..6 {
            let (here, there) = (&addresses[client % 3], &addresses[(client + 1) % 3]);
            scope.spawn(move || {
                for old in (0..40).map(|round| 40 * client + round) {
                    let change = format!("hset h new{old} x\r\nhdel h f{old}\r\nhincrby h n 1\r\n");
                    assert!(talk(here, &change).starts_with(":1|:1|:"));
                    let read = format!("hget h new{old}\r\nhexists h f{old}\r\n");
                    assert_eq!(talk(there, &read), "$1|x|:0|");
                }
            });
        }
    });
    for address in &addresses {
        assert_eq!(talk(address, "hlen h\r\nhget h n\r\n"), ":2001|$3|240|");
        assert!(talk(address, "hkeys h\r\n").starts_with("*2001|"));
    }
}

#[test]
#[ignore = "make test"]
fn a_large_hash_shrinks_to_nothing_and_begins_anew() {
    let (_cluster, addresses) = KeyEngine::Ring.cluster(3, &[]);
    fill(&addresses[0], 500);
    let names: Vec<_> = (1..500).map(|n| format!("f{n}")).collect();
    let remove = format!("hdel h {}\r\n", names.join(" "));
    assert_eq!(talk(&addresses[1], &remove), ":499|");
    assert_eq!(talk(&addresses[2], "hgetall h\r\n"), "*2|$2|f0|$1|0|");
    assert_eq!(talk(&addresses[0], "hdel h f0\r\nexists h\r\n"), ":1|:0|");
    fill(&addresses[1], 700);
    assert_eq!(
        talk(&addresses[2], "keys *\r\ndel h\r\nhlen h\r\n"),
        "*1|$1|h|:1|:0|"
    );
}

/// Each node is away in turn, so every one of them returns as a stale replica, and one as the deciding owner.
#[test]
#[ignore = "make test"]
fn a_node_that_has_missed_changes_of_a_large_hash_loses_none() {
    let (mut cluster, addresses) = KeyEngine::Ring.cluster(3, &[]);
    fill(&addresses[0], 2000);
    // A node that has just been killed may still be asked to decide.
    let is_served = |address| talk(address, "hset h probe 1\r\n").starts_with(':');
    for away in 0..3 {
        let (here, back) = (&addresses[(away + 1) % 3], &addresses[away]);
        cluster.nodes[away].kill();
        eventually(SOON, "a write without the node", || is_served(here));
        for n in 10 * away..10 * (away + 1) {
            let change = format!("hdel h f{n}\r\nhincrby h n 1\r\n");
            assert_eq!(talk(here, &change), format!(":1|:{}|", n + 1));
        }
        cluster.nodes[away].spawn();
        cluster.wait_ready();
        eventually(SOON, "a write at the node", || is_served(back));
        let left = 2002 - 10 * (away + 1);
        assert_eq!(talk(back, "hlen h\r\n"), format!(":{left}|"));
    }
    cluster.kill_all();
    cluster.spawn_dead();
    cluster.wait_ready();
    for address in &addresses {
        eventually(SOON, "a write after the restart", || is_served(address));
        assert_eq!(talk(address, "hmget h n f0\r\n"), "*2|$2|30|$-1|");
        assert!(talk(address, "hkeys h\r\n").starts_with("*1972|"));
    }
}

#[test]
#[ignore = "make test"]
fn rest_reads_and_changes_single_entries_of_a_small_and_of_a_large_hash() {
    for engine in KeyEngine::BOTH {
        let (cluster, addresses) = engine.cluster(3, &[]);
        let mut rest = Connection::to(&cluster.nodes[1].client);
        let mut call = |head: &str, lines: &str, body: &str| {
            let lines = format!("content-type: application/json\r\n{lines}");
            let answer = rest.call(head, &lines, body).unwrap();
            (
                answer.status,
                serde_json::from_str::<Value>(&answer.body).unwrap(),
            )
        };
        for fields in [3, 2000] {
            fill(&addresses[0], fields);
            let part = |value| {
                (
                    200,
                    json!({"value": [value], "type": "map", "entries": fields}),
                )
            };
            let add = r#"{"fields":{"f1":{"add":4}}}"#;
            let changed = call(
                "PATCH /v1/redis%2F0%2Fh",
                "Prefer: wait=1, Return=minimal\r\n",
                add,
            );
            assert_eq!(changed, part(json!({"f1": 5})));
            let read = call("GET /v1/redis%2F0%2Fh?entry=f2&entry=f1&entry=none", "", "");
            assert_eq!(read, part(json!({"f1": 5, "f2": 2})));
            assert_eq!(
                call("GET /v1/redis%2F0%2Fh?entry=none", "", ""),
                part(json!({}))
            );
            let (_, whole) = call("PATCH /v1/redis%2F0%2Fh", "", add);
            assert_eq!(whole["value"][0].as_object().unwrap().len(), fields);
            assert_eq!(talk(&addresses[0], "hset h 'a b+' 1"), ":1|");
            let spaced = call("GET /v1/redis%2F0%2Fh?entry=a+b%2B", "", "");
            assert_eq!(spaced.1["value"], json!([{"a b+": 1}]));
            assert_eq!(call("GET /kv/redis%2F0%2Fh?entry=f1", "", "").0, 400);
            assert_eq!(talk(&addresses[2], "del h\r\n"), ":1|");
            assert_eq!(call("GET /v1/redis%2F0%2Fh?entry=f1", "", "").0, 404);
        }
    }
}

/// The strings in a reply, none of which has a line break.
pub(crate) fn strings(connection: &mut RedisConnection, command: &[&str]) -> Vec<String> {
    let reply = connection.ask(command).text();
    assert!(!reply.starts_with('-'), "{command:?}: {reply}");
    let lines = reply.lines().filter(|line| !line.starts_with(['*', '$']));
    lines.map(str::to_owned).collect()
}

/// Gives the set `s`, the hash `h` and the sorted set `z` the names 0, 1 and so on.
pub(crate) fn fill_all(connection: &mut RedisConnection, size: usize) -> BTreeSet<String> {
    let names: BTreeSet<_> = (0..size).map(|n| n.to_string()).collect();
    for (command, key, times) in [("SADD", "s", 1), ("HSET", "h", 2), ("ZADD", "z", 2)] {
        let words = names.iter().flat_map(|name| vec![name.as_str(); times]);
        let command: Vec<_> = [command, key].into_iter().chain(words).collect();
        assert_eq!(strings(connection, &command), [format!(":{size}")]);
    }
    names
}

/// As Symfony's cache empties the set of a tag. Lua unpacks fewer than 8000 values.
#[test]
#[ignore = "make test"]
fn a_script_unpacks_the_pages_of_a_large_set() {
    const EMPTY: &str = "local cursor, removed = 0, 0 repeat \
        local page = redis.call('SSCAN', KEYS[1], cursor, 'COUNT', 1000) cursor = tonumber(page[1]) \
        if #page[2] > 0 then removed = removed + redis.call('SREM', KEYS[1], unpack(page[2])) end \
        until cursor == 0 return removed";
    for engine in KeyEngine::BOTH {
        let (_cluster, addresses) = engine.cluster(3, &[]);
        let mut connection = RedisConnection::to(&addresses[0]);
        fill_all(&mut connection, 9000);
        assert_eq!(
            strings(&mut connection, &["EVAL", EMPTY, "1", "s"]),
            [":9000"]
        );
        assert_eq!(talk(&addresses[1], "exists s"), ":0|");
    }
}

#[test]
#[ignore = "make test"]
fn p14_draws_from_a_large_key_are_its_entries_and_each_member_is_popped_once() {
    const POP: &str = "return redis.call('SPOP', KEYS[1], 9)";
    let (cluster, addresses) = KeyEngine::Ring.cluster(3, &[]);
    let mut connection = RedisConnection::to(&addresses[0]);
    let names = fill_all(&mut connection, 1500);
    for (draw, key) in [
        ("SRANDMEMBER", "s"),
        ("HRANDFIELD", "h"),
        ("ZRANDMEMBER", "z"),
    ] {
        for (count, expected) in [("0", 0), ("1", 1), ("20", 20), ("900", 900), ("2000", 1500)] {
            let drawn = BTreeSet::from_iter(strings(&mut connection, &[draw, key, count]));
            assert!(
                drawn.len() == expected && drawn.is_subset(&names),
                "{draw} {count}"
            );
        }
        assert_eq!(strings(&mut connection, &[draw, key, "-30"]).len(), 30);
    }
    let mut rest = Connection::to(&cluster.nodes[1].client);
    let listed = rest.call("GET /v1/?prefix=redis", "", "").unwrap().body;
    let listed: Value = serde_json::from_str(&listed).unwrap();
    let set = serde_json::to_string(&names).unwrap();
    assert_eq!(listed["keys"][1]["bytes"], set.len(), "{listed}");
    let commands: [&[&str]; 3] = [
        &["SPOP", "s"],
        &["SPOP", "s", "7"],
        &["EVAL", POP, "1", "s"],
    ];
    let mut popped: Vec<String> = thread::scope(|scope| {
        let clients = [0, 1, 2].map(|client| {
            let (mut connection, command) =
                (RedisConnection::to(&addresses[client]), commands[client]);
            let pages = std::iter::repeat_with(move || strings(&mut connection, command));
            scope.spawn(|| {
                pages
                    .take_while(|it| !it.is_empty())
                    .flatten()
                    .collect::<Vec<_>>()
            })
        });
        clients
            .into_iter()
            .flat_map(|one| one.join().unwrap())
            .collect()
    });
    popped.sort();
    assert!(popped.iter().eq(&names), "{} were popped", popped.len());
}
