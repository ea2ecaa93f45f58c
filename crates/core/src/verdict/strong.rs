//! What operators are shown of the strong rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::CLUSTER;
use super::inquiry::HealthSurvey;
use super::vitals::Vitals;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Ring, Strength};
use crate::text::counted;
use crate::wire::figures::Figures;
use crate::wire::findings::{FindingKind as Kind, Symptom};

/// A prefix that has a strong rule, or whose keys are about to become strong or ordinary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StrongPrefix {
    pub prefix: String,
    pub state: Strength,
}

impl StrongPrefix {
    /// All such prefixes of a ring, sorted. A prefix without a rule is left out if it only changes with a shorter one.
    pub fn all(ring: &Ring) -> Vec<Self> {
        let strengths = ring.strengths();
        let is_shown = |(prefix, state): &&(&str, Strength)| {
            let is_shorter = |it: &&(&str, _)| it.0 != *prefix && prefix.starts_with(it.0);
            let around = strengths.iter().rfind(is_shorter).map(|it| it.1);
            let has_rule = ring.strong_rule_of(prefix.as_bytes()) == Some(*prefix);
            has_rule || state.is_pending() && around != Some(*state)
        };
        let shown = strengths.iter().filter(is_shown);
        let shown = shown.map(|(prefix, state)| Self {
            prefix: (*prefix).to_owned(),
            state: *state,
        });
        shown.collect()
    }

    /// The state as JSON has it.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            Strength::Ordinary => "ordinary",
            Strength::Starting => "starting",
            Strength::Strong => "strong",
            Strength::Ending => "ending",
        }
    }
}

/// What a pending change of the rules waits for, in the words of the members that have answered.
pub fn awaited_steps<'a>(figures: impl Iterator<Item = &'a Figures>) -> Vec<String> {
    let mut steps: Vec<_> = figures
        .flat_map(|it| it.strong.waiting_for.clone())
        .collect();
    steps.sort_unstable();
    steps.dedup();
    if steps.is_empty() {
        steps.push("the members to compare the replicas of the keys".to_owned());
    }
    steps
}

pub(super) fn strong_symptoms(vitals: &Vitals, figures: &Figures) -> Vec<Symptom> {
    let prefixes = vitals.ring.iter().flat_map(|ring| &ring.strong);
    let pending = prefixes.filter(|it| it.state.is_pending());
    let pending =
        pending.map(|it| Symptom::new(Kind::StrongPending, &it.prefix).saying(it.state_name()));
    let is_unavailable = figures.strong.without_majority > 0;
    let unavailable = is_unavailable.then(|| Symptom::new(Kind::StrongUnavailable, CLUSTER));
    pending.chain(unavailable).collect()
}

/// The advice for strong keys without a majority. Several owners report the same partition, so their numbers are not added.
pub(super) fn lack_of_majority(figures: &BTreeMap<&str, &Figures>) -> String {
    let all = || figures.values().map(|it| &it.strong);
    let most = all().map(|it| it.without_majority).max().unwrap_or(0);
    let silent: BTreeSet<&str> = all()
        .flat_map(|it| &it.silent)
        .map(NodeId::as_str)
        .collect();
    format!(
        "in at least {}, their reads and writes get 503 or TRYAGAIN until enough of these owners take part again: {}",
        counted(most, "partition"),
        Vec::from_iter(silent).join(", ")
    )
}

/// The advice for a change that stays pending.
pub(super) fn delay(figures: &BTreeMap<&str, &Figures>) -> String {
    let steps = awaited_steps(figures.values().copied()).join(", ");
    format!("the change needs all members, and waits for {steps}")
}

/// One line with the rules and the takeovers; `None` if there is no rule.
pub(super) fn overview(survey: &HealthSurvey) -> Option<String> {
    let prefixes = &survey.asked.ring.as_ref()?.strong;
    let shown = prefixes.iter().map(|it| {
        if it.state.is_pending() {
            format!("\"{}\" (pending: {})", it.prefix, it.state_name())
        } else {
            format!("\"{}\"", it.prefix)
        }
    });
    let figures = survey.answers.iter().filter_map(|it| it.1.as_ref());
    let takeovers: u64 = figures.map(|it| it.strong.takeovers).sum();
    (!prefixes.is_empty()).then(|| {
        format!(
            "strong prefixes: {}; {} of a partition since the members started",
            shown.collect::<Vec<_>>().join(", "),
            counted(takeovers, "takeover")
        )
    })
}
