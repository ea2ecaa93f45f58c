//! Transactions that have only some keys in common, and commands that must not apply without the others.

use std::collections::BTreeSet;
use std::sync::Mutex;

use super::number;
use crate::redis::node::{RedisNode, SOON, talk};
use crate::redis::scripts::in_parallel;
use crate::support::eventually;
use crate::support::redis::{RedisConnection, start_cluster};

/// Gives the buyer the next ticket.
const BUY: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 \
    redis.call('set', KEYS[1], n) redis.call('set', KEYS[2], n) return n";

/// Each buyer has its own connection, because a pipeline starts scripts concurrently only if they have the same keys.
/// Meanwhile a full cache in another database refuses writes, which must not affect the buyers.
#[test]
#[ignore = "make test-full, busy"]
fn p18_many_buyers_of_one_stock_are_all_served_and_share_their_commits() {
    const BUYERS: usize = 200;
    const ROUNDS: usize = 5;
    let (cluster, addresses) = start_cluster(3, &[]);
    talk(
        &addresses[0],
        &format!("select 1|set permanent {:x<2000}", ""),
    );
    let rule = [
        "cache",
        "set",
        "redis/1/",
        "--size",
        "1KiB",
        "--only-expiring",
    ];
    assert_eq!(cluster.nodes[0].command_line(&rule).0, 0);
    let is_refused = |address: &String| talk(address, "select 1|set k 1").contains("-OOM");
    eventually(SOON, "the cache is full", || {
        addresses.iter().all(is_refused)
    });
    let commits = || {
        cluster.nodes[0].status()["store"]["commits"]
            .as_u64()
            .unwrap()
    };
    let (before, mut tickets) = (commits(), BTreeSet::new());
    let mut buyers: Vec<_> = (0..BUYERS)
        .map(|n| RedisConnection::to(&addresses[n % 3]))
        .collect();
    for _ in 0..ROUNDS {
        // New connections reach each worker in turn.
        assert!(addresses.iter().cycle().take(12).all(is_refused));
        for (n, buyer) in buyers.iter_mut().enumerate() {
            buyer.send(&["EVAL", BUY, "2", "stock", &format!("buyer:{n}")]);
        }
        let replies: Vec<_> = buyers.iter_mut().map(RedisConnection::receive).collect();
        for (n, reply) in replies.iter().enumerate() {
            assert!(
                reply.integer().is_some() && tickets.insert(reply.integer()),
                "{}",
                reply.text()
            );
            if n % 40 == 0 {
                assert_eq!(
                    Some(number(&mut buyers[0], &["GET", &format!("buyer:{n}")])),
                    reply.integer()
                );
            }
        }
    }
    assert_eq!(
        talk(&addresses[1], "incrby stock 0"),
        format!(":{}|", BUYERS * ROUNDS)
    );
    let used = usize::try_from(commits() - before).unwrap();
    assert!(used < BUYERS * ROUNDS, "{used} commits");
}

#[test]
#[ignore = "make test"]
fn p18_a_buyer_whose_own_key_is_locked_holds_up_no_other() {
    const HOLD: &str = "redis.call('dbsize') redis.call('set', 'held', 1) \
        while redis.call('exists', 'done') == 0 do for _ = 1, 1e4 do end end return 1";
    let node = RedisNode::start(&[]);
    let [mut holder, mut blocked, mut other] = [(); 3].map(|()| node.connect());
    holder.send(&["EVAL", HOLD, "1", "buyer:0"]);
    eventually(SOON, "the key is locked", || {
        number(&mut other, &["EXISTS", "held"]) == 1
    });
    blocked.send(&["EVAL", BUY, "2", "stock", "buyer:0"]);
    for ticket in 1..=3 {
        assert_eq!(
            number(&mut other, &["EVAL", BUY, "2", "stock", "buyer:1"]),
            ticket
        );
    }
    other.ask(&["SET", "done", "1"]);
    assert_eq!(
        [holder, blocked].map(|mut it| it.receive().integer()),
        [Some(1), Some(4)]
    );
}

#[test]
#[ignore = "make test"]
fn a_transaction_after_watch_applies_nothing_if_a_limit_refuses_one_of_its_commands() {
    let node = RedisNode::start(&[]);
    let (mut client, long) = (node.connect(), "k".repeat(2000));
    client.ask(&["SADD", "a", "x"]);
    client.ask(&["SETRANGE", "full", "1048575", "x"]);
    let rows = [
        ("a", [&["SREM", "a", "x"][..], &["APPEND", "full", "x"]]),
        ("a", [&["SREM", "a", "x"], &["SADD", &long, "x"]]),
        ("a", [&["DEL", "a"], &["SETRANGE", "a", "1048576", "x"]]),
    ];
    for (watched, commands) in rows {
        client.ask(&["WATCH", watched]);
        client.ask(&["MULTI"]);
        for command in commands {
            client.ask(command);
        }
        let reply = client.ask(&["EXEC"]).text();
        assert!(
            reply.starts_with("-UNSUPPORTED "),
            "{}: {reply}",
            commands[1][0]
        );
        assert_eq!(
            number(&mut client, &["SCARD", "a"]),
            1,
            "{}",
            commands[1][0]
        );
    }
}

#[test]
#[ignore = "make test-full, busy"]
fn p18_with_the_strict_order_a_multi_on_several_keys_is_a_transaction() {
    let ((_cluster, addresses), seen) = (
        start_cluster(3, &["--redis-strict-order"]),
        Mutex::new(Vec::new()),
    );
    in_parallel(&addresses, |n, mut client| {
        let keys = if n % 2 == 0 { ["a", "b"] } else { ["b", "a"] };
        for _ in 0..20 {
            client.ask(&["MULTI"]);
            for key in keys {
                client.ask(&["INCR", key]);
            }
            seen.lock().unwrap().push(client.ask(&["EXEC"]));
        }
        0
    });
    for reply in seen.into_inner().unwrap() {
        assert!(
            reply.items.len() == 2 && reply.items[0] == reply.items[1],
            "{}",
            reply.text()
        );
    }
    let scans = "multi|incr a|dbsize|incr b|exec";
    assert!(talk(&addresses[0], scans).ends_with("*3|:121|:2|:121|"));
}
