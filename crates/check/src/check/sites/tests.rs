//! Histories of two sites, one step between commas, and the violations that each must show.

use super::super::model::Script;
use super::super::{Verdict, check};
use super::*;
use crate::history::RunPhase;

/// Adds a step such as `eu put a`. A removal follows the last read. `!` asks for two sites, `?` is an
/// unknown outcome, and `-` a refusal. A list follows `=`.
fn step(script: &mut Script, key: &str, text: &str) {
    let (text, values) = text.split_once('=').unwrap_or((text, ""));
    let words: Vec<&str> = text.split_whitespace().collect();
    let (site, name) = (words[0].to_owned(), words.get(2).map(ToString::to_string));
    let operations = &script.history.operations;
    let clock = operations.iter().rfind(|o| o.is_read()).map(|o| o.id);
    let now = operations.last().map_or(0, |o| o.completed) + 1;
    let (from, until, restored) = (now + 2, now + 3, words[1] == "restored");
    let record = match words[1] {
        "waits" => return script.wait(words[2].parse().unwrap()),
        "sent" => SiteRecord::Arrival(RecordedArrival {
            site,
            before: now,
            asked: now,
            answered: now + 1,
        }),
        "rejoined" | "restored" => SiteRecord::Reset(RecordedReset {
            site,
            from,
            until,
            restored,
        }),
        "away" => SiteRecord::Reset(RecordedReset {
            site,
            from,
            until: until + 20,
            restored,
        }),
        "steady" => SiteRecord::SteadyHome(AllUp {
            from: now,
            until: u64::MAX,
        }),
        verb => {
            script.op(ClientAction::Get, |o| {
                (o.key, o.endpoint) = (key.to_owned(), site);
                let values = Some(values.split_whitespace().map(str::to_owned).collect());
                match verb.trim_end_matches(['!', '?', '-']) {
                    "get" => o.values = values,
                    "final" => (o.phase, o.values) = (RunPhase::Final1, values),
                    "put" => (o.op, o.value, o.clock) = (ClientAction::Put, name, clock),
                    "login" => (o.op, o.value, o.ttl) = (ClientAction::Put, name, Some(3)),
                    "renew" => (o.op, o.ttl) = (ClientAction::Patch, Some(3)),
                    "delete" => (o.op, o.clock) = (ClientAction::Delete, clock),
                    "add" => {
                        (o.op, o.adds, o.values) =
                            (ClientAction::Patch, Vec::from_iter(name), values);
                    }
                    "remove" => {
                        (o.op, o.removes, o.clock) =
                            (ClientAction::Patch, Vec::from_iter(name), clock);
                    }
                    other => panic!("{other}"),
                }
                match verb.chars().last() {
                    Some('!') => o.sites = Some(2),
                    Some('?') => o.result = ClientOutcome::Info,
                    Some('-') => o.result = ClientOutcome::Fail,
                    _ => {}
                }
            });
            return;
        }
    };
    script.history.sites.push(record);
}

fn history(key: &str, steps: &str) -> History {
    let mut script = Script::default();
    script.history.sites.push(SiteRecord::Layout(RecordedSites {
        endpoints: ["eu", "us"].map(|it| (it.to_owned(), it.to_owned())).into(),
        shared: "shared/".to_owned(),
        homed: "shared/homed/".to_owned(),
        home: "eu".to_owned(),
    }));
    for text in steps.split(',') {
        step(&mut script, key, text);
    }
    script.history
}

fn assert_rows(key: &str, rows: &[(&str, Option<Breach>)]) {
    for (steps, breach) in rows {
        let found = check(&history(key, steps)).unwrap().violations;
        let kinds: Vec<Breach> = found.iter().map(|violation| violation.kind).collect();
        assert_eq!(kinds, breach.as_slice(), "{steps}: {found:#?}");
    }
}

const LOST: Option<Breach> = Some(Breach::Lost);
const BACK: Option<Breach> = Some(Breach::Resurrected);

#[test]
fn a_write_is_due_in_its_site_at_once_and_elsewhere_when_the_lag_says_so() {
    let rows = [
        ("eu put a, us get =", None),
        ("eu put a, eu get =", LOST),
        ("eu put a, eu sent, us get =", LOST),
        ("eu put a, us sent, us get =", None),
        ("eu get =, eu sent, eu put a, us get =", None),
        ("eu put a, us final =", LOST),
        ("eu put? a, us final =", None),
        (
            "eu put? a, eu final = a, us final =",
            Some(Breach::Diverged),
        ),
        ("eu put- a, us get = a", Some(Breach::Dirty)),
        ("us get = a, eu put a", Some(Breach::Phantom)),
        ("eu add +1 = +1, us get = +1 +1", Some(Breach::Duplicate)),
        ("eu add +1 = +1, us add -3 = -3, us final = -3", LOST),
    ];
    assert_rows("shared/k", &rows);
}

#[test]
fn a_reset_excuses_only_unsent_writes_of_its_site() {
    let rows = [
        (
            "us put a, us rejoined, us get =, us sent, eu get =, eu final =",
            None,
        ),
        ("us put a, us rejoined, eu final = a", None),
        ("us put! a, us rejoined, eu final =", LOST),
        ("us put a, us sent, us rejoined, us get =", LOST),
        ("eu put a, us rejoined, us final =", LOST),
        ("us get =, us rejoined, us put a, eu final =", LOST),
        ("eu put a, eu sent, us away, us get =", None),
        (
            "eu put a, us away, eu get = a, eu sent, eu get = a, us get =",
            None,
        ),
        (
            "us put a, us sent, us get = a, us delete, us restored, us final = a",
            None,
        ),
    ];
    assert_rows("shared/k", &rows);
}

#[test]
fn a_removal_takes_what_it_saw_for_good() {
    let rows = [
        (
            "eu put a, eu get = a, eu delete, us get = a, us final =",
            None,
        ),
        (
            "eu put a, eu get = a, eu delete, eu sent, us get = a, us final =",
            BACK,
        ),
        (
            "eu put a, eu get = a, eu delete, eu sent, us restored, eu get = a",
            BACK,
        ),
        ("eu put a, eu get = a, eu delete?, us final =", None),
        ("eu put a, eu get = a, eu delete-, us final =", LOST),
        (
            "eu put a, us put b, eu get = a, eu delete, us final =",
            LOST,
        ),
        (
            "eu put a, us get = a, us put b, eu final = a b",
            Some(Breach::FalseSibling),
        ),
        (
            "eu add a = a, eu add b = b, us get = a b, us remove a, eu final = b",
            None,
        ),
        (
            "eu add a = a, eu add b = b, us get = a b, us remove a, eu final =",
            LOST,
        ),
    ];
    assert_rows("shared/k", &rows);
}

#[test]
fn a_session_lasts_as_long_as_the_renewals_that_are_due() {
    let rows = [
        ("eu sent, us get =", LOST),
        ("eu sent, us get = a", None),
        ("eu waits 2, eu get =", None),
        ("eu waits 5, us get = a", Some(Breach::Outlived)),
        ("eu get =", LOST),
    ];
    for (steps, breach) in rows {
        let renewed = "eu login a, eu sent, eu waits 2, eu renew, eu waits 2, eu renew, us get =";
        assert_rows("shared/k", &[(&format!("{renewed}, {steps}"), breach)]);
    }
}

#[test]
fn a_key_that_is_not_shared_stays_in_its_site() {
    let rows = [
        (
            "eu put a, eu sent, us get =, eu final = a, us final =",
            None,
        ),
        ("eu put a, us get = a", Some(Breach::Leaked)),
        ("us put a, us rejoined, us final =", LOST),
        ("us put a, us sent, us restored, us final =", None),
    ];
    assert_rows("local/k", &rows);
}

#[test]
fn a_steady_home_orders_the_additions_of_all_sites() {
    let rows = [
        ("eu steady, eu add +1 = +1, us add -3 = +1 -3", None),
        (
            "eu steady, eu add +1 = +1, us add -3 = -3",
            Some(Breach::Unordered),
        ),
        ("eu add +1 = +1, eu steady, us add -3 = -3", None),
        ("eu add +1 = +1, us get =", LOST),
        ("us add +1 = +1, us rejoined, eu final =", LOST),
    ];
    assert_rows("shared/homed/k", &rows);
}

#[test]
fn a_run_in_which_no_tombstone_was_forgotten_is_void() {
    let mut history = history("shared/k", "eu put a, eu final = a, eu final = a");
    history.operations[2].phase = RunPhase::Final2;
    assert_eq!(
        check(&history).unwrap().void,
        ["the sites forgot no tombstone"]
    );
    history.sites.push(SiteRecord::CleanUp { at: 1 });
    assert_eq!(check(&history).unwrap().verdict, Verdict::Ok);
}
