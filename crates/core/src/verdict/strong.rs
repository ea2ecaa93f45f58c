//! The symptoms of strong prefixes, and their wording.

use std::collections::BTreeMap;

use super::vitals::Vitals;
use crate::dynamo::ring::{DEFAULT_PREFIX, Strength};
use crate::wire::figures::Figures;
use crate::wire::findings::{FindingKind as Kind, Symptom};

/// What a pending change of the rules waits for, in the words of the members that have answered.
pub fn awaited_steps<'a>(figures: impl Iterator<Item = &'a Figures>) -> Vec<String> {
    let mut steps: Vec<_> = figures
        .flat_map(|it| it.strong.waiting_for.clone())
        .collect();
    steps.sort_unstable();
    steps.dedup();
    if steps.is_empty() {
        steps.push("the move of the keys to begin".to_owned());
    }
    steps
}

pub(super) fn strong_symptoms(vitals: &Vitals) -> Vec<Symptom> {
    let prefixes = vitals.ring.iter().flat_map(|ring| &ring.strong);
    let pending = prefixes.filter(|it| it.state.is_pending());
    pending
        .map(|it| Symptom::new(Kind::StrongPending, &it.prefix).saying(it.state_name()))
        .collect()
}

/// The advice for keys that the upgrade has left on the ring.
pub(super) fn lack_of_room() -> String {
    format!(
        "a disk had no room for their copies, so two clients can win the same lock during a failure. Free space and run \
        `quorate strong set {DEFAULT_PREFIX}`, or accept that with `quorate strong remove {DEFAULT_PREFIX}`"
    )
}

/// The advice for a change that stays pending.
pub(super) fn delay(figures: &BTreeMap<&str, &Figures>) -> String {
    let steps = awaited_steps(figures.values().copied()).join(", ");
    format!("the change needs all members, and waits for {steps}")
}

/// One line with the rules; `None` if there is no rule.
pub(super) fn overview(asked: &Vitals) -> Option<String> {
    let prefixes = &asked.ring.as_ref()?.strong;
    let shown = prefixes.iter().map(|it| {
        if it.state.is_pending() {
            format!("\"{}\" (pending: {})", it.prefix, it.state_name())
        } else if it.state == Strength::Ordinary {
            format!("not \"{}\"", it.prefix)
        } else {
            format!("\"{}\"", it.prefix)
        }
    });
    (!prefixes.is_empty())
        .then(|| format!("strong prefixes: {}", shown.collect::<Vec<_>>().join(", ")))
}
