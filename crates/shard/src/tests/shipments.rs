//! What the copy in another site holds, through cuts, copies, elections and moves of the home.

use std::collections::BTreeSet;

use super::replicas::{random_line, stored_kinds};
use crate::fixture::TestShard;
use crate::fixture::sites::{TestSites, site};

const ALL: &str = "redis/0/";

fn fill(keys: usize) -> String {
    let pairs = (0..keys).map(|n| format!("key{n} {n}"));
    format!("MSET {}", Vec::from_iter(pairs).join(" "))
}

fn has_copied(shard: &TestShard, since: usize) -> bool {
    let has_inbox = |entry: &bytes::Bytes| entry.windows(9).any(|it| it == b"Receiving");
    shard.log[since..].iter().any(has_inbox)
}

fn disturb(shard: &mut TestShard, random: &mut fastrand::Rng) {
    match (random.usize(..3), random.usize(..3)) {
        (0, replica) => shard.elect(replica, random.usize(..2)),
        (1, replica) if replica != shard.leader => shard.restart(replica),
        (_, replica) => shard.save(replica),
    }
    shard.tend();
}

/// One home has all keys, and moves. A site that is seldom carried falls behind the outbox, and copies beside the writes.
#[test]
fn p21_each_site_has_the_keys_of_some_moment_and_no_move_changes_a_reply() {
    for seed in 0..3 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut sites, mut calm) = (TestSites::joining(3, ALL, &fill(8)), TestShard::new());
        calm.run(&fill(8));
        let mut moments = BTreeSet::from([[].into(), sites.shards[0].dump()]);
        let mut home = 0;
        for step in 0..900 {
            let line = if random.u8(..) == 0 {
                "FLUSHDB".to_owned()
            } else {
                random_line(&mut random)
            };
            let reply = sites.shards[home].run(&line);
            if !reply.starts_with("-TRYAGAIN") {
                assert_eq!(reply, calm.run(&line), "seed {seed}: {line}");
                moments.insert(sites.shards[home].dump());
            }
            let (to, is_away) = (random.usize(..3), step % 450 > 200);
            for from in (0..3).filter(|it| *it != to && !(is_away && to != home)) {
                sites.carry(to, from);
            }
            match random.usize(..120) {
                0 if !is_away => {
                    home = to;
                    sites.set_home(ALL, home);
                }
                1..10 => disturb(&mut sites.shards[to], &mut random),
                _ => sites.shards[to].tend(),
            }
            if sites.shards[to].progress().is_complete {
                assert!(
                    moments.contains(&sites.shards[to].dump()),
                    "seed {seed}, step {step}"
                );
            }
        }
        sites.carry_all();
        sites.assert_equal();
        let kinds = stored_kinds(&mut sites.shards[(home + 1) % 3], 0);
        assert!(!kinds.contains(['n', 'o', 'p']), "{kinds}");
    }
}

/// Each site adopts a new list at its own time, so some miss a list, and have other spans than the rest.
#[test]
fn p20_no_reply_changes_while_the_homes_of_nested_prefixes_come_move_and_go() {
    for seed in 0..4 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut sites, mut calm, mut answered) = (TestSites::linked(3, ALL), TestShard::new(), 0);
        for _ in 0..600 {
            let line = random_line(&mut random);
            let replies = sites.shards.iter_mut().map(|it| it.run(&line));
            let replies = Vec::from_iter(replies.filter(|it| !it.starts_with("-TRYAGAIN")));
            // Any site refuses a wrong argument.
            if replies.len() == 1 || replies.iter().any(|it| !it.starts_with("-ERR")) {
                assert_eq!(replies, [calm.run(&line)], "seed {seed}: {line}");
                answered += 1;
            }
            let (to, from) = (random.usize(..3), random.usize(..3));
            let prefix = format!("{ALL}{}", random.choice(["", "k", "k1", "l", "z"]).unwrap());
            match random.usize(..100) {
                0 | 1 => drop(sites.list.homes.insert(prefix, site(to))),
                2 if prefix != ALL => drop(sites.list.homes.remove(&prefix)),
                3..25 => sites.adopt(to),
                25..30 => disturb(&mut sites.shards[to], &mut random),
                _ => (0..3)
                    .filter(|it| *it != from)
                    .for_each(|it| sites.carry(it, from)),
            }
        }
        assert!(answered > 100, "seed {seed}: {answered}");
        (0..3).for_each(|it| sites.adopt(it));
        sites.carry_all();
        sites.assert_equal();
    }
}

#[test]
fn p21_a_home_that_is_lost_at_any_step_of_a_copy_leaves_all_of_it_or_the_earlier_keys() {
    let mut outcomes = BTreeSet::new();
    for steps in 0..40 {
        let mut sites = TestSites::linked(2, ALL);
        sites.shards[0].run("MSET key0 old gone old");
        sites.carry_all();
        let earlier = sites.shards[0].dump();
        let home = &mut sites.shards[0];
        home.run(&format!(
            "DEL gone; SET large {}; DEL large; {}",
            "x".repeat(20_000),
            fill(60)
        ));
        home.tend();
        let later = home.dump();
        (0..steps).for_each(|_| sites.carry(1, 0));
        sites.lose(0, 1);
        while sites.shards[1].run("GET key0").starts_with("-TRYAGAIN") {
            sites.shards[1].tend();
        }
        let left = sites.shards[1].dump();
        assert!(left == earlier || left == later, "after {steps} steps");
        outcomes.insert(left == later);
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn large_values_are_copied_whole_while_they_are_trimmed_and_renamed() {
    let members = Vec::from_iter((0..300).map(|n| format!("{n} member{n}"))).join(" ");
    let lines = format!("ZADD z {members}; RPUSH l {members}; HSET h {members}; EXPIRE h 90000");
    let mut sites = TestSites::joining(2, ALL, &lines);
    let mut rounds = 0;
    while !sites.shards[1].progress().is_complete {
        let (name, next) = (format!("l{rounds}"), format!("l{}", rounds + 1));
        let name = name.replace("l0", "l");
        let lines = format!("LTRIM {name} 1 -2; RENAME {name} {next}; ZREMRANGEBYRANK z 5 6");
        assert_eq!(sites.shards[0].run(&lines), "+OK +OK :2");
        sites.carry(1, 0);
        sites.shards[1].tend();
        rounds += 1;
    }
    sites.carry_all();
    sites.assert_equal();
    assert!(rounds > 10 && sites.shards[1].dump().len() == 3, "{rounds}");
}

#[test]
fn a_planned_move_copies_nothing_also_for_a_third_site_that_is_behind() {
    let mut sites = TestSites::linked(3, ALL);
    let entries = Vec::from_iter(sites.shards.iter().map(|it| it.log.len()));
    sites.shards[0].run(&fill(20));
    sites.set_home(ALL, 1);
    (0..4).for_each(|_| [0, 2].into_iter().for_each(|from| sites.carry(1, from)));
    assert_eq!(sites.shards[1].run("INCR key1"), ":2");
    sites.carry_all();
    sites.assert_equal();
    let mut joined = TestSites::joining(2, ALL, &fill(20));
    joined.carry_all();
    assert!(has_copied(&joined.shards[1], 0));
    assert!(
        !sites
            .shards
            .iter()
            .zip(entries)
            .any(|(it, since)| has_copied(it, since))
    );
}

#[test]
fn p21_a_request_on_two_spans_waits_until_a_site_wants_both() {
    let mut sites = TestSites::linked(3, ALL);
    sites.set_home("redis/0/b", 1);
    sites.carry_all();
    sites.shards[1].run("SET b 0");
    sites.set_home("redis/0/b", 0);
    (0..4).for_each(|_| [1, 2].into_iter().for_each(|from| sites.carry(0, from)));
    // The third site wants `b` from its former home, and does not get it yet.
    (0..2).for_each(|_| sites.carry(2, 1));
    assert_eq!(sites.shards[0].run("MSET a 1 b 1"), "+OK");
    (0..4).for_each(|_| sites.carry(2, 0));
    assert!(sites.shards[2].dump().is_empty());
    sites.carry_all();
    sites.assert_equal();
}

#[test]
fn a_site_with_a_full_disk_takes_nothing_until_it_has_space() {
    let mut sites = TestSites::linked(2, ALL);
    sites.shards[1].world.is_full.set(true);
    sites.carry_all();
    sites.shards[0].run("SET a 1");
    sites.carry_all();
    assert!(sites.shards[1].dump().is_empty());
    sites.shards[1].world.is_full.set(false);
    sites.carry_all();
    sites.assert_equal();
}
