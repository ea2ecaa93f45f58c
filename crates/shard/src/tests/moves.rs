//! The shard's part in the moves of keys.

use std::sync::Arc;

use quorate_core::dynamo::command::{HeldValue, MovedValues};
use quorate_core::dynamo::fixture::ring;
use quorate_core::dynamo::ring::KeyChange::{Close, Copy, Rule, Switch};
use quorate_core::dynamo::ring::{Change, KeyChange, Ring, plan};

use crate::fixture::{START, TestShard};
use crate::*;

/// Gives the leader the next rings. Returns the last one.
fn decide(shard: &mut TestShard, changes: &[KeyChange]) -> Arc<Ring> {
    let first = shard
        .world
        .ring
        .take()
        .map_or_else(|| ring(&["a"]), Arc::unwrap_or_clone);
    let step = |ring: Ring, it: &KeyChange| plan(Some(&ring), &Change::Keys(it.clone())).unwrap();
    let last = Arc::new(changes.iter().fold(first, step));
    shard.world.ring.replace(Some(last.clone()));
    shard.pass(1);
    shard.settle();
    last
}

fn exception() -> KeyChange {
    Rule("redis/0/m".into(), Some(false))
}

fn ask(shard: &mut TestShard, ring: &Ring, step: MoveStep) -> MoveReply {
    let table = ring.key_table().changed;
    let ticket = shard.request(0, ShardRequest::Move(MoveRequest { table, step }.into()));
    rmp_serde::from_slice(&shard.answer(ticket).replies.as_ref().unwrap()[0]).unwrap()
}

/// For each request of a batch that has run, whether it was refused for a key that the shard does not serve.
fn refusals(shard: &mut TestShard, lines: &str) -> Vec<bool> {
    let ticket = shard.send(0, lines);
    shard.settle();
    let replies = shard.answer(ticket).replies.iter().flatten();
    replies.map(|it| refusing_table(it).is_some()).collect()
}

fn write(record: &'static str, values: &[(&'static str, Option<u64>)]) -> MoveStep {
    let values = values
        .iter()
        .map(|it| (HeldValue::Plain(it.0.into(), None), it.1));
    MoveStep::Write(vec![KeyInTransit {
        record: record.into(),
        version: 0,
        on_ring: None,
        values: MovedValues(values.collect()),
    }])
}

/// The keys under `m` are on the ring, and are being copied to the shard.
fn taking_copies() -> (TestShard, Arc<Ring>) {
    let mut shard = TestShard::new();
    let ring = decide(
        &mut shard,
        &[
            exception(),
            Copy,
            Close,
            Switch,
            Rule("redis/0/m".into(), None),
            Copy,
        ],
    );
    (shard, ring)
}

#[test]
fn a_leader_with_an_older_ring_serves_no_closed_key() {
    let mut shard = TestShard::new();
    let copying = decide(&mut shard, &[exception(), Copy]);
    assert_eq!(refusals(&mut shard, "SET m 1"), [false]);
    decide(&mut shard, &[Close]);
    shard.world.ring.replace(Some(copying));
    shard.elect(1, usize::MAX);
    assert_eq!(
        refusals(&mut shard, "SET a 1; SET m 2; SET b 1"),
        [false, true]
    );
    assert_eq!(shard.run("EXISTS a b"), shard.run("EXISTS a"));
}

#[test]
fn no_request_sees_or_flushes_the_copies() {
    let (mut shard, ring) = taking_copies();
    assert!(matches!(
        ask(&mut shard, &ring, write("redis/0/m", &[("1", None)])),
        MoveReply::Done(_)
    ));
    shard.run("SET a 1");
    for request in [
        "GET m",
        "MGET a m",
        "RENAME a m",
        "DBSIZE",
        "KEYS *",
        "SCAN 0",
        "FLUSHALL",
    ] {
        assert_eq!(refusals(&mut shard, request), [true], "{request}");
    }
    decide(&mut shard, &[Close, Switch]);
    assert_eq!(shard.run("INCR m"), shard.run("INCRBY other 2"));
}

#[test]
fn a_late_copy_replaces_nothing() {
    let (mut shard, first) = taking_copies();
    decide(&mut shard, &[Copy]);
    let late = || write("redis/0/m", &[("1", None)]);
    assert!(matches!(
        ask(&mut shard, &first, late()),
        MoveReply::Outdated
    ));
    let last = decide(&mut shard, &[Close, Switch]);
    assert!(matches!(
        ask(&mut shard, &last, late()),
        MoveReply::Outdated
    ));
    assert_eq!(shard.run("EXISTS m"), shard.run("EXISTS other"));
}

#[test]
fn a_move_waits_for_a_popped_element_that_may_return() {
    let mut shard = TestShard::new();
    shard.run("RPUSH m job");
    let pop = shard.send(0, "BLPOP m 1");
    shard.settle();
    let (_, pop) = shard.answer(pop).pops[0];
    let ring = decide(&mut shard, &[exception(), Copy, Close]);
    assert!(matches!(
        ask(&mut shard, &ring, MoveStep::Check),
        MoveReply::NotYet
    ));
    shard.request(0, ShardRequest::Settle(vec![(pop, false)]));
    assert!(matches!(
        ask(&mut shard, &ring, MoveStep::Check),
        MoveReply::Done(_)
    ));
    let read = ask(&mut shard, &ring, MoveStep::Read(vec!["redis/0/m".into()]));
    assert!(matches!(read, MoveReply::Done(keys) if keys[0].values.0.len() == 1));
}

#[test]
fn a_concurrent_value_outlasts_the_expiry_of_the_one_that_redis_clients_see() {
    let (mut shard, ring) = taking_copies();
    ask(
        &mut shard,
        &ring,
        write("redis/0/m", &[("1", None), ("2", Some(START + 500))]),
    );
    decide(&mut shard, &[Close, Switch]);
    shard.run("SET one 1; SET two 2");
    assert_eq!(shard.run("GET m"), shard.run("GET two"));
    shard.pass(1000);
    assert_eq!(shard.run("GET m"), shard.run("GET one"));
}
