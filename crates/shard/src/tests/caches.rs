//! Cache rules: what counts, what goes, what stays, and what is refused.

use std::ops::Range;
use std::sync::Arc;

use quorate_core::dynamo::fixture::{cache_rule, ring};
use quorate_core::dynamo::ring::{CacheRule, Change, plan};

use super::lists::{list_of, listed};
use super::replicas::{random_line, stored_kinds};
use crate::fixture::{TestShard, command_in};
use crate::*;

fn sized(prefix: &str, size: u64) -> Change {
    Change::Cache(cache_rule(prefix, Some(size)))
}

fn only_expiring(prefix: &str, size: u64) -> Change {
    Change::Cache(CacheRule {
        only_expiring: true,
        ..cache_rule(prefix, Some(size))
    })
}

impl TestShard {
    fn change_ring(&mut self, change: &Change) {
        let former = self.world.ring.borrow().clone();
        let former = former.unwrap_or_else(|| Arc::new(ring(&["a"])));
        if let Ok(next) = plan(Some(&former), change) {
            self.world.ring.replace(Some(next.into()));
        }
    }

    /// Lets the leader take steps until one changes nothing.
    fn rest(&mut self) {
        let mut idle_steps = 0;
        while idle_steps < 3 {
            let entries = self.log.len();
            self.pass(50);
            self.settle();
            idle_steps = (idle_steps + 1) * usize::from(self.log.len() == entries);
        }
    }

    fn under(&mut self, change: &Change) {
        self.change_ring(change);
        self.rest();
    }

    fn asked<T: for<'a> serde::Deserialize<'a>>(&mut self, request: ShardRequest) -> T {
        let ticket = self.request(1, request);
        rmp_serde::from_slice(&self.answer(ticket).replies.as_ref().unwrap()[0]).unwrap()
    }

    fn cache(&mut self, prefix: &str) -> ShardCache {
        let all: Vec<ShardCache> = self.asked(ShardRequest::CacheFigures);
        all.into_iter().find(|it| it.prefix == prefix).unwrap()
    }

    /// The keys of database 0 with this prefix and their bytes, by a scan. That is no use of them.
    fn held(&mut self, prefix: &'static str) -> (u64, u64) {
        let (mut sum, mut next) = ((0, 0), Some(0));
        while let Some(from) = next {
            let (database, key) = (0, prefix.into());
            let found: WeighedKeys =
                self.asked(ShardRequest::Weigh(ShardKeyName { database, key }, from));
            for (_, weight) in found.keys {
                sum = (sum.0 + 1, sum.1 + weight.bytes);
            }
            next = found.next;
        }
        sum
    }

    /// Sets keys of 100 bytes each as JSON, if their prefix has one letter.
    fn fill(&mut self, prefix: &str, numbers: Range<u32>, options: &str) {
        for number in numbers {
            let line = format!("SET {prefix}{number:03} {}{options}", "v".repeat(86));
            assert_eq!(self.run(&line), "+OK");
        }
    }

    fn read(&mut self, prefix: &str, numbers: Range<u32>) -> usize {
        let is_there = |number: &u32| self.run(&format!("GET {prefix}{number:03}")) != "$-1";
        numbers.filter(is_there).count()
    }
}

#[test]
fn p2_the_least_recently_used_keys_go_and_a_read_writes_nothing() {
    let mut shard = TestShard::new();
    shard.under(&sized("redis/0/", 10_000));
    shard.fill("h", 0..30, "");
    shard.fill("c", 0..70, "");
    assert_eq!(shard.held(""), (100, 10_000));
    for round in 0..8 {
        let entries = shard.log.len();
        assert_eq!(shard.read("h", 0..30), 30);
        shard.rest();
        assert_eq!(shard.log.len(), entries);
        shard.fill("n", round * 40..(round + 1) * 40, "");
        shard.rest();
        assert!((9600..=10_000).contains(&shard.held("").1));
    }
    assert_eq!((shard.held("c").0, shard.read("n", 260..320)), (0, 60));
    let counts = shard.world.counts.get();
    assert_eq!(counts.evicted + counts.keys, 420);
}

#[test]
fn p2_exceptions_strong_keys_and_keys_outside_a_rule_stay() {
    let mut shard = TestShard::new();
    for prefix in ["e", "s", "c"] {
        shard.fill(prefix, 0..50, "");
    }
    shard.change_ring(&Change::Cache(cache_rule("redis/0/e", None)));
    shard.change_ring(&Change::Strong("redis/0/s".into()));
    shard.under(&sized("redis/1/", 1024));
    assert_eq!(shard.held("").0, 150);
    shard.under(&sized("redis/", 2000));
    let held = ["e", "s", "c"].map(|it| shard.held(it).0);
    assert!(matches!(held, [50, 50, 19 | 20]), "{held:?}");
    assert_eq!(shard.read("c", 31..50), 19);
}

#[test]
fn a_list_is_no_use_of_its_keys() {
    let mut shard = TestShard::new();
    shard.under(&sized("redis/0/", 10_000));
    shard.fill("c", 0..70, "");
    shard.fill("h", 0..30, "");
    shard.fill("x", 0..1, "");
    shard.rest();
    assert!(listed(&mut shard, list_of("redis/0/c", "", 100)).len() > 50);
    shard.fill("n", 0..40, "");
    shard.rest();
    assert_eq!(shard.held("h").0, 30);
}

#[test]
fn p2_a_leader_with_an_older_ring_brings_no_removed_rule_back() {
    let mut shard = TestShard::new();
    shard.under(&sized("redis/0/", 2000));
    shard.fill("k", 0..30, "");
    let older = shard.world.ring.borrow().clone();
    shard.under(&Change::Uncache("redis/0/".into()));
    shard.world.ring.replace(older);
    shard.elect(1, 0);
    shard.fill("k", 0..50, "");
    assert_eq!(shard.held("").0, 50);
    assert_eq!(stored_kinds(&mut shard, 2), "CPacekm");
}

#[test]
fn a_rule_counts_and_evicts_existing_keys_in_steps_while_clients_write() {
    let mut shard = TestShard::new();
    shard.fill("k", 0..400, "");
    shard.change_ring(&sized("redis/0/k", 30_000));
    shard.pass(50);
    let mut steps = 0;
    while !shard.cache("redis/0/k").is_counted {
        shard.fill("k", 400 + steps..401 + steps, "");
        shard.run(&format!("DEL k{steps:03}"));
        steps += 1;
        shard.elect(steps as usize % 3, 1);
    }
    assert!(steps > 3, "{steps}");
    shard.rest();
    let (mut keys, bytes) = shard.held("k");
    assert!((290..=300).contains(&keys), "{keys}");
    assert_eq!(shard.cache("redis/0/k").bytes, bytes);
    shard.under(&sized("redis/0/other", 1024));
    shard.change_ring(&sized("redis/0/k", 1024));
    while keys > 10 {
        shard.pass(5);
        shard.settle();
        let left = shard.world.counts.get().keys;
        assert!(keys - left <= 32, "{keys} {left}");
        keys = left;
    }
    assert_eq!(shard.read("k", 391 + steps..400 + steps), 9);
}

#[test]
fn the_databases_of_a_rule_share_its_size_and_a_flush_frees_its_part() {
    let mut shard = TestShard::new();
    let in_second = |shard: &mut TestShard, line: &str| {
        let ticket = shard.request(0, ShardRequest::Command(command_in(1, line)));
        shard.replies(ticket).unwrap()
    };
    shard.under(&sized("redis/", 10_000));
    for number in 0..40 {
        in_second(&mut shard, &format!("SET o{number:03} {}", "v".repeat(86)));
    }
    shard.fill("k", 0..81, "");
    assert_eq!(shard.held("").0, 81);
    assert_eq!(in_second(&mut shard, "DBSIZE"), ":15");
    shard.run("FLUSHDB");
    assert_eq!(shard.cache("redis/").bytes, 1500);
    shard.fill("k", 0..200, "");
    assert_eq!(in_second(&mut shard, "DBSIZE"), ":0");
    shard.run("FLUSHALL");
    assert_eq!(stored_kinds(&mut shard, 1), "Cacem");
}

#[test]
fn a_collection_weighs_its_names_and_contents_and_takes_them_along_when_it_is_renamed() {
    let mut shard = TestShard::new();
    shard.under(&sized("redis/0/c", 1 << 20));
    let pairs = String::from_iter((1000..1300).map(|it| format!(" {it} {it}")));
    for (name, entry) in [("HSET", 8), ("SADD", 4), ("ZADD", 12)] {
        shard.run(&format!("{name} a{pairs}; RENAME a c"));
        assert_eq!(shard.cache("redis/0/c").bytes, 9 + 300 * entry, "{name}");
    }
    shard.run("ZREMRANGEBYRANK c 10 209");
    assert_eq!(shard.cache("redis/0/c").bytes, 9 + 100 * 12);
    shard.run("RENAME c a");
    assert_eq!(shard.cache("redis/0/c").bytes, 0);
}

#[test]
fn expired_and_oversized_keys_go_before_older_ones() {
    let mut shard = TestShard::new();
    shard.under(&sized("redis/0/", 5000));
    shard.fill("p", 0..45, "");
    shard.fill("b", 0..100, " PX 1");
    shard.run(&format!("SET huge {}", "v".repeat(5000)));
    shard.rest();
    assert_eq!((shard.held("p").0, shard.held("").0), (45, 45));
    let counts = shard.world.counts.get();
    assert_eq!((counts.expired, counts.evicted), (100, 1));
}

#[test]
fn p13_permanent_keys_that_fill_the_size_stay_and_refuse_only_what_adds_to_the_cache() {
    let mut shard = TestShard::new();
    shard.run("SET ca 1; SET cb 2; SADD cs x y; HSET ch f 1; SET other 1");
    shard.under(&only_expiring("redis/0/c", 2000));
    shard.fill("c", 0..30, " EX 100");
    shard.run(&format!("SET clarge {}", "v".repeat(2000)));
    shard.rest();
    shard.elect(1, 1);
    assert_eq!(shard.held("c").0, 5);
    assert!(shard.cache("redis/0/c").refuses_writes);
    let script = |body: &str| format!("EVAL {} 0", body.replace(' ', "~"));
    for (line, start) in [
        ("SET clock 1 NX PX 1000".to_owned(), "-OOM eviction cannot"),
        ("SET ca 2 NX".to_owned(), "$-1"),
        ("INCR other".to_owned(), ":2"),
        ("RENAME other cc".to_owned(), "-OOM"),
        ("RENAME ca cc".to_owned(), "+OK"),
        ("SMOVE cs ct x".to_owned(), ":1"),
        ("COPY cb cd".to_owned(), "-OOM"),
        (
            script("redis.call('del','cb') redis.call('set','cb',3)"),
            "-OOM",
        ),
        (
            script("redis.call('set','cd',3) redis.call('rename','cd','cb')"),
            "-OOM",
        ),
        (
            script("redis.call('hincrby','ch','f',-1) return redis.call('del','ch')"),
            ":1",
        ),
        ("GET cb".to_owned(), "2"),
        ("EXPIRE clarge 100".to_owned(), ":1"),
        ("SET clock 1 NX PX 1000".to_owned(), "+OK"),
    ] {
        let reply = shard.run(&line);
        assert!(reply.starts_with(start), "{line}: {reply}");
    }
}

#[test]
fn a_cache_that_writes_outrun_refuses_them_until_eviction_has_caught_up() {
    let mut shard = TestShard::new();
    shard.under(&sized("redis/0/", 1024));
    let pairs = String::from_iter((0..1000).map(|it| format!(" {it} v")));
    shard.run(&format!("MSET{pairs}"));
    shard.pass(5);
    assert!(shard.run("SET a 1").starts_with("-OOM"));
    shard.rest();
    assert_eq!(shard.run("SET a 1"), "+OK");
}

#[test]
fn a_full_disk_stops_neither_the_count_nor_the_eviction() {
    let mut shard = TestShard::new();
    shard.fill("k", 0..100, "");
    shard.world.is_full.set(true);
    shard.under(&sized("redis/0/", 2000));
    assert!(matches!(shard.held("").0, 19 | 20));
}

#[test]
fn only_reads_outside_scripts_are_hits_or_misses_and_a_lost_removal_does_not_count() {
    let mut shard = TestShard::new();
    shard.run("SET a 1; RENAME a b; INCR b; EVAL_RO redis.call('get','b') 0");
    shard.run("GET a; MGET a b c; TTL b; HGET h f; SET brief 1 PX 3");
    shard.pass(4);
    shard.send(1, "DEL brief");
    shard.elect(0, 0);
    shard.rest();
    let counts = shard.world.counts.get();
    assert_eq!((counts.hits, counts.misses), (2, 4));
    assert_eq!((counts.keys, counts.expired), (1, 1));
}

#[test]
fn p20_the_counts_match_a_scan_on_all_replicas_through_faults_and_changes_of_rules() {
    let changes = [
        sized("redis/", 3000),
        sized("redis/", 1024),
        only_expiring("redis/", 20_000),
        sized("redis/0/k", 1024),
        Change::Cache(cache_rule("redis/0/k", None)),
        Change::Uncache("redis/0/k".into()),
        Change::Uncache("redis/".into()),
    ];
    for seed in 0..4 {
        let (mut random, mut shard) = (fastrand::Rng::with_seed(seed), TestShard::new());
        for _ in 0..400 {
            let (line, key) = (random_line(&mut random), random.usize(..200));
            shard.send(0, &format!("{line}; APPEND n{key} v; GET n{}", key / 4));
            match (random.usize(..12), random.usize(..3)) {
                (0, replica) => shard.elect(replica, random.usize(..2)),
                (1, replica) => shard.save(replica),
                (2, replica) if replica != shard.leader => shard.restart(replica),
                (3, 0) => shard.change_ring(random.choice(&changes).unwrap()),
                (4, 0) if key < 20 => drop(shard.send(1, "FLUSHDB")),
                _ => {}
            }
            shard.pass(2);
            shard.settle();
        }
        shard.rest();
        let (all, inner) = (shard.held(""), shard.held("k"));
        let ring = shard.world.ring.borrow().clone().unwrap();
        let has_inner = ring
            .membership
            .caches
            .iter()
            .any(|it| it.prefix != "redis/");
        let outer = if has_inner {
            (all.0 - inner.0, all.1 - inner.1)
        } else {
            all
        };
        for cache in shard.asked::<Vec<ShardCache>>(ShardRequest::CacheFigures) {
            let wanted = if cache.prefix == "redis/" {
                outer
            } else {
                inner
            };
            assert_eq!((cache.keys, cache.bytes), wanted, "seed {seed}");
            let rule = ring.cache_rule_of(cache.prefix.as_bytes()).unwrap();
            assert!(
                rule.only_expiring || Some(cache.bytes) <= rule.size,
                "seed {seed}"
            );
        }
        for replica in 0..3 {
            shard.save(replica);
            assert_eq!(shard.replicas[replica].rows.0, shard.replicas[0].rows.0);
        }
    }
}

/// Each run of the write calls for the evictor before it finds that it needs the time.
#[test]
fn a_postponed_write_to_a_full_cache_does_not_hold_up_other_requests() {
    let mut shard = TestShard::new();
    shard.under(&sized("redis/0/c:", 2000));
    shard.run("SET lease 1 EX 100");
    shard.world.is_time_unknown.set(true);
    let postponed = shard.send(0, &format!("MSET c:a {} lease 2", "x".repeat(3000)));
    let other = shard.send(1, "SET plain 1");
    shard.settle();
    assert_eq!(shard.replies(other).unwrap(), "+OK");
    assert_eq!(shard.replies(postponed), None);
    shard.world.is_time_unknown.set(false);
    shard.rest();
    assert_eq!(shard.replies(postponed).unwrap(), "+OK");
}
