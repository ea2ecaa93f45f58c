//! Searches for one order of a key's steps that respects real time, and the order within each pipeline.
//!
//! A position is the key's content, the answered requests that have their place, and the unknown writes that were used.
//! These rules keep the search small, and none of them loses an order:
//!
//! - An answer that fits the content and changes nothing is placed at once.
//! - A value is not replaced while a request still needs it, since values are unique.
//! - Of interchangeable writes, only the most urgent one is tried. A write that another request must follow is unique.
//! - An unknown write of one field is tried only when a request that is due needs another content there.
//! - Positions with fewer unknown writes come first. One that differs only by using more of them is dropped.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap, HashSet};

use super::model::{
    CertainStep, FieldContent, FieldEffect, FieldNeed, KeySteps, KeyTransition, ModelKey,
};
use crate::history::strong::CheckedRequest;

/// The result of a search.
pub(super) enum OrderFound<'a> {
    Yes,
    /// The longest valid order leaves this state, and these requests are due then, or need one of its values later.
    No {
        state: ModelKey,
        next: Vec<&'a CheckedRequest>,
    },
    /// The budget is used up.
    GaveUp,
}

/// The key after some of the answered requests.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct OrderPrefix {
    /// The steps from this index on must wait for one that is due.
    waiting_from: usize,
    /// The steps without a place that no other one must precede.
    due: Vec<usize>,
    state: ModelKey,
}

/// A point of the search. The greatest one is visited next.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct OrderPosition {
    unknown_writes: Reverse<usize>,
    placed: usize,
    prefix: OrderPrefix,
    /// The group of each unknown write that was used, sorted.
    used: Vec<usize>,
}

/// The steps of a key, with an index for the search.
struct OrderSearch<'a, 'b> {
    steps: &'b KeySteps<'a>,
    /// The last step that needs a unique value in a field.
    last_need: HashMap<(usize, FieldContent), usize>,
}

/// Searches through at most `budget` positions.
pub(super) fn search<'a>(steps: &KeySteps<'a>, budget: usize) -> OrderFound<'a> {
    let search = OrderSearch::of(steps);
    let start = OrderPrefix {
        waiting_from: 0,
        due: Vec::new(),
        state: steps.start,
    };
    let mut furthest = (0, start.clone());
    let mut open = BinaryHeap::from([search.position(start, Vec::new())]);
    let mut visited: HashMap<OrderPrefix, Vec<Vec<usize>>> = HashMap::new();
    let mut positions = 0;
    while let Some(position) = open.pop() {
        if position.prefix.due.is_empty() {
            return OrderFound::Yes;
        }
        let earlier = visited.entry(position.prefix.clone()).or_default();
        if earlier.iter().any(|used| is_within(used, &position.used)) {
            continue;
        }
        earlier.push(position.used.clone());
        let next = search.successors(&position);
        // Comparing with earlier visits is work too.
        positions += next.len() + earlier.len() / 16;
        if positions > budget {
            return OrderFound::GaveUp;
        }
        open.extend(next);
        if position.placed >= furthest.0 {
            furthest = (position.placed + 1, position.prefix);
        }
    }
    let (_, prefix) = furthest;
    let held = prefix.state.fields.into_iter().enumerate();
    let later = held.filter_map(|value| search.last_need.get(&value).copied());
    let mut next: BTreeSet<usize> = later.filter(|it| *it >= prefix.waiting_from).collect();
    next.extend(prefix.due);
    let next = next.into_iter().filter_map(|it| steps.certain.get(it));
    OrderFound::No {
        state: prefix.state,
        next: next.map(|it| it.request).collect(),
    }
}

/// Whether one sorted list is a part of another.
fn is_within(part: &[usize], whole: &[usize]) -> bool {
    let mut whole = whole.iter();
    part.iter().all(|item| whole.any(|it| it == item))
}

impl<'a, 'b> OrderSearch<'a, 'b> {
    fn of(steps: &'b KeySteps<'a>) -> Self {
        let certain = steps.certain.iter().map(|it| &it.transition);
        let all = (certain.clone()).chain(steps.possible.iter().map(|it| &it.transition));
        let increments = all.filter(|it| it.effect == FieldEffect::Increment);
        // The sums of a counter come again after a delete.
        let counters: HashSet<&usize> = increments.flat_map(|it| it.fields).collect();
        let mut last_need = HashMap::new();
        for (index, transition) in certain.enumerate() {
            for (field, need) in &transition.needs {
                if let FieldNeed::Is(value @ FieldContent::Number(_)) = need
                    && !counters.contains(field)
                {
                    last_need.insert((*field, *value), index);
                }
            }
        }
        Self { steps, last_need }
    }

    fn due(&self, prefix: &OrderPrefix) -> impl Iterator<Item = (usize, &'b CertainStep<'a>)> {
        let indexes = prefix.due.iter();
        indexes.filter_map(|index| Some((*index, self.steps.certain.get(*index)?)))
    }

    /// The time by which the next step must take effect.
    fn deadline(&self, prefix: &OrderPrefix) -> u64 {
        let ends = self.due(prefix).map(|(_, step)| step.request.completed);
        ends.min().unwrap_or(u64::MAX)
    }

    /// Whether the request before it in its pipeline has its place. That one is due no later than the step itself.
    fn is_next_of_its_client(&self, prefix: &OrderPrefix, step: &CertainStep<'_>) -> bool {
        let is_due = |id| self.due(prefix).any(|(_, it)| it.request.id == id);
        !step.request.after.is_some_and(is_due)
    }

    /// The position after this prefix, and after all answers that then fit and change nothing.
    fn position(&self, mut prefix: OrderPrefix, used: Vec<usize>) -> OrderPosition {
        let state = prefix.state;
        let fits = |step: &CertainStep<'_>, earlier: &OrderPrefix| {
            step.transition.effect == FieldEffect::Nothing
                && state.after(&step.transition, 0) == Some(state)
                && self.is_next_of_its_client(earlier, step)
        };
        let certain = &self.steps.certain;
        for index in std::mem::take(&mut prefix.due) {
            if !certain.get(index).is_some_and(|step| fits(step, &prefix)) {
                prefix.due.push(index);
            }
        }
        let mut deadline = self.deadline(&prefix);
        while let Some(step) = certain.get(prefix.waiting_from)
            && step.request.invoked <= deadline
        {
            if !fits(step, &prefix) {
                prefix.due.push(prefix.waiting_from);
                deadline = deadline.min(step.request.completed);
            }
            prefix.waiting_from += 1;
        }
        OrderPosition {
            unknown_writes: Reverse(used.len()),
            placed: prefix.waiting_from - prefix.due.len(),
            prefix,
            used,
        }
    }

    fn successors(&self, position: &OrderPosition) -> Vec<OrderPosition> {
        let OrderPosition { prefix, used, .. } = position;
        let mut next = Vec::new();
        let mut due: Vec<_> = self.due(prefix).collect();
        due.sort_by_key(|(_, step)| step.request.completed);
        let deadline = self.deadline(prefix);
        let mut tried = Vec::new();
        for (index, step) in due {
            let id = Some(step.request.id);
            let has_follower = self.due(prefix).any(|(_, it)| it.request.after == id);
            let kind = (&step.transition, id.filter(|_| has_follower));
            if self.is_next_of_its_client(prefix, step) && !tried.contains(&kind) {
                tried.push(kind);
                let mut rest = prefix.clone();
                rest.due.retain(|other| *other != index);
                let after = self.after(rest, &step.transition, deadline);
                next.extend(after.map(|after| self.position(after, used.clone())));
            }
        }
        for (group, steps) in self.steps.possible.iter().enumerate() {
            let place = used.partition_point(|it| *it <= group);
            let spent = place - used.partition_point(|it| *it < group);
            if steps.invoked.get(spent).is_some_and(|at| *at <= deadline)
                && self.may_help(prefix, &steps.transition)
                && let Some(after) = self.after(prefix.clone(), &steps.transition, deadline)
                && after.state != prefix.state
            {
                let mut used = used.clone();
                used.insert(place, group);
                next.push(self.position(after, used));
            }
        }
        next
    }

    /// The prefix after a transition, unless that is impossible or removes a value that is still needed.
    fn after(
        &self,
        mut prefix: OrderPrefix,
        transition: &KeyTransition<'_>,
        deadline: u64,
    ) -> Option<OrderPrefix> {
        let before = prefix.state;
        prefix.state = before.after(transition, deadline)?;
        let is_needed = |field: usize, value: FieldContent| {
            let need = (field, FieldNeed::Is(value));
            self.last_need.get(&(field, value)).is_some_and(|last| {
                *last >= prefix.waiting_from
                    || (self.due(&prefix)).any(|(_, step)| step.transition.needs.contains(&need))
            })
        };
        let mut fields = before.fields.iter().zip(prefix.state.fields).enumerate();
        let is_lost = fields.any(|(field, (old, new))| *old != new && is_needed(field, *old));
        (!is_lost).then_some(prefix)
    }

    /// Whether an unknown write may be of use now. Otherwise it can take effect later, or never.
    fn may_help(&self, prefix: &OrderPrefix, write: &KeyTransition<'_>) -> bool {
        let &[field] = write.fields else {
            return true;
        };
        let Some(&held) = prefix.state.fields.get(field) else {
            return false;
        };
        let needs = self.due(prefix).flat_map(|(_, it)| &it.transition.needs);
        let mut unmet = needs.filter(|(at, need)| *at == field && !need.is_met_by(held));
        unmet.any(|(_, need)| match (write.effect, need) {
            // `Absent` sorts before every number.
            (FieldEffect::Increment, FieldNeed::Is(wanted)) => held < *wanted,
            _ => true,
        })
    }
}
