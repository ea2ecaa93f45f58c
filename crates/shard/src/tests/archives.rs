//! The keys as a backup has them.

use std::cell::RefCell;
use std::convert::Infallible;
use std::rc::Rc;

use bytes::Bytes;
use quorate_core::dynamo::record::State;

use crate::fixture::{MemoryRows, START, TestShard};
use crate::*;

/// A copy of the rows that a follower has saved now.
fn base_of(shard: &mut TestShard) -> MemoryRows {
    shard.save(1);
    let rows = shard.replicas[1].rows.0.borrow().clone();
    MemoryRows(Rc::new(RefCell::new(rows)))
}

fn replayed<'a>(base: &MemoryRows, now: u64, log: impl Iterator<Item = &'a Bytes>) -> ShardArchive {
    let mut archive = ShardArchive::open(Box::new(base.clone()), now);
    log.for_each(|entry| archive.apply(entry));
    let Ok(()) = archive.save(|changes| {
        base.commit(changes);
        Ok::<_, Infallible>(())
    });
    archive
}

fn part(archive: &mut ShardArchive, key: &[u8], after: Bytes) -> State {
    let key = Bytes::copy_from_slice(key);
    (archive.part(ShardKeyName { database: 0, key }, after)).unwrap()
}

fn live_keys(archive: &mut ShardArchive) -> String {
    let mut keys = Vec::new();
    let Ok(()) = archive.visit_keys(|record| {
        keys.push(record.slice("redis/0/".len()..));
        Ok::<_, Infallible>(())
    });
    keys.retain(|key| part(archive, key, Bytes::new()).is_live());
    String::from_utf8(keys.join(&b' ')).unwrap()
}

#[test]
fn the_entries_before_a_base_change_nothing_and_the_later_ones_bring_it_up_to_date() {
    let mut shard = TestShard::new();
    shard.run("RPUSH list a; SET gone 1");
    let base = base_of(&mut shard);
    shard.run("RPUSH list b; DEL gone; SET lease 1 EX 9; SET z 1; RENAME z y");
    let mut archive = replayed(&base, START, shard.log.iter());
    assert_eq!(live_keys(&mut archive), "lease list y");
    let list = part(&mut archive, b"list", Bytes::new());
    assert_eq!(list.entries.items.len(), 2);
    let mut later = replayed(&base, START + 10_000, [].iter());
    assert_eq!(live_keys(&mut later), "list y");
}

#[test]
fn the_time_of_a_flush_selects_all_earlier_entries_also_within_one_millisecond() {
    let mut shard = TestShard::new();
    let base = base_of(&mut shard);
    let [_, flush, _] = ["SET before 1", "FLUSHALL", "SET after 1"].map(|line| {
        let ticket = shard.submit_later(0, line);
        shard.settle();
        ticket
    });
    let time = shard.answer(flush).flushed_at;
    let earlier = shard.log.iter().take_while(|it| entry_time(it) <= time);
    assert_eq!(live_keys(&mut replayed(&base, START, earlier)), "before");
}

#[test]
fn the_parts_of_a_key_have_all_its_entries_and_only_those_of_a_stream_repeat_any() {
    let mut shard = TestShard::new();
    shard.run("XGROUP CREATE x g 0 MKSTREAM");
    for n in 1..=20 {
        let lines = "RPUSH l N; SADD s N; HSET h N N; ZADD z N N; XADD x N-0 f N";
        shard.run(&lines.replace('N', &n.to_string()));
    }
    shard.run("XREADGROUP GROUP g worker COUNT 5 STREAMS x >");
    let mut archive = replayed(&base_of(&mut shard), START, [].iter());
    // No part has a stream's lists by consumer, since its pending entries name their consumers.
    let names = |state: &State| {
        let all = state.entries.named().0.iter();
        let all = all.map(|it| it.slot.name.clone());
        Vec::from_iter(all.filter(|name| !name.starts_with(b"q")))
    };
    for key in [b"l", b"s", b"h", b"z", b"x"] {
        // A key that is not huge comes in parts only after a cursor.
        let (mut cursor, mut found, mut parts) = (Some(Bytes::from("0")), Vec::new(), 0);
        while let Some(after) = cursor {
            let state = part(&mut archive, key, after.clone());
            assert_eq!(state.part_after(&after).items, state.entries.named().0);
            cursor = state.huge().unwrap().next.clone();
            found.extend(names(&state));
            parts += 1;
        }
        found.sort_unstable();
        if key == b"x" {
            found.dedup();
        }
        assert_eq!(found, names(&part(&mut archive, key, Bytes::new())));
        assert!(parts > 3, "{parts}");
    }
}
