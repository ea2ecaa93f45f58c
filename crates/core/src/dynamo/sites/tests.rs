//! Tables for the lists, routes, outboxes and lags. The simulation of sites checks the fence.

use std::time::Duration;

use super::*;
use crate::dynamo::fixture::id;
use crate::dynamo::key::Key;

fn shared(prefixes: &[&str]) -> SharedPrefixes {
    SharedPrefixes::new(prefixes.iter().map(ToString::to_string).collect())
}

fn after(linking: &Linking, changes: impl IntoIterator<Item = SiteChange>) -> Linking {
    let step = |linking: Linking, change: SiteChange| change.after(Some(&linking)).unwrap();
    changes.into_iter().fold(linking.clone(), step)
}

fn add(name: &str) -> SiteChange {
    SiteChange::Add(id(name), Vec::new())
}

fn home(prefix: &str, site: &str) -> SiteChange {
    SiteChange::Home(prefix.to_owned(), Some(id(site)))
}

fn invitation(from: &Linking) -> Invitation {
    Invitation {
        answering: BTreeSet::new(),
        opening: [].into(),
        from: from.name.clone(),
        stage: from.stage,
        list: from.list.clone(),
        addresses: BTreeMap::new(),
        fence: Fence::default(),
    }
}

/// Two linked sites that share `a` and `b/`.
fn pair() -> (Linking, Linking) {
    let alone = SiteChange::Create(id("eu"), shared(&["b/", "a", "ab"])).after(None);
    let eu = after(&alone.unwrap(), [add("us")]);
    let us = SiteChange::Join(id("us"), invitation(&eu))
        .after(None)
        .unwrap();
    (eu, after(&us, [SiteChange::Enter(SiteStage::Linked)]))
}

#[test]
fn a_prefix_includes_the_longer_ones() {
    let all = shared(&["b/", "a", "ab"]);
    assert_eq!(all.all(), ["a", "b/"]);
    for (key, has, overlaps) in [
        ("ax", true, true),
        ("b/1", true, true),
        ("b", false, true),
        ("", false, true),
        ("c", false, false),
    ] {
        assert_eq!(
            (all.has(key.as_bytes()), all.overlaps(key.as_bytes())),
            (has, overlaps),
            "{key}"
        );
    }
}

#[test]
fn the_same_commands_give_the_same_list_in_any_order_and_a_repetition_changes_nothing() {
    let (eu, us) = pair();
    let forget = || SiteChange::Forget(id("ap"));
    let one = after(
        &eu,
        [
            add("ap"),
            home("a", "eu"),
            forget(),
            forget(),
            add("ap"),
            add("ap"),
        ],
    );
    let other = after(
        &us,
        [
            add("ap"),
            forget(),
            add("ap"),
            home("a", "eu"),
            home("a", "eu"),
        ],
    );
    assert_eq!(one.list.fingerprint(), other.list.fingerprint());
    assert_ne!(one.list, after(&one, [forget(), add("ap")]).list);
    assert_ne!(
        one.list.fingerprint(),
        after(&eu, [add("ap"), home("a", "eu")]).list.fingerprint()
    );
    assert_eq!(
        after(&us, [SiteChange::Join(id("us"), invitation(&eu))]),
        us
    );
}

#[test]
fn changes_that_cannot_follow_are_refused() {
    use SiteChangeError as Why;
    let (eu, us) = pair();
    let three = after(&eu, [add("ap")]);
    let mut wider = invitation(&eu);
    wider.list.shared = shared(&[""]);
    for (before, change, why) in [
        (None, add("us"), Why::NoSite),
        (
            None,
            SiteChange::Create(id("eu"), shared(&[])),
            Why::TooManyPrefixes,
        ),
        (
            None,
            SiteChange::Join(id("ap"), invitation(&eu)),
            Why::Unlisted(id("ap"), "eu, us".to_owned()),
        ),
        (
            Some(&eu),
            SiteChange::Create(id("eu"), shared(&["c"])),
            Why::IsSite(id("eu")),
        ),
        (
            Some(&eu),
            SiteChange::Forget(id("eu")),
            Why::Itself(id("eu")),
        ),
        (
            Some(&eu),
            SiteChange::Forget(id("ap")),
            Why::Unknown(id("ap")),
        ),
        (Some(&eu), home("b", "eu"), Why::NotShared("b".to_owned())),
        (Some(&three), add("sa"), Why::TooManySites),
        (Some(&us), SiteChange::Rejoin(wider), Why::OtherPrefixes),
    ] {
        assert_eq!(change.after(before), Err(why));
    }
}

#[test]
fn an_address_belongs_to_one_site() {
    let at = |name| SiteChange::Add(id(name), vec!["a:1".to_owned()]);
    let eu = after(&pair().0, [at("us"), at("us")]);
    let taken = SiteChangeError::AddressTaken(id("us"));
    assert_eq!(at("su").after(Some(&eu)), Err(taken));
}

#[test]
fn p17_a_rejoin_in_the_wrong_site_discards_nothing() {
    use SiteChangeError as Why;
    let again = |site, name| after(site, [SiteChange::Forget(id(name)), add(name)]);
    let rejoin = |site: &Linking, from| SiteChange::Rejoin(invitation(from)).after(Some(site));
    let closed = |site| after(site, [SiteChange::Close]);
    let refusal = |caller: &Linking, by: &Linking| {
        let call = Fence::default().envelope(caller, &by.name);
        let why = Fence::default().admit(by, &call).unwrap_err();
        why.explained(caller, &by.name)
    };
    let (before, us) = pair();
    assert_eq!(rejoin(&before, &us), Err(Why::NeedsNoRejoin(id("us"))));
    assert!(rejoin(&closed(&before), &us).is_ok());

    let eu = again(&before, "us");
    assert_eq!(rejoin(&closed(&eu), &us), Err(Why::SourceDropped(id("us"))));
    assert!(rejoin(&us, &eu).is_ok());
    assert_eq!(refusal(&eu, &us), LinkRefusal::WasDropped);
    assert_eq!(refusal(&us, &eu), LinkRefusal::HasDropped);

    let rival = again(&us, "eu");
    assert!(rejoin(&eu, &rival).is_ok() && rejoin(&rival, &eu).is_ok());
    assert_eq!(refusal(&eu, &rival), LinkRefusal::BothDropped);
}

#[test]
fn p14_at_most_one_site_decides_a_key_that_has_a_home() {
    let (eu, us) = pair();
    let homes = || [home("a", "eu"), home("ab", "us")];
    let (eu, us) = (after(&eu, homes()), after(&us, homes()));
    let route = |site: &Linking, key: &str, usage| {
        site.route(key.as_bytes(), usage)
            .map(Option::<&SiteName>::cloned)
    };
    assert_eq!(
        route(&eu, "a1", KeyUse::Write),
        Err(SiteRefusal::HomeWaits(id("eu")))
    );
    let (eu, us) = (
        after(&eu, [SiteChange::Open]),
        after(&us, [SiteChange::Open]),
    );
    for (key, in_eu, in_us) in [
        ("a1", None, Some("eu")),
        ("ab", Some("us"), None),
        ("b/", None, None),
        ("c", None, None),
    ] {
        for usage in [KeyUse::Write, KeyUse::FreshRead] {
            assert_eq!(
                [route(&eu, key, usage), route(&us, key, usage)],
                [Ok(in_eu.map(id)), Ok(in_us.map(id))]
            );
        }
        assert_eq!(route(&us, key, KeyUse::Read), Ok(None));
    }
    // The keys of a removed home fall to the shorter prefix, which must wait for their writes.
    let wider = after(&eu, [SiteChange::Home("ab".to_owned(), None)]);
    assert_eq!(
        route(&wider, "ab", KeyUse::Write),
        Err(SiteRefusal::HomeWaits(id("eu")))
    );
    for lost in [
        SiteChange::Forget(id("eu")),
        SiteChange::Enter(SiteStage::Suspended),
    ] {
        assert_eq!(
            route(&after(&us, [lost]), "a1", KeyUse::Write),
            Err(SiteRefusal::HomeAway(id("eu")))
        );
    }
    let closed = after(&us, [SiteChange::Close]);
    assert_eq!(
        [
            route(&closed, "b/", KeyUse::Write),
            route(&closed, "b/", KeyUse::FreshRead)
        ],
        [Err(SiteRefusal::Closed), Ok(None)]
    );
}

fn key(number: usize) -> Key {
    Key::new(format!("key{number}").into()).unwrap()
}

const fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn the_lag_of_an_outbox_stands_until_each_change_has_arrived() {
    let mut outbox = Outbox::default();
    for (number, time) in [(1, 1), (2, 2), (1, 3)] {
        outbox.note(&key(number), at(time));
    }
    let (first, noted) = outbox.take(9).unwrap();
    assert_eq!(noted, [(key(1), at(1)), (key(2), at(2))]);
    outbox.note(&key(2), at(4));
    assert_eq!((outbox.lag(at(10)), outbox.backlog()), (at(9), 3));
    outbox.finish(first, vec![(key(2), at(2))]);
    assert_eq!(outbox.lag(at(10)), at(8));
    let (second, noted) = outbox.take(9).unwrap();
    outbox.finish(second, noted);
    assert_eq!((outbox.take(9), outbox.lag(at(10))), (None, at(8)));
    outbox.retry();
    let (third, _) = outbox.take(9).unwrap();
    outbox.finish(third, Vec::new());
    assert_eq!((outbox.lag(at(10)), outbox.backlog()), (at(0), 0));
}

#[test]
fn a_full_outbox_leaves_a_gap_that_only_a_later_comparison_closes() {
    let mut outbox = Outbox::default();
    outbox.begin_comparison();
    (0..100_000).for_each(|number| outbox.note(&key(number), at(1)));
    assert!(outbox.backlog() < 40_000);
    let (batch, _) = outbox.take(usize::MAX).unwrap();
    outbox.finish(batch, Vec::new());
    outbox.end_comparison();
    assert_eq!((outbox.has_gap(), outbox.lag(at(5))), (true, at(4)));
    outbox.begin_comparison();
    assert_eq!(outbox.lag(at(5)), at(4));
    outbox.end_comparison();
    assert_eq!((outbox.has_gap(), outbox.lag(at(5))), (false, at(0)));
}

#[test]
fn p17_the_lag_is_unknown_until_all_have_compared_since_the_last_change_of_the_members() {
    let report = |process_id| MemberReport {
        process_id,
        ..MemberReport::default()
    };
    let reports =
        [("a", 1), ("b", 2), ("c", 3)].map(|(name, process_id)| (id(name), report(process_id)));
    let mut survey = SiteSurvey {
        epoch: 4,
        reports: reports.into(),
        silent: Vec::new(),
        write_quorum: 2,
    };
    let compare = |survey: &mut SiteSurvey| {
        let compared = Some(Compared {
            basis: survey.basis(),
            token: 7,
        });
        for report in survey.reports.values_mut() {
            report.links.insert(
                id("us"),
                LinkReport {
                    compared,
                    lag: at(report.process_id),
                    ..LinkReport::default()
                },
            );
        }
        survey.lag(&id("us"), 7)
    };
    let fail = |survey: &mut SiteSurvey| {
        survey
            .silent
            .extend(survey.reports.pop_last().map(|(node, _)| node));
    };
    assert_eq!(
        (compare(&mut survey), survey.lag(&id("us"), 8)),
        (Some(at(3)), None)
    );
    let restart =
        |survey: &mut SiteSurvey| survey.reports.get_mut(&id("b")).unwrap().process_id = 9;
    let changes: [&dyn Fn(&mut SiteSurvey); 3] = [&|survey| survey.epoch += 1, &restart, &fail];
    for change in changes {
        change(&mut survey);
        assert_eq!(survey.lag(&id("us"), 7), None);
        assert!(compare(&mut survey).is_some());
    }
    // The two silent members may hold an acknowledged write.
    fail(&mut survey);
    assert_eq!(compare(&mut survey), None);
}

#[test]
fn p17_a_wait_for_a_write_leaves_out_fewer_members_than_have_acknowledged_it() {
    // Each member has compared (c), still compares (n) or is silent (s). Its lag is its place.
    let rows = [
        ("ccc", 2, Some(2)),
        ("ccn", 2, Some(2)),
        ("ccs", 2, Some(1)),
        ("cnn", 2, None),
        ("cns", 2, None),
        ("ccn", 1, None),
        ("n", 2, None),
    ];
    for (members, write_quorum, expected) in rows {
        let mut survey = SiteSurvey {
            write_quorum,
            ..SiteSurvey::default()
        };
        let members = (0..).zip(members.chars());
        let members = members.map(|(place, kind)| (place, id(&format!("n{place}")), kind));
        for (_, node, kind) in members.clone() {
            if kind == 's' {
                survey.silent.push(node);
            } else {
                survey.reports.insert(node, MemberReport::default());
            }
        }
        let basis = survey.basis();
        for (report, (place, _, kind)) in survey.reports.values_mut().zip(members) {
            let link = report.links.entry(id("us")).or_default();
            link.compared = (kind == 'c').then_some(Compared { basis, token: 7 });
            link.lag = at(place);
        }
        let lag = survey.quorum_lag(&id("us"), 7);
        assert_eq!(lag, expected.map(at), "{survey:?}");
        assert_eq!(survey.quorum_lag(&id("us"), 8), None);
    }
}

#[test]
fn a_revision_counts_only_under_its_token() {
    let settled = |token, number| Some(SiteRevision { token, number });
    let rows = [
        ([settled(1, 5), settled(1, 4)], settled(1, 5)),
        ([settled(1, 5), None], settled(1, 5)),
        ([settled(2, 5), settled(1, 4)], settled(1, 4)),
        ([settled(2, 5), None], None),
    ];
    for (heard, expected) in rows {
        assert_eq!(SiteRevision::latest(heard, 1), expected, "{heard:?}");
    }
}
