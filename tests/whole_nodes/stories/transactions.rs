//! Transactions on several strong keys that race each other (P21).

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;

use super::{in_parallel, numbered, start, talk};
use crate::network::network;
use crate::scheduler::up_to;
use crate::seeds::for_seeds;

/// Each script counts in both keys, and gives them a lifetime that often ends during the next one.
#[test]
fn p21_keys_with_one_lifetime_end_together() {
    const COUNT: &str = "EVAL \"local a, b = redis.call('incr', 'a'), redis.call('incr', 'b') \
        redis.call('pexpire', 'a', 80) redis.call('pexpire', 'b', 80) return a == b and a or -1\" 2 a b";
    for_seeds(1..=2, |world| async move {
        network(|it| it.jitter = Duration::from_millis(10));
        let cluster = start(&world, 4, "").await;
        let windows = in_parallel(&cluster, async |_, mut client| {
            let mut windows = 0;
            for _ in 0..30 {
                sleep(up_to(Duration::from_secs(1))).await;
                let count = client.number(COUNT).await;
                assert!(count > 0, "the keys differ");
                windows += i64::from(count == 1);
            }
            windows
        });
        assert!((20..160).contains(&windows.await));
    });
}

#[test]
fn p21_a_rename_loses_no_write_and_a_member_moves_once() {
    for_seeds(1..=1, |world| async move {
        let (cluster, writers) = (start(&world, 3, "").await, Cell::new(5));
        let counted = in_parallel(&cluster, async |n, mut client| {
            if n > 0 {
                for _ in 0..180 {
                    client.number("HINCRBY hits n 1").await;
                }
                writers.update(|it| it - 1);
                return 0;
            }
            let (mut sum, mut goes_on) = (0, true);
            while goes_on {
                goes_on = writers.get() > 0;
                match &*client.say("RENAME hits taken").await {
                    "+OK|" => sum += client.number("HGET taken n").await,
                    other => assert_eq!(other, "-ERR no such key|"),
                }
            }
            sum
        });
        assert_eq!(counted.await, 900);
        let members = numbered(100, |n| n.to_string());
        talk(&cluster.all_nodes()[0], &format!("SADD all {members}")).await;
        let arrived = in_parallel(&cluster, async |n, mut client| {
            let mut moved = 0;
            for member in 0..100 {
                moved += client.number(&format!("SMOVE all own{n} {member}")).await;
            }
            assert_eq!(client.number(&format!("SCARD own{n}")).await, moved);
            moved
        });
        assert_eq!(arrived.await, 100);
    });
}

/// Each client moves members between two sets in its own way, or counts them. So each pair of ways races.
#[test]
fn p21_every_kind_of_transaction_keeps_a_sum_beside_every_other() {
    const MOVE: &str = "EVAL \"local one = redis.call('spop', ARGV[1]) \
        return one and redis.call('sadd', ARGV[2], one) or 0\" 0";
    const SWAP: &str = "EVAL \"redis.call('sunionstore', 'c', KEYS[1]) redis.call('sunionstore', KEYS[1], KEYS[2]) \
        return redis.call('sunionstore', KEYS[2], 'c')\" 2";
    const COUNT: &str =
        "EVAL_RO \"return redis.call('scard', ARGV[1]) + redis.call('scard', ARGV[2])\" 0";
    for_seeds(1..=2, |world| async move {
        let cluster = start(&world, 3, "").await;
        let size = [20, 600][world.seed as usize % 2];
        let members = numbered(size as usize, |n| n.to_string());
        talk(&cluster.all_nodes()[0], &format!("SADD a {members}")).await;
        in_parallel(&cluster, async |n, mut client| {
            for turn in 0..16 {
                let [from, to] = [["a", "b"], ["b", "a"]][turn % 2];
                let (command, allowed) = match n {
                    0 => (format!("{MOVE} {from} {to}"), 0..=1),
                    1 => (format!("{SWAP} {from} {to}"), 0..=size),
                    2 => (format!("SMOVE {from} {to} {turn}"), 0..=1),
                    3 => (format!("{COUNT} {from} {to}"), size..=size),
                    4 => (format!("ZUNIONSTORE z 2 {from} {to}"), size..=size),
                    _ => (format!("UNWATCH|WATCH a b|SISMEMBER {from} {turn}"), 0..=1),
                };
                let result = client.number(&command).await;
                assert!(allowed.contains(&result), "{command}: {result}");
                if n == 5 && result == 1 {
                    let said = client
                        .say(&format!("MULTI|SREM {from} {turn}|SADD {to} {turn}|EXEC"))
                        .await;
                    assert!(
                        said.ends_with("*-1|") || said.ends_with("*2|:1|:1|"),
                        "{said}"
                    );
                }
            }
            0
        })
        .await;
    });
}

/// The tags overlap, and most of their entries are gone.
#[test]
fn p21_a_script_on_two_tags_deletes_more_than_ten_thousand_entries() {
    const CLEAN: &str = "EVAL \"local n = 0 for _, tag in ipairs(KEYS) do \
        for _, entry in ipairs(redis.call('smembers', tag)) do n = n + redis.call('del', entry) end \
        redis.call('del', tag) end return n\" 2 first second";
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 1, "").await;
        let node = &cluster.all_nodes()[0];
        let (value, all) = ("v".repeat(1000), numbered(10_500, |n| n.to_string()));
        let entries = numbered(100, |n| format!("{n} {value}"));
        let fill = format!("SADD first {all}|SADD second 1 2|MSET {entries}");
        assert_eq!(talk(node, &fill).await, ":10500|:2|+OK|");
        assert_eq!(talk(node, &format!("{CLEAN}|DBSIZE")).await, ":100|:0|");
    });
}
