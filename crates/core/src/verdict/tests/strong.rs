//! The findings and the overview of strong prefixes.

use super::*;
use crate::dynamo::fixture::{cache_rule, ring};
use crate::dynamo::ring::{Change, plan};

#[test]
fn a_pending_rule_is_shown_at_once_and_is_a_problem_after_a_minute() {
    let mut ward = Ward::new();
    assert_eq!(ward.after(1).strong, None);
    ward.strong_rule(Strength::Starting);
    ward.figures[1].strong.waiting_for = vec!["n2 to deliver its hints".into()];
    let early = ward.after(59);
    assert_eq!(early.findings, []);
    assert!(
        early
            .strong
            .unwrap()
            .contains("\"lock:\" (pending: starting)")
    );
    assert_eq!(
        ward.after(1).findings[0].text(),
        "the strong prefix \"lock:\" is still starting: the change needs all members, and waits for n2 to deliver its hints"
    );
    ward.kill(2);
    let nested = outline(&ward.after(1).findings);
    assert!(
        nested.starts_with("unreachable n3 [strong_pending lock:"),
        "{nested}"
    );
}

#[test]
fn a_rule_in_force_is_no_finding_and_is_shown_in_the_status() {
    let mut ward = Ward::new();
    ward.strong_rule(Strength::Strong);
    let verdict = ward.after(3600);
    assert_eq!(verdict.findings, []);
    assert_eq!(verdict.strong.unwrap(), "strong prefixes: \"lock:\"");
}

#[test]
fn a_prefix_without_a_rule_is_listed_only_while_it_changes_by_itself() {
    let steps = [
        (Change::Cache(cache_rule("a/kept/", None)), ""),
        (Change::Strong("a/".into()), "a/ starting"),
        (Change::SettleStrong, "a/ strong"),
        (
            Change::Cache(cache_rule("a/page/", Some(4096))),
            "a/ strong, a/page/ ending",
        ),
        (Change::SettleStrong, "a/ strong"),
        (
            Change::Uncache("a/page/".into()),
            "a/ strong, a/page/ starting",
        ),
        (Change::SettleStrong, "a/ strong"),
        (Change::Unstrong("a/".into()), "a/ ending"),
        (Change::SettleStrong, ""),
    ];
    let mut ring = ring(&["a"]).at_level(crate::dynamo::ring::Level::Strong);
    for (change, expected) in steps {
        ring = plan(Some(&ring), &change).unwrap();
        let all = StrongPrefix::all(&ring);
        let shown = all
            .iter()
            .map(|it| format!("{} {}", it.prefix, it.state_name()));
        assert_eq!(shown.collect::<Vec<_>>().join(", "), expected);
    }
}
