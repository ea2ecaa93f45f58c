//! Which engine has a key, from the rules of an earlier release to the end of the upgrade.

use super::KeyEngineKind::{Ring as OnRing, Shard};
use super::*;
use crate::dynamo::fixture::{cache_rule, ring};
use crate::dynamo::ring::KeyChange::{Cleaned, Close, Copy, Rule, Stay, Switch};
use crate::dynamo::ring::{Change, KeyChange, Level, PlanError, plan};

const RAISE: Change = Change::Raise(Level::Shard);

fn after(ring: &Ring, changes: &[Change]) -> Ring {
    let step = |ring: Ring, it: &Change| plan(Some(&ring), it).unwrap();
    changes.iter().fold(ring.clone(), step)
}

fn moved(ring: &Ring, steps: &[KeyChange]) -> Ring {
    after(
        ring,
        &Vec::from_iter(steps.iter().cloned().map(Change::Keys)),
    )
}

fn released(changes: &[Change]) -> Ring {
    after(&ring(&["a"]).at_level(Level::Strong), changes)
}

fn strong(prefix: &str) -> Change {
    Change::Strong(prefix.into())
}

fn cache(prefix: &str, size: Option<u64>) -> Change {
    Change::Cache(cache_rule(prefix, size))
}

#[test]
fn former_strong_keys_pause_and_move_first_and_the_others_are_served_until_their_switch() {
    let old = released(&[
        strong("lock/"),
        strong("redis/0/q"),
        cache("pages/", Some(1)),
        Change::SettleStrong,
        strong("late/"),
    ]);
    let engines = |ring: &Ring| {
        let groups = [
            &["lock/a", "redis/0/q"][..],
            &["redis/0/a", "redis/7/a", "pages/a", "late/a"],
            &["cart"],
        ];
        groups.map(|keys| {
            let all = Vec::from_iter(keys.iter().map(|it| ring.engine_of(it.as_bytes())));
            assert!(all.iter().all(|it| *it == all[0]), "{keys:?}: {all:?}");
            assert_eq!(ring.has_closed_keys(keys[0].as_bytes()), all[0].is_none());
            all[0]
        })
    };
    assert_eq!(engines(&old), [None, Some(OnRing), Some(OnRing)]);
    let mut ring = after(&old, &[RAISE]);
    for (steps, former, other, stage) in [
        (&[Copy][..], None, Some(OnRing), UpgradeStage::StrongKeys),
        (
            &[Close, Switch],
            Some(Shard),
            Some(OnRing),
            UpgradeStage::StrongKeys,
        ),
        (
            &[Cleaned, Copy],
            Some(Shard),
            Some(OnRing),
            UpgradeStage::OtherKeys,
        ),
        (&[Close], Some(Shard), None, UpgradeStage::OtherKeys),
        (&[Switch], Some(Shard), Some(Shard), UpgradeStage::Over),
    ] {
        ring = moved(&ring, steps);
        assert_eq!(engines(&ring), [former, other, Some(OnRing)], "{steps:?}");
        assert_eq!(ring.key_table().upgrade, stage);
        assert_eq!(ring.has_strong_rules(), stage == UpgradeStage::StrongKeys);
    }
    let rules = ["late/", "lock/", "pages/", "redis/0/q"].map(|it| (it.to_owned(), true));
    assert_eq!(ring.key_table().in_force.all(), rules);
}

#[test]
fn p20_no_key_becomes_weaker_or_evictable() {
    let prefixes = [
        "",
        "r",
        "redis/",
        "redis/1",
        "redis/1/a",
        "redis/1/ab",
        "a",
        "ab",
    ];
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut old = released(&[]);
        for _ in 0..5 {
            let prefix = random.choice(prefixes).unwrap();
            let change = random
                .choice([strong(prefix), cache(prefix, Some(1)), cache(prefix, None)])
                .unwrap();
            for change in [change, Change::SettleStrong] {
                old = plan(Some(&old), &change).unwrap_or(old);
            }
        }
        let mut ring = after(&old, &[RAISE]);
        for step in [Copy, Close, Switch, Cleaned, Copy, Close, Switch] {
            ring = plan(Some(&ring), &Change::Keys(step)).unwrap_or(ring);
        }
        for key in [
            "x",
            "rx",
            "redis/0/x",
            "redis/10/x",
            "redis/1/x",
            "redis/1/ax",
            "redis/1/abx",
            "ax",
            "abx",
        ] {
            let (is_of_redis, key) = (key.starts_with(DEFAULT_PREFIX), key.as_bytes());
            let is_strong = is_of_redis || old.is_strong(key) || old.cache_rule_of(key).is_some();
            assert_eq!(
                ring.engine_of(key) == Some(Shard),
                is_strong,
                "seed {seed}: {key:?}"
            );
            assert_eq!(
                ring.cache_rule_of(key),
                old.cache_rule_of(key),
                "seed {seed}: {key:?}"
            );
        }
    }
}

#[test]
fn p20_neither_an_operator_nor_a_lack_of_room_stops_the_move_of_former_strong_keys() {
    let old = released(&[strong("lock/"), Change::SettleStrong]);
    let (first, removal) = (after(&old, &[RAISE]), Rule("lock/".into(), None));
    for ring in [&old, &first] {
        assert_eq!(
            plan(Some(ring), &Change::Keys(removal.clone())),
            Err(PlanError::Upgrading)
        );
    }
    assert!(plan(Some(&first), &Change::Keys(Stay)).is_err());
    let ring = moved(&first, &[Copy, Close, Switch, Cleaned, Stay]);
    assert_eq!(ring.engine_of(b"lock/a"), Some(Shard));
    assert_eq!(ring.engine_of(b"redis/0/a"), Some(OnRing));
    assert_eq!(ring.key_table().upgrade, UpgradeStage::LackedRoom);
    let accepted = moved(&ring, &[Rule(DEFAULT_PREFIX.into(), Some(false))]);
    assert_eq!(accepted.key_table().upgrade, UpgradeStage::Over);
}
