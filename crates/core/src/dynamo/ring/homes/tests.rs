//! The rules for strong keys that sites share before their upgrade: their homes, their lists and their generations.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::dynamo::fixture::{self, id};
use crate::dynamo::ring::{CacheRule, Change, Level, plan};
use crate::dynamo::sites::{Fence, Invitation, SharedPrefixes, SiteChange, SiteStage};

fn ring(names: &[&str]) -> Ring {
    fixture::ring(names).at_level(Level::Strong)
}

fn linking(ring: &Ring) -> &Linking {
    ring.membership.linking.as_ref().unwrap()
}

fn try_site(ring: &Ring, change: SiteChange) -> Result<Ring, PlanError> {
    let next = change.after(ring.membership.linking.as_deref()).unwrap();
    plan(Some(ring), &Change::Link(next.into()))
}

fn site(ring: &Ring, changes: impl IntoIterator<Item = SiteChange>) -> Ring {
    let step = |ring, change| try_site(&ring, change).unwrap();
    changes.into_iter().fold(ring.clone(), step)
}

fn settled(ring: &Ring, change: &Change) -> Ring {
    let pending = plan(Some(ring), change).unwrap();
    plan(Some(&pending), &Change::SettleStrong).unwrap()
}

fn set(prefix: &str) -> Change {
    Change::Strong(prefix.into())
}

fn home(prefix: &str, site: &str) -> SiteChange {
    SiteChange::Home(prefix.into(), Some(id(site)))
}

fn create(shared: &str) -> SiteChange {
    SiteChange::Create(id("eu"), SharedPrefixes::new(vec![shared.into()]))
}

fn join(to: &Ring) -> SiteChange {
    let invitation = Invitation {
        from: id("eu"),
        stage: SiteStage::Linked,
        list: linking(to).list.clone(),
        addresses: BTreeMap::new(),
        fence: Fence::default(),
        answering: BTreeSet::new(),
        opening: [].into(),
    };
    SiteChange::Join(id("us"), invitation)
}

/// The site eu, which lists us, shares `s/`, and is the open home of `s/id`.
fn eu() -> Ring {
    let add = SiteChange::Add(id("us"), Vec::new());
    let changes = [create("s/"), add, home("s/id", "eu"), SiteChange::Open];
    site(&ring(&["a"]), changes)
}

fn strong_eu() -> Ring {
    site(&settled(&eu(), &set("s/id")), [SiteChange::Open])
}

#[test]
fn no_order_of_commands_leaves_a_shared_strong_key_without_a_home() {
    let lacks = |prefix: &str| Err(PlanError::StrongLacksHome(prefix.into()));
    assert_eq!(plan(Some(&eu()), &set("s/i")), lacks("s/i"));
    assert_eq!(plan(Some(&eu()), &set("s")), lacks("s/"));
    let no_home = || SiteChange::Home("s/id".into(), None);
    assert_eq!(try_site(&strong_eu(), no_home()), lacks("s/id"));
    let removal = Change::Unstrong("s/id".into());
    let ending = plan(Some(&strong_eu()), &removal).unwrap();
    assert_eq!(try_site(&ending, no_home()), lacks("s/id"));
    assert!(try_site(&settled(&strong_eu(), &removal), no_home()).is_ok());
    let moved = site(&strong_eu(), [home("s/id7", "us")]);
    assert_eq!(
        try_site(&moved, SiteChange::Forget(id("us"))),
        lacks("s/id7")
    );
    let alone = settled(&ring(&["a"]), &set("s/x"));
    for change in [create("s/"), create("s/xy"), join(&strong_eu())] {
        let refusal = PlanError::SharesStrongKeys("s/x".into());
        assert_eq!(try_site(&alone, change), Err(refusal));
    }
}

#[test]
fn sites_agree_on_the_strength_of_shared_keys_and_of_no_others() {
    let list = |ring: &Ring| linking(ring).list.fingerprint();
    assert_eq!(list(&settled(&eu(), &set("own/"))), list(&eu()));
    assert_ne!(list(&strong_eu()), list(&eu()));
    let removal = Change::Unstrong("s/id".into());
    assert_eq!(list(&settled(&strong_eu(), &removal)), list(&eu()));
    let us = site(&ring(&["b"]), [join(&strong_eu())]);
    assert_eq!(list(&us), list(&strong_eu()));
    assert_eq!(us.pending_prefixes(), ["s/id"]);
    let cache = Change::Cache(CacheRule {
        prefix: "s/id7".into(),
        size: Some(4096),
        only_expiring: false,
    });
    let cached = plan(Some(&ring(&["b"])), &cache).unwrap();
    let refusal = PlanError::CacheAmongStrong("s/id7".into());
    assert_eq!(try_site(&cached, join(&strong_eu())), Err(refusal));
}

#[test]
fn a_home_closes_when_the_rule_of_its_keys_changes() {
    let both = site(&eu(), [home("s/other", "eu"), SiteChange::Open]);
    let strong = site(&settled(&both, &set("s/id7")), [SiteChange::Open]);
    let removal = Change::Unstrong("s/id7".into());
    for closed in [settled(&both, &set("s/id7")), settled(&strong, &removal)] {
        let waits = Err(SiteRefusal::HomeWaits(id("eu")));
        assert_eq!(closed.route(b"s/id7", KeyUse::Write), waits);
        assert_eq!(closed.route(b"s/other", KeyUse::Write), Ok(None));
    }
}

#[test]
fn a_new_home_begins_above_the_earlier_one_and_counts_only_its_own_stamps() {
    let eu = strong_eu();
    let us = settled(&site(&ring(&["b"]), [join(&eu)]), &set("own/"));
    let us = site(&us, [SiteChange::Enter(SiteStage::Linked)]);
    assert_eq!(us.route(b"s/id", KeyUse::Read), Ok(Some(&id("eu"))));
    assert_eq!(us.route(b"s/x", KeyUse::Read), Ok(None));
    assert!(us.precedes_generation_of(eu.era()));
    let us = site(&us, [SiteChange::Follow(linking(&eu).generation)]);
    assert!(!us.precedes_generation_of(eu.era()));
    let moved = site(&us, [home("s/id", "us"), SiteChange::Open]);
    for ring in [&us, &moved] {
        assert!(ring.strong_since(b"s/id") > Some(eu.era()));
    }
    assert!(moved.strong_since(b"s/id") <= Some(moved.era()));
    assert_eq!(moved.strong_since(b"own/"), us.strong_since(b"own/"));
    assert!(us.separated(&id("copy")).era() > eu.era());
}

#[test]
fn a_site_that_has_removed_a_rule_knows_that_others_may_still_have_it() {
    let us = site(&ring(&["b"]), [join(&strong_eu())]);
    let us = plan(Some(&us), &Change::SettleStrong).unwrap();
    assert_eq!(linking(&us).generation, 0);
    let us = settled(&us, &Change::Unstrong("s/id".into()));
    assert_eq!(linking(&us).generation, 1);
    let homeless = site(&us, [SiteChange::Home("s/id".into(), None)]);
    for (own, other, is_homeless) in [
        (&homeless, &strong_eu(), true),
        (&homeless, &eu(), false),
        (&us, &strong_eu(), false),
    ] {
        let prefix = linking(own).list.leaves_homeless(&linking(other).list);
        assert_eq!(prefix.is_some(), is_homeless);
    }
}
