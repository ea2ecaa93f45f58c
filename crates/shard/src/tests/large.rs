//! What the entries of a large key cost, and how they are scanned.

use std::collections::BTreeSet;

use crate::fixture::{TestShard, command};
use crate::names::HEAD;
use crate::position::entry_position;
use crate::*;

/// A time that has ten hexadecimal digits.
const START_MILLIS: u64 = 1 << 39;

/// Adds members to the set `s`.
fn add(shard: &mut TestShard, names: impl Iterator<Item = String>) {
    let reply = shard.run(&format!("SADD s {}", Vec::from_iter(names).join(" ")));
    assert!(reply.starts_with(':'), "{reply}");
}

/// The members of each page of a whole scan of `s`.
fn scanned(shard: &mut TestShard) -> Vec<Vec<String>> {
    let (mut cursor, mut pages) = (0_u64, Vec::new());
    while cursor != 0 || pages.is_empty() {
        let reply = shard.run(&format!("SSCAN s {cursor}"));
        let words = Vec::from_iter(reply.split(' ').map(str::to_owned));
        cursor = words[1].parse().unwrap();
        assert!(cursor < 1 << 53 && pages.len() < 100, "{cursor}");
        pages.push(words[3..].to_vec());
    }
    pages
}

fn noise(number: u64) -> u64 {
    fastrand::Rng::with_seed(number).u64(..)
}

/// The memory of the rows that a hundred more members change in a set of ten thousand.
fn changed_bytes(name: fn(u64) -> String) -> usize {
    let mut shard = TestShard::new();
    for start in (0..10_000).step_by(1000) {
        add(&mut shard, (start..start + 1000).map(name));
    }
    shard.save(0);
    add(&mut shard, (10_000..10_100).map(name));
    shard.machine().unsaved_bytes()
}

#[test]
fn names_that_arrive_in_their_order_change_few_pages() {
    let ordered: [fn(u64) -> String; 4] = [
        |it| format!("application:user:{it}"),
        |it| format!("{it:012}{:08x}", noise(it) >> 32),
        |it| format!("{:010x}{:016x}", START_MILLIS + it, noise(it)),
        |it| format!("{}", 1000 * START_MILLIS + 7 * it),
    ];
    let random = changed_bytes(|it| format!("{:016x}0000", noise(it)));
    for name in ordered {
        let changed = changed_bytes(name);
        assert!(changed < random / 3, "{}: {changed} of {random}", name(0));
    }
}

#[test]
fn a_scan_returns_each_member_once_and_never_divides_those_of_one_position() {
    // Names that differ only in their last three bytes have one of 16 384 positions, so some share theirs.
    let names = || (0..4096).map(|it| format!("member{it:03x}"));
    let positions = BTreeSet::from_iter(names().map(|it| entry_position(it.as_bytes())));
    assert!(positions.len() < 3800, "{}", positions.len());
    let mut shard = TestShard::new();
    add(&mut shard, names());
    let pages = scanned(&mut shard);
    assert!(pages.iter().all(|page| page.len() <= 128));
    assert!(pages.iter().rev().skip(1).any(|page| page.len() < 128));
    let mut found = pages.concat();
    found.sort();
    assert_eq!(found, Vec::from_iter(names()));
}

#[test]
fn an_entry_of_the_log_ends_when_its_pages_are_large_though_its_effects_are_small() {
    let mut shard = TestShard::new();
    let value = "x".repeat(500_000);
    for key in 0..12 {
        shard.run(&format!("SET {key} {value}"));
    }
    let before = shard.log.len();
    for key in 0..12 {
        let renewal = command(&format!("EXPIRE {key} 100"));
        shard.submit(0, vec![ShardRequest::Command(renewal)]);
    }
    shard.settle();
    shard.pass(2);
    shard.settle();
    assert_eq!(shard.log.len() - before, 3);
}

#[test]
fn a_follower_replaces_a_string_without_reading_it() {
    let mut shard = TestShard::new();
    shard.run("SET lasting 1; SET expiring 1 EX 100");
    shard.save(1);
    shard.restart(1);
    for (name, content) in shard.replicas[1].rows.0.borrow_mut().iter_mut() {
        if name[0] == HEAD {
            *content = "?".into();
        }
    }
    shard.run("SET lasting 2 EX 100; SET expiring 2; SET new 2");
    (0..2).for_each(|replica| shard.save(replica));
    assert_eq!(shard.replicas[1].rows.0, shard.replicas[0].rows.0);
}

#[test]
fn a_row_that_is_too_large_for_the_cache_leaves_no_earlier_version_there() {
    // Some numbers of other keys move the earlier version into the older half of the cache.
    for others in (0..100).step_by(5) {
        let mut shard = TestShard::new();
        shard.run("SET a small");
        shard.save(0);
        for other in 0..others {
            shard.run(&format!("GET {other}"));
        }
        shard.run(&format!("SET a {}", "x".repeat(5000)));
        shard.save(0);
        assert_eq!(shard.run("STRLEN a"), ":5000");
    }
}
