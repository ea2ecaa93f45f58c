//! A pool under a workload, and the tables of its decisions.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::*;
use crate::dynamo::fixture::cache_rule;
use crate::dynamo::key::{Partition, fmix64};

const MIB: u64 = 1 << 20;

fn key(number: u64) -> Key {
    Key::new(format!("c/{number}").into()).unwrap()
}

/// All partitions, counted and empty.
fn pool(size: u64, index_bytes: usize) -> CachePool {
    let mut pool = CachePool::new(cache_rule("c/", Some(size)));
    pool.hold(&Partition::all().collect::<Vec<_>>(), index_bytes);
    while let Some(partition) = pool.begin_count() {
        pool.end_count(partition, None);
    }
    pool
}

fn put(pool: &mut CachePool, number: u64, bytes: u64, written: u64) {
    let weights = [KeyWeight::Absent, KeyWeight::Live(bytes)];
    pool.note_change(&key(number), weights, Some(Evictable { bytes, written }));
}

fn delete(pool: &mut CachePool, key: &Key, bytes: u64) {
    pool.note_change(key, [KeyWeight::Live(bytes), KeyWeight::Deleted(50)], None);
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
        if let Some(round) = pool.next_round() {
            let hashes = round.sample.iter().map(|(key, _)| key.hash().as_u64());
            let uses = hashes.map(|hash| table.last_use(hash)).collect::<Vec<_>>();
            for (key, _) in least_recently_used(round.sample, &uses, round.bytes) {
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
    assert!(pool.next_round().is_some());
    pool.doubt(key(2).hash().partition());
    assert_eq!(pool.next_round(), None);
}

#[test]
fn a_value_above_the_share_of_its_partition_stays_while_the_pool_has_room() {
    let mut pool = pool(MIB, 1 << 20);
    put(&mut pool, 1, MIB / 2, 1);
    assert_eq!(pool.next_round(), None);
    pool.hold(&[key(1).hash().partition()], 1 << 20);
    assert_eq!(pool.next_round().unwrap().sample.len(), 1);
}

#[test]
fn a_value_above_the_share_of_the_pool_goes_first_and_alone() {
    let mut pool = pool(MIB, 1 << 20);
    (0..100).for_each(|number| put(&mut pool, number, 1000, 1));
    put(&mut pool, 100, MIB + 1, 2);
    let round = pool.next_round().unwrap();
    assert!(round.sample.is_empty() && round.oversized.len() == 1);
    delete(&mut pool, &round.oversized[0].0, MIB + 1);
    assert_eq!((pool.next_round(), pool.figures().keys), (None, 100));
}

#[test]
fn keys_that_outgrow_the_index_are_sampled_from_the_disk_until_they_fit_again() {
    let mut pool = pool(1000, 256 * 1000);
    (0..10_000).for_each(|number| put(&mut pool, number, 10, 1));
    let round = pool.next_round().unwrap();
    assert!(round.sample.is_empty() && round.strips.len() > 100);
    assert_eq!(pool.begin_count(), None);
    (0..10_000).for_each(|number| delete(&mut pool, &key(number), 10));
    assert!(pool.begin_count().is_some());
}

#[test]
fn writes_are_refused_only_above_twice_the_size_and_while_that_grows() {
    let refusal = |pool: &mut CachePool| {
        pool.review(None, 3);
        pool.refusal
    };
    let mut filling = pool(10 * MIB, 1 << 20);
    for number in 0..=21 {
        let is_above = number > 20;
        assert_eq!(refusal(&mut filling).is_some(), is_above, "{number}");
        put(&mut filling, number, MIB, 1);
    }
    // A new rule finds ten times its size.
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
    let mut pool = pool(MIB, 1 << 20);
    pool.note_change(&key(1), [KeyWeight::Absent, KeyWeight::Deleted(MIB)], None);
    for (free, refusal) in [(12, None), (11, Some(CacheRefusal::Tombstones)), (13, None)] {
        pool.review(Some(free * MIB), 3);
        assert_eq!(pool.refusal, refusal, "{free}");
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
