//! A pool under a workload, and the tables of its decisions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use super::*;
use crate::dynamo::fixture::cache_rule;
use crate::dynamo::key::{Key, Partition, fmix64};
use crate::dynamo::ring::CacheRule;
use crate::dynamo::usage::{CacheForecast, UsageQuery, UsageReport};

const START: Duration = Duration::ZERO;
const LATER: Duration = Duration::from_secs(10);
const MIB: u64 = 1 << 20;

fn key(number: u64) -> Key {
    Key::new(format!("c/{number}").into()).unwrap()
}

/// All partitions, counted and empty.
fn pool(size: u64, index_bytes: usize) -> CachePool {
    pool_of(cache_rule("c/", Some(size)), 256, index_bytes)
}

/// A pool with this number of partitions, starting from the first. They are counted and empty.
fn pool_of(rule: CacheRule, partitions: usize, index_bytes: usize) -> CachePool {
    let mut pool = CachePool::new(rule);
    pool.hold(
        &Partition::all().take(partitions).collect::<Vec<_>>(),
        index_bytes,
    );
    while pool.figures().partitions < partitions as u64 {
        for partition in pool.begin_counts() {
            pool.end_count(partition, None);
        }
    }
    pool
}

fn only_expiring(size: u64) -> CacheRule {
    CacheRule {
        only_expiring: true,
        ..cache_rule("c/", Some(size))
    }
}

/// The numbers of the keys in the first half of the partitions, or in the second.
fn in_half(is_first: bool) -> impl Iterator<Item = u64> {
    (0..).filter(move |number| (key(*number).hash().partition().number() < 128) == is_first)
}

fn weight_of(entry: Evictable) -> KeyWeight {
    match entry.expires {
        Some(_) => KeyWeight::Expiring(entry.bytes),
        None => KeyWeight::Permanent(entry.bytes),
    }
}

fn put(pool: &mut CachePool, number: u64, bytes: u64, written: u64) {
    put_until(pool, number, bytes, (written, None));
}

fn put_until(
    pool: &mut CachePool,
    number: u64,
    bytes: u64,
    (written, expires): (u64, Option<u64>),
) -> Evictable {
    let entry = Evictable {
        bytes,
        written,
        expires,
    };
    let allowed = (expires.is_some() || !pool.rule.only_expiring).then_some(entry);
    pool.note_change(&key(number), [KeyWeight::Absent, weight_of(entry)], allowed);
    entry
}

fn delete(pool: &mut CachePool, key: &Key, bytes: u64) {
    pool.note_change(
        key,
        [KeyWeight::Permanent(bytes), KeyWeight::Deleted(50)],
        None,
    );
}

#[test]
fn the_hit_ratio_is_within_two_points_of_an_exact_lru_and_the_size_is_kept() {
    const HELD: usize = 2000;
    let (mut pool, table) = (pool(100 * HELD as u64, 1 << 30), UseTable::new(1 << 20));
    let (mut held, mut hits) = (BTreeSet::new(), 0_u64);
    let (mut exact, mut by_age, mut exact_hits) = (HashMap::new(), BTreeMap::new(), 0_u64);
    for now in 1..=100_000 {
        // Each power of two is as likely as the others, as in a Zipf distribution.
        let range = 1 << (fmix64(now) % 16);
        let number = range + fmix64(!now) % range;
        if held.insert(key(number)) {
            put(&mut pool, number, 100, now);
        } else {
            hits += 1;
            table.note(key(number).hash().as_u64(), now);
        }
        if let Some(round) = pool.next_round(0, START) {
            let hashes = round.sample.iter().map(|(key, _)| key.hash().as_u64());
            let uses = hashes.map(|hash| table.last_use(hash)).collect::<Vec<_>>();
            for (key, _) in round.victims(&uses) {
                assert!(held.remove(&key));
                delete(&mut pool, &key, 100);
            }
        }
        assert!(held.len() <= HELD);
        if let Some(before) = exact.insert(number, now) {
            exact_hits += 1;
            by_age.remove(&before);
        }
        by_age.insert(now, number);
        if exact.len() > HELD {
            exact.remove(&by_age.pop_first().unwrap().1);
        }
    }
    assert!(held.len() > HELD * 95 / 100, "{}", held.len());
    assert!(hits + 2000 > exact_hits, "{hits} of {exact_hits}");
}

#[test]
fn an_unknown_count_evicts_nothing() {
    let mut pool = pool(100, 1 << 20);
    put(&mut pool, 1, 1000, 1);
    assert!(pool.next_round(0, START).is_some());
    pool.doubt(key(2).hash().partition());
    assert_eq!(pool.next_round(0, START), None);
}

#[test]
fn a_value_above_the_share_of_its_partition_stays_while_the_pool_has_room() {
    let mut pool = pool(MIB, 1 << 20);
    put(&mut pool, 1, MIB / 2, 1);
    assert_eq!(pool.next_round(0, START), None);
    pool.hold(&[key(1).hash().partition()], 1 << 20);
    assert_eq!(pool.next_round(0, START).unwrap().sample.len(), 1);
}

#[test]
fn a_value_above_the_share_of_the_pool_goes_first_and_alone() {
    let mut pool = pool(MIB, 1 << 20);
    (0..100).for_each(|number| put(&mut pool, number, 1000, 1));
    put(&mut pool, 100, MIB + 1, 2);
    let round = pool.next_round(0, START).unwrap();
    assert!(round.sample.is_empty() && round.certain.len() == 1);
    delete(&mut pool, &round.certain[0].0, MIB + 1);
    assert_eq!(
        (pool.next_round(0, START), pool.figures().keys),
        (None, 100)
    );
}

#[test]
fn keys_that_outgrow_the_index_are_sampled_from_the_disk_until_they_fit_again() {
    let mut pool = pool(1000, 256 * 1000);
    (0..10_000).for_each(|number| put(&mut pool, number, 10, 1));
    let round = pool.next_round(0, START).unwrap();
    assert!(round.sample.is_empty() && round.strips.len() > 100);
    assert_eq!(pool.begin_counts(), []);
    (0..10_000).for_each(|number| delete(&mut pool, &key(number), 10));
    assert!(!pool.begin_counts().is_empty());
}

#[test]
fn writes_are_refused_only_above_twice_the_size_and_while_that_grows() {
    let refusal = |pool: &mut CachePool| {
        pool.review(None, START);
        pool.refusal
    };
    let mut filling = pool(10 * MIB, 1 << 20);
    for number in 0..=21 {
        let is_above = number > 20;
        assert_eq!(refusal(&mut filling).is_some(), is_above, "{number}");
        put(&mut filling, number, MIB, 1);
    }
    // A new rule starts with existing keys that take ten times the rule's size.
    let mut draining = pool(10 * MIB, 1 << 20);
    (0..100).for_each(|number| put(&mut draining, number, MIB, 1));
    assert_eq!(refusal(&mut draining), None);
    (100..105).for_each(|number| put(&mut draining, number, MIB, 1));
    assert_eq!(refusal(&mut draining), Some(CacheRefusal::Overfull));
    (0..2).for_each(|number| delete(&mut draining, &key(number), MIB));
    assert_eq!(refusal(&mut draining), None);
}

#[test]
fn p13_tombstones_may_take_a_quarter_of_the_free_space() {
    // After a failover, the node decides half of the partitions on its disk.
    let mut pool = pool_of(cache_rule("c/", Some(MIB)), 128, 1 << 20);
    let tombstone = key(in_half(true).next().unwrap());
    pool.note_change(
        &tombstone,
        [KeyWeight::Absent, KeyWeight::Deleted(MIB)],
        None,
    );
    for (free, refusal) in [(8, None), (7, Some(CacheRefusal::Tombstones)), (9, None)] {
        let disk = PoolDisk {
            free_bytes: free * MIB,
            partitions: 256,
        };
        pool.review(Some(disk), START);
        assert_eq!(pool.refusal, refusal, "{free}");
    }
}

#[test]
fn an_oversized_key_that_a_count_finds_goes_before_older_ones() {
    let mut pool = pool(MIB, 1 << 20);
    put(&mut pool, 1, 1000, 1);
    let entry = Evictable {
        bytes: 2 * MIB,
        written: 2,
        expires: None,
    };
    let partition = key(2).hash().partition();
    pool.doubt(partition);
    pool.begin_counts();
    pool.note_found(&key(2), weight_of(entry), Some(entry));
    pool.end_count(partition, None);
    let round = pool.next_round(0, START).unwrap();
    assert_eq!(round.victims(&[]), [(key(2), entry)]);
}

#[test]
fn p2_a_lock_is_refused_and_not_dropped_once_the_permanent_keys_of_all_pools_fill_the_cache() {
    let mut pool = pool_of(only_expiring(4 * MIB), 128, 1 << 20);
    let mut own = in_half(true);
    let (lock, foreign) = (own.next().unwrap(), key(in_half(false).next().unwrap()));
    put(&mut pool, own.next().unwrap(), 3 * MIB, 1);
    put_until(&mut pool, lock, 50, (1, Some(u64::MAX - 1)));
    // This pool has more than half of the size, but the cache as a whole has room.
    pool.elsewhere = CacheFigures {
        partitions: 128,
        ..CacheFigures::default()
    };
    pool.review(None, START);
    assert_eq!((pool.refusal, pool.next_round(0, START)), (None, None));

    pool.elsewhere.permanent_bytes = MIB;
    pool.review(None, START);
    for key in [key(lock), foreign] {
        assert_eq!(pool.refusal_of(&key), Some(CacheRefusal::Overfull));
    }
    assert_eq!(
        pool.next_round(0, START),
        None,
        "other members may still grant the lock"
    );
    assert_eq!(pool.next_round(0, LATER).unwrap().victims(&[0]).len(), 1);

    pool.elsewhere.permanent_bytes = 0;
    pool.review(None, LATER);
    assert_eq!(pool.refusal, None);
}

#[test]
fn a_pool_that_is_outrun_refuses_only_its_own_keys() {
    let mut pool = pool_of(cache_rule("c/", Some(MIB)), 128, 1 << 20);
    pool.review(None, START);
    in_half(true)
        .take(9)
        .for_each(|it| put(&mut pool, it, MIB, 1));
    pool.review(None, START);
    let [own, foreign] = [true, false].map(|it| key(in_half(it).next().unwrap()));
    assert_eq!(pool.refusal_of(&own), Some(CacheRefusal::Overfull));
    assert_eq!(pool.refusal_of(&foreign), None);
    let why = CacheRefusal::Tombstones;
    (pool.refused_elsewhere).insert(foreign.hash().partition(), why);
    assert_eq!(pool.refusal_of(&foreign), Some(why));
}

/// Permanent values take three quarters of the cache and are never used. The short-lived values would fit beside them
/// if expired ones were removed, and only eviction removes them here.
#[test]
fn expired_keys_go_before_all_others_whether_or_not_the_index_fits() {
    for index_bytes in [1 << 30, 0] {
        let (mut pool, mut held) = (pool(4_000_000, index_bytes), vec![BTreeMap::new(); 256]);
        for number in 0..15_000 {
            let (now, expires) = (number + 1, (number >= 3000).then_some(number + 800));
            let entry = put_until(&mut pool, number, 1000, (now, expires));
            held[key(number).hash().partition().index()].insert(key(number), entry);
            let Some(mut round) = pool.next_round(now, START) else {
                continue;
            };
            let mut found = Vec::new();
            for strip in &round.strips {
                let after = strip.after.clone().map_or(Unbounded, Excluded);
                let own = held[strip.partition.index()].range((after, Unbounded));
                let own: Vec<_> = own.take(strip.keys).collect();
                let last = own.get(strip.keys - 1).map(|(key, _)| (*key).clone());
                pool.end_strip(strip.partition, last);
                found.extend(own.into_iter().map(|(key, entry)| (key.clone(), *entry)));
            }
            round.add_found(found, now);
            let uses = vec![0; round.sample.len()];
            for (key, entry) in round.victims(&uses) {
                assert!(entry.has_expired(now), "{index_bytes}: {entry:?} at {now}");
                held[key.hash().partition().index()].remove(&key);
                pool.note_change(&key, [weight_of(entry), KeyWeight::Absent], None);
            }
        }
        let keys = pool.figures().keys;
        assert!(keys < 4100, "{index_bytes}: {keys}");
    }
}

#[test]
fn the_forecast_is_what_the_pools_then_evict() {
    const SIZE: u64 = 4000;
    // Each row has `only_expiring`, the keys in each half of the partitions (as their number, size and expiry), and the
    // expected evicted bytes.
    let rows = [
        (false, [(1, 2400, None), (0, 0, None)], 2400),
        (false, [(1, 1900, None), (1, 1900, None)], 0),
        (false, [(30, 100, None), (5, 100, None)], 1000),
        (true, [(1, 2400, None), (7, 100, Some(9))], 0),
        (true, [(1, 2400, None), (10, 100, Some(9))], 200),
        (true, [(5, 1000, None), (3, 100, Some(9))], 300),
    ];
    for (is_only_expiring, halves, expected) in rows {
        let rule = CacheRule {
            only_expiring: is_only_expiring,
            ..only_expiring(SIZE)
        };
        let (mut pools, mut reports) = (Vec::new(), Vec::new());
        for (keys, bytes, expires) in halves {
            let mut pool = pool_of(rule.clone(), 128, 1 << 20);
            let mut report = UsageReport {
                partitions: 128,
                ..UsageReport::default()
            };
            for number in in_half(true).take(keys) {
                let entry = put_until(&mut pool, number, bytes, (1, expires));
                report.note(
                    &UsageQuery::default(),
                    key(number).as_bytes(),
                    weight_of(entry),
                );
            }
            pools.push(pool);
            reports.push(report);
        }
        let forecast = CacheForecast::of(&rule, &reports);
        assert_eq!(forecast.evicted_bytes, expected, "{halves:?}");
        let (others, mut evicted) = ([pools[1].figures(), pools[0].figures()], 0);
        for (pool, elsewhere) in pools.iter_mut().zip(others) {
            pool.elsewhere = elsewhere;
            pool.review(None, START);
            assert_eq!(pool.refusal.is_some(), forecast.is_blocked, "{halves:?}");
            while let Some(round) = pool.next_round(0, LATER) {
                let uses = vec![0; round.sample.len()];
                for (key, entry) in round.victims(&uses) {
                    pool.note_change(&key, [weight_of(entry), KeyWeight::Absent], None);
                    evicted += entry.bytes;
                }
            }
        }
        // A round frees a little more than it must.
        assert!(
            (expected..=expected + 100 * expected.min(1)).contains(&evicted),
            "{halves:?}: {evicted}"
        );
    }
}

#[test]
fn the_uses_of_a_table_are_found_in_one_of_any_other_size() {
    let first = UseTable::new(1 << 20);
    (1..=1000).for_each(|number| first.note(fmix64(number), number));
    for bytes in [1 << 20, 700_000, 5_000_000] {
        let second = UseTable::new(bytes);
        second.note(fmix64(1), 5000);
        first.pages().for_each(|page| second.merge(&page));
        assert_eq!(second.last_use(fmix64(1)), 5000, "a later use stays");
        assert!((2..=1000).all(|number| second.last_use(fmix64(number)) == number));
    }
}

#[test]
fn a_full_table_of_uses_forgets_the_oldest() {
    let table = UseTable::new(32);
    for number in 1..=5 {
        table.note(fmix64(number), number);
    }
    table.note(fmix64(2), 9);
    let uses = [1, 2, 3, 4, 5, 6].map(|number| table.last_use(fmix64(number)));
    assert_eq!(uses, [0, 9, 3, 4, 5, 0]);
}

/// A count begins, reads the record, notes what it has found, and ends. A commit is announced, becomes visible, and is
/// noted. Their steps are tried in every order.
#[test]
fn a_commit_beside_a_count_is_counted_exactly_once() {
    use KeyWeight::{Absent, Deleted, Permanent};
    let (key, partition) = (key(1), key(1).hash().partition());
    let changes = [
        ([Absent, Permanent(7)], [1, 7, 0]),
        ([Permanent(100), Permanent(7)], [1, 7, 0]),
        ([Permanent(100), Deleted(7)], [0, 0, 7]),
        ([Deleted(7), Absent], [0, 0, 0]),
    ];
    for places in (0..1_u8 << 7).filter(|it| it.count_ones() == 3) {
        let mut steps = [
            vec!["end", "found", "read", "begin"],
            vec!["note", "visible", "announce"],
        ];
        let order =
            [0, 1, 2, 3, 4, 5, 6].map(|at| steps[usize::from(places >> at & 1)].pop().unwrap());
        let place = |step| order.iter().position(|it| *it == step);
        // A scan waits for the commits that were announced before its count began.
        if place("announce") < place("begin") && place("read") < place("note") {
            continue;
        }
        for ([was, is], expected) in changes {
            let mut pool = pool(MIB, 1 << 20);
            let (mut stored, mut read) = (was, Absent);
            pool.doubt(partition);
            for step in order {
                match step {
                    "begin" => assert_eq!(pool.begin_counts(), [partition]),
                    "read" => read = stored,
                    "found" if read == Absent => {}
                    "found" => pool.note_found(&key, read, None),
                    "end" => pool.end_count(partition, None),
                    "announce" => pool.announce_change(&key, was),
                    "visible" => stored = is,
                    _ => pool.note_change(&key, [was, is], None),
                }
            }
            let sums = pool.figures();
            assert_eq!(
                [sums.keys, sums.bytes, sums.tombstone_bytes],
                expected,
                "{order:?} of {was:?} to {is:?}"
            );
        }
    }
}
