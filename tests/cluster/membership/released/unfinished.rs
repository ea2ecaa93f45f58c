//! The data that `tests/golden/unfinished.sh` leaves: open transactions, a taken element, and the keys of a cache.

use std::time::Duration;

use quorate::decision::OpenRecord;
use quorate::dynamo::key::Key;
use quorate::storage::{Engine, FjallEngine};
use quorate::wire::record::unchecked_state;
use serde_json::{Value, json};

use super::redis_keys::replies;
use super::strong_keys::until_held;
use super::{stored, unpacked};
use crate::support::advice::typed;
use crate::support::redis::RedisConnection;
use crate::support::{Cluster, Node, eventually};

const CLIENTS: usize = 16;

fn has_intent(node: &Node) -> bool {
    let engine = FjallEngine::open(&node.data.join("records")).unwrap();
    let mut names = (1..=CLIENTS).flat_map(|i| [format!("from-{i}"), format!("to-{i}")]);
    names.any(|name| {
        let key = Key::new(format!("redis/0/{name}").into()).unwrap();
        let record = engine.get(key.hash().partition(), &key).unwrap().unwrap();
        let record = OpenRecord::decode(&record.slice_ref(unchecked_state(&record))).unwrap();
        (record.head().ledger.as_ref()).is_some_and(|it| it.marks.intent.is_some())
    })
}

#[test]
#[ignore = "make test"]
fn the_unfinished_work_of_release_0_7_0_ends_whole() {
    let (copy, _) = unpacked("unfinished-0.7.0");
    assert!(copy.nodes.iter().all(has_intent));

    let (mut cluster, redis) = unpacked("unfinished-0.7.0");
    cluster.spawn_all();
    cluster.wait_ready();
    cluster.wait_in_contact();
    // No command sees a taken element until a pop finds it overdue.
    has_ended_whole(&cluster, &redis, "job-2 job-3");
}

/// `jobs` has the elements that the list shows before its first pop.
pub(super) fn has_ended_whole(cluster: &Cluster, redis: &str, jobs: &str) {
    let redis = &mut RedisConnection::to(redis);
    for client in 1..=CLIENTS {
        let [from, to] = ["from", "to"].map(|side| {
            let key = format!("{side}-{client}");
            until_held(redis, &key);
            redis.ask(&["INCRBY", &key, "0"]).integer().unwrap()
        });
        let answers = stored(cluster, &format!("answers/{client}"));
        let heard: i64 = answers.lines().last().unwrap().parse().unwrap();
        assert_eq!(from + to, 0, "client {client}");
        assert!((heard..=heard + 1).contains(&to), "{to} after {heard}");
    }

    until_held(redis, "jobs");
    let rows = [("LRANGE @ 0 -1", jobs), ("LPOP @ 9", "job-1 job-2 job-3")];
    replies(redis, "jobs", &rows);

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
