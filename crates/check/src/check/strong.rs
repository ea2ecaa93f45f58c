//! P20: each request on a strong key takes effect once, at one moment between its start and its answer. A request that
//! failed never does, and one with an unknown outcome does at most once, possibly later.

mod model;
pub(super) mod queues;
mod search;
mod service;
#[cfg(test)]
mod tests;
mod transactions;

use std::collections::BTreeMap;

use model::{KeySteps, describe};
use search::{OrderFound, search};
use serde::Serialize;
pub use service::MajorityService;
use transactions::BankTally;

use super::violation::{Breach, Findings, MISSING_READS, seconds};
use crate::history::strong::{CheckedAction, CheckedRequest, RuleWindow, RuleWindows};
use crate::history::{ClientOutcome, History};

/// A search may visit this many positions for each request, and as many as for 1000 further ones.
const POSITIONS_PER_REQUEST: usize = 400;

/// A run with fewer acknowledged writes under the rule is inconclusive.
const LEAST_WRITES: usize = 20;

/// The most concurrent requests that a message names.
const MAX_NAMED: usize = 8;

/// The statistics of the clients of strong keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct StrongTally {
    pub keys: usize,
    pub requests: usize,
    /// Requests that certainly had no effect.
    pub failed: usize,
    pub unknown: usize,
    /// The periods in which the rule was in force.
    pub windows: usize,
    /// The answered requests in those periods, which were checked for one order.
    pub ordered: usize,
    /// Those of them that changed their key.
    pub acked_writes: usize,
    /// What the clients saw whose node reached a majority.
    pub majority: MajorityService,
    /// The requests on several keys (P21), which the other counts leave out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transactions: Option<BankTally>,
}

/// Checks the requests on strong keys, if the run had any, and adds the reasons why it is inconclusive to `void`.
pub(super) fn check(
    history: &History,
    findings: &mut Findings,
    void: &mut Vec<String>,
) -> Option<StrongTally> {
    let Some(rule) = &history.rule else {
        let why = "the history does not say when the strong rule was in force";
        void.extend(history.strong.first().map(|_| why.to_owned()));
        return None;
    };
    let mut by_key: BTreeMap<&str, Vec<&CheckedRequest>> = BTreeMap::new();
    for request in &history.strong {
        by_key.entry(&request.key).or_default().push(request);
    }
    for (key, requests) in &mut by_key {
        requests.sort_by_key(|it| (it.invoked, it.id));
        check_total(requests, rule, findings);
        for window in &rule.windows {
            void.extend(check_order(key, requests, *window, findings));
        }
    }
    let count = |is_such: &dyn Fn(&CheckedRequest) -> bool| {
        history.strong.iter().filter(|it| is_such(it)).count()
    };
    let is_ordered = |it: &CheckedRequest| it.result == ClientOutcome::Ok && rule.covers(it);
    let tally = StrongTally {
        keys: by_key.len(),
        requests: history.strong.len(),
        failed: count(&|it| it.result == ClientOutcome::Fail),
        unknown: count(&|it| it.result == ClientOutcome::Info),
        windows: rule.windows.len(),
        ordered: count(&is_ordered),
        acked_writes: count(&|it| is_ordered(it) && it.may_have_written()),
        majority: service::check(
            history,
            history.strong.iter(),
            &service::P20,
            rule,
            findings,
        ),
        transactions: transactions::check(history, rule, findings, void),
    };
    if let Some(why) = &rule.stuck {
        let text = format!("a change of the rule did not end after the last fault: {why}");
        findings.note_whole(Breach::RuleStuck, "", text);
    }
    if tally.acked_writes < LEAST_WRITES {
        let writes = tally.acked_writes;
        void.push(format!(
            "only {writes} writes were acknowledged under the strong rule: less than {LEAST_WRITES}"
        ));
    }
    if let Some(key) = rule.unread.first() {
        let count = rule.unread.len();
        void.push(format!("{count} {MISSING_READS}, the first of key {key}"));
    }
    Some(tally)
}

/// Searches for one order of a key's requests in a window. If the search gives up, returns why the run is inconclusive.
fn check_order(
    key: &str,
    requests: &[&CheckedRequest],
    window: RuleWindow,
    findings: &mut Findings,
) -> Option<String> {
    let steps = KeySteps::of(requests, window);
    let budget = POSITIONS_PER_REQUEST * (steps.certain.len() + 1000);
    match search(&steps, budget) {
        OrderFound::Yes => None,
        OrderFound::GaveUp => Some(format!(
            "the search for an order of key {key} gave up after {budget} positions"
        )),
        OrderFound::No { state, next } => {
            let named = next.iter().take(MAX_NAMED);
            let texts: Vec<String> = named.clone().map(|it| describe(it)).collect();
            let text = format!(
                "no single server could give these answers in the period from {} s. The longest \
                 valid order leaves {state}. These requests cannot all follow: {}",
                seconds(window.from),
                texts.join("; ")
            );
            let ids = named.map(|it| it.id).collect();
            findings.note_among(Breach::StrongUnordered, key, ids, text);
            None
        }
    }
}

/// Checks a counter that is never deleted. Under the rule it must show each increment that was acknowledged before, also
/// while the key was ordinary, and none twice.
fn check_total(requests: &[&CheckedRequest], rule: &RuleWindows, findings: &mut Findings) {
    let is_of_counter =
        |it: &&CheckedRequest| it.action != CheckedAction::Write && it.fields == [0];
    if !requests.iter().all(is_of_counter) {
        return;
    }
    let increments = requests.iter().filter(|it| it.may_have_written());
    let sent: Vec<u64> = increments.clone().map(|it| it.invoked).collect();
    let acknowledged = increments.filter(|it| it.result == ClientOutcome::Ok);
    let mut acknowledged: Vec<u64> = acknowledged.map(|it| it.completed).collect();
    acknowledged.sort_unstable();
    for request in requests.iter().filter(|it| rule.covers(it)) {
        let [shown] = &request.shown[..] else {
            continue;
        };
        let own = usize::from(request.action == CheckedAction::Increment);
        let least = own + acknowledged.partition_point(|at| *at < request.invoked);
        let most = sent.partition_point(|at| *at <= request.completed);
        let total = usize::try_from(shown.first().copied().unwrap_or(0));
        if !total.is_ok_and(|total| (least..=most).contains(&total)) {
            let text = format!(
                "the counter must be between {least} and {most}: {}",
                describe(request)
            );
            return findings.note_among(Breach::Miscounted, &request.key, vec![request.id], text);
        }
    }
}
