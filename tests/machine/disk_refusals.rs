//! When disks are full, only the commands that need space are refused.

use std::time::Duration;

use serde_json::json;

use super::disk_full::{Disk, noise};
use super::disk_short::start_on;
use crate::support::redis::{Frame, RedisConnection, encode};
use crate::support::{Client, Cluster, Node, eventually};

/// Longer than any value that it replaces.
const LONG: &str = "a-value-that-needs-more-space-than-the-bookkeeping-of-a-replaced-one-returns";
const OOM: &str = "-OOM the disks of too many replicas are full";
const SHARD_OOM: &str = "-OOM a node that stores the shard has a full disk, and nothing was applied; \
    delete keys, or free space on the node that `quorate status` names";

struct FullCluster {
    cluster: Cluster,
    client: RedisConnection,
    _disks: Vec<Disk>,
}

impl FullCluster {
    /// Runs the commands, and then fills the disks of the last `full` nodes.
    fn after(nodes: usize, full: usize, commands: &[&str]) -> Self {
        let disks: Vec<_> = (0..nodes).map(|_| Disk::new("140m")).collect();
        let (cluster, address) = start_on(&disks);
        let mut client = RedisConnection::to(&address);
        for command in commands {
            let reply = client.ask(&command.split(' ').collect::<Vec<_>>());
            assert!(!reply.is_error(), "{}", reply.text());
        }
        eventually(Duration::from_mins(1), "all nodes have the keys", || {
            let keys = |node: &Node| node.status()["keys"].clone();
            (cluster.nodes.iter()).all(|node| keys(node) == keys(&cluster.nodes[0]))
        });
        for disk in disks.iter().rev().take(full) {
            disk.leave(20 << 20);
        }
        Self {
            cluster,
            client,
            _disks: disks,
        }
    }

    /// Sends the commands as one pipeline, and returns their replies with spaces for line ends.
    fn pipeline(&mut self, commands: &[&str]) -> Vec<String> {
        let encoded = |command: &&str| {
            let words = command.split(' ').map(|word| word.replace("LONG", LONG));
            encode(&words.collect::<Vec<_>>())
        };
        let bytes: Vec<u8> = commands.iter().flat_map(encoded).collect();
        self.client.send_raw(&bytes);
        let replies = commands.iter().map(|_| self.client.receive().text());
        replies.map(|it| it.trim().replace("\r\n", " ")).collect()
    }

    #[track_caller]
    fn expect(&mut self, rows: &[(&str, &str)]) {
        let (commands, expected): (Vec<_>, Vec<_>) = rows.iter().copied().unzip();
        assert_eq!(self.pipeline(&commands), expected, "{commands:?}");
    }
}

#[test]
#[ignore = "make test"]
fn p13_a_refused_script_on_strong_keys_applies_nothing_and_fails_no_other() {
    let mut full = FullCluster::after(1, 1, &["SELECT 1", "MSET a 1 b 2"]);
    // The replica measures its disk after a commit.
    eventually(Duration::from_mins(1), "the shard refuses writes", || {
        full.pipeline(&["APPEND filler LONG"]) == [SHARD_OOM]
    });
    let read = ("EVAL return(redis.call('get',KEYS[2])) 2 a b", "$1 2");
    let write = (
        "EVAL redis.call('expire',KEYS[2],100);redis.call('append',KEYS[1],'LONG') 2 a b",
        SHARD_OOM,
    );
    let delete = ("EVAL return(redis.call('del',KEYS[2])) 2 a b", ":1");
    full.expect(&[read, write, read, write, ("TTL b", ":-1"), delete]);
}

#[test]
#[ignore = "make test"]
fn p13_full_disks_load_scripts_and_rename_keys_and_apply_no_part_of_a_script_that_needs_space() {
    let mut full = FullCluster::after(3, 3, &["MSET a 1 b 2 lock me", "SADD from x y"]);
    let unlock = "return(redis.call('del',KEYS[1]))";
    let hash = full.client.ask(&["SCRIPT", "LOAD", unlock]);
    let hash = str::from_utf8(hash.string().unwrap()).unwrap();
    let stored = full.cluster.nodes[1].url("redis%2Fscripts");
    assert!(Client::new().get(&stored).body.contains(hash));
    full.expect(&[("SET new 1", OOM)]);
    let renews_and_adds =
        "redis.call('expire',KEYS[1],100);redis.call('append',KEYS[1],string.rep('x',2000))";
    for row in [
        (&*format!("EVALSHA {hash} 1 lock"), ":1"),
        ("RENAME a c", "+OK"),
        ("MGET a c", "*2 $-1 $1 1"),
        ("SMOVE from to x", ":1"),
        ("COPY b d", OOM),
        (&format!("EVAL {renews_and_adds} 1 b"), OOM),
        ("TTL b", ":-1"),
    ] {
        full.expect(&[row]);
    }
}

/// Only the one node with free space stores a write, so the outcome of the write is unknown.
#[test]
#[ignore = "make test"]
fn p13_reads_work_beside_writes_that_two_of_three_disks_refuse() {
    let names: Vec<_> = (0..12).map(|n| format!("k{n}")).collect();
    let mut full = FullCluster::after(3, 2, &[&format!("MSET {} old", names.join(" old "))]);
    for key in names {
        let (set, get) = (format!("SET {key} LONG"), format!("GET {key}"));
        let replies = full.pipeline(&[&set, &get, &set, &get, &format!("DEL {key}")]);
        let kinds: String = replies.iter().map(|reply| &reply[..1]).collect();
        assert_eq!(kinds, "-$-$:", "{replies:?}");
    }
}

#[test]
#[ignore = "make test"]
fn p13_a_full_disk_takes_a_shorter_life_of_any_type_and_still_deletes() {
    let members: Vec<_> = (0..3000).map(|n| format!("member{n}")).collect();
    let large_set = format!("SADD large {}", members.join(" "));
    let large_value = format!("SET blob {}", noise(1, 200_000));
    let writes = ["SET text a", "INCR count", "HSET map f 1", "SADD set a b"];
    let writes = [&writes[..], &[&large_set, &large_value]].concat();
    let mut full = FullCluster::after(3, 3, &writes);
    for key in ["text", "count", "map", "set", "large", "blob"] {
        full.expect(&[
            (&format!("EXPIRE {key} 5000"), ":1"),
            (&format!("EXPIRE {key} 1000"), ":1"),
            (&format!("EXISTS {key}"), ":1"),
        ]);
        let left = full.client.ask(&["TTL", key]).integer().unwrap();
        assert!((1..=1000).contains(&left), "{key}: {left}");
    }
    full.expect(&[
        ("SREM set a", ":1"),
        ("SREM large member7", ":1"),
        ("SADD set LONG", OOM),
        (&format!("SET text {} EX 10", noise(1, 2000)), OOM),
        ("SET new 1 EX 10", OOM),
    ]);
    // Each EXPIRE rewrites the whole value, and the allowance for all of them together is 1 MiB.
    let shorter: Vec<_> = (0..100).map(|n| (900 - n).to_string()).collect();
    let replies = shorter
        .iter()
        .map(|seconds| full.client.ask(&["EXPIRE", "blob", seconds]));
    let refused = replies.filter(Frame::is_error).count();
    assert!(refused >= 95, "{refused}");
    full.expect(&[("DEL blob", ":1")]);
}

#[test]
#[ignore = "make test"]
fn p13_over_http_a_refused_key_fails_no_other_and_a_life_can_be_shortened() {
    let full = FullCluster::after(3, 3, &["MSET a 1 b 2 c 3"]);
    let (client, node) = (Client::new(), &full.cluster.nodes[0]);
    let url = node.url("");
    let renewed = client.patch(&format!("{url}redis%2F0%2Fa?ttl=100"), &json!({}));
    assert_eq!(renewed.status, 200, "{renewed:?}");
    let writes = json!({ "writes": [
        { "method": "POST", "key": "new", "value": 1 },
        { "method": "DELETE", "key": "redis/0/b" },
        { "method": "PATCH", "key": "redis/0/c", "ttl": 100 },
    ]});
    let answer = client.patch(&format!("{url}?many=write"), &writes).json();
    let statuses = [0, 1, 2].map(|at| answer["results"][at]["status"].clone());
    assert_eq!(statuses, [507, 200, 200], "{answer}");
}
