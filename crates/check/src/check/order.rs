//! P14: without faults, a key's writes without a clock, their refusals and its strict reads must be
//! those of a single server. That is, they must be linearizable as one register.
//!
//! The check searches for such an order, depth first. Three rules keep the search small: an answer
//! that fits the current value is taken at once; a value is not replaced while an operation still
//! needs it, since values are unique; and of interchangeable writes only the most urgent is tried.

#[cfg(test)]
mod tests;

use std::collections::HashSet;

use super::key::KeyHistory;
use super::violation::{Breach, Findings, describe, shows};
use crate::history::{ClientAction, ClientOutcome, Expected, History, Operation};

/// The search gives up after this many positions, and the key does not count as checked.
const MAX_POSITIONS: usize = 20_000;

/// The most concurrent operations that a message names.
const MAX_NAMED: usize = 8;

/// The content of the register.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum RegisterValue<'a> {
    Nothing,
    Value(&'a str),
    /// A value that no answer showed and no condition named.
    Unseen,
}

/// What the register must hold when an operation takes effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Requirement<'a> {
    Anything,
    AnyValue,
    Exactly(RegisterValue<'a>),
    /// Several values, which a register never holds.
    Siblings,
}

/// An operation on the register.
struct OrderStep<'a> {
    operation: &'a Operation,
    need: Requirement<'a>,
    /// What it writes; `None` for a read or a refusal.
    leaves: Option<RegisterValue<'a>>,
}

/// A point of the search.
struct SearchPosition<'a> {
    held: RegisterValue<'a>,
    last_write: Option<&'a Operation>,
    /// The indexes of the steps that are not in the order yet, in the order of their invocation.
    left: Vec<usize>,
}

/// The result of a search.
enum SearchEnd<'a> {
    Ordered,
    /// There is no order. The longest attempt ended here.
    Stuck(SearchPosition<'a>),
    GaveUp,
}

/// The steps of one key, in the order of their invocation.
struct OrderSteps<'a>(Vec<OrderStep<'a>>);

/// Checks the key if P14 applies to it, and returns whether it was checked.
pub(super) fn check(history: &History, key: &KeyHistory<'_>, findings: &mut Findings) -> bool {
    let operations = &key.operations;
    // Earlier releases recorded neither field, and did not promise an order.
    let Some(first) = operations
        .iter()
        .find(|o| o.latest || o.condition.is_some())
    else {
        return false;
    };
    if !operations.iter().all(|o| is_promised(history, o)) {
        return false;
    }
    let mut note = |ids, text| findings.note_among(Breach::Unordered, &first.key, ids, text);
    if let Some((operation, why)) = operations.iter().find_map(|o| Some((o, impossible(o)?))) {
        note(vec![operation.id], format!("{why}: {}", shows(operation)));
        return true;
    }
    let steps = OrderSteps::of(operations);
    match steps.search() {
        SearchEnd::Ordered => true,
        SearchEnd::GaveUp => false,
        SearchEnd::Stuck(position) => {
            let (ids, text) = steps.explain(&position);
            note(ids, text);
            true
        }
    }
}

/// Whether the operation leaves its key a register under P14.
fn is_promised(history: &History, operation: &Operation) -> bool {
    let has_clock =
        operation.clock.is_some() || (operation.op == ClientAction::Put && !operation.latest);
    is_calm(history, operation) && !has_clock && operation.ttl.is_none()
}

/// Whether the key's deciding owner has certainly answered this operation in time. A final read always counts as calm.
pub(super) fn is_calm(history: &History, operation: &Operation) -> bool {
    let mut faults = history.faults.iter();
    let has_no_fault = history.were_all_up(operation)
        && !faults.any(|f| f.from <= operation.completed && operation.invoked <= f.until);
    // A fallback replaces an owner that did not answer in time.
    let used_fallback = operation.op != ClientAction::Get && operation.hinted > Some(0);
    let is_known = operation.result != ClientOutcome::Info;
    operation.is_final() || has_no_fault && is_known && !used_fallback
}

/// Why a single server never gives this answer, whatever came before.
fn impossible(operation: &Operation) -> Option<&'static str> {
    let Requirement::Exactly(shown) = Requirement::of_values(operation.values.as_deref()?) else {
        return Some("writes without a clock created a conflict");
    };
    let is_unfounded = operation.op != ClientAction::Get
        && is_conflict(operation)
        && Requirement::of_write(operation).is_met_by(shown);
    is_unfounded.then_some("a write was refused although its condition held")
}

/// Whether the write was refused for the values that the key had.
fn is_conflict(write: &Operation) -> bool {
    matches!(
        &*write.answer,
        "409 already_exists" | "412 condition_failed"
    )
}

impl<'a> Requirement<'a> {
    fn of_values(values: &'a [String]) -> Self {
        match values {
            [] => Self::Exactly(RegisterValue::Nothing),
            [value] => Self::Exactly(RegisterValue::Value(value)),
            _ => Self::Siblings,
        }
    }

    /// What the write needs to succeed.
    fn of_write(write: &'a Operation) -> Self {
        match (&write.condition, write.op) {
            (Some(Expected::Values(values)), _) => Self::of_values(values),
            (Some(Expected::Absent), _) | (None, ClientAction::Post) => {
                Self::Exactly(RegisterValue::Nothing)
            }
            (Some(Expected::Present), _) | (None, ClientAction::Delete) => Self::AnyValue,
            (None, ClientAction::Put | ClientAction::Get | ClientAction::Patch) => Self::Anything,
        }
    }

    fn is_met_by(self, held: RegisterValue<'_>) -> bool {
        match self {
            Self::Anything => true,
            Self::AnyValue => held != RegisterValue::Nothing,
            Self::Exactly(wanted) => wanted == held,
            Self::Siblings => false,
        }
    }
}

impl<'a> OrderStep<'a> {
    /// `None` if the operation says nothing about the register. Final reads count as strict ones.
    fn of(operation: &'a Operation) -> Option<Self> {
        let (need, leaves) = if operation.is_acked() {
            let value = operation.value.as_deref();
            let leaves = value.map_or(RegisterValue::Nothing, RegisterValue::Value);
            (Requirement::of_write(operation), Some(leaves))
        } else if operation.op == ClientAction::Delete && operation.answer == "404 not_found" {
            (Requirement::Exactly(RegisterValue::Nothing), None)
        } else if is_conflict(operation)
            || operation.is_read() && (operation.strict || operation.is_final())
        {
            (Requirement::of_values(operation.values.as_deref()?), None)
        } else {
            return None;
        };
        Some(Self {
            operation,
            need,
            leaves,
        })
    }

    /// The value that the step needs, if it needs a certain one.
    fn needed_value(&self) -> Option<RegisterValue<'a>> {
        let Requirement::Exactly(value @ RegisterValue::Value(_)) = self.need else {
            return None;
        };
        Some(value)
    }
}

impl<'a> OrderSteps<'a> {
    fn of(operations: &[&'a Operation]) -> Self {
        let mut steps: Vec<OrderStep<'a>> =
            operations.iter().filter_map(|o| OrderStep::of(o)).collect();
        let mut seen: HashSet<RegisterValue<'a>> =
            steps.iter().filter_map(OrderStep::needed_value).collect();
        seen.insert(RegisterValue::Nothing);
        for step in &mut steps {
            if step.leaves.is_some_and(|value| !seen.contains(&value)) {
                step.leaves = Some(RegisterValue::Unseen);
            }
        }
        Self(steps)
    }

    fn search(&self) -> SearchEnd<'a> {
        let all: Vec<usize> = (0..self.0.len()).collect();
        let mut open = vec![self.after(None, &all)];
        let mut visited = HashSet::new();
        let mut furthest: Option<SearchPosition<'a>> = None;
        while let Some(position) = open.pop() {
            if position.left.is_empty() {
                return SearchEnd::Ordered;
            }
            if !visited.insert((position.held, position.left.clone())) {
                continue;
            }
            if visited.len() > MAX_POSITIONS {
                return SearchEnd::GaveUp;
            }
            let writes = self.next_writes(&position).into_iter().rev();
            open.extend(writes.map(|write| self.after(Some(write), &position.left)));
            if (furthest.as_ref()).is_none_or(|best| position.left.len() < best.left.len()) {
                furthest = Some(position);
            }
        }
        furthest.map_or(SearchEnd::Ordered, SearchEnd::Stuck)
    }

    /// The position after this write, or at the start, and after all answers that then fit.
    fn after(&self, write: Option<usize>, left: &[usize]) -> SearchPosition<'a> {
        let step = write.and_then(|write| self.0.get(write));
        let held = step
            .and_then(|step| step.leaves)
            .unwrap_or(RegisterValue::Nothing);
        let (mut rest, mut deadline) = (Vec::with_capacity(left.len()), u64::MAX);
        for (index, step) in self.among(left).filter(|(index, _)| Some(*index) != write) {
            let is_due = step.operation.invoked <= deadline;
            if !(is_due && step.leaves.is_none() && step.need.is_met_by(held)) {
                deadline = deadline.min(step.operation.completed);
                rest.push(index);
            }
        }
        SearchPosition {
            held,
            last_write: step.map(|step| step.operation),
            left: rest,
        }
    }

    /// The writes that are worth trying next, the most urgent first.
    fn next_writes(&self, position: &SearchPosition<'a>) -> Vec<usize> {
        let waiting = self.waiting(position);
        let (mut writes, mut kinds) = (Vec::new(), Vec::new());
        for (index, step) in self.due(position) {
            let is_possible = step.leaves.is_some()
                && step.need.is_met_by(position.held)
                && waiting.iter().all(|(other, _)| *other == index);
            if is_possible && !kinds.contains(&(step.need, step.leaves)) {
                kinds.push((step.need, step.leaves));
                writes.push(index);
            }
        }
        writes
    }

    /// The remaining steps that no other one must precede, in the order of their completion.
    fn due(&self, position: &SearchPosition<'a>) -> Vec<(usize, &OrderStep<'a>)> {
        let (mut due, mut deadline) = (Vec::new(), u64::MAX);
        for (index, step) in self.among(&position.left) {
            if step.operation.invoked > deadline {
                break;
            }
            deadline = deadline.min(step.operation.completed);
            due.push((index, step));
        }
        due.sort_by_key(|(_, step)| step.operation.completed);
        due
    }

    /// The remaining steps that need the current value.
    fn waiting(&self, position: &SearchPosition<'a>) -> Vec<(usize, &OrderStep<'a>)> {
        let left = self.among(&position.left);
        left.filter(|(_, step)| step.needed_value() == Some(position.held))
            .collect()
    }

    fn among(&self, indexes: &[usize]) -> impl Iterator<Item = (usize, &OrderStep<'a>)> {
        let indexes = indexes.iter();
        indexes.filter_map(|index| Some((*index, self.0.get(*index)?)))
    }

    /// The operations that contradict each other at a dead end, and a description.
    fn explain(&self, position: &SearchPosition<'a>) -> (Vec<u64>, String) {
        let mut next = self.due(position);
        next.truncate(MAX_NAMED);
        let is_new = |index: usize| next.iter().all(|(named, _)| *named != index);
        let mut waiting = self.waiting(position).into_iter();
        let later = waiting.find(|(index, _)| is_new(*index));
        next.extend(later);
        let next: Vec<&Operation> = next.iter().map(|(_, step)| step.operation).collect();
        let texts: Vec<String> = next.iter().map(|operation| effect(operation)).collect();
        let start = position.last_write.map_or_else(
            || "The key starts without a value".to_owned(),
            |write| format!("The longest valid order ends when {}", effect(write)),
        );
        let ids = next.into_iter().chain(position.last_write).map(|o| o.id);
        let text = format!(
            "no single server could give these answers. {start}. These operations cannot all \
             follow: {}",
            texts.join("; ")
        );
        (ids.collect(), text)
    }
}

/// An operation and what it wrote or showed, in words.
fn effect(operation: &Operation) -> String {
    match &operation.value {
        _ if !operation.is_acked() => shows(operation),
        Some(value) => format!("{} writes {value}", describe(operation)),
        None => format!("{} deletes the key", describe(operation)),
    }
}
