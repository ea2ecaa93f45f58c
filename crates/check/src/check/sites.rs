//! The checks of a run with several sites (P17).
//!
//! A value consists of parts with unique names, as in [`crate::changes`]. Each removal follows a
//! strict read, and removes the parts that this read has shown. A write is *due* in its own site
//! once owners have acknowledged it, and in all sites once its site's lag says that it has arrived.
//! A strict read must reflect every write that is due.

use std::collections::BTreeMap;

use super::during::{is_firm, repeated};
use super::finals;
use super::key::{CLOCKS_MICROS, horizon};
use super::violation::{Breach, Findings, describe, shows};
use crate::history::{
    AllUp, ClientAction, ClientOutcome, History, Operation, RecordedArrival, RecordedReset,
    RecordedSites, SiteRecord,
};

/// What happened to the sites of a run.
pub(super) struct SiteHistory<'a> {
    layout: &'a RecordedSites,
    /// Each site's reports by time, without those that overlap a reset.
    arrivals: BTreeMap<&'a str, Vec<&'a RecordedArrival>>,
    resets: Vec<&'a RecordedReset>,
    steady_home: Vec<AllUp>,
}

/// A write, and how far it is known to have spread.
struct SiteWrite<'a> {
    op: &'a Operation,
    /// The site that decided it.
    site: &'a str,
    /// When all sites had it.
    everywhere: u64,
    /// Whether a reset of its site may have discarded it.
    is_at_risk: bool,
    /// The parts that it removes if it takes effect.
    removes: Vec<&'a String>,
}

/// The writes of one key.
struct SiteKey<'a> {
    sites: &'a SiteHistory<'a>,
    is_shared: bool,
    writes: Vec<SiteWrite<'a>>,
}

fn parts(write: &Operation) -> impl Iterator<Item = &String> {
    write.value.iter().chain(&write.adds)
}

fn shown(answer: &Operation) -> impl Iterator<Item = &String> {
    answer.values.iter().flatten()
}

fn may_be_applied(write: &Operation) -> bool {
    write.result != ClientOutcome::Fail || write.found_nothing()
}

/// The end of the lifetime that a write sets, if it is decided at this time.
fn end_from(time: u64, write: &Operation) -> u64 {
    write
        .ttl
        .map_or(u64::MAX, |ttl| time.saturating_add(ttl * 1_000_000))
}

impl<'a> SiteHistory<'a> {
    /// `None` if the run had no sites.
    pub(super) fn of(history: &'a History) -> Option<Self> {
        let (mut layout, mut reports) = (None, Vec::new());
        let (mut resets, mut steady_home) = (Vec::new(), Vec::new());
        for record in &history.sites {
            match record {
                SiteRecord::Layout(sites) => layout = Some(sites),
                SiteRecord::Arrival(report) => reports.push(report),
                SiteRecord::Reset(reset) => resets.push(reset),
                SiteRecord::SteadyHome(period) => steady_home.push(*period),
                SiteRecord::CleanUp { .. } | SiteRecord::Returned { .. } => {}
            }
        }
        reports.retain(|it| {
            resets
                .iter()
                .all(|r| it.answered < r.from || r.until < it.asked)
        });
        reports.sort_by_key(|report| report.answered);
        let mut arrivals: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for report in reports {
            arrivals.entry(&report.site).or_default().push(report);
        }
        Some(Self {
            layout: layout?,
            arrivals,
            resets,
            steady_home,
        })
    }

    /// Checks the operations of one key, and returns whether some had to be in one order.
    pub(super) fn check(&self, key: &str, all: &[&Operation], findings: &mut Findings) -> bool {
        let is_shared = key.starts_with(&self.layout.shared);
        let writes = all.iter().filter(|o| o.op != ClientAction::Get);
        let checked = SiteKey {
            sites: self,
            is_shared,
            writes: writes.map(|op| self.write(op, all, is_shared)).collect(),
        };
        for answer in all {
            repeated(answer, findings);
            for name in shown(answer) {
                checked.check_shown(answer, name, findings);
            }
            if answer.is_read() {
                checked.check_missing(answer, findings);
            }
        }
        let reads = all
            .iter()
            .filter(|o| is_shared && o.is_final() && o.is_read());
        let lasts = all.iter().all(|o| o.ttl.is_none());
        finals::compare(&reads.copied().collect::<Vec<_>>(), |_| lasts, findings);
        key.starts_with(&self.layout.homed) && self.check_order(all, findings)
    }

    /// The site that answers an operation. A list is never forwarded to a home.
    fn site_of(&self, operation: &Operation) -> &'a str {
        let layout = self.layout;
        if operation.key.starts_with(&layout.homed) && !operation.listed {
            return &layout.home;
        }
        layout
            .endpoints
            .get(&operation.endpoint)
            .map_or("", String::as_str)
    }

    fn write(&self, op: &'a Operation, all: &[&'a Operation], is_shared: bool) -> SiteWrite<'a> {
        let site = self.site_of(op);
        let reports = self.arrivals.get(site).map_or(&[][..], Vec::as_slice);
        let earlier = reports.partition_point(|report| report.answered < op.completed);
        let mut later = reports.iter().skip(earlier);
        let report = later.find(|report| is_shared && op.completed < report.before);
        let everywhere = report.map_or(u64::MAX, |report| report.answered);
        let may_discard = |reset: &&RecordedReset| {
            let is_unsent = op.invoked < reset.until && reset.from < everywhere;
            reset.site == site && is_unsent && (is_shared || reset.restored)
        };
        let source = all.iter().find(|source| Some(source.id) == op.clock);
        let seen = source.into_iter().flat_map(|source| shown(source));
        let is_meant = |name: &&String| op.op != ClientAction::Patch || op.removes.contains(name);
        SiteWrite {
            op,
            site,
            everywhere,
            is_at_risk: self.resets.iter().any(may_discard),
            removes: seen.filter(is_meant).collect(),
        }
    }

    /// While its nodes have no fault, a home applies the additions to a counter one at a time. So
    /// of two results one includes the other addition, and no two are equal.
    fn check_order(&self, all: &[&Operation], findings: &mut Findings) -> bool {
        let is_steady = |o: &Operation| {
            let mut periods = self.steady_home.iter();
            periods.any(|it| it.from <= o.invoked && o.completed <= it.until)
        };
        let mut ordered = all.to_vec();
        ordered.retain(|o| is_firm(o) && o.values.is_some() && is_steady(o));
        let includes = |a, b| parts(b).all(|part| shown(a).any(|name| name == part));
        for (n, &first) in ordered.iter().enumerate() {
            let mut others = ordered.iter().skip(n + 1);
            if let Some(second) = others.find(|it| includes(first, it) == includes(it, first)) {
                let text = format!(
                    "the home did not apply two additions one after the other: {}, and {}",
                    shows(first),
                    shows(second)
                );
                let both = vec![first.id, second.id];
                findings.note_among(Breach::Unordered, &first.key, both, text);
                break;
            }
        }
        ordered.len() > 1
    }
}

impl SiteKey<'_> {
    /// Whether the answer must reflect the write.
    fn is_due(&self, write: &SiteWrite<'_>, read: &Operation) -> bool {
        let site = self.sites.site_of(read);
        if !read.is_read() || !write.op.is_acked() || !self.is_shared && site != write.site {
            return false;
        }
        if read.is_final() {
            return !write.is_at_risk || write.op.sites > Some(1);
        }
        let is_reset = self.sites.resets.iter().any(|reset| {
            reset.site == site && reset.from < read.completed && read.invoked < reset.until
        });
        let since = if site == write.site {
            write.op.completed
        } else {
            write.everywhere
        };
        read.strict && is_firm(write.op) && !write.is_at_risk && !is_reset && since < read.invoked
    }

    /// Finds a part that the answer must not show.
    fn check_shown(&self, answer: &Operation, name: &String, findings: &mut Findings) {
        let writes = || {
            self.writes
                .iter()
                .filter(|it| it.op.invoked < answer.completed)
        };
        let author = writes().find(|it| parts(it.op).any(|part| part == name));
        let removal = writes().find(|it| it.removes.contains(&name) && self.is_due(it, answer));
        let applied = writes().filter(|it| it.op.ttl.is_some() && may_be_applied(it.op));
        let end = applied.map(|it| end_from(horizon(it.op), it.op)).max();
        let (breach, why, other) = match (author, removal) {
            (None, _) => (Breach::Phantom, "was never written", None),
            (Some(it), _) if it.op.result == ClientOutcome::Fail => {
                (Breach::Dirty, "was refused", Some(it.op))
            }
            (Some(it), _) if !self.is_shared && it.site != self.sites.site_of(answer) => {
                (Breach::Leaked, "was written in another site", Some(it.op))
            }
            (_, Some(it)) if it.op.op == ClientAction::Put => {
                (Breach::FalseSibling, "was replaced", Some(it.op))
            }
            (_, Some(it)) => (Breach::Resurrected, "was removed", Some(it.op)),
            (Some(it), _)
                if end.is_some_and(|end| end.saturating_add(CLOCKS_MICROS) < answer.invoked) =>
            {
                (
                    Breach::Outlived,
                    "has expired since it was written",
                    Some(it.op),
                )
            }
            (Some(_), None) => return,
        };
        findings.note(breach, answer, (name, other), || {
            let by = other.map(|other| format!(" by {}", describe(other)));
            let by = by.unwrap_or_default();
            format!("{name} {why}{by}, but {}", shows(answer))
        });
    }

    /// Finds a part that the read had to show. A renewal vouches for the key's value until its end.
    fn check_missing(&self, read: &Operation, findings: &mut Findings) {
        let may_be_removed = |name: &String| {
            let mut removals = self.writes.iter().filter(|it| it.removes.contains(&name));
            removals.any(|it| may_be_applied(it.op) && it.op.invoked < read.completed)
        };
        for write in self.writes.iter().filter(|it| self.is_due(it, read)) {
            let op = write.op;
            let is_renewal = op.op == ClientAction::Patch && op.ttl.is_some();
            let creation = self.writes.first().filter(|_| is_renewal);
            let is_alive = read.completed + CLOCKS_MICROS < end_from(op.invoked, op);
            for name in parts(creation.unwrap_or(write).op).filter(|_| is_alive) {
                if !shown(read).any(|shown| shown == name) && !may_be_removed(name) {
                    findings.note(Breach::Lost, read, (name, Some(op)), || {
                        let verb = if is_renewal { "renewed" } else { "written" };
                        let (write, read) = (describe(op), shows(read));
                        format!("{name}, {verb} by {write}, was not removed, but {read}")
                    });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
