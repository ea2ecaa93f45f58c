//! Transactions that have only some keys in common.

use std::collections::BTreeSet;

use super::number;
use crate::redis::node::{SOON, talk};
use crate::support::eventually;
use crate::support::redis::{RedisConnection, start_cluster};

/// Gives the buyer the next ticket.
const BUY: &str = "local n = (redis.call('get', KEYS[1]) or 0) + 1 \
    redis.call('set', KEYS[1], n) redis.call('set', KEYS[2], n) return n";

/// Each buyer has its own connection. A full cache in another database refuses writes, which must not affect the buyers.
#[test]
#[ignore = "make test-full, busy"]
fn p21_many_buyers_of_one_stock_are_all_served_beside_a_full_cache() {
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
    let mut tickets = BTreeSet::new();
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
}
