//! Transactions at their limits.

use super::TRANSFER;
use crate::load::memory::assert_within_memory;
use crate::redis::node::{KeyEngine, talk};
use crate::support::redis::{RedisConnection, start_cluster};

#[test]
#[ignore = "make test-full, alone"]
fn p21_bad_scripts_vanishing_clients_and_opposite_orders_harm_no_other_key() {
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

#[test]
#[ignore = "make test"]
fn a_transaction_after_watch_applies_nothing_if_a_limit_refuses_one_of_its_commands() {
    let long_key = format!("sadd {} x", "k".repeat(2000));
    for engine in KeyEngine::BOTH {
        let node = engine.node(&[]);
        assert_eq!(talk(&node.address, "sadd a x"), ":1|");
        for refused in [&*long_key, "setrange a 70000000 x"] {
            let answers = talk(
                &node.address,
                &format!("watch a|multi|del a|{refused}|exec"),
            );
            let last = answers.rsplit('|').nth(1).unwrap();
            assert!(
                last.starts_with("-UNSUPPORTED "),
                "{refused:.20}: {answers}"
            );
            assert_eq!(talk(&node.address, "scard a"), ":1|", "{refused:.20}");
        }
    }
}
