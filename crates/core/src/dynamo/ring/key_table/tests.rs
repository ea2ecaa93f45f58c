//! Which engine has a key, through the changes of the rules.

use super::KeyChange::{Cleaned, Close, Copy, Reopen, Rule, Switch};
use super::KeyEngineKind::{Ring as OnRing, Shard};
use super::*;
use crate::dynamo::fixture::ring;
use crate::dynamo::ring::{CacheRule, Change, plan};

fn after(ring: &Ring, changes: &[KeyChange]) -> Ring {
    let step = |ring: Ring, it: &KeyChange| plan(Some(&ring), &Change::Keys(it.clone())).unwrap();
    changes.iter().fold(ring.clone(), step)
}

fn rule(prefix: &str, is_strong: bool) -> KeyChange {
    Rule(prefix.into(), Some(is_strong))
}

fn settled(rules: &[KeyChange]) -> Ring {
    after(&after(&ring(&["a"]), rules), &[Copy, Close, Switch])
}

#[test]
fn the_longest_prefix_decides_and_the_default_counts_as_that_of_all_databases() {
    let ring = settled(&[
        rule("", true),
        rule("r", false),
        rule("redis/1/", false),
        rule("redis/1/lock:", true),
    ]);
    for (key, engine) in [
        ("cart", Shard),
        ("rest", OnRing),
        ("redis/0/a", Shard),
        ("redis/10/a", Shard),
        ("redis/1/a", OnRing),
        ("redis/1/lock:a", Shard),
        ("redis/16/a", OnRing),
    ] {
        assert_eq!(
            ring.key_table().engine_of(key.as_bytes()),
            Some(engine),
            "{key}"
        );
    }
    let all = settled(&[rule("", true)]);
    assert_eq!(all.key_table().engine_of(SCRIPTS_RECORD), Some(OnRing));
    assert!(!all.key_table().is_all_on_shard(b"redis/") && all.key_table().is_all_on_shard(b"s"));
    assert!(
        !settled(&[rule("redis/", false)])
            .key_table()
            .overlaps_shard(b"")
    );
}

#[test]
fn only_the_moving_keys_close_and_only_a_switch_gives_them_to_their_target() {
    let mut ring = ring(&["a"]);
    for (change, engine) in [
        (rule("lock/", true), Some(OnRing)),
        (Copy, Some(OnRing)),
        (Close, None),
        (Reopen, Some(OnRing)),
        (Copy, Some(OnRing)),
        (Close, None),
        (rule("other/", false), Some(OnRing)),
        (Copy, Some(OnRing)),
        (Close, None),
        (Switch, Some(Shard)),
        (Cleaned, Some(Shard)),
    ] {
        ring = after(&ring, &[change]);
        let table = ring.key_table();
        assert_eq!(table.engine_of(b"lock/a"), engine);
        assert_eq!(ring.has_given_up(b"lock/a"), engine != Some(OnRing));
        assert_eq!(table.has_closed_keys(b"l"), engine.is_none());
        assert_eq!(table.engine_of(b"cart"), Some(OnRing));
        assert_eq!(table.engine_of(b"redis/0/a"), Some(Shard));
        let refused = plan(Some(&ring), &Change::Keys(Switch)).is_err();
        assert_eq!(refused, engine.is_some());
    }
}

#[test]
fn a_rule_for_keys_that_are_strong_already_moves_nothing() {
    let ring = after(&ring(&["a"]), &[rule("redis/0/", true)]);
    assert_eq!(ring.key_table().in_force, ring.key_table().wanted);
    assert_eq!(
        plan(Some(&ring), &Change::Keys(Copy)),
        Err(PlanError::NothingToChange)
    );
}

#[test]
fn the_copies_of_a_reversed_change_are_remembered_until_they_are_deleted() {
    let ring = after(
        &ring(&["a"]),
        &[rule("x", true), Copy, Rule("x".into(), None)],
    );
    assert_eq!(ring.key_table().moving_prefixes(), [""; 0]);
    assert_eq!(ring.key_table().leftover_prefixes(), ["x"]);
}

#[test]
fn an_operator_gets_the_smallest_change_that_does_what_was_asked() {
    let rules = [
        rule("a", true),
        rule("ab", true),
        rule("redis/1/", false),
        rule("redis/2/", true),
    ];
    let ring = after(&ring(&["a"]), &rules);
    for (prefix, is_strong, wanted) in [
        ("b", true, Some(true)),
        ("b", false, None),
        ("a", false, None),
        ("ab", false, None),
        ("ac", false, Some(false)),
        ("redis/", false, Some(false)),
        ("redis/1", false, Some(false)),
        ("redis/x", false, None),
        ("redis/0/", true, Some(true)),
        ("redis/0/", false, Some(false)),
        ("redis/1/", true, None),
        ("redis/1/", false, Some(false)),
        ("redis/2/", false, Some(false)),
    ] {
        let change = ring.key_table().change_for(prefix, is_strong);
        assert_eq!(change, Rule(prefix.into(), wanted), "{prefix} {is_strong}");
    }
}

#[test]
fn a_strong_rule_takes_its_keys_out_of_a_cache() {
    let cache = |ring: &Ring, prefix: &str| {
        let rule = CacheRule {
            prefix: prefix.into(),
            size: Some(4096),
            only_expiring: false,
        };
        plan(Some(ring), &Change::Cache(rule)).unwrap()
    };
    let ring = after(
        &cache(&ring(&["a"]), "redis/0/"),
        &[rule("redis/0/lock:", true)],
    );
    let ring = cache(&ring, "redis/0/lock:page");
    for (key, is_cached) in [
        ("redis/0/a", true),
        ("redis/0/lock:a", false),
        ("redis/0/lock:page", true),
    ] {
        assert_eq!(
            ring.cache_rule_of(key.as_bytes()).is_some(),
            is_cached,
            "{key}"
        );
        assert_eq!(ring.cached_keys().has(key.as_bytes()), is_cached, "{key}");
    }
    let both = cache(&ring, "redis/0/lock:");
    assert!(both.cache_rule_of(b"redis/0/lock:a").is_some());
    assert!(both.cached_keys().has(b"redis/0/lock:a"));
    assert_eq!(both.key_table(), ring.key_table());
}
