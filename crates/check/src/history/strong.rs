//! What the clients of strong keys record. A key has numbered fields, and each field holds a number or nothing. A string
//! or a counter has only field 0.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ClientOutcome;

/// The most fields of a key.
pub const FIELDS: usize = 5;

/// The most elements that a worker pops at once.
pub const MOST_POPPED: usize = 2;

/// The `answer` of a request whose client has stopped waiting, and closed its connection.
pub const GAVE_UP: &str = "the client gave up";

/// One request on one key. Times are microseconds since the run began.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedRequest {
    pub id: u64,
    pub session: u32,
    pub endpoint: String,
    pub key: String,
    /// The Redis command or the HTTP method, for messages.
    pub command: String,
    pub action: CheckedAction,
    /// The fields that it reads or changes.
    pub fields: Vec<usize>,
    /// What a write stores in each field; `None` deletes them. Only a renewal repeats the value of another write.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<i64>,
    /// What its field must hold for a write to take effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<CheckedCondition>,
    /// If the value expires: the time until which it must last, or 0 in a run with wrong clocks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasts_until: Option<u64>,
    /// In a pipeline: the id of the answered request on the same key that it must follow. Both have the same times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    pub invoked: u64,
    pub completed: u64,
    /// `Ok` also for a write that was refused for its condition.
    pub result: ClientOutcome,
    /// Whether the answer says that the condition did not hold.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
    /// The values that the answer showed for each field. For an increment, that is the new sum.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shown: Vec<Vec<i64>>,
    /// The status or the error.
    pub answer: String,
}

/// One request on the accounts of a bank. Each write adds an entry to its account, which is the id of the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedTransaction {
    /// Its key is the name of the bank, and it has no fields.
    pub request: CheckedRequest,
    /// The entries that the answer showed for each account, from before the request's own writes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reads: BTreeMap<String, Vec<u64>>,
    /// The accounts to which it was to add an entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub writes: Vec<String>,
}

/// One request on a job queue. Its elements are numbers, and each is pushed once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueueRequest {
    /// Its key is the name of the queue. It is `refused` if it is an acknowledgement that found nothing.
    pub request: CheckedRequest,
    pub step: QueueStep,
    /// The elements that it pushes or acknowledges, or those in its answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub elements: Vec<u64>,
}

/// What a request does to its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueStep {
    Push,
    /// Takes elements that need no acknowledgement.
    Pop,
    /// Takes new elements, which the queue keeps until they are acknowledged.
    Deliver,
    /// Takes elements that were delivered and not acknowledged.
    Claim,
    Acknowledge,
    /// The last request of a run. It shows all that the queue still keeps.
    Audit,
}

/// What a request does to its fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckedAction {
    #[default]
    Read,
    Write,
    /// Adds 1. An absent field counts as 0.
    Increment,
}

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", content = "value", rename_all = "snake_case")]
pub enum CheckedCondition {
    Absent,
    Present,
    Is(i64),
    /// The write has the clock of this value. It may also take effect on an absent key.
    Covers(i64),
}

/// When the strong rule was in force. A run with clients of strong keys has one such line.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleWindows {
    /// The periods in which P20 had to hold.
    pub windows: Vec<RuleWindow>,
    /// The number of nodes that founded the cluster.
    pub nodes: u16,
    /// What the last change of the rule waited for, if it did not end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stuck: Option<String>,
    /// The keys for which a final read got no answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
}

/// The time from the report that the rule is in force until the request to remove it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleWindow {
    pub from: u64,
    /// `None` if the rule stayed.
    pub until: Option<u64>,
}

impl RuleWindow {
    /// Whether the window lasts at least until this time.
    pub fn lasts_until(&self, time: u64) -> bool {
        self.until.is_none_or(|until| time <= until)
    }

    /// Whether the request began and ended in the window.
    pub fn covers(&self, request: &CheckedRequest) -> bool {
        self.from <= request.invoked && self.lasts_until(request.completed)
    }
}

impl RuleWindows {
    /// Whether P20 had to hold for the request.
    pub fn covers(&self, request: &CheckedRequest) -> bool {
        self.windows.iter().any(|window| window.covers(request))
    }
}

impl CheckedTransaction {
    /// The accounts that it has changed, or may have.
    pub fn written(&self) -> &[String] {
        if self.request.may_have_written() {
            &self.writes
        } else {
            &[]
        }
    }
}

impl CheckedRequest {
    /// Whether it has changed its key, or may have.
    pub fn may_have_written(&self) -> bool {
        self.action != CheckedAction::Read && self.result != ClientOutcome::Fail && !self.refused
    }
}
