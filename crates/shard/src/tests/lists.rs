//! The pages of HTTP lists.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_core::dynamo::listing::KeyRange;
use quorate_core::dynamo::record::ValueType;
use quorate_core::dynamo::shard_scope::split_prefix;

use crate::fixture::{START, TestShard, command_in};
use crate::*;

pub(super) fn list_of(prefix: &'static str, delimiter: &'static str, limit: usize) -> ShardList {
    let range = KeyRange {
        prefix: prefix.into(),
        base: prefix.len(),
        delimiter: delimiter.into(),
        ..KeyRange::default()
    };
    let mut parts = Vec::from_iter(split_prefix(prefix.as_bytes()));
    parts.sort_by_key(|it| it.0.to_string());
    let parts = parts.into_iter();
    ShardList {
        shard: 1,
        switched: Some(0),
        prefixes: (parts.map(|(database, key)| ShardKeyName { database, key })).collect(),
        range,
        limit,
        with_values: false,
        with_estimate: true,
        without_time: false,
    }
}

fn page(shard: &mut TestShard, list: &ShardList) -> ShardPage {
    let ticket = shard.request(0, ShardRequest::List(list.clone().into()));
    // Without the time, a list is postponed.
    if shard.world.is_time_unknown.get() {
        shard.pass(1000);
        shard.settle();
    }
    rmp_serde::from_slice(&shard.answer(ticket).replies.as_ref().unwrap()[0]).unwrap()
}

/// The keys and prefixes of all pages.
pub(super) fn listed(shard: &mut TestShard, mut list: ShardList) -> Vec<Bytes> {
    let mut all = Vec::new();
    loop {
        let page = page(shard, &list).unwrap();
        assert!(page.count() <= list.limit);
        let keys = page.keys.into_iter().map(|it| it.record);
        assert!(keys.clone().is_sorted());
        all.extend(BTreeSet::from_iter(keys.chain(page.prefixes)));
        match page.next {
            Some(next) => list.range.go_on(next),
            None => return all,
        }
    }
}

#[test]
fn a_list_has_each_key_and_folder_once_and_in_order_wherever_its_rows_lie() {
    let mut random = fastrand::Rng::with_seed(1);
    let (mut shard, mut records) = (TestShard::new(), BTreeSet::new());
    for _ in 0..120 {
        let is_growing = random.bool();
        for _ in 0..30 {
            let length = random.usize(..5);
            let letters = (0..length).map(|_| ['a', 'b', '/'][random.usize(..3)]);
            let key = String::from_iter(letters);
            let database = [0, 2, 10][random.usize(..3)];
            let record = Bytes::from(format!("redis/{database}/{key}"));
            let line = if is_growing {
                records.insert(record);
                format!("SET {key} 1")
            } else {
                records.remove(&record);
                format!("DEL {key}")
            };
            let sent = command_in(database, &line);
            shard.request(0, ShardRequest::Command(sent));
        }
        if random.usize(..4) == 0 {
            shard.save(0);
        }
        let prefixes = [
            "",
            "redis/",
            "redis/1",
            "redis/0/",
            "redis/2/a",
            "redis/10/b/",
        ];
        let delimiter = ["", "/", "ab"][random.usize(..3)];
        let limit = [1, 3, 1000][random.usize(..3)];
        let list = list_of(random.choice(prefixes).unwrap(), delimiter, limit);
        let within = records
            .iter()
            .filter(|it| it.starts_with(&list.range.prefix));
        let estimate = page(&mut shard, &list).unwrap().estimate;
        assert_eq!(estimate, Some(within.clone().count() as u64));
        let folded = within.map(|it| it.slice_ref(list.range.folded(it).unwrap_or(it)));
        let wanted = Vec::from_iter(BTreeSet::from_iter(folded));
        assert_eq!(listed(&mut shard, list), wanted);
    }
}

#[test]
fn a_list_gives_sizes_types_and_lifetimes_and_needs_the_time_only_for_those() {
    let mut shard = TestShard::new();
    let elements = " element".repeat(5000);
    shard.run(&format!("SET a text PX 20; SADD b x y; RPUSH c{elements}"));
    shard.run("RPUSH emptied x; LPOP emptied");
    let mut list = list_of("redis/0/", "", 10);
    let found = page(&mut shard, &list).unwrap().keys;
    let summary = |it: &ShardListEntry| (it.bytes, it.values[0].0, it.values[0].1);
    let wanted = [
        (6, None, Some(START + 22)),
        (9, Some(ValueType::Set), None),
        (50_000, Some(ValueType::List), None),
    ];
    assert_eq!(Vec::from_iter(found.iter().map(summary)), wanted);
    shard.world.is_time_unknown.set(true);
    shard.pass(20);
    assert!(page(&mut shard, &list).is_err());
    list.without_time = true;
    assert_eq!(page(&mut shard, &list).unwrap().count(), 3);
    shard.world.is_time_unknown.set(false);
    list.without_time = false;
    assert_eq!(listed(&mut shard, list), ["redis/0/b", "redis/0/c"]);
}
