//! Counts and durations of the client operations that this node coordinated.

use std::time::Duration;

use super::counter::{Counters, Label, labels};
use super::histogram::{Histogram, SIBLINGS, Shown};

labels! {
    /// A client operation.
    Operation {
        Get "get",
        /// A write of a key that must have no value.
        Create "create",
        Put "put",
        Delete "delete",
        /// A page of keys.
        List "list",
        /// A change of a counter, a set or a map, or a renewal.
        Change "change",
    }
}

labels! {
    /// The outcome of an operation.
    Outcome {
        Done "done",
        /// There was nothing to read or to delete.
        NotFound "not_found",
        /// A create found a value.
        AlreadyExists "already_exists",
        /// The key's values did not match the write's condition.
        ConditionFailed "condition_failed",
        /// One more sibling would have been too many.
        TooManySiblings "too_many_siblings",
        /// The `Idempotency-Key` was used for another request.
        RequestReused "request_reused",
        /// Too few replicas responded.
        QuorumNotMet "quorum_not_met",
        DeadlineExceeded "deadline_exceeded",
        /// Too many requests were in flight.
        Overloaded "overloaded",
        /// The node was in no ring.
        NotServing "not_serving",
        /// The disks of too many owners were full.
        StorageFull "storage_full",
        /// A change was for another type than its key or field has.
        WrongType "wrong_type",
        /// A sum would not have fitted into 64 bits.
        Overflow "overflow",
        /// A set or a map would have been too large, or is too large to be taken whole.
        TooManyEntries "too_many_entries",
    }
}

/// All operations of a node since its start.
#[derive(Debug)]
pub struct OperationCounts {
    outcomes: Counters,
    hinted: Counters,
    durations: Box<[Histogram]>,
    siblings: Histogram,
    /// The reads that have found a value, and the others.
    lookups: Counters,
}

impl Default for OperationCounts {
    fn default() -> Self {
        let operations = Operation::ALL.len();
        Self {
            outcomes: Counters::new(operations * Outcome::ALL.len()),
            hinted: Counters::new(operations),
            durations: (0..operations).map(|_| Histogram::of_durations()).collect(),
            siblings: Histogram::new(SIBLINGS),
            lookups: Counters::new(2),
        }
    }
}

impl OperationCounts {
    /// Counts the end of an operation.
    pub fn ended(&self, operation: Operation, outcome: Outcome) {
        self.outcomes.count(place(operation, outcome));
    }

    /// Records the duration of an admitted operation.
    pub fn took(&self, operation: Operation, duration: Duration) {
        if let Some(histogram) = self.durations.get(operation.number()) {
            histogram.took(duration);
        }
    }

    /// Counts an answer that relied on a fallback node.
    pub fn hinted(&self, operation: Operation) {
        self.hinted.count(operation.number());
    }

    /// Records the number of siblings that a read returned.
    pub fn showed(&self, siblings: usize) {
        self.siblings.met(siblings as u64);
        self.lookups.count(usize::from(siblings == 0));
    }

    /// The numbers of the reads that have found a value, and of those that have found none.
    pub fn hits_and_misses(&self) -> [u64; 2] {
        [0, 1].map(|place| self.lookups.at(place))
    }

    /// The number of operations with this outcome.
    pub fn outcomes(&self, operation: Operation, outcome: Outcome) -> u64 {
        self.outcomes.at(place(operation, outcome))
    }

    /// The number of operations with any outcome.
    pub fn answered(&self, operation: Operation) -> u64 {
        let outcomes = Outcome::ALL.iter();
        outcomes.map(|o| self.outcomes(operation, *o)).sum()
    }

    /// The failures caused by the cluster rather than by the request.
    pub fn failures(&self, operation: Operation) -> u64 {
        let failures = Outcome::ALL.iter().filter(|outcome| outcome.is_failure());
        failures.map(|o| self.outcomes(operation, *o)).sum()
    }

    /// The number of answers that relied on a fallback node.
    pub fn hinted_answers(&self, operation: Operation) -> u64 {
        self.hinted.at(operation.number())
    }

    /// The durations of the operations.
    pub fn durations(&self, operation: Operation) -> Shown {
        let histogram = self.durations.get(operation.number());
        histogram.map_or_default(Histogram::shown)
    }

    /// The numbers of siblings that reads returned.
    pub fn siblings(&self) -> Shown {
        self.siblings.shown()
    }
}

impl Outcome {
    /// Whether the cluster, not the request, caused a failure.
    pub fn is_failure(self) -> bool {
        match self {
            Self::Done
            | Self::NotFound
            | Self::AlreadyExists
            | Self::ConditionFailed
            | Self::TooManySiblings
            | Self::RequestReused
            | Self::WrongType
            | Self::Overflow
            | Self::TooManyEntries => false,
            Self::QuorumNotMet
            | Self::DeadlineExceeded
            | Self::Overloaded
            | Self::NotServing
            | Self::StorageFull => true,
        }
    }
}

fn place(operation: Operation, outcome: Outcome) -> usize {
    operation.number() * Outcome::ALL.len() + outcome.number()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operation_and_outcome_is_counted_apart() {
        let counts = OperationCounts::default();
        for operation in Operation::ALL {
            for (times, outcome) in Outcome::ALL.iter().enumerate() {
                (0..times).for_each(|_| counts.ended(*operation, *outcome));
            }
        }
        for operation in Operation::ALL {
            for (times, outcome) in Outcome::ALL.iter().enumerate() {
                assert_eq!(counts.outcomes(*operation, *outcome), times as u64);
            }
            assert_eq!(counts.failures(*operation), 6 + 7 + 8 + 9 + 10);
        }
        counts.took(Operation::Put, Duration::from_millis(1));
        assert_eq!(counts.durations(Operation::Put).count(), 1);
        assert_eq!(counts.durations(Operation::Get).count(), 0);
    }
}
