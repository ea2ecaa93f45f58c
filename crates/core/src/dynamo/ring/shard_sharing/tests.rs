//! Which engine holds shared keys, through changes of rules, homes and sites.

use super::*;
use crate::dynamo::fixture::{id, ring};
use crate::dynamo::ring::{Change, Level, PlanError, plan};
use crate::dynamo::sites::{Fence, Invitation, SiteChange, SiteStage};

fn changed(ring: &Ring, change: SiteChange) -> Ring {
    let linking = change.after(ring.membership.linking.as_deref()).unwrap();
    plan(Some(ring), &Change::Link(linking.into())).unwrap()
}

fn stepped(ring: &Ring, step: KeyChange) -> Result<Ring, PlanError> {
    plan(Some(ring), &Change::Keys(step))
}

fn switched(ring: &Ring) -> Result<Ring, PlanError> {
    let steps = [KeyChange::Copy, KeyChange::Close, KeyChange::Switch];
    (steps.into_iter()).try_fold(ring.clone(), |ring, step| stepped(&ring, step))
}

fn linking(ring: &Ring) -> &Linking {
    ring.membership.linking.as_ref().unwrap()
}

/// The site `eu` beside `us`. They share this prefix, whose home has not opened yet.
fn site(level: Level, prefix: &str, home: &str) -> Ring {
    let changes = [
        SiteChange::Create(id("eu"), SharedPrefixes::new(vec![prefix.into()])),
        SiteChange::Add(id("us"), Vec::new()),
        SiteChange::Home(prefix.into(), Some(id(home))),
    ];
    (changes.into_iter()).fold(ring(&["a"]).at_level(level), |ring, it| changed(&ring, it))
}

#[test]
fn p17_shared_keys_switch_once_their_home_is_open_and_the_list_then_differs() {
    for home in ["eu", "us"] {
        let rule = KeyChange::Rule("ids/".into(), Some(true));
        let mut ring = stepped(&site(Level::Shard, "ids/", home), rule).unwrap();
        assert_eq!(check_sharing(&ring), Ok(()));
        if home == "eu" {
            assert_eq!(switched(&ring), Err(PlanError::HomeIsClosed));
            ring = changed(&ring, SiteChange::Open);
        }
        let after = switched(&ring).unwrap();
        let (old, new) = (linking(&ring), linking(&after));
        assert!(!shares_shard_keys(old) && shares_shard_keys(new));
        assert_ne!(old.list.fingerprint(), new.list.fingerprint());
        assert_eq!(new.has_moved_a_copy(b"ids/a"), home == "us");
        for back in ["ids/", "ids/a"] {
            let exception = KeyChange::Rule(back.into(), Some(false));
            assert!(check_sharing(&stepped(&after, exception).unwrap()).is_err());
        }
    }
}

#[test]
fn p17_a_site_that_joins_takes_the_engines_of_the_list() {
    for (prefix, is_strong, rules) in [
        ("redis/", false, 1),
        ("redis/0/", true, 0),
        ("ids/", true, 1),
    ] {
        let mut list = linking(&site(Level::Shard, prefix, "eu")).list.clone();
        list.on_shard = SharedPrefixes::new(Vec::from_iter(is_strong.then(|| prefix.to_owned())));
        let invitation = Invitation {
            from: id("eu"),
            stage: SiteStage::Linked,
            list: list.clone(),
            addresses: [].into(),
            fence: Fence::default(),
            answering: [].into(),
            opening: [].into(),
        };
        let joined = changed(
            &ring(&["b"]).at_level(Level::Shard),
            SiteChange::Join(id("us"), invitation),
        );
        let table = joined.key_table();
        assert_eq!(linking(&joined).list, list);
        assert_eq!(
            table
                .in_force
                .is_strong([prefix, "0/a"].concat().as_bytes()),
            is_strong
        );
        assert_eq!(
            (table.in_force.all().len(), &table.wanted),
            (rules, &table.in_force)
        );
    }
}

#[test]
fn sharing_makes_only_those_keys_ordinary_that_have_neither_a_rule_nor_a_home() {
    let rule = |prefix: &str, is_strong| KeyChange::Rule(prefix.into(), Some(is_strong));
    let create = SiteChange::Create(id("eu"), SharedPrefixes::new(vec![String::new()]));
    let ring = changed(&ring(&["a"]).at_level(Level::Shard), create);
    let ring = changed(
        &ring,
        SiteChange::Home("redis/0/id:".into(), Some(id("eu"))),
    );
    let ring = stepped(&ring, rule("redis/3/", true)).unwrap();
    assert_eq!(
        ring.rules_for_sharing(),
        [rule("redis/0/id:", true), rule("redis/", false)]
    );
}
