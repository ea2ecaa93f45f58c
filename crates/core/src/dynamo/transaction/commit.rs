//! The writes of a transaction, and what has become of them.

use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::coordinator::{Applied, Failure, WriteAnswer, WriteOperation};

/// How many calls of a transaction are under way at once.
pub(super) const CALLS_AT_ONCE: usize = 128;

/// Whether the last of these effects on a key removes something. A new lifetime does not count.
pub(super) fn is_removal(effects: &[KeyCommand], at: u64) -> bool {
    let is_renewal =
        |it: &KeyCommand| matches!(it, KeyCommand::Expire(..) | KeyCommand::ExpireIn(..));
    let last = effects.iter().rfind(|it| it.removes(at) || !is_renewal(it));
    last.is_some_and(|it| it.removes(at))
}

/// How a transaction has failed.
#[derive(Debug, Clone)]
pub enum TransactionFailure {
    /// No write is known to have applied. The failure says whether any may have.
    Whole(Failure),
    /// Some have applied, and one has failed with this. Without a failure, a merge has made it unfit.
    InPart(Option<Failure>),
}

/// The writes of a commit that have yet to be sent, and the combined outcome of those that have ended.
#[derive(Debug, Default)]
pub(super) struct TransactionWrites {
    pub(super) first: Vec<WriteOperation>,
    /// The keys whose last effect removes something. They wait for the others, so a failed move loses nothing.
    pub(super) removals: Vec<WriteOperation>,
    /// The time of the run, if those `removals` that only remove [wait for the others](super::TransactionRun::remove_last).
    pub(super) removes_last: Option<u64>,
    /// Writes that are sent one at a time, starting from the end of the list.
    pub(super) singly: Vec<WriteOperation>,
    has_applied: bool,
    is_unfit: bool,
    failure: Option<Failure>,
}

impl TransactionWrites {
    /// The next writes. There are none after a failure.
    pub(super) fn next_calls(&mut self) -> Vec<WriteOperation> {
        if self.failure.is_some() || self.is_unfit {
            return Vec::new();
        } else if self.first.is_empty() && self.removals.is_empty() {
            return Vec::from_iter(self.singly.pop());
        }
        if let Some(at) = self.removes_last.take_if(|_| self.first.is_empty()) {
            let adds =
                |call: &mut WriteOperation| !call.op.commands().iter().all(|it| it.removes(at));
            self.first.extend(self.removals.extract_if(.., adds));
        }
        let due = if self.first.is_empty() {
            &mut self.removals
        } else {
            &mut self.first
        };
        due.split_off(due.len().saturating_sub(CALLS_AT_ONCE))
    }

    pub(super) fn count(&mut self, outcome: &Result<WriteAnswer, Failure>) {
        match outcome {
            Ok(answer) => {
                self.has_applied = true;
                self.is_unfit |=
                    (answer.returned.iter()).any(|it| matches!(it, Returned::Refused(_)));
            }
            Err(failure) if self.failure.is_none() || failure.applied() == Applied::Unknown => {
                self.failure = Some(failure.clone());
            }
            Err(_) => {}
        }
    }

    pub(super) fn outcome(&mut self) -> Result<(), TransactionFailure> {
        match self.failure.take() {
            None if !self.is_unfit => Ok(()),
            Some(failure) if !self.has_applied => Err(TransactionFailure::Whole(failure)),
            failure => Err(TransactionFailure::InPart(failure)),
        }
    }
}
