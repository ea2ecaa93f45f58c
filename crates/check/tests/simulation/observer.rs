//! Checks the promises that clients cannot see being broken, by looking at the nodes' disks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::decision::fixture::MemoryRecord;
use quorate_core::dynamo::quorum::Acks;
use quorate_core::dynamo::record::{Condition, State};
use quorate_core::dynamo::update::{AppliedWrite, WriteKind};
use quorate_core::dynamo::version::{Context, Dot};

use super::requests::QUORUM;
use super::store::DecideCall;
use super::{NAMES, Simulation};
use quorate_check::check::{Breach, Violation};
use quorate_check::history::micros;

/// What is known of the writes of a run, by the ids of their requests.
#[derive(Default)]
pub(super) struct Observer {
    invoked: BTreeMap<u128, Duration>,
    /// The dot of each attempt.
    dots: BTreeMap<u128, Vec<Dot>>,
    /// For exclusive writes: the context that each attempt has left.
    judged: BTreeMap<u128, Vec<Context>>,
    last_decided: BTreeMap<u128, Duration>,
    deciders: BTreeMap<u128, Vec<usize>>,
    /// The writes that owners alone have acknowledged, in order, with their keys.
    firm: Vec<(usize, u128)>,
    /// The coordinators of deletes without a clock.
    pub(super) deletes: BTreeSet<usize>,
    /// The whole state behind each change that has travelled alone. The checker judges it as the answer.
    pub(super) deltas: BTreeMap<Bytes, State>,
    /// The broken promises, in words.
    pub(super) violations: Vec<String>,
}

impl Observer {
    pub(super) fn invoked(&mut self, request: u128, now: Duration) {
        self.invoked.insert(request, now);
    }

    /// The writes that a read of the key from its owners must know if it begins now.
    pub(super) fn due(&self, key: usize) -> Vec<u128> {
        let of_key = self.firm.iter().filter(|write| write.0 == key);
        of_key.map(|write| write.1).collect()
    }

    /// P4: such a read knows those writes, even if a later one may have replaced them.
    pub(super) fn read(&mut self, id: u64, due: &[u128], state: &State) {
        if let Some(missed) = due.iter().find(|request| !self.knows(state, **request)) {
            let text = format!("P4: the read {id} has missed operation {missed}");
            self.violations.push(text);
        }
    }

    /// P5: a delete without a clock learns from an owner what it must remove. Fallbacks cannot tell.
    pub(super) fn read_before_write(&mut self, coordinator: usize, acks: Acks) {
        if self.deletes.contains(&coordinator) && !acks.has_owner() {
            let text = format!("P5: the delete of coordinator {coordinator} has heard no owner");
            self.violations.push(text);
        }
    }

    /// P14: of two exclusive writes that the owners have acknowledged, one was judged on a state with the other. A history
    /// shows that only for some conditions.
    fn check_rivals(&mut self, key: usize, request: u128) {
        let follows = |later: u128, earlier: u128| {
            let has_it = |it: &Context| self.dots[&earlier].iter().any(|dot| it.covers(*dot));
            self.judged[&later].iter().any(has_it)
        };
        let is_rival = |other: &u128| {
            [request, *other]
                .iter()
                .all(|it| self.judged.contains_key(it))
                && !follows(request, *other)
                && !follows(*other, request)
        };
        if let Some(rival) = self.due(key).into_iter().find(is_rival) {
            let text =
                format!("P14: the racing operations {rival} and {request} have both succeeded");
            self.violations.push(text);
        }
    }

    fn knows(&self, state: &State, request: u128) -> bool {
        let dots = &self.dots[&request];
        dots.is_empty() || dots.iter().any(|dot| state.context.covers(*dot))
    }

    /// P2: an attempt replaces no value that was written after its coordinator had given up on it.
    /// A history cannot show that, since a write with an unknown outcome may take effect at any time.
    pub(super) fn decided(
        &mut self,
        node: usize,
        call: &DecideCall,
        before: &State,
        after: &MemoryRecord,
        now: Duration,
    ) {
        let request = call.write.request.id;
        let known = |writer| {
            call.write
                .read
                .state()
                .into_iter()
                .chain([before])
                .map(|it| it.context.highest(writer))
                .max()
        };
        let dot = after.own_writer.map(|writer| Dot {
            writer,
            n: after.state.context.highest(writer),
        });
        // A repetition has no new dot, nor have commands that find nothing to change.
        let dot = dot.filter(|dot| Some(dot.n) > known(dot.writer));
        self.dots.entry(request).or_default().extend(dot);
        let is_exclusive = match (&call.write.terms.condition, call.write.op.kind()) {
            (Condition::Any, kind) => kind == WriteKind::Create,
            (Condition::SomeValue, WriteKind::Change) => false,
            _ => true,
        };
        if is_exclusive && dot.is_some() {
            let judged = self.judged.entry(request).or_default();
            judged.push(after.state.context.clone());
        }
        self.last_decided.insert(request, now);
        self.deciders.entry(request).or_default().push(node);
        for (replaced, _) in before.live() {
            let id = replaced.request.id;
            let is_newer = self.invoked.get(&id).is_some_and(|at| *at > call.until);
            if is_newer && !after.state.holds(replaced.dot) {
                self.violations.push(format!(
                    "P2: a late attempt of operation {request} replaced the value of operation {id}"
                ));
            }
        }
    }

    /// P14: a write on some rows leaves the entries that it would leave of the `whole` record.
    pub(super) fn decided_on_rows(
        &mut self,
        call: &DecideCall,
        report: &AppliedWrite,
        after: &State,
        whole: Option<State>,
    ) {
        if whole.is_some_and(|whole| whole.entries != after.entries) {
            let text = format!("P14: operation {} differs on rows", call.write.request.id);
            self.violations.push(text);
        }
        if report.is_excerpt {
            self.deltas.insert(report.state.clone(), after.clone());
        }
    }
}

impl Simulation {
    /// Tells the checker when and where each write was decided. Otherwise one whose outcome is unknown would
    /// excuse every later loss.
    pub(super) fn note_decisions(&mut self) {
        for operation in &mut self.history.operations {
            let time = self.observer.last_decided.get(&operation.id.into());
            operation.last_decided = Some(time.map_or(0, |time| micros(*time) + 1));
            operation.deciders = self.observer.deciders.get(&operation.id.into()).cloned();
        }
    }

    /// P1 and P5: W nodes have synced a write when it is acknowledged. A history shows a missing
    /// copy only if all others are lost.
    pub(super) fn observe_acknowledgement(&mut self, key: usize, request: u128, acks: Acks) {
        if acks.hinted == 0 {
            self.observer.check_rivals(key, request);
            self.observer.firm.push((key, request));
        }
        let holders = self.holders(key, |state| self.observer.knows(state, request));
        if holders < QUORUM && !self.observer.dots[&request].is_empty() {
            self.observer.violations.push(format!(
                "P1: operation {request} was acknowledged while it was on {holders} disks"
            ));
        }
    }

    /// On a healthy cluster, a quorum holds what a Redis read shows, so no later read shows less.
    /// A history shows a step back only if a second read falls into the same short window.
    pub(super) fn observe_redis_read(&mut self, id: u64, key: usize, shown: &State) {
        let is_healthy = !self.has_faults && self.history.faults.is_empty();
        let holders = self.holders(key, |state| state.context.covers_all(&shown.context));
        if is_healthy && !shown.context.is_empty() && holders < QUORUM {
            let text = format!("P4: the Redis read {id} shows what is on {holders} disks");
            self.observer.violations.push(text);
        }
    }

    /// Whether a violation is only that an answer shows a replaced value which was decided twice.
    pub(super) fn is_second_copy(&self, violation: &Violation) -> bool {
        let (value, all) = (&violation.value, &self.history.operations);
        let answer = all.iter().find(|it| it.id == violation.operations[0]);
        let write = all.iter().find(|it| it.value.as_ref() == Some(value));
        let dots = write.and_then(|it| self.observer.dots.get(&it.id.into()));
        matches!(violation.kind, Breach::FalseSibling | Breach::Stale)
            && dots.is_some_and(|dots| dots.len() > 1)
            && answer.is_some_and(|it| it.values.iter().flatten().any(|shown| shown == value))
    }

    /// How many nodes have such a state of the key on their disks.
    fn holders(&self, key: usize, fits: impl Fn(&State) -> bool) -> usize {
        let has_it = |node: &usize| {
            let mut records = self.nodes[*node].records.iter();
            records.any(|(place, record)| place.0 == key && fits(&record.state))
        };
        (0..NAMES.len()).filter(has_it).count()
    }
}
