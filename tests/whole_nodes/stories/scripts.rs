//! Scripts, transactions and large values, with clients on all nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::{RedisTalk, in_parallel, numbered, start_either, start_ordinary, talk};
use crate::seeds::for_seeds;

#[test]
fn a_watched_transaction_loses_no_update() {
    for_seeds(1..=2, |world| async move {
        let cluster = start_either(&world, 3).await;
        let node = &cluster.all_nodes()[0];
        let committed = in_parallel(&cluster, async |_, mut client| {
            let mut committed = 0;
            for _ in 0..30 {
                client.say("WATCH n").await;
                let next = client.number("GET n").await + 1;
                let replies = client.say(&format!("MULTI|SET n {next}|EXEC")).await;
                committed += i64::from(replies.ends_with("*1|+OK|"));
            }
            committed
        });
        let committed = committed.await;
        assert!((10..180).contains(&committed), "{committed}");
        assert_eq!(talk(node, "INCRBY n 0").await, format!(":{committed}|"));
        let long = "k".repeat(1025);
        let replies = talk(node, &format!("WATCH {long}|MULTI|SET a 1|EXEC|EXISTS a")).await;
        assert!(
            replies.contains("EXECABORT") && replies.ends_with("|:0|"),
            "{replies}"
        );
        // A pool lends the connection again after the refusal.
        let mut client = RedisTalk::to(node).await;
        assert!(
            client
                .say(&format!("WATCH a {long}"))
                .await
                .starts_with('-')
        );
        assert_eq!(
            client.say("WATCH c|MULTI|SET c 1|EXEC").await,
            "+OK|+OK|+QUEUED|*1|+OK|"
        );
    });
}

/// One node has a slow disk. If that node decides the write and not the release, the release could finish first.
#[test]
fn p14_the_release_of_a_lock_never_overtakes_the_write_before_it() {
    const UNLOCK: &str = "EVAL \"return redis.call('del', KEYS[1])\" 1";
    for_seeds(1..=3, |world| async move {
        let cluster = start_ordinary(&world, 5, "").await;
        let slow = format!("n{}", world.seed);
        world.hosts.of(&slow).disk.state().sync_time = Duration::from_millis(10);
        for pair in 0..4 {
            in_parallel(&cluster, async |_, mut client| {
                for round in 0..3 {
                    while client.say(&format!("SET lock{pair} 1 NX")).await != "+OK|" {
                        sleep(Duration::from_millis(2)).await;
                    }
                    let next = client.number(&format!("GET n{pair}")).await + 1;
                    let set = format!("SET n{pair} {next}");
                    let commands = match round {
                        0 => format!("{set}|DEL lock{pair}"),
                        1 => format!("{set}|{UNLOCK} lock{pair}"),
                        _ => format!("MULTI|{set}|DEL lock{pair}|EXEC"),
                    };
                    let replies = client.say(&commands).await;
                    assert!(!replies.contains('-'), "{replies}");
                }
                0
            })
            .await;
            assert_eq!(
                talk(&cluster.all_nodes()[0], &format!("GET n{pair}")).await,
                "$2|18|"
            );
        }
    });
}

#[test]
fn p18_a_script_that_reaches_an_unsupported_command_applies_nothing() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_ordinary(&world, 3, "").await;
        talk(&cluster.all_nodes()[0], "ZADD due 1 job").await;
        for end in [
            "redis.call('geoadd', 'q', 1)",
            "pcall(redis.pcall, 'geoadd', 'q', 1)",
            "coroutine.yield()",
            "redis.pcall('select', 1)",
        ] {
            let script = format!("EVAL \"redis.call('zpopmin', 'due') {end}\" 1 due|ZCARD due");
            let replies = talk(&cluster.all_nodes()[1], &script).await;
            assert!(
                replies.starts_with("-UNSUPPORTED") && replies.ends_with("|:1|"),
                "{script}: {replies}"
            );
        }
    });
}

#[test]
fn a_scan_through_all_nodes_meets_every_entry_while_its_pages_are_removed() {
    const ENTRIES: usize = 9000;
    for_seeds(1..=2, |world| async move {
        let cluster = start_either(&world, 3).await;
        let names: BTreeSet<String> = (0..ENTRIES).map(|n| n.to_string()).collect();
        for (add, scan, remove, step) in [
            ("SADD s", "SSCAN s", "SREM s", 1),
            ("HSET h", "HSCAN h", "HDEL h", 2),
            ("ZADD z", "ZSCAN z", "ZREM z", 2),
        ] {
            let fill = format!(
                "{add} {}",
                numbered(ENTRIES, |n| format!("{n} ").repeat(step))
            );
            assert_eq!(
                talk(&cluster.all_nodes()[0], &fill).await,
                format!(":{ENTRIES}|")
            );
            let (mut cursor, mut met) = ("0".to_owned(), BTreeSet::new());
            for page in 0.. {
                let mut client = RedisTalk::to(&cluster.all_nodes()[page % 3]).await;
                let mut found = client.strings(&format!("{scan} {cursor} COUNT 1000")).await;
                cursor = found.remove(0);
                let found: Vec<String> = found.into_iter().step_by(step).collect();
                assert!(found.len() <= 1000 && page < 20, "{scan}: {}", found.len());
                if !found.is_empty() {
                    client
                        .number(&format!("{remove} {}", found.join(" ")))
                        .await;
                }
                met.extend(found);
                if cursor == "0" {
                    break;
                }
            }
            assert!(met == names, "{scan} has met {}", met.len());
        }
    });
}

#[test]
fn the_order_of_a_large_set_follows_changes_from_all_nodes() {
    const READ: &str = "ZCARD z|ZRANK z m90|ZRANK z m190|ZREVRANGE z 0 0 WITHSCORES";
    const ORDER: &str = ":1910|:0|:10|*2|$4|m189|$4|5189|";
    for_seeds(1..=1, |world| async move {
        let mut cluster = start_ordinary(&world, 3, "").await;
        let nodes = cluster.all_nodes();
        talk(
            &nodes[0],
            &format!("ZADD z {}", numbered(2000, |n| format!("{n} m{n}"))),
        )
        .await;
        in_parallel(&cluster, async |number, mut client| {
            for (n, score) in (0..15)
                .map(|round| 100 + 6 * round + number)
                .map(|n| (n, 5000 + n))
            {
                let change = format!(
                    "MULTI|ZINCRBY z 5000 m{n}|ZCOUNT z {score} {score}|ZREMRANGEBYRANK z 0 0|EXEC"
                );
                assert!(
                    client
                        .say(&change)
                        .await
                        .ends_with(&format!("|{score}|:1|:1|"))
                );
                let read = format!("ZRANGEBYSCORE z {score} {score}|ZCOUNT z {n} {n}");
                assert_eq!(
                    talk(&nodes[(number + 1) % 3], &read).await,
                    format!("*1|$4|m{n}|:0|")
                );
            }
            0
        })
        .await;
        for node in nodes {
            assert_eq!(talk(node, READ).await, ORDER);
        }
        // A declined write has changed the order, and must leave no trace in it.
        let declined = "EVAL \"redis.call('zadd', KEYS[1], -1, 'x') redis.call('zrank', KEYS[1], 'x') \
            local t = {} t[1] = t return t\" 1 z";
        assert!(talk(&nodes[0], declined).await.starts_with("-UNSUPPORTED"));
        for node in nodes {
            assert_eq!(talk(node, READ).await, ORDER);
        }
        for node in 0..3 {
            cluster.kill(node).unwrap();
            cluster.start_node(node).unwrap();
        }
        cluster.ready().await.unwrap();
        assert_eq!(talk(&cluster.all_nodes()[1], READ).await, ORDER);
    });
}
