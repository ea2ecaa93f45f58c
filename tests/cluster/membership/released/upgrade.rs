//! The upgrade, which moves the strong keys and the Redis keys of earlier releases to the shard.

use std::time::Duration;

use serde_json::{Value, json};

use super::redis_keys::replies;
use super::{has_what_0_7_0_added, unpacked};
use crate::support::advice::{refusal, typed};
use crate::support::redis::RedisConnection;
use crate::support::{Client, Cluster, Node, eventually};

/// What the first running node says about the rules, or null if it does not answer.
pub(super) fn rules(cluster: &Cluster) -> Value {
    let node = cluster.running().next().unwrap();
    let answer = Client::new().try_get(&format!("http://{}/cluster/strong", node.admin));
    answer.map_or(Value::Null, |it| it.json())
}

pub(super) fn until_upgraded(cluster: &Cluster) {
    eventually(Duration::from_mins(2), "the upgrade ends", || {
        rules(cluster)["pending"] == false
    });
    for node in cluster.running() {
        let format = std::fs::read_to_string(node.data.join("format")).unwrap();
        assert!(format.ends_with("format 7\n"), "{format}");
    }
}

/// The keys that begin with `strong:` are strong in the archive.
fn only_requests_that_need_the_shard_pause(node: &Node, redis: &str) {
    let several_keys = ["EVAL", "return redis.call('INCR', KEYS[2])", "2", "a", "b"];
    let commands: [&[&str]; 4] = [
        &["GET", "strong:table-lock"],
        &["FLUSHALL"],
        &["BLPOP", "queue", "1"],
        &several_keys,
    ];
    let waiting = commands.map(|command| {
        let mut connection = RedisConnection::to(redis);
        connection.send(command);
        (command, connection)
    });
    let rows = [
        ("INCR served", "1"),
        ("PUBLISH news 1", "0"),
        ("SELECT 2", "OK"),
        ("SET a 1", "OK"),
        ("FLUSHDB", "OK"),
        ("DBSIZE", "0"),
    ];
    replies(&mut RedisConnection::to(redis), "", &rows);
    let (client, lock) = (Client::new(), node.url("redis%2F0%2Fstrong:table-lock"));
    let list = node.url("?prefix=redis/");
    for answer in [client.get(&lock), client.delete(&lock), client.get(&list)] {
        let shown = (answer.status, answer.json()["outcome"].take());
        assert_eq!(shown, (503, json!("not_applied")), "{answer:?}");
    }
    for (command, mut connection) in waiting {
        let reply = connection.receive().text();
        assert!(reply.starts_with("-LOADING"), "{command:?}: {reply}");
    }
}

/// `n1` has the latest writes, and `n3` has missed them. The level cannot rise while `n2` is a member.
#[test]
#[ignore = "make test"]
fn p19_p20_only_strong_keys_pause_until_a_lost_member_is_forgotten_and_then_they_move_whole() {
    let (mut cluster, redis) = unpacked("cluster-0.7.0");
    for node in [0, 2] {
        cluster.nodes[node].spawn();
    }
    cluster.wait_ready();
    cluster.wait_in_contact();
    let node = &cluster.nodes[2];
    only_requests_that_need_the_shard_pause(node, &redis);
    let refused = refusal(node, "quorate strong set x/");
    assert!(refused.contains("until the upgrade has moved"), "{refused}");

    typed(
        node,
        "quorate cluster forget n2 --accept-data-loss && quorate cluster commit --wait",
    );
    until_upgraded(&cluster);
    has_what_0_7_0_added(&cluster);
    replies(
        &mut RedisConnection::to(&redis),
        "",
        &[("MGET served b", "1 nil")],
    );
}
