//! Redis keys in a cluster that is being upgraded, and shard channels across nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;

use super::upgrade::{is_upgraded, start_0_7_0};
use crate::redis::large::{MANY_ENTRIES, fill_all, strings};
use crate::redis::node::talk;
use crate::support::advice::typed;
use crate::support::redis::{RedisConnection, RedisServer, start_cluster};
use crate::support::tools::{release, this_build};
use crate::support::{Client, Cluster, eventually};

/// Each round finds the keys as the nodes of the round before have stored them.
#[test]
#[ignore = "make test-full, busy"]
fn large_keys_work_in_every_mixture_with_nodes_of_0_7() {
    let (old, new) = (release("0.7.0"), this_build());
    let (mut cluster, addresses) = start_0_7_0(3);
    let names = fill_all(&mut RedisConnection::to(&addresses[0]), MANY_ENTRIES);
    for (number, program) in [(0, &new), (1, &new), (1, &old), (1, &new), (2, &new)] {
        let node = &mut cluster.nodes[number];
        node.stop();
        node.program.clone_from(program);
        node.spawn();
        cluster.wait_ready();
        cluster.wait_in_contact();
        for (at, here) in addresses.iter().enumerate() {
            let (mut connection, there) = (RedisConnection::to(here), &addresses[(at + 1) % 3]);
            let mut met = BTreeSet::from_iter(strings(&mut connection, &["SPOP", "s", "5"]));
            let mut cursor = "0".to_owned();
            while met.len() == 5 || cursor != "0" {
                let mut page = strings(&mut connection, &["SSCAN", "s", &cursor, "COUNT", "400"]);
                cursor = page.remove(0);
                assert!(!page.is_empty() || met.len() > 5);
                assert!(page.into_iter().all(|name| met.insert(name)));
            }
            assert!(met == names, "{} members", met.len());
            let asked = "hincrby h 7 1|zincrby z 5000 7|zrevrank z 7";
            assert_eq!(talk(there, asked), ":8|$4|5007|:0|");
            let asked = r#"set b 1|eval "return redis.call('del', KEYS[1])" 1 b"#;
            assert_eq!(talk(here, asked), "+OK|:1|");
            assert_eq!(talk(here, "del s h z"), ":3|");
            let asked = "exists s h z|hincrby h 7 1|del h";
            assert_eq!(talk(there, asked), ":0|:1|:1|");
            fill_all(&mut connection, MANY_ENTRIES);
        }
    }
}

/// Each node that runs takes requests between the steps, also while a node goes back to the release.
#[test]
#[ignore = "make test-full, busy"]
fn p19_an_upgrade_from_0_7_onto_a_shard_fails_no_request_on_an_ordinary_key() {
    let (mut cluster, addresses) = start_0_7_0(3);
    typed(
        &cluster.nodes[0],
        "quorate strong set redis/0/id && quorate cache set pages/ --size 1GiB --yes",
    );
    let next_id = |node: usize| {
        RedisConnection::to(&addresses[node])
            .ask(&["INCR", "id"])
            .integer()
    };
    let mut count = 0;
    let mut request = |cluster: &Cluster, node: usize| {
        count += 1;
        let mut redis = RedisConnection::to(&addresses[node]);
        let script = ["EVAL", "return redis.call('INCR', KEYS[1])", "1", "b"];
        let replies = [redis.ask(&["INCR", "a"]), redis.ask(&script)];
        assert_eq!(replies.map(|it| it.integer()), [Some(count); 2]);
        assert_eq!(redis.ask(&["PUBLISH", "news", "1"]).integer(), Some(0));
        for key in ["cart", "pages%2Fhome"] {
            let added = Client::new().patch(&cluster.nodes[node].url(key), &json!({"add": 1}));
            assert_eq!(added.values(), [json!(count)], "{key}: {added:?}");
        }
    };
    assert_eq!(next_id(0), Some(1));
    for (step, (number, is_new)) in [(0, true), (1, true), (1, false), (2, true), (1, true)]
        .into_iter()
        .enumerate()
    {
        assert!(cluster.nodes[number].stop().success());
        (1..3).for_each(|it| request(&cluster, (number + it) % 3));
        let node = &mut cluster.nodes[number];
        node.program = if is_new {
            this_build()
        } else {
            release("0.7.0")
        };
        node.spawn();
        cluster.wait_ready();
        (0..30).for_each(|it| request(&cluster, it % 3));
        if step == 0 {
            assert_eq!(next_id(1), Some(2));
        }
    }
    eventually(Duration::from_mins(2), "the upgrade ends", || {
        (0..3).for_each(|it| request(&cluster, it));
        is_upgraded(&cluster)
    });
    assert_eq!(next_id(2), Some(3));
}

#[test]
#[ignore = "make test-full"]
fn shard_channels_work_as_in_redis_across_nodes() {
    let (redis, (cluster, addresses)) = (RedisServer::start(&[]), start_cluster(3, &[]));
    cluster.wait_in_contact();
    let transcript = |[plain, here, there]: [&String; 3]| {
        let [mut at_plain, mut at_shard] = [plain, here].map(|it| RedisConnection::to(it));
        for subscriber in [&mut at_plain, &mut at_shard] {
            subscriber.ask(&["SUBSCRIBE", "c"]);
            subscriber.ask(&["PSUBSCRIBE", "*"]);
        }
        let mut seen = Vec::from(["c", "d"].map(|it| at_shard.ask(&["SSUBSCRIBE", it]).text()));
        let lines = "spublish c 1|multi|spublish d 2|exec|pubsub shardnumsub c d e|\
            eval \"return redis.call('spublish', 'c', 3)\" 1 k|publish c 4";
        seen.push(talk(there, lines));
        seen.extend((0..5).map(|_| at_shard.receive().text()));
        seen.extend((0..2).map(|_| at_plain.receive().text()));
        seen.push(at_shard.ask(&["SUNSUBSCRIBE", "c"]).text());
        seen.push(talk(there, "spublish c 5|pubsub shardchannels"));
        seen.push(talk(plain, "pubsub channels|publish d 6|publish c 7"));
        seen.extend((0..3).map(|_| at_shard.receive().text()));
        seen
    };
    assert_eq!(
        transcript([0, 1, 2].map(|node| &addresses[node])),
        transcript([&redis.address; 3])
    );
}
