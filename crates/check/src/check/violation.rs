//! Violations of promises, with a description and the operations involved.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Serialize, Serializer};

use crate::history::{ClientAction, Expected, Operation};

/// The words by which a report says that a run is inconclusive because of its final reads.
pub const MISSING_READS: &str = "final reads are missing";

/// How a promise was broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Breach {
    /// An acknowledged value is gone, and nothing that had seen it stands in its place.
    Lost,
    /// A value that was never written to the key.
    Phantom,
    /// A value whose write was refused.
    Dirty,
    /// A value that an acknowledged delete had covered.
    Resurrected,
    /// A value that had expired.
    Outlived,
    /// A value beside one that had covered it.
    FalseSibling,
    /// A value twice in one answer.
    Duplicate,
    /// Nodes that do not agree at the end.
    Diverged,
    /// A node that does not agree with itself at the end.
    Flapping,
    /// A strict read without something acknowledged before it.
    Stale,
    /// A strict read without something that its session had seen before, or a Redis read on a
    /// healthy cluster without something that an earlier one has shown.
    NonMonotonic,
    /// A change of members that never ends.
    Stuck,
    /// A request that failed while every node was up.
    Unavailable,
    /// Writes without a clock and strict reads that no single server could have answered so.
    Unordered,
    /// Two creates, or two writes with the same `ETag`, that the owners have both acknowledged.
    TwoWinners,
    /// A watcher that does not end with what a read shows.
    Missed,
    /// A value of a key that is not shared, in another site.
    Leaked,
    /// Requests on a strong key that no single server could have answered so.
    StrongUnordered,
    /// A counter that lacks an acknowledged increment, or has more than were sent.
    Miscounted,
    /// A request on a strong key that failed although its node reached a majority.
    StrongUnavailable,
    /// Such requests took too long while another node failed.
    Slow,
    /// A change of a strong rule that never ends.
    RuleStuck,
    /// Transactions on strong keys that no single server could have answered so.
    BankUnordered,
    /// A transaction on strong keys that failed although its node reached a majority.
    BankUnavailable,
    /// Such transactions took too long while another node failed.
    BankSlow,
    /// An element of a queue that no client has received, or that is gone without an acknowledgement.
    QueueLost,
    /// An element that was never pushed, or whose push was refused.
    QueuePhantom,
    /// An element that was received again, although P22 gives no reason for that.
    QueueDoubled,
    /// An element that was delivered before one that was pushed earlier.
    QueueUnordered,
    /// A request on a queue that failed although its node reached a majority, or a worker that got `TRYAGAIN`.
    QueueUnavailable,
    /// Requests on a queue took too long while another node failed.
    QueueSlow,
}

impl Breach {
    /// The word of the verdict, and the promise that is broken.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Lost => ("LOST", "P1, P2"),
            Self::Phantom => ("PHANTOM", "P6, P11"),
            Self::Dirty => ("DIRTY", "P6"),
            Self::Resurrected => ("RESURRECTED", "P7"),
            Self::Outlived => ("OUTLIVED", "P7, P16"),
            Self::FalseSibling => ("FALSE SIBLING", "P3"),
            Self::Duplicate => ("DUPLICATE", "P3"),
            Self::Diverged => ("DIVERGED", "P8"),
            Self::Flapping => ("FLAPPING", "P8"),
            Self::Stale => ("STALE", "P4"),
            Self::NonMonotonic => ("NON-MONOTONIC", "P4"),
            Self::Stuck => ("STUCK", "P9"),
            Self::Unavailable => ("UNAVAILABLE", "P9"),
            Self::Unordered => ("UNORDERED", "P14"),
            Self::TwoWinners => ("TWO WINNERS", "P14"),
            Self::Missed => ("MISSED", "watch"),
            Self::Leaked => ("LEAKED", "P17"),
            Self::StrongUnordered => ("UNORDERED", "P20"),
            Self::Miscounted => ("MISCOUNTED", "P20"),
            Self::StrongUnavailable => ("UNAVAILABLE", "P20"),
            Self::Slow => ("SLOW", "P20"),
            Self::RuleStuck => ("STUCK", "P20"),
            Self::BankUnordered => ("UNORDERED", "P21"),
            Self::BankUnavailable => ("UNAVAILABLE", "P21"),
            Self::BankSlow => ("SLOW", "P21"),
            Self::QueueLost => ("LOST", "P22"),
            Self::QueuePhantom => ("PHANTOM", "P22"),
            Self::QueueDoubled => ("DOUBLED", "P22"),
            Self::QueueUnordered => ("UNORDERED", "P22"),
            Self::QueueUnavailable => ("UNAVAILABLE", "P22"),
            Self::QueueSlow => ("SLOW", "P22"),
        }
    }
}

impl Serialize for Breach {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.words().0)
    }
}

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Violation {
    pub kind: Breach,
    /// Empty if it is about no key.
    key: String,
    /// Empty if it is about whole answers.
    pub value: String,
    /// What happened.
    text: String,
    /// The relevant operations, starting with the one that shows the violation.
    pub operations: Vec<u64>,
    /// The clock that goes with the value, if its write was answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    clock: Option<String>,
    /// In how many answers it shows.
    answers: usize,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (word, promise) = self.kind.words();
        write!(f, "{word} ({promise})")?;
        if !self.key.is_empty() {
            write!(f, ", key {}", self.key)?;
        }
        write!(f, ": {}", self.text)?;
        if self.answers > 1 {
            write!(f, "; seen in {} answers", self.answers)?;
        }
        if let Some(clock) = &self.clock {
            write!(f, "\n  clock: {clock}")?;
        }
        Ok(())
    }
}

/// The violations by kind, key and value. Repetitions are only counted.
#[derive(Debug, Default)]
pub(super) struct Findings(BTreeMap<(Breach, String, String), Violation>);

impl Findings {
    /// Notes that `read` shows a violation of the value, which another operation wrote or covered.
    pub(super) fn note(
        &mut self,
        kind: Breach,
        read: &Operation,
        (value, of): (&str, Option<&Operation>),
        text: impl FnOnce() -> String,
    ) {
        let place = (kind, read.key.clone(), value.to_owned());
        let violation = self.0.entry(place).or_insert_with(|| Violation {
            kind,
            key: read.key.clone(),
            value: value.to_owned(),
            text: text(),
            operations: [read.id].into_iter().chain(of.map(|o| o.id)).collect(),
            clock: of.and_then(|o| o.token.clone()),
            answers: 0,
        });
        violation.answers += 1;
    }

    /// Records a violation about a write's value. `other` is a related operation.
    pub(super) fn note_write(
        &mut self,
        kind: Breach,
        read: &Operation,
        write: &Operation,
        other: &Operation,
        text: impl FnOnce(&str) -> String,
    ) {
        let value = write.value.as_deref().unwrap_or_default();
        self.note(kind, read, (value, Some(other)), || text(value));
    }

    /// Records a violation that belongs to no single operation.
    pub(super) fn note_whole(&mut self, kind: Breach, key: &str, text: String) {
        self.note_among(kind, key, Vec::new(), text);
    }

    /// Records a violation that these operations show together.
    pub(super) fn note_among(
        &mut self,
        kind: Breach,
        key: &str,
        operations: Vec<u64>,
        text: String,
    ) {
        let violation = Violation {
            kind,
            key: key.to_owned(),
            value: String::new(),
            text,
            operations,
            clock: None,
            answers: 0,
        };
        let place = (kind, key.to_owned(), "whole".to_owned());
        self.0.insert(place, violation);
    }

    /// Whether this violation is already recorded for the write.
    pub(super) fn has(&self, kind: Breach, write: &Operation) -> bool {
        let value = write.value.clone().unwrap_or_default();
        self.0.contains_key(&(kind, write.key.clone(), value))
    }

    /// All of them, the gravest kinds first.
    pub(super) fn into_violations(self) -> Vec<Violation> {
        self.0.into_values().collect()
    }
}

/// An operation in words.
pub(super) fn describe(operation: &Operation) -> String {
    let Operation {
        id,
        session,
        endpoint,
        op,
        answer,
        ..
    } = operation;
    let verb = match op {
        ClientAction::Get if operation.is_final() => "final GET",
        ClientAction::Get if operation.listed && operation.strict => "strict list",
        ClientAction::Get if operation.listed => "list",
        ClientAction::Get if operation.strict => "strict GET",
        ClientAction::Get
        | ClientAction::Post
        | ClientAction::Put
        | ClientAction::Delete
        | ClientAction::Patch => op.method(),
    };
    let via = if operation.redis {
        " by Redis commands"
    } else {
        ""
    };
    let (from, until) = (seconds(operation.invoked), seconds(operation.completed));
    let clock = operation.clock;
    let clock = clock.map(|clock| format!(", with the clock of operation {clock}"));
    let condition = match &operation.condition {
        None => String::new(),
        Some(Expected::Absent) => " if absent".to_owned(),
        Some(Expected::Present) => " if present".to_owned(),
        Some(Expected::Values(values)) => format!(" if it has {}", values.join(", ")),
    };
    format!(
        "operation {id} ({verb}{condition}{via} at {endpoint} by session {session}, {from} to {until} s: \
         {answer}{})",
        clock.unwrap_or_default()
    )
}

/// An operation and what its answer showed, in words.
pub(super) fn shows(operation: &Operation) -> String {
    let values = match operation.values.as_deref() {
        None | Some([]) => "no value".to_owned(),
        Some(values) => values.join(", "),
    };
    format!("{} shows {values}", describe(operation))
}

pub(super) fn seconds(micros: u64) -> String {
    format!("{}.{:03}", micros / 1_000_000, micros / 1000 % 1000)
}

pub(super) fn is_below(part: usize, whole: usize, percent: usize) -> bool {
    part * 100 < whole * percent
}
