//! A cache at its limit evicts and refuses only what it must.

use serde_json::json;

use super::{KIB, ask, bytes_under, found, info, pipeline, report, run, set};
use crate::redis::node::SOON;
use crate::support::eventually;
use crate::support::redis::{Frame, RedisConnection, start_cluster};

const UNLOCK: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

fn is_oom(reply: &Frame) -> bool {
    reply.text().starts_with("-OOM")
}

#[test]
#[ignore = "make test"]
fn p2_a_cache_of_permanent_keys_refuses_locks_through_every_node_and_still_runs_what_needs_no_space()
 {
    let (cluster, addresses) = start_cluster(3, &[]);
    let mut clients: Vec<_> = addresses.iter().map(|it| RedisConnection::to(it)).collect();
    let large = "x".repeat(400_000);
    assert!(!clients[0].ask(&["SET", "large", &large]).is_error());
    for command in [
        "SET held me",
        "SET a 1",
        "SET b 2",
        "SADD from x y",
        "HSET count me 1",
    ] {
        assert!(!ask(&mut clients[0], command).is_error());
    }
    run(
        &cluster.nodes[0],
        "cache set redis/0/ --size 600KiB --only-expiring",
    );
    eventually(SOON, "the cache is counted", || {
        report(&cluster.nodes[0], "cache list")["rules"][0]["keys"] == 6
    });
    let take =
        |client: &mut RedisConnection, n: u32| ask(client, &format!("SET lock:{n} 1 NX PX 600000"));
    for n in 0..30 {
        assert_eq!(take(&mut clients[0], n).text(), "+OK\r\n");
    }
    eventually(SOON, "the locks are counted", || {
        report(&cluster.nodes[0], "cache list")["rules"][0]["keys"] == 36
    });
    assert!((0..30).all(|n| take(&mut clients[1], n).text() == "$-1\r\n"));

    assert!(!clients[0].ask(&["SET", "larger", &large]).is_error());
    let mut number = 30;
    eventually(SOON, "the leader refuses locks", || {
        number += 1;
        let replies: Vec<_> = clients.iter_mut().map(|it| take(it, number)).collect();
        let winners = replies.iter().filter(|it| it.text() == "+OK\r\n");
        assert!(winners.count() <= 1);
        let listed = report(&cluster.nodes[0], "cache list");
        listed["rules"][0]["refusing"].as_array().unwrap().len() == 1
    });
    assert!((10_000..10_030).all(|n| clients.iter_mut().all(|it| is_oom(&take(it, n)))));

    let client = &mut clients[1];
    let hash = client.ask(&["SCRIPT", "LOAD", UNLOCK]);
    let hash = str::from_utf8(hash.string().unwrap()).unwrap();
    let count_down = "if redis.call('hincrby', KEYS[1], 'me', -1) == 0 then return redis.call('del', KEYS[1]) end";
    let needs_space = "redis.call('del', KEYS[1]) redis.call('set', KEYS[1], 'longer')";
    let renames_new = "redis.call('set', KEYS[1], 'new') redis.call('rename', KEYS[1], KEYS[2])";
    let scans = "redis.call('del', redis.call('keys', 'c')[1]) return redis.call('incr', 'c')";
    let rows: [(&[&str], &str); 11] = [
        (&["EVALSHA", hash, "1", "held", "other"], ":0"),
        (&["EVALSHA", hash, "1", "held", "me"], ":1"),
        (&["EVAL", count_down, "1", "count"], ":1"),
        (&["RENAME", "a", "c"], "+OK"),
        (&["SMOVE", "from", "to", "x"], ":1"),
        (&["GETEX", "b", "PERSIST"], "$1"),
        (&["COPY", "b", "d"], "-OOM"),
        (&["EVAL", needs_space, "1", "b"], "-OOM"),
        (&["EVAL", renames_new, "2", "d", "b"], "-OOM"),
        (&["GET", "b"], "$1\r\n2"),
        (&["EVAL", scans, "0"], "-OOM"),
    ];
    for (command, start) in rows {
        let reply = client.ask(command).text();
        assert!(reply.starts_with(start), "{command:?}: {reply}");
    }
    ask(client, "DEL larger");
    eventually(SOON, "locks are granted again", || {
        !is_oom(&take(client, 20_000))
    });
}

#[test]
#[ignore = "make test"]
fn expired_keys_leave_a_full_cache_before_pages_that_are_older() {
    let (cluster, addresses) = start_cluster(1, &["--replicas", "1"]);
    let (node, mut client) = (&cluster.nodes[0], RedisConnection::to(&addresses[0]));
    run(node, "cache set redis/0/ --size 400KiB");
    set(&mut client, "page:", 0..300, "p EX 3600");
    for round in 0..20 {
        set(
            &mut client,
            "brief:",
            round * 50..(round + 1) * 50,
            "b PX 1",
        );
    }
    eventually(SOON, "the cache fits", || {
        bytes_under(node, "redis/0/") <= 400 * KIB
    });
    assert_eq!(found(&mut client, "page:", 0..300).len(), 300);
    assert_eq!(info(&mut client, "evicted_keys"), "0");
}

#[test]
#[ignore = "make test"]
fn a_rule_says_first_what_it_takes_and_needs_a_yes_for_the_databases_10_to_15() {
    let (cluster, addresses) = start_cluster(3, &[]);
    let (node, mut client) = (&cluster.nodes[0], RedisConnection::to(&addresses[0]));
    let fields = (0..120).map(|n| format!("HSET hash {n} {:x<1000}", ""));
    pipeline(&mut client, fields);
    // The forecast is an estimate until all members reach each other.
    eventually(SOON, "the forecast names the hash", || {
        let said = run(node, "cache set redis/0/ --size 100KiB --dry-run").1;
        said.contains("with 117.") && said.contains(": at least 17.")
    });
    let said = run(node, "cache set redis/0/ --size 100KiB").1;
    assert!(said.contains("will be evicted"), "{said}");
    eventually(SOON, "the hash is evicted", || {
        ask(&mut client, "EXISTS hash").integer() == Some(0)
    });

    // A member may still be behind after the eviction. The count is then an estimate, which may miss keys.
    let (code, _, said) = node.command_line(&["cache", "set", "redis/1", "--size", "2MiB"]);
    assert_eq!(code == 0, !said.contains("are estimates"), "{said}");
    run(node, "cache set redis/1 --size 2MiB --yes");
    assert!(
        said.contains("databases 10 to 15") && said.contains("is redis/1/"),
        "{said}"
    );
    assert!(
        run(node, "cache list -o table")
            .1
            .contains("databases 10 to 15")
    );
    assert_eq!(report(node, "cache remove redis/1")["changed"], true);
    ask(&mut client, "SELECT 10");
    ask(&mut client, "SET permanent 1");
    let (code, _, said) = node.command_line(&["cache", "set", "redis/1", "--size", "2MiB"]);
    assert!(code != 0 && said.contains("--yes"), "{said}");
    assert_eq!(report(node, "cache list")["rules"][1], json!(null));
    assert_eq!(
        report(node, "cache set redis/1 --size 2MiB --yes")["changed"],
        true
    );
}

#[test]
#[ignore = "make test, alone"]
fn p19_hot_keys_stay_while_the_node_of_their_readers_is_stopped_and_after_all_have_restarted() {
    let (mut cluster, addresses) = start_cluster(3, &["--memory", "256MiB"]);
    run(&cluster.nodes[0], "cache set redis/0/ --size 2MiB");
    let mut writer = RedisConnection::to(&addresses[0]);
    set(&mut writer, "hot:", 0..200, "h");
    set(&mut writer, "cold:", 0..1600, "c");
    assert_eq!(
        found(&mut RedisConnection::to(&addresses[2]), "hot:", 0..200).len(),
        200
    );
    let mut next = 0;
    // Counting the keys does not mark them as recently used, whereas reading them does.
    let mut add_and_count = |cluster: &crate::support::Cluster| {
        set(
            &mut RedisConnection::to(&addresses[0]),
            "new:",
            next..next + 500,
            "n",
        );
        next += 500;
        let node = &cluster.nodes[0];
        let mut hot = 0;
        eventually(SOON, "the cache fits by an exact count", || {
            let [all, used] = ["usage redis/0/", "usage redis/0/hot:"].map(|it| report(node, it));
            hot = used["total"]["keys"].as_u64().unwrap();
            all["sampled"] == false
                && used["sampled"] == false
                && all["total"]["bytes"].as_u64().unwrap() <= 2048 * KIB
        });
        hot
    };
    cluster.nodes[2].stop();
    let hot = add_and_count(&cluster);
    assert!(hot >= 190, "{hot}");
    cluster.nodes[1].stop();
    cluster.nodes[0].stop();
    cluster.spawn_dead();
    cluster.wait_ready();
    let hot = add_and_count(&cluster);
    assert!(hot >= 180, "{hot}");
}
