//! The one place that judges the health of a cluster. `quorate status`, `doctor`, the console and the metrics show
//! the result of [`judge`], and judge nothing themselves.
//!
//! 1. [`symptoms`] lists what is wrong in the [`Vitals`] and the figures of one member.
//! 2. Each member dates its symptoms with [`Episodes`], and sends them with its figures. For a member of an earlier
//!    release, `judge` takes the first step itself, and the symptoms have no date.
//! 3. [`judge`] combines the symptoms of all members into findings, and puts each consequence under its cause.
//!
//! The history of the findings and of the operators' acts is a list of events. `news.rs` words them, and `journal.rs`
//! keeps and orders them.
//!
//! A new finding needs a kind, a symptom, its text in `wording.rs`, its causes in `causes.rs`, and a row in
//! `docs/findings.md`.

mod causes;
mod episodes;
mod freshness;
mod inquiry;
mod journal;
mod news;
mod reports;
mod shard;
mod sites;
mod strong;
mod strong_prefix;
mod symptoms;
#[cfg(test)]
mod tests;
mod vitals;
pub mod warnings;
mod wording;

pub use episodes::{Episodes, REQUEST_WINDOW};
pub use freshness::Freshness;
pub use inquiry::{BlockedMove, HealthSurvey};
pub use journal::{EventJournal, timeline};
pub use news::{change_event, ring_events, site_event, symptom_events};
pub use sites::{site_link, site_obstacles, site_symptoms};
pub use strong::awaited_steps;
pub use strong_prefix::StrongPrefix;
pub use symptoms::symptoms;
pub use vitals::{
    CredentialVitals, DiskParts, DiskVitals, LevelVitals, MemberVitals, RecentCounts, RedisVitals,
    RingVitals, Vitals,
};
pub use wording::own_cause;

use crate::wire::findings::{ClusterVerdict, Finding, Severity};
use inquiry::Inquiry;

/// The subject of a finding that concerns no single member, cache or site.
const CLUSTER: &str = "cluster";

/// Turns the members' figures into a list of findings.
pub fn judge(survey: &HealthSurvey) -> ClusterVerdict {
    let inquiry = Inquiry::of(survey);
    let findings = inquiry.reports.shown();
    let findings: Vec<Finding> = findings.map(|it| wording::finding(it, &inquiry)).collect();
    let well = findings.iter().all(|it| it.severity != Severity::Problem);
    let nodes = inquiry.nodes();
    let ready = nodes.iter().filter(|node| node.ready).count();
    let word = if well { "All well" } else { "Not all well" };
    ClusterVerdict {
        well,
        headline: match nodes.len() {
            0 => format!("{word}: {} has not joined a cluster yet", survey.asked.node),
            all => format!("{word}: {ready} of {all} nodes ready"),
        },
        ready,
        nodes,
        findings: causes::nested(findings),
        sites: sites::overview(&survey.asked.sites),
        strong: strong::overview(&survey.asked),
    }
}
