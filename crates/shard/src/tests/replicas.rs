//! Random commands through elections, checkpoints and restarts, against a shard that meets none of those.

use std::collections::BTreeSet;

use crate::fixture::TestShard;
use crate::*;

/// `K` stands for a key, `N` for a small number, and `V` for a value of any length.
const LINES: [&str; 30] = [
    "SET K V",
    "INCR K",
    "APPEND K V",
    "EXPIRE K 1000000",
    "PERSIST K",
    "DEL K",
    "RENAME K K",
    "COPY K K REPLACE",
    "MSET K V K V",
    "HSET h V V N V V N",
    "HDEL h N N",
    "HINCRBY h N N",
    "SADD s V N V N",
    "SREM s N N",
    "SUNIONSTORE K s",
    "ZADD z N V -N N N V",
    "ZINCRBY z N N",
    "ZREMRANGEBYSCORE z N N",
    "ZPOPMIN z",
    "RPUSH l V V V V",
    "LPUSH l N V",
    "LTRIM l 1 -2",
    "LREM l 0 N",
    "LMOVE l K RIGHT LEFT",
    "XADD x MAXLEN 40 N-* V V",
    "RENAME l K",
    "RENAME z K",
    "HGETALL h",
    "ZRANGE z N N WITHSCORES",
    "LRANGE l -N -1",
];

pub(super) fn random_line(random: &mut fastrand::Rng) -> String {
    let line = random.choice(LINES).unwrap().split(' ');
    let words = line.enumerate().map(|(place, word)| match word {
        _ if place == 0 => word.to_owned(),
        "K" => format!("k{}", random.usize(..6)),
        "V" => random.usize(..1000).to_string().repeat(random.usize(1..30)),
        "N" | "-N" | "N-*" => word.replace('N', &random.usize(..40).to_string()),
        _ => word.to_owned(),
    });
    Vec::from_iter(words).join(" ")
}

/// The kinds of the stored rows, after a checkpoint.
pub(super) fn stored_kinds(shard: &mut TestShard, replica: usize) -> String {
    shard.save(replica);
    let rows = shard.replicas[replica].rows.0.borrow();
    let kinds = BTreeSet::from_iter(rows.keys().map(|name| char::from(name[0])));
    kinds.into_iter().collect()
}

#[test]
fn p20_faults_change_no_reply_and_all_replicas_store_the_same_rows() {
    for seed in 0..6 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut shard, mut calm) = (TestShard::new(), TestShard::new());
        for _ in 0..250 {
            let lines = Vec::from_iter((0..3).map(|_| random_line(&mut random))).join("; ");
            let ticket = shard.send(0, &lines);
            match (random.usize(..8), random.usize(..3)) {
                (0, replica) => shard.elect(replica, random.usize(..2)),
                (1, replica) => shard.save(replica),
                (2, replica) if replica != shard.leader => shard.restart(replica),
                (3, _) => shard.link(0),
                _ => {}
            }
            shard.pass(2);
            shard.settle();
            assert_eq!(
                shard.replies(ticket).unwrap(),
                calm.run(&lines),
                "seed {seed}: {lines}"
            );
        }
        shard.run("SET expiring 1 EX 1000");
        for replica in 0..3 {
            assert_eq!(stored_kinds(&mut shard, replica), "CPXakmt", "seed {seed}");
            assert_eq!(shard.replicas[replica].rows.0, shard.replicas[0].rows.0);
        }
    }
}

#[test]
fn deleted_values_flushed_databases_and_ended_callers_leave_no_rows() {
    let large = |key| format!("RPUSH {key}{}", " element".repeat(300));
    let mut shard = TestShard::new();
    for removal in [
        "DEL a b",
        "FLUSHALL",
        "RENAME a b; SET b 1; DEL b",
        "LTRIM a 1 0; PEXPIRE b 1",
    ] {
        shard.run(&format!("{}; {}; EXPIRE b 100", large("a"), large("b")));
        assert_eq!(stored_kinds(&mut shard, 1), "CPXakmt");
        shard.run(removal);
        shard.pass(100);
        shard.settle();
        assert_eq!(stored_kinds(&mut shard, 1), "Cam", "{removal}");
    }
    shard.run("RPUSH q a");
    let ticket = shard.send(0, "LPOP q");
    shard.settle();
    assert_eq!(stored_kinds(&mut shard, 1), "CHakm");
    shard.request(
        0,
        ShardRequest::Settle(vec![(shard.answer(ticket).pops[0].1, true)]),
    );
    (0..2).for_each(|caller| shard.cut(caller));
    shard.pass(15_050);
    shard.settle();
    assert_eq!(stored_kinds(&mut shard, 1), "m");
}

#[test]
fn p20_a_checkpoint_has_nothing_that_is_not_committed() {
    let mut shard = TestShard::new();
    shard.run("SET a 1");
    shard.send(1, "SET a 2; SET b 2");
    shard.save(0);
    shard.elect(1, 0);
    shard.restart(0);
    shard.elect(0, 0);
    shard.cut(1);
    assert_eq!(shard.run("GET a; DBSIZE"), "1 :1");
}
