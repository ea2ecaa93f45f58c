//! The data that `tests/golden/unfinished.sh` leaves: open transactions, a taken element, and the keys of a cache.

use std::time::Duration;

use quorate::decision::OpenRecord;
use quorate::dynamo::key::Key;
use quorate::storage::{Engine, FjallEngine};
use quorate::wire::record::unchecked_state;
use serde_json::{Value, json};

use super::redis_keys::replies;
use super::upgrade::{rules, until_upgraded};
use super::{stored, unpacked};
use crate::support::advice::typed;
use crate::support::process::pause;
use crate::support::redis::RedisConnection;
use crate::support::{Cluster, eventually};

const CLIENTS: usize = 16;
/// The list, the two keys of each client, and those of the cache.
const KEYS: usize = 1 + 2 * CLIENTS + 101;
/// More than the upgrade has steps.
const MOST_KILLS: usize = 8;

/// Whether the latest copies of the keys have an intent without a verdict, and whether they have one with it.
fn kinds_of_intents(cluster: &Cluster) -> [bool; 2] {
    let engines = cluster.nodes.iter();
    let engines =
        Vec::from_iter(engines.map(|it| FjallEngine::open(&it.data.join("records")).unwrap()));
    let latest = |key: Key| {
        let ledgers = engines.iter().filter_map(|engine| {
            let record = engine.get(key.hash().partition(), &key).unwrap().unwrap();
            let record = OpenRecord::decode(&record.slice_ref(unchecked_state(&record))).unwrap();
            record.head().ledger.clone()
        });
        ledgers.max_by_key(|it| it.stamp).unwrap()
    };
    let names = (1..=CLIENTS).flat_map(|i| [format!("from-{i}"), format!("to-{i}")]);
    let mut kinds = [false; 2];
    for name in names {
        let key = Key::new(format!("redis/0/{name}").into()).unwrap();
        if let Some(intent) = &latest(key).marks.intent {
            let anchor = latest(Key::new(intent.anchor.clone()).unwrap());
            kinds[usize::from(anchor.marks.has_verdict(intent.id))] = true;
        }
    }
    kinds
}

/// Kills a random node at a random moment after each new ring, and starts it again. Returns the number of kills.
fn kill_at_each_step(cluster: &mut Cluster) -> usize {
    let mut epoch = None;
    for kills in 0..MOST_KILLS {
        let mut shown = Value::Null;
        eventually(Duration::from_mins(2), "the upgrade takes a step", || {
            shown = rules(cluster);
            shown["epoch"].as_u64() > epoch || shown["pending"] == false
        });
        if shown["pending"] == false {
            return kills;
        }
        epoch = shown["epoch"].as_u64();
        (0..fastrand::usize(..10)).for_each(|_| pause());
        let node = &mut cluster.nodes[fastrand::usize(..3)];
        node.kill();
        node.spawn();
        node.wait_ready(Duration::from_mins(1));
    }
    MOST_KILLS
}

#[test]
#[ignore = "make test"]
fn p21_p22_the_unfinished_work_of_0_7_0_ends_whole_despite_kills_during_the_upgrade() {
    let (copy, _) = unpacked("unfinished-0.7.0");
    assert_eq!(kinds_of_intents(&copy), [true; 2]);

    let (mut cluster, redis) = unpacked("unfinished-0.7.0");
    cluster.spawn_all();
    assert!(kill_at_each_step(&mut cluster) > 0);
    cluster.wait_ready();
    until_upgraded(&cluster);
    eventually(Duration::from_mins(1), "only the shard has keys", || {
        let on_shard = &cluster.shard()["members"][0]["replica"]["keys"];
        *on_shard == KEYS && cluster.running().all(|it| it.status()["keys"] == KEYS)
    });
    has_ended_whole(&cluster, &redis);
}

fn has_ended_whole(cluster: &Cluster, redis: &str) {
    let redis = &mut RedisConnection::to(redis);
    for client in 1..=CLIENTS {
        let [from, to] = ["from", "to"].map(|side| {
            let key = format!("{side}-{client}");
            redis.ask(&["INCRBY", &key, "0"]).integer().unwrap()
        });
        let answers = stored(cluster, &format!("answers/{client}"));
        let heard: i64 = answers.lines().last().unwrap().parse().unwrap();
        assert_eq!(from + to, 0, "client {client}");
        assert!((heard..=heard + 1).contains(&to), "{to} after {heard}");
    }

    replies(redis, "jobs", &[("LPOP @ 9", "job-1 job-2 job-3")]);

    let rows = [
        ("SELECT 1", "OK"),
        ("MGET page-1 page-100", "text-1 text-100"),
        ("EXPIRETIME lasting", "4102444800"),
    ];
    replies(redis, "", &rows);
    eventually(Duration::from_mins(1), "the cache counts its keys", || {
        let list = typed(&cluster.nodes[2], "quorate cache list");
        serde_json::from_str::<Value>(&list).unwrap()["rules"][0]["keys"] == json!(101)
    });
}
