//! Scripts and transactions on several keys, on real nodes (P18, P21).

mod limits;
mod sharing;

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use super::node::{RedisNode, talk};
use super::scripts::in_parallel;
use crate::support::redis::{RedisConnection, start_cluster};

const TRANSFER: &str = "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])";

#[track_caller]
fn number(connection: &mut RedisConnection, command: &[&str]) -> i64 {
    let reply = connection.ask(command);
    let text = || str::from_utf8(reply.string()?).ok()?.parse().ok();
    reply
        .integer()
        .or_else(text)
        .unwrap_or_else(|| panic!("{:?}: {}", &command[..2], reply.text()))
}

/// The words from `0` on, each `times` in a row.
fn numerals(count: usize, times: usize) -> String {
    (0..count * times)
        .map(|n| (n / times).to_string())
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
#[ignore = "make test, busy"]
fn p21_a_script_that_publishes_sells_no_more_than_the_stock() {
    const SELL: &str = "if tonumber(redis.call('get', KEYS[1])) < 1 then return 0 end \
        return redis.call('publish', 'sales', redis.call('decr', KEYS[1]))";
    let (_cluster, addresses) = start_cluster(3, &[]);
    let mut subscriber = RedisConnection::to(&addresses[0]);
    subscriber.ask(&["SET", "stock", "100"]);
    subscriber.ask(&["PSUBSCRIBE", "s*"]);
    let sell = |_, mut client| {
        (0..30)
            .map(|_| number(&mut client, &["EVAL", SELL, "1", "stock"]))
            .sum()
    };
    assert_eq!(in_parallel(&addresses, sell), 100);
    let left: std::collections::BTreeSet<_> =
        (0..100).map(|_| subscriber.receive().text()).collect();
    assert_eq!(left.len(), 100);
}

#[test]
#[ignore = "make test, busy"]
fn p21_a_long_script_finishes_while_others_change_its_key() {
    const SUM: &str = "local sum = 0 for n = 0, 4999 do sum = sum + redis.call('hget', KEYS[1], n) end \
        redis.call('hset', KEYS[1], 'sum', sum) return sum - redis.call('hget', KEYS[1], 0)";
    let ((_cluster, addresses), left) = (start_cluster(3, &[]), AtomicUsize::new(1));
    talk(&addresses[0], &format!("hset h {}", numerals(5000, 2)));
    let added = in_parallel(&addresses, |n, mut client| {
        if n == 0 {
            let sums = [(); 3].map(|()| client.ask(&["EVAL", SUM, "1", "h"]).text());
            left.store(0, SeqCst);
            assert_eq!(sums, [":12497500\r\n"; 3]);
        }
        let turns = (0..).take_while(|_| left.load(SeqCst) > 0);
        turns
            .map(|_| number(&mut client, &["HINCRBY", "h", "0", "1"]).signum())
            .sum()
    });
    assert_eq!(talk(&addresses[1], "hincrby h 0 0"), format!(":{added}|"));
}

/// They share an entry of the log. The one that fails takes no other with it.
#[test]
fn scripts_of_a_pipeline_keep_their_order_and_fail_alone() {
    let (_cluster, addresses) = start_cluster(3, &[]);
    let script = "redis.call('incr', KEYS[1]) redis.call('setrange', KEYS[2], ARGV[1], '1') \
        return redis.call('incrby', KEYS[1], 0)";
    let lines = [0, 0, 0, 70_000_000, 0].map(|offset| format!("eval \"{script}\" 2 a b {offset}"));
    let answers = talk(&addresses[0], &format!("{}|incr b", lines.join("|")));
    assert!(
        answers.starts_with(":1|:2|:3|-UNSUPPORTED") && answers.ends_with("|:4|:2|"),
        "{answers}"
    );
}

#[test]
#[ignore = "make test"]
fn p18_with_an_ordinary_key_a_multi_runs_key_by_key_and_a_script_or_a_watch_is_refused() {
    let node = RedisNode::start(&[]);
    node.cluster.nodes[0].make_ordinary("redis/0/o");
    let answers = talk(
        &node.address,
        "mset o1 1 s 5|multi|incr o1|incr s|incr o2|mget o1 s o2|exec",
    );
    assert!(
        answers.ends_with("*4|:2|:6|:1|*3|$1|2|$1|6|$1|1|"),
        "{answers}"
    );
    for keys in ["o1 o2", "o1 s", "s o1"] {
        for lines in [
            format!("eval \"{TRANSFER}\" 2 {keys}"),
            format!("watch {keys}|multi|incr o1|exec"),
        ] {
            let answer = talk(&node.address, &lines);
            let last = answer.rsplit('|').nth(1).unwrap();
            assert!(last.starts_with("-UNSUPPORTED"), "{lines}: {answer}");
        }
    }
    assert_eq!(talk(&node.address, "mget o1 s o2"), "*3|$1|2|$1|6|$1|1|");
}
