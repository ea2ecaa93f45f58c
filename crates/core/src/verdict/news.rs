//! Words the events for changes of the ring, for changes of the sites, and for symptoms that begin or end.

use std::collections::BTreeMap;
use std::time::Duration;

use super::causes::COUNTING;
use super::reports::SymptomTopic;
use super::wording::{MOMENTARY, is_about_member, own_cause};
use crate::dynamo::ring::KeyChange;
use crate::dynamo::ring::{CacheRule, Change, ExpiryRule, MemberChange, Ring};
use crate::dynamo::sites::SiteChange;
use crate::text::{bytes, span};
use crate::wire::events::{ClusterEvent, EventGroup};
use crate::wire::findings::{FindingKind as Kind, Severity, Symptom};

/// Symptoms of these kinds are reported by events of their own, such as `peer-down`.
const REPORTED_OTHERWISE: [Kind; 7] = [
    Kind::Unreachable,
    Kind::NotReady,
    Kind::MarkedDown,
    Kind::SiteAway,
    Kind::Changing,
    Kind::Moving,
    Kind::Staged,
];

fn changed(action: &str, text: impl Into<String>) -> ClusterEvent {
    ClusterEvent::new(EventGroup::Change, action, text)
}

/// The event for a change of the ring. It is `None` for `Found`, `Join`, `Recover`, `Retire` and `Link`, which no
/// operator proposes directly.
pub fn change_event(change: &Change) -> Option<ClusterEvent> {
    Some(match change {
        Change::Stage(it) => member_event("staged", std::slice::from_ref(it)),
        Change::Commit(all) => member_event("committed", all),
        Change::Revert(None) => changed("reverted", "all staged changes were dropped"),
        Change::Revert(Some(node)) => {
            let text = format!("the staged changes of {node} were dropped");
            changed("reverted", text).about(node)
        }
        Change::Cancel => changed("cancelled", "the move of partitions was cancelled"),
        Change::Steer { node, down } => {
            let way = if *down { "down" } else { "up" };
            changed(&format!("marked-{way}"), format!("{node} was marked {way}")).about(node)
        }
        Change::Expiry(rule) => changed("expiry-rule", expiry_text(rule)),
        Change::Cache(rule) => changed("cache-rule", cache_text(rule)),
        Change::Uncache(prefix) => changed(
            "cache-rule",
            format!("the cache rule for \"{prefix}\" was removed"),
        ),
        Change::Strong(prefix) | Change::Keys(KeyChange::Rule(prefix, Some(true))) => changed(
            "strong-rule",
            format!("the strong rule for \"{prefix}\" was set"),
        ),
        Change::Unstrong(prefix) => changed(
            "strong-rule",
            format!("the strong rule for \"{prefix}\" was removed"),
        ),
        Change::Keys(KeyChange::Rule(prefix, Some(false))) => changed(
            "strong-rule",
            format!("an exception for \"{prefix}\" was set, which makes its keys ordinary"),
        ),
        Change::Keys(KeyChange::Rule(prefix, None)) => changed(
            "strong-rule",
            format!("the strong rule or exception for \"{prefix}\" was removed"),
        ),
        Change::SettleStrong | Change::Keys(KeyChange::Switch) => changed(
            "strong-rule",
            "the pending changes of strong rules are in force",
        ),
        Change::Raise(level) => changed("level", format!("the feature level rose to {level}")),
        Change::Found { .. }
        | Change::Join(_)
        | Change::Recover(_)
        | Change::Retire
        | Change::Keys(_)
        | Change::Link(_) => return None,
    })
}

fn member_event(action: &str, changes: &[MemberChange]) -> ClusterEvent {
    let listed: Vec<String> = changes.iter().map(ToString::to_string).collect();
    let mut event = changed(action, format!("{action}: {}", listed.join(", ")));
    for change in changes {
        if let MemberChange::Replace { old, .. } = change {
            event = event.about(old);
        }
        event = event.about(change.node());
    }
    event
}

fn cache_text(rule: &CacheRule) -> String {
    let effect = match (rule.size, rule.only_expiring) {
        (None, _) => "evicts nothing".to_owned(),
        (Some(size), true) => format!("{}, evicts keys with a lifetime", bytes(size)),
        (Some(size), false) => format!("{}, evicts any key", bytes(size)),
    };
    format!("the cache rule for \"{}\" was set: {effect}", rule.prefix)
}

fn expiry_text(rule: &ExpiryRule) -> String {
    let limits = [("default", rule.default), ("maximum", rule.max)].into_iter();
    let limits = limits.filter_map(|(name, seconds)| Some(format!("{name} {} s", seconds?)));
    let outcome = if rule.is_empty() {
        "removed".to_owned()
    } else {
        format!("set: {}", limits.collect::<Vec<_>>().join(", "))
    };
    format!("the expiry rule for \"{}\" was {outcome}", rule.prefix)
}

/// The event for a change of the list of sites.
pub fn site_event(change: &SiteChange) -> ClusterEvent {
    let text = match change {
        SiteChange::Create(name, shared) => {
            let shared = shared.all();
            format!("this cluster became the site {name}, which shares {shared:?}")
        }
        SiteChange::Add(name, at) => format!("the site {name} was added, at {}", at.join(", ")),
        SiteChange::Join(name, it) => {
            format!("this cluster joined the site {} as {name}", it.from)
        }
        SiteChange::Rejoin(it) => format!(
            "this site rejoins the site {}, and discards its shared keys",
            it.from
        ),
        SiteChange::Forget(name) | SiteChange::Withdraw(name) => {
            format!("the site {name} was forgotten")
        }
        SiteChange::Home(prefix, Some(site)) => format!("the home of \"{prefix}\" is now {site}"),
        SiteChange::Home(prefix, None) => format!("the home of \"{prefix}\" was removed"),
        SiteChange::Close => "this site was closed for writes of shared keys".to_owned(),
        SiteChange::Open => "the homes of this site were opened".to_owned(),
        SiteChange::Follow(number) => format!("this site entered the generation {number}"),
        SiteChange::Enter(stage) => format!("this site entered the stage {stage:?}"),
    };
    changed("sites", text)
}

/// The events for the rules, marks, staged changes and moves in which a ring differs from an earlier one. Every member
/// records them, so a change is known even if the node that was asked for it keeps no events.
pub fn ring_events(before: &Ring, after: &Ring) -> Vec<ClusterEvent> {
    fn new_in<'a, T: PartialEq + Clone>(now: &'a [T], then: &'a [T]) -> impl Iterator<Item = T> {
        now.iter().filter(|it| !then.contains(it)).cloned()
    }
    let (old, new) = (&before.membership, &after.membership);
    let mut changes: Vec<Change> = Vec::new();
    changes.extend(new_in(&new.staged, &old.staged).map(Change::Stage));
    changes.extend(new_in(&new.caches, &old.caches).map(Change::Cache));
    changes.extend(new_in(&new.expiry, &old.expiry).map(Change::Expiry));
    // The table takes the former rules over.
    if new.keys.is_none() {
        changes.extend(new_in(&new.strong.prefixes, &old.strong.prefixes).map(Change::Strong));
        changes.extend(new_in(&old.strong.prefixes, &new.strong.prefixes).map(Change::Unstrong));
        changes.extend((new.strong.spans != old.strong.spans).then_some(Change::SettleStrong));
    }
    let (earlier, table) = (before.key_table(), after.key_table());
    let (old_rules, rules) = (earlier.wanted.all(), table.wanted.all());
    let set = new_in(rules, old_rules).map(|(prefix, it)| KeyChange::Rule(prefix, Some(it)));
    let removed = (old_rules.iter()).filter(|old| rules.iter().all(|it| it.0 != old.0));
    let removed = removed.map(|it| KeyChange::Rule(it.0.clone(), None));
    let switch = (table.switched != earlier.switched).then_some(KeyChange::Switch);
    // No operator has asked for the rules of an upgrade.
    let is_upgrade = earlier.upgrade.is_running();
    changes.extend(
        set.chain(removed)
            .chain(switch)
            .filter(|_| !is_upgrade)
            .map(Change::Keys),
    );
    for CacheRule { prefix, .. } in new_in(&old.caches, &new.caches) {
        let is_removed = new.caches.iter().all(|it| it.prefix != prefix);
        changes.extend(is_removed.then_some(Change::Uncache(prefix)));
    }
    for ExpiryRule { prefix, .. } in new_in(&old.expiry, &new.expiry) {
        let is_removed = new.expiry.iter().all(|it| it.prefix != prefix);
        let empty = ExpiryRule {
            prefix,
            ..ExpiryRule::default()
        };
        changes.extend(is_removed.then_some(Change::Expiry(empty)));
    }
    changes.extend(new_in(&new.down, &old.down).map(|node| Change::Steer { node, down: true }));
    let up = new_in(&old.down, &new.down).filter(|it| after.members.iter().any(|m| m.id == *it));
    changes.extend(up.map(|node| Change::Steer { node, down: false }));
    changes.extend((new.level > old.level).then_some(Change::Raise(new.level)));
    let mut events: Vec<ClusterEvent> = changes.iter().filter_map(change_event).collect();
    if is_upgrade && !table.upgrade.is_running() {
        events.push(changed(
            "level",
            "the upgrade has ended; quorate strong list shows which keys are strong",
        ));
    }
    match (before.moving(), after.moving()) {
        (0, 0) | (1.., 1..) => {}
        (0, count) => events.push(changed(
            "move-began",
            format!("partitions begin to move to new owners: {count}"),
        )),
        (_, 0) => events.push(changed("move-ended", "the move of partitions has ended")),
    }
    events
}

/// The events for the symptoms of `node` that have begun or ended between two observations. Each event comes with its
/// age in milliseconds, since a symptom may count only after it has lasted for some time.
pub fn symptom_events(node: &str, before: &[Symptom], now: &[Symptom]) -> Vec<(ClusterEvent, u64)> {
    let (before, now) = (going_on(before), going_on(now));
    let event = |action, symptom: &Symptom, text| {
        let event = ClusterEvent::new(EventGroup::Failure, action, text);
        if is_about_member(symptom) {
            event.about(&symptom.subject)
        } else {
            event
        }
    };
    let began = now.iter().filter(|(topic, _)| !before.contains_key(topic));
    let began = began.map(|(_, it)| {
        let text = if COUNTING.contains(&it.kind) {
            format!("from here on, {}", in_the_past(node, it))
        } else {
            own_cause(node, it)
        };
        (event("problem-began", it, text), it.age_ms.unwrap_or(0))
    });
    let ended = before.iter().filter(|(topic, _)| !now.contains_key(topic));
    let ended = ended.filter(|(_, it)| !MOMENTARY.contains(&it.kind));
    let ended = ended.map(|(_, it)| {
        let lasted = span(Duration::from_millis(it.age_ms.unwrap_or(0)));
        let text = format!("over after {lasted}: {}", in_the_past(node, it));
        (event("problem-ended", it, text), 0)
    });
    began.chain(ended).collect()
}

/// The cause in the past tense. It has no count of operations, since one observation does not show their total.
fn in_the_past(node: &str, symptom: &Symptom) -> String {
    let mut over = symptom.clone();
    over.ended_ms_ago = Some(0);
    if COUNTING.contains(&over.kind) {
        over.amount = 0;
    }
    own_cause(node, &over)
}

fn going_on(symptoms: &[Symptom]) -> BTreeMap<SymptomTopic, &Symptom> {
    let counts = |it: &&Symptom| {
        let is_current = it.ended_ms_ago.is_none() || MOMENTARY.contains(&it.kind);
        is_current && it.severity != Severity::Evidence && !REPORTED_OTHERWISE.contains(&it.kind)
    };
    let current = symptoms.iter().filter(counts);
    current.map(|it| (SymptomTopic::of(it), it)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, member};
    use crate::dynamo::ring::{ClusterId, Level, plan};

    fn texts(events: impl IntoIterator<Item = ClusterEvent>) -> Vec<String> {
        events.into_iter().map(|it| it.text).collect()
    }

    #[test]
    fn a_member_that_compares_two_rings_words_a_change_as_its_proposer_does() {
        let found = Change::Found {
            cluster: ClusterId(1),
            replicas: 2,
            members: ["a", "b", "c"].map(member).into(),
        };
        let cache = |size| {
            Change::Cache(CacheRule {
                prefix: "p/".into(),
                size,
                only_expiring: false,
            })
        };
        let expiry = |max| {
            Change::Expiry(ExpiryRule {
                prefix: "p/".into(),
                default: None,
                max,
            })
        };
        let steer = |down| Change::Steer {
            node: id("b"),
            down,
        };
        let leave = MemberChange::Leave(id("c"));
        #[rustfmt::skip]
        let steps = [
            (Change::Raise(Level::Handover), "the feature level rose to handover"),
            (Change::Raise(Level::Strong), "the feature level rose to strong"),
            (Change::Strong("s/".into()), "the strong rule for \"s/\" was set"),
            (Change::SettleStrong, "the pending changes of strong rules are in force"),
            (Change::Unstrong("s/".into()), "the strong rule for \"s/\" was removed"),
            (Change::SettleStrong, "the pending changes of strong rules are in force"),
            (cache(Some(3 << 20)), "the cache rule for \"p/\" was set: 3.0 MiB, evicts any key"),
            (cache(None), "the cache rule for \"p/\" was set: evicts nothing"),
            (Change::Uncache("p/".into()), "the cache rule for \"p/\" was removed"),
            (expiry(Some(60)), "the expiry rule for \"p/\" was set: maximum 60 s"),
            (expiry(None), "the expiry rule for \"p/\" was removed"),
            (steer(true), "b was marked down"),
            (steer(false), "b was marked up"),
            (Change::Stage(leave.clone()), "staged: leave c"),
        ];
        let mut ring = plan(None, &found).unwrap();
        for (change, text) in steps {
            let next = plan(Some(&ring), &change).unwrap();
            assert_eq!(texts(change_event(&change)), [text]);
            assert_eq!(texts(ring_events(&ring, &next)), [text]);
            ring = next;
        }
        let moving = plan(Some(&ring), &Change::Commit(vec![leave])).unwrap();
        let moved = plan(Some(&moving), &Change::Retire).unwrap();
        for (before, after, action) in [
            (&ring, &moving, "move-began"),
            (&moving, &moved, "move-ended"),
        ] {
            let actions = ring_events(before, after).into_iter().map(|it| it.action);
            assert_eq!(actions.collect::<Vec<_>>(), [action]);
        }
    }

    #[test]
    fn a_symptom_has_one_event_at_its_beginning_and_one_at_its_end() {
        let told = |before: &[Symptom], now: &[Symptom]| {
            let events = symptom_events("n1", before, now).into_iter();
            let lines = events.map(|(it, age)| format!("{age} {:?} {}", it.members, it.text));
            lines.collect::<Vec<_>>()
        };
        let full = [Symptom::new(Kind::CacheFull, "p/").aged(Some(4000))];
        let over = full.clone().map(|it| Symptom {
            ended_ms_ago: Some(3000),
            ..it
        });
        assert_eq!(
            told(&[], &full),
            ["4000 [] the cache \"p/\" refuses writes"]
        );
        assert_eq!(
            told(&full, &over),
            ["0 [] over after 4 s: the cache \"p/\" refused writes"]
        );
        assert_eq!(
            told(&[], &[Symptom::new(Kind::DiskFull, "n1")]),
            ["0 [\"n1\"] the disk of n1 is full"]
        );
        let unconfirmed = [Symptom::new(Kind::Slow, "n2").rated(Severity::Evidence)];
        let warning = [Symptom::new(Kind::Logged, "n1")];
        let silent: [(&[Symptom], &[Symptom]); 4] = [
            (&full, &full),
            (&over, &[]),
            (&[], &unconfirmed),
            (&warning, &[]),
        ];
        for (before, now) in silent {
            assert_eq!(told(before, now), Vec::<String>::new());
        }
    }
}
