//! Transactions at their limits, and what runs command by command.

use super::{TRANSFER, numerals};
use crate::load::memory::assert_within_memory;
use crate::redis::node::{RedisNode, SOON, talk};
use crate::support::eventually;
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::wait::stopwatch;

const APART: &str = "quorate_redis_scripts_not_atomic_total";

#[test]
#[ignore = "make test-full, busy"]
fn thousands_of_keys_are_atomic_and_a_script_that_scans_is_named() {
    const FLUSH: &str = "local n, cursor = 0, '0' repeat local page = redis.call('scan', cursor) cursor = page[1] \
        for _, key in pairs(page[2]) do redis.call('del', key) n = n + 1 end until cursor == '0' return n";
    let node = RedisNode::start(&[]);
    let ask = |script: &str, keys| {
        talk(
            &node.address,
            &format!("eval \"{script}\" {keys} {}", numerals(keys, 1)),
        )
    };
    assert_eq!(
        ask(
            "for n = 1, #KEYS do redis.call('set', KEYS[n], n) end return #KEYS",
            2000
        ),
        ":2000|"
    );
    assert_eq!(
        ask(
            "local sum = 0 for n = 0, 2999 do sum = sum + redis.call('exists', n) end return sum",
            0
        ),
        ":2000|"
    );
    let fails_at_nil =
        "local sum = 0 for n = 0, 299 do sum = sum + redis.call('get', n) end return sum";
    assert_eq!(ask(fails_at_nil, 2), ":45150|");
    let reads_all = "for n = 1, #KEYS do redis.call('exists', KEYS[n]) end";
    assert!(ask(reads_all, 10_001).contains("more than 10000 keys"));
    assert!(ask(FLUSH, 2).contains("cannot be atomic, since it scans"));
    assert!(node.metric(APART) < 1.0);
    assert_eq!([ask(FLUSH, 0), ask(FLUSH, 1)], [":2000|", ":0|"]);
    let process = &node.cluster.nodes[0];
    let hash = node.connect().ask(&["SCRIPT", "LOAD", FLUSH]);
    let hash = str::from_utf8(hash.string().unwrap()).unwrap();
    let status = process.command_line(&["status"]).1;
    assert!(
        status.contains(&format!("not atomic: {hash} (2)")),
        "{status}"
    );
    let by_time =
        "for _ = 1, 1e6 do end return redis.call('incr', table.concat(redis.call('time')))";
    assert_eq!(ask(by_time, 0), ":1|");
    eventually(SOON, "the log line", || {
        process.log_text().contains("names further keys")
    });
    assert_eq!(process.log_text().matches(hash).count(), 1);
    assert!(node.metric(APART) >= 3.0);
}

#[test]
#[ignore = "make test-full, alone"]
fn p18_bad_scripts_vanishing_clients_and_opposite_orders_harm_no_other_key() {
    let (cluster, addresses) = start_cluster(3, &["--memory", "256MiB"]);
    let start = |n: usize, command: &[&str]| {
        let mut client = RedisConnection::to(&addresses[n % 3]);
        client.send(command);
        client
    };
    let bad = [
        "redis.call('incr', 'x') while true do end",
        "for n = 1, 1e9 do pcall(redis.call, 'incr', 'x' .. n) end",
        "while true do redis.call('set', 'x', string.rep('a', 1e6)) end",
    ];
    let clients = [0, 1, 2].map(|n| start(n, &["EVAL", bad[n], "2", "x", "y"]));
    drop(start(0, &["EVAL", bad[0], "2", "x", "y"]));
    for mut client in clients {
        assert_eq!(
            talk(&addresses[0], &format!("eval \"{TRANSFER}\" 2 a b|del a b")),
            ":1|:2|"
        );
        let reply = client.receive().text();
        assert!(reply.starts_with("-UNSUPPORTED"), "{reply}");
    }
    assert_eq!(talk(&addresses[1], "del x y|dbsize"), ":0|:0|");
    let orders = ["a b", "b a", "b c", "c b", "c a", "a c", "c d", "d c"]
        .map(|it| it.split_once(' ').unwrap());
    let transfer = |n| {
        start(
            n,
            &["EVAL", TRANSFER, "2", orders[n % 8].0, orders[n % 8].1],
        )
    };
    for mut client in (0..1000).map(transfer).collect::<Vec<_>>() {
        let reply = client.receive();
        assert!(!reply.is_error(), "{}", reply.text());
    }
    assert_eq!(
        talk(&addresses[2], "incr a|incr b|incr c|incr d"),
        ":1|:1|:1|:1|"
    );
    for node in &cluster.nodes {
        assert_within_memory(node, "transactions");
    }
}

/// Each key has a script that holds its lock for as long as its node runs.
#[test]
#[ignore = "make test, alone"]
fn p18_the_keys_of_a_lost_coordinator_are_free_within_two_seconds() {
    const HOLD: &str =
        "redis.call('dbsize') redis.call('incr', KEYS[1]) while true do redis.call('dbsize') end";
    let (mut cluster, addresses) = start_cluster(3, &["--memory", "1GiB"]);
    let _holders = ["a", "b", "c", "d", "e", "f"].map(|key| {
        let mut client = RedisConnection::to(&addresses[0]);
        client.send(&["EVAL", HOLD, "1", key]);
        client
    });
    eventually(SOON, "all are locked", || {
        talk(&addresses[1], "dbsize") == ":6|"
    });
    let url = cluster.nodes[1].url("redis%2F0%2Fa");
    let refused = crate::support::Client::new().patch(&url, &serde_json::json!({"add": 1}));
    assert!(refused.body.contains("kept the key locked"), "{refused:?}");
    cluster.nodes[0].kill();
    let killed = stopwatch();
    let script = "eval \"for n = 1, 6 do redis.call('incr', KEYS[n]) end return 1\" 6 a b c d e f";
    assert_eq!(talk(&addresses[1], &format!("{script}|incr a")), ":1|:3|");
    assert!(killed.elapsed().as_secs() < 2, "{:?}", killed.elapsed());
}
