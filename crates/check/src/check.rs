//! The history checker: decides from recorded operations alone whether the promises were kept. Pure:
//! no files, no clocks, no cluster.
//!
//! The rules are those of `docs/verify.md`. They follow from one idea: a clock says what its owner
//! has seen, so from the clocks that the clients used one can compute what each write may have
//! replaced, and everything else must still be there.

mod bits;
mod during;
mod finals;
mod key;
#[cfg(test)]
mod model;
mod order;
mod parts;
mod races;
mod sites;
mod strong;
#[cfg(test)]
mod tests;
mod validity;
mod violation;

use std::collections::BTreeMap;

use key::KeyHistory;
use serde::Serialize;
use sites::SiteHistory;
pub use strong::queues::QueueTally;
pub use strong::{MajorityService, StrongTally};
pub use validity::RunCounts;
use violation::Findings;
pub use violation::{Breach, MISSING_READS, Violation};

use crate::history::InvalidHistory;
use crate::history::{ClientAction, History, Operation};

/// The verdict on a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Every promise was kept, and the run could have shown otherwise.
    Ok,
    Violated,
    /// The run is inconclusive.
    Void,
}

/// The findings of the check.
#[derive(Debug, Clone, Serialize)]
pub struct CheckReport {
    pub verdict: Verdict,
    /// Each broken promise once for each value.
    pub violations: Vec<Violation>,
    /// Why the run is inconclusive; empty if it is conclusive.
    pub void: Vec<String>,
    pub counts: RunCounts,
}

/// Checks a history. Fails if it contradicts itself.
pub fn check(history: &History) -> Result<CheckReport, InvalidHistory> {
    let mut by_key: BTreeMap<&str, Vec<&Operation>> = BTreeMap::new();
    for operation in &history.operations {
        by_key.entry(&operation.key).or_default().push(operation);
    }
    let mut findings = Findings::default();
    let mut counts = RunCounts::of(history);
    let sites = SiteHistory::of(history);
    for (key, mut operations) in by_key {
        operations.sort_by_key(|o| (o.invoked, o.id));
        if let Some(sites) = &sites {
            counts.ordered_keys += usize::from(sites.check(key, &operations, &mut findings));
            continue;
        }
        if operations
            .iter()
            .any(|o| o.op == ClientAction::Patch || o.redis)
        {
            counts.changed_keys += 1;
            counts.ordered_keys += usize::from(parts::check(history, &operations, &mut findings));
            continue;
        }
        let key = KeyHistory::new(key, operations)?;
        during::check(&key, &mut findings);
        finals::check(&key, &mut findings);
        races::check(&key, &mut findings);
        counts.ordered_keys += usize::from(order::check(history, &key, &mut findings));
    }
    if sites.is_none() {
        during::check_served(history, &mut findings);
    }
    finals::check_whole(history, &mut findings);
    let mut void = validity::check(history, &counts);
    counts.strong = strong::check(history, &mut findings, &mut void);
    counts.queues = strong::queues::check(history, &mut findings, &mut void);
    let violations = findings.into_violations();
    let verdict = match (violations.is_empty(), void.is_empty()) {
        (false, _) => Verdict::Violated,
        (true, false) => Verdict::Void,
        (true, true) => Verdict::Ok,
    };
    Ok(CheckReport {
        verdict,
        violations,
        void,
        counts,
    })
}
