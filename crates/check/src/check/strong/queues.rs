//! P22: a queue keeps each acknowledged element until a client has it, and gives it out once.
//!
//! Elements are unique, so each is checked by itself. Only two things are excused. A pop whose client has given up may
//! have been sent its element. An element may return after 15 s if the node that popped it has failed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::model::describe;
use super::service::{self, MajorityService};

use crate::check::violation::{Breach, Findings, MISSING_READS, is_below};
use crate::history::strong::{
    CheckedRequest, GAVE_UP, MOST_POPPED, QueueRequest, QueueStep, RuleWindow, RuleWindows,
};
use crate::history::{ClientOutcome, History};

/// A node confirms a pop within a second of its reply. This many microseconds leave time for the write.
const CONFIRMED_WITHIN: u64 = 2_000_000;

/// An unconfirmed element returns after 15 s. This many microseconds allow for the error of the cluster's time.
const RETURNS_AFTER: u64 = 14_000_000;

/// A run is inconclusive if clients have received fewer elements of some queue.
const LEAST_RECEIVED: usize = 10;

/// The percentage of requests that must have a known result.
const DETERMINATE: usize = 80;

/// The statistics of the clients of queues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct QueueTally {
    pub requests: usize,
    /// Requests that certainly had no effect.
    pub failed: usize,
    pub unknown: usize,
    /// The elements whose push was acknowledged.
    pub pushed: usize,
    /// The elements that were claimed from a consumer.
    pub claimed: usize,
    /// The elements that were popped again after a failure of their client's node.
    pub returned: usize,
    /// The missing elements that may have been sent to a client as it gave up.
    pub dropped: usize,
    /// What the clients saw whose node reached a majority.
    pub majority: MajorityService,
}

/// The requests that name one element, in the order of their starts.
#[derive(Default)]
struct ElementLife<'a>(Vec<&'a QueueRequest>);

/// What is wrong with an element, and the requests that show it.
type ElementFlaw<'a> = (Breach, &'static str, Vec<&'a CheckedRequest>);

/// Checks the queues, if the run had any, and adds the reasons why it is inconclusive to `void`.
pub(in crate::check) fn check(
    history: &History,
    findings: &mut Findings,
    void: &mut Vec<String>,
) -> Option<QueueTally> {
    history.queues.first()?;
    let requests = history.queues.iter().map(|it| &it.request);
    let count = |result| requests.clone().filter(|it| it.result == result).count();
    let nodes: BTreeSet<&String> = requests.clone().map(|it| &it.endpoint).collect();
    let rule = RuleWindows {
        windows: vec![RuleWindow {
            from: 0,
            until: None,
        }],
        nodes: nodes.len().try_into().unwrap_or(u16::MAX),
        ..RuleWindows::default()
    };
    let mut tally = QueueTally {
        requests: history.queues.len(),
        failed: count(ClientOutcome::Fail),
        unknown: count(ClientOutcome::Info),
        majority: service::check(history, requests.clone(), &service::P22, &rule, findings),
        ..QueueTally::default()
    };
    let mut queues: BTreeMap<&str, Vec<&QueueRequest>> = BTreeMap::new();
    for it in &history.queues {
        queues.entry(&it.request.key).or_default().push(it);
    }
    for (key, mut requests) in queues {
        requests.sort_by_key(|it| (it.request.invoked, it.request.id));
        let queue = CheckedQueue::of(history, key, &requests);
        queue.check_elements(&mut tally, findings);
        queue.check_order(findings);
        queue.check_order_within_pushes(findings);
        queue.check_patience(findings);
        void.extend(queue.why_void());
    }
    let (known, all) = (tally.requests - tally.unknown, tally.requests);
    if is_below(known, all, DETERMINATE) {
        void.push(format!(
            "only {known} of {all} requests on queues have a known result: less than {DETERMINATE} %"
        ));
    }
    Some(tally)
}

/// The requests on one queue, in the order of their starts.
struct CheckedQueue<'a> {
    history: &'a History,
    key: &'a str,
    requests: &'a [&'a QueueRequest],
    lives: BTreeMap<u64, ElementLife<'a>>,
}

impl<'a> CheckedQueue<'a> {
    fn of(history: &'a History, key: &'a str, requests: &'a [&'a QueueRequest]) -> Self {
        let mut lives: BTreeMap<u64, ElementLife<'a>> = BTreeMap::new();
        for request in requests {
            for element in &request.elements {
                lives.entry(*element).or_default().0.push(request);
            }
        }
        Self {
            history,
            key,
            requests,
            lives,
        }
    }

    fn with_step(&self, step: QueueStep) -> impl Iterator<Item = &'a CheckedRequest> {
        let requests = self.requests.iter().filter(move |it| it.step == step);
        requests.map(|it| &it.request)
    }

    fn is_audited(&self) -> bool {
        (self.with_step(QueueStep::Audit)).any(|it| it.result == ClientOutcome::Ok)
    }

    fn why_void(&self) -> Option<String> {
        let received = self.lives.values().filter(|it| it.is_received()).count();
        if !self.is_audited() {
            return Some(format!("the {MISSING_READS} for the queue {}", self.key));
        }
        (received < LEAST_RECEIVED).then(|| {
            format!(
                "only {received} elements of the queue {} were received: less than {LEAST_RECEIVED}",
                self.key
            )
        })
    }

    fn check_elements(&self, tally: &mut QueueTally, findings: &mut Findings) {
        let is_audited = self.is_audited();
        let abandoned = self.with_step(QueueStep::Pop);
        let abandoned = abandoned.filter(|it| it.answer == GAVE_UP);
        let mut abandoned: Vec<_> = abandoned.flat_map(|it| [it; MOST_POPPED]).collect();
        let mut flaws: BTreeMap<Breach, Vec<(u64, ElementFlaw<'_>)>> = BTreeMap::new();
        for (element, life) in &self.lives {
            let mut loss = life.loss().filter(|_| is_audited);
            let could_take = |pop: &&CheckedRequest| {
                (life.with(QueueStep::Push)).any(|push| push.invoked <= pop.completed)
            };
            if let Some(place) = loss.as_ref().and(abandoned.iter().position(could_take)) {
                abandoned.remove(place);
                tally.dropped += 1;
                loss = None;
            }
            let doubling = life.doubling(self.history);
            tally.pushed += usize::from(life.answered(QueueStep::Push).is_some());
            tally.claimed += usize::from(life.answered(QueueStep::Claim).is_some());
            tally.returned +=
                usize::from(doubling.is_none() && life.with(QueueStep::Pop).count() > 1);
            for flaw in [life.phantom(), loss, doubling].into_iter().flatten() {
                flaws.entry(flaw.0).or_default().push((*element, flaw));
            }
        }
        for all in flaws.values() {
            if let [(element, (breach, what, requests)), others @ ..] = &all[..] {
                let more = others
                    .first()
                    .map(|_| format!(" (1 of {} such elements)", all.len()));
                let text = format!("element {element}{} {what}", more.unwrap_or_default());
                self.note(*breach, &text, requests, findings);
            }
        }
    }

    /// Checks that deliveries follow the order of the pushes. Pops need not, since their elements can return.
    fn check_order(&self, findings: &mut Findings) {
        let pair = |it: &ElementLife<'a>| {
            (it.answered(QueueStep::Push)).zip(it.answered(QueueStep::Deliver))
        };
        let mut by_start: Vec<_> = self.lives.values().filter_map(pair).collect();
        by_start.sort_by_key(|(push, _)| push.invoked);
        let mut by_end = by_start.clone();
        by_end.sort_by_key(|(push, _)| push.completed);
        let mut earlier = by_end.into_iter().peekable();
        // Of the elements that were pushed before the current one, this was delivered last.
        let mut latest: Option<(&CheckedRequest, &CheckedRequest)> = None;
        for (push, delivery) in by_start {
            while let Some(next) = earlier.next_if(|it| it.0.completed < push.invoked) {
                latest = latest
                    .filter(|it| it.1.invoked > next.1.invoked)
                    .or(Some(next));
            }
            if let Some(first) = latest.filter(|it| delivery.completed < it.1.invoked) {
                let text = "an element was delivered before one that was pushed earlier";
                let requests = [first.0, push, delivery, first.1];
                return self.note(Breach::QueueUnordered, text, &requests, findings);
            }
        }
    }

    fn check_order_within_pushes(&self, findings: &mut Findings) {
        let delivery = |element| self.lives.get(element)?.answered(QueueStep::Deliver);
        for push in self.requests.iter().filter(|it| it.step == QueueStep::Push) {
            let deliveries = Vec::from_iter(push.elements.iter().filter_map(delivery));
            let mut pairs = deliveries.array_windows();
            if let Some([first, next]) = pairs.find(|[first, next]| next.completed < first.invoked)
            {
                let text = "an element was delivered before an earlier one of its push";
                let requests = [&push.request, next, first];
                return self.note(Breach::QueueUnordered, text, &requests, findings);
            }
        }
    }

    /// A node without a majority must close the connection of a worker, which an error would end.
    fn check_patience(&self, findings: &mut Findings) {
        let mut pops = self.with_step(QueueStep::Pop);
        if let Some(pop) = pops.find(|it| it.answer.starts_with("TRYAGAIN")) {
            let text = "a worker got an error that ends it";
            self.note(Breach::QueueUnavailable, text, &[pop], findings);
        }
    }

    fn note(&self, breach: Breach, what: &str, by: &[&CheckedRequest], findings: &mut Findings) {
        let texts: Vec<String> = by.iter().map(|it| describe(it)).collect();
        let ids = by.iter().map(|it| it.id).collect();
        findings.note_among(
            breach,
            self.key,
            ids,
            format!("{what}: {}", texts.join("; ")),
        );
    }
}

impl<'a> ElementLife<'a> {
    fn with_any(&self, steps: &[QueueStep]) -> Vec<&'a CheckedRequest> {
        let requests = self.0.iter().filter(|it| steps.contains(&it.step));
        requests.map(|it| &it.request).collect()
    }

    fn with(&self, step: QueueStep) -> impl Iterator<Item = &'a CheckedRequest> + use<'a> {
        self.with_any(&[step]).into_iter()
    }

    fn answered(&self, step: QueueStep) -> Option<&'a CheckedRequest> {
        self.with(step).find(|it| it.result == ClientOutcome::Ok)
    }

    fn is_received(&self) -> bool {
        let steps = [QueueStep::Pop, QueueStep::Deliver, QueueStep::Claim];
        !self.with_any(&steps).is_empty()
    }

    /// The requests whose answers show it.
    fn sightings(&self) -> Vec<&'a CheckedRequest> {
        use QueueStep::{Audit, Claim, Deliver, Pop};
        self.with_any(&[Pop, Deliver, Claim, Audit])
    }

    fn flaw(&self, breach: Breach, what: &'static str) -> ElementFlaw<'a> {
        (breach, what, self.0.iter().map(|it| &it.request).collect())
    }

    fn phantom(&self) -> Option<ElementFlaw<'a>> {
        let push = self.with(QueueStep::Push).next();
        let is_after_push = |seen: &&CheckedRequest| {
            push.is_some_and(|it| it.may_have_written() && it.invoked <= seen.completed)
        };
        (!self.sightings().iter().all(is_after_push)).then(|| {
            self.flaw(
                Breach::QueuePhantom,
                "was not pushed, or its push was refused",
            )
        })
    }

    fn loss(&self) -> Option<ElementFlaw<'a>> {
        let removals = self.with(QueueStep::Acknowledge);
        let removed = removals.filter(|it| it.may_have_written());
        let removed = removed.map(|it| it.invoked).min();
        let is_early = |it: &CheckedRequest| removed.is_none_or(|at| it.completed < at);
        if self
            .with(QueueStep::Acknowledge)
            .any(|it| it.refused && is_early(it))
        {
            return Some(self.flaw(Breach::QueueLost, "was gone before its acknowledgement"));
        }
        let existed = self.answered(QueueStep::Push).is_some() || self.is_received();
        let ends = self.with_any(&[QueueStep::Pop, QueueStep::Audit]);
        (existed && removed.is_none() && ends.is_empty()).then(|| {
            self.flaw(
                Breach::QueueLost,
                "is gone, and was neither popped nor acknowledged",
            )
        })
    }

    fn doubling(&self, history: &History) -> Option<ElementFlaw<'a>> {
        let acknowledgements = self.with(QueueStep::Acknowledge);
        let acknowledgements: Vec<_> = acknowledgements
            .filter(|it| it.result == ClientOutcome::Ok && !it.refused)
            .collect();
        let is_late = |seen: &&CheckedRequest| {
            acknowledgements
                .iter()
                .any(|it| it.completed < seen.invoked)
        };
        let ends = self.with_any(&[QueueStep::Pop, QueueStep::Audit]);
        let mut pairs = ends.iter().zip(ends.iter().skip(1));
        let what = if self.with(QueueStep::Deliver).count() > 1 {
            "was delivered twice"
        } else if acknowledgements.len() > 1 || self.sightings().iter().any(is_late) {
            "has outlasted its acknowledgement"
        } else if !pairs.all(|(first, second)| may_return(history, first, second)) {
            "came twice, and no failure of a node explains that"
        } else {
            return None;
        };
        Some(self.flaw(Breach::QueueDoubled, what))
    }
}

/// Whether the element of a pop may have returned in time for a second request.
fn may_return(history: &History, pop: &CheckedRequest, second: &CheckedRequest) -> bool {
    let until_confirmed = CheckedRequest {
        completed: pop.completed + CONFIRMED_WITHIN,
        ..pop.clone()
    };
    let has_wrong_clocks = history.faults.iter().any(|it| it.kind.starts_with("clock"));
    pop.id != second.id
        && (has_wrong_clocks || pop.invoked + RETURNS_AFTER <= second.completed)
        && service::may_have_failed(history, &until_confirmed)
}
