//! The strong rules of a ring, as operators are shown them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::dynamo::ring::{Ring, Strength};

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
        let Some(table) = &ring.membership.keys else {
            return shown.collect();
        };
        let rules = table.wanted.all().iter().map(|it| it.0.as_str());
        let removed = table.in_force.all().iter().map(|it| it.0.as_str());
        let state_of = |prefix: &str| table.strength_of_rule(prefix);
        let rules =
            BTreeSet::from_iter(rules.chain(removed.filter(|it| state_of(it).is_pending())));
        let of_table = rules.into_iter().map(|prefix| Self {
            prefix: prefix.to_owned(),
            state: state_of(prefix),
        });
        of_table.collect()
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
