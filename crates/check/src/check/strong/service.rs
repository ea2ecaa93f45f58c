//! The second half of P20: while a client's node reaches a majority, the failure of another node delays a request and
//! causes no error. P21 and P22 say the same of transactions and queues.

use serde::Serialize;

use super::model::describe;
use crate::check::violation::{Breach, Findings, seconds};
use crate::history::strong::{CheckedRequest, RuleWindows};
use crate::history::{ClientOutcome, History, RecordedFault};

/// What is promised for one kind of request.
pub(super) struct ServicePromise {
    /// The longest delay at the 99th percentile, in microseconds.
    max_p99: u64,
    unavailable: Breach,
    slow: Breach,
}

pub(super) const P20: ServicePromise = ServicePromise {
    max_p99: 2_000_000,
    unavailable: Breach::StrongUnavailable,
    slow: Breach::Slow,
};

/// A transaction has larger requests and replies.
pub(super) const P21: ServicePromise = ServicePromise {
    max_p99: 3_000_000,
    unavailable: Breach::BankUnavailable,
    slow: Breach::BankSlow,
};

/// A move between lists is a transaction.
pub(super) const P22: ServicePromise = ServicePromise {
    max_p99: P21.max_p99,
    unavailable: Breach::QueueUnavailable,
    slow: Breach::QueueSlow,
};

/// The clients of a failed node may get errors for this many microseconds after its first success.
const RETURN_TIME: u64 = 2_000_000;

/// The smallest cluster that has a majority without one of its nodes.
const LEAST_NODES: u16 = 3;

/// The requests under the rule whose node was well, while at most one other node or link had failed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct MajorityService {
    pub requests: usize,
    pub errors: usize,
    /// The requests that ran during a fault. The latencies are theirs.
    pub in_faults: usize,
    pub p99_ms: u64,
    pub max_ms: u64,
    /// Whether the run had only faults that must cause no error and no long delay.
    pub promised: bool,
}

/// A fault, which lasts until each of its nodes has served a request again.
struct LastingFault<'a> {
    fault: &'a RecordedFault,
    until: u64,
}

impl<'a> LastingFault<'a> {
    fn of(fault: &'a RecordedFault, history: &History) -> Self {
        let returned = |node: &String| {
            let of_queues = history.queues.iter().map(|it| &it.request);
            let served = history.strong.iter().chain(of_queues).filter(|it| {
                it.result == ClientOutcome::Ok && it.invoked >= fault.until && it.endpoint == *node
            });
            served.map(|it| it.completed).min()
        };
        // A node that has left never serves again.
        let until = fault.failed.iter().filter_map(returned).max();
        Self {
            fault,
            until: until.unwrap_or(fault.until),
        }
    }

    fn overlaps(&self, request: &CheckedRequest, longer: u64) -> bool {
        self.fault.from <= request.completed && request.invoked <= self.until.saturating_add(longer)
    }

    /// Whether the request's node may have lacked a majority through this fault alone.
    fn excuses(&self, request: &CheckedRequest) -> bool {
        let failed = &self.fault.failed;
        (failed.len() > 1 || failed.contains(&request.endpoint))
            && self.overlaps(request, RETURN_TIME)
    }
}

/// Whether the request's node may have failed, or lacked a majority, while the request ran. Planned steps cause neither.
/// Unless all faults of the run are outages, any other fault may: a node that has lost its disk has no vote, for example.
pub(super) fn may_have_failed(history: &History, request: &CheckedRequest) -> bool {
    let faults = history.faults.iter().filter(|it| !it.planned);
    let faults = faults.map(|it| LastingFault::of(it, history));
    let near: Vec<_> = faults
        .filter(|it| it.overlaps(request, RETURN_TIME))
        .collect();
    let are_outages = history.faults.iter().all(|it| it.outage);
    let is_beside_another = |one: &LastingFault<'_>| {
        let meets =
            |it: &&LastingFault<'_>| it.fault.from <= one.until && one.fault.from <= it.until;
        near.iter().filter(meets).count() > 1
    };
    near.iter()
        .any(|it| !are_outages || it.excuses(request) || is_beside_another(it))
}

/// Measures the service, and notes a violation where it is promised.
pub(super) fn check<'a>(
    history: &History,
    all: impl Iterator<Item = &'a CheckedRequest>,
    promise: &ServicePromise,
    rule: &RuleWindows,
    findings: &mut Findings,
) -> MajorityService {
    let faults = history.faults.iter();
    let faults: Vec<_> = faults.map(|it| LastingFault::of(it, history)).collect();
    let (mut requests, mut errors, mut latencies) = (0, Vec::new(), Vec::new());
    for request in all.filter(|it| rule.covers(it)) {
        let active = faults.iter().filter(|it| it.overlaps(request, 0)).count();
        if active > 1 || faults.iter().any(|it| it.excuses(request)) {
            continue;
        }
        requests += 1;
        errors.extend((request.result != ClientOutcome::Ok).then_some(request));
        latencies.extend((active == 1).then(|| request.completed.saturating_sub(request.invoked)));
    }
    latencies.sort_unstable();
    let rank = (latencies.len() * 99).div_ceil(100).saturating_sub(1);
    let p99 = latencies.get(rank).copied().unwrap_or(0);
    let promised = rule.nodes >= LEAST_NODES && history.faults.iter().all(|it| it.outage);
    if let Some(first) = errors.first().filter(|_| promised) {
        let text = format!(
            "{} of {requests} requests failed although their node reached a majority, the first being {}",
            errors.len(),
            describe(first)
        );
        let ids = errors.iter().map(|it| it.id).collect();
        findings.note_among(promise.unavailable, &first.key, ids, text);
    }
    if promised && p99 > promise.max_p99 {
        let text = format!(
            "while another node failed, the p99 of {} requests was {} s: more than {} s",
            latencies.len(),
            seconds(p99),
            seconds(promise.max_p99)
        );
        findings.note_whole(promise.slow, "", text);
    }
    MajorityService {
        requests,
        errors: errors.len(),
        in_faults: latencies.len(),
        p99_ms: p99 / 1000,
        max_ms: latencies.last().map_or(0, |max| max / 1000),
        promised,
    }
}
