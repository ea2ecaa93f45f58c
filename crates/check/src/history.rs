//! The history of a run: one JSON object per line, sufficient to repeat the check.

pub mod strong;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use strong::{CheckedRequest, CheckedTransaction, QueueRequest, RuleWindows};

/// A history that cannot be read, or contradicts itself.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct InvalidHistory(pub String);

/// How far a change has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeStage {
    /// It is requested and not yet confirmed.
    Asked,
    /// Partitions have begun to move.
    Begun,
    /// Half of them have flipped.
    Half,
    /// Nearly all have.
    Late,
}

/// A node's role in a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveRole {
    /// It was asked for the change.
    Proposer,
    /// Another node pulls from it.
    #[serde(rename = "giver")]
    Source,
    /// It pulls.
    Receiver,
}

impl MoveRole {
    pub fn name(self) -> &'static str {
        match self {
            Self::Proposer => "proposer",
            Self::Source => "giver",
            Self::Receiver => "receiver",
        }
    }
}

/// One line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "line", rename_all = "snake_case")]
pub enum HistoryLine {
    /// The first line.
    Run(Run),
    Op(Operation),
    Fault(RecordedFault),
    Convergence(Convergence),
    Rest(Rest),
    AllUp(AllUp),
    Mirror(MirrorResult),
    Site(SiteRecord),
    Skipped(SkippedCheck),
    Strong(CheckedRequest),
    Transaction(CheckedTransaction),
    Rule(RuleWindows),
    Queue(QueueRequest),
    /// A line of release 0.7.0 or earlier about transactions on ordinary keys. It is ignored.
    #[serde(alias = "lock_probe", alias = "moves")]
    Obsolete {},
}

/// A check that the run could not make.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SkippedCheck {
    pub check: String,
    pub why: String,
}

impl SkippedCheck {
    /// The check that a key which was deleted during a [`RecordedReset`] stays deleted.
    pub const WITNESS: &str = "the witness key of a rejoin";
}

/// The parameters of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    pub seed: u64,
    /// The command that repeats the run.
    pub command: String,
    /// The kinds of faults that had to happen.
    #[serde(default)]
    pub faults: Vec<String>,
}

/// A client's operation. Times are microseconds since the run began, by one monotonic clock.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the fields of a recorded line"
)]
pub struct Operation {
    pub id: u64,
    /// The client. Its operations never overlap.
    pub session: u32,
    pub endpoint: String,
    pub phase: RunPhase,
    pub key: String,
    pub op: ClientAction,
    /// Whether only owners were to serve.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub strict: bool,
    /// Whether the key was read by a list.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub listed: bool,
    /// Whether it was sent as commands of Redis.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub redis: bool,
    /// The name of the written value, unique within the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The names of the parts that a PATCH adds to the value.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub adds: Vec<String>,
    /// The members that it removes, and the fields that it removes or sets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removes: Vec<String>,
    /// The lifetime of the value in seconds, if it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
    /// The operation whose answer carried the clock that was sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<u64>,
    /// Whether it is a PUT that sent no clock and replaces whatever is there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub latest: bool,
    /// How many sites had to hold the write before its answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sites: Option<usize>,
    /// What the key had to hold for the write to take effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub condition: Option<Expected>,
    pub invoked: u64,
    /// When the answer arrived, or the request failed.
    pub completed: u64,
    /// When it was decided for the last time; 0 if never. Only a simulation knows that.
    #[serde(skip)]
    pub last_decided: Option<u64>,
    /// The numbers of the nodes that have decided it. Only a simulation knows them.
    #[serde(skip)]
    pub deciders: Option<Vec<usize>>,
    pub result: ClientOutcome,
    /// The status and error code, or the connection error.
    pub answer: String,
    /// Of the acknowledgements, how many came from fallbacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hinted: Option<u32>,
    /// The values that the answer showed; empty if it showed that there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub values: Option<Vec<String>>,
    /// The clock of the answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

/// The condition of a write.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expected {
    /// `If-None-Match: *`.
    Absent,
    /// `If-Match: *`.
    Present,
    /// `If-Match` with an `ETag`: the sorted names of the values that it stood for.
    Values(Vec<String>),
}

/// The phase of the run in which an operation began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunPhase {
    /// No fault is active.
    #[default]
    Calm,
    /// At least one fault is active.
    Faults,
    /// The first round of final reads, after healing and convergence.
    Final1,
    /// The second round of final reads.
    Final2,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum ClientAction {
    #[default]
    Get,
    /// A write of a key without a value.
    Post,
    Put,
    Delete,
    /// A change of a counter, a set or a map, or a renewal.
    Patch,
}

/// The known effect of an operation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientOutcome {
    /// Done.
    Ok,
    /// Certainly not applied: 4xx, `not_applied`, or nothing was sent.
    Fail,
    /// Unknown.
    #[default]
    Info,
}

/// A fault that is over.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedFault {
    pub kind: String,
    /// The nodes it hit, in words.
    pub target: String,
    /// When it began, in microseconds.
    pub from: u64,
    pub until: u64,
    /// Whether the fault had an effect.
    #[serde(rename = "bit")]
    pub had_effect: bool,
    /// Whether this is a planned step in a run without other faults. It then excuses no failure of a request (P19).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub planned: bool,
    /// The role of the node that was killed during a membership change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<MoveRole>,
    /// How far the change had come.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment: Option<ChangeStage>,
    /// The client addresses of the nodes that it stopped or harmed, or cut off from two or more others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed: Vec<String>,
    /// Whether it only killed or paused a node, or cut links. P20 then allows no error at the other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outage: bool,
}

/// The result of comparing the replicas after the last fault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Convergence {
    /// Microseconds until the owners converged, or until the wait timed out.
    pub after: u64,
    /// The keys whose owners still differed.
    pub differing: Vec<String>,
}

/// The state of the ring after the last fault.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rest {
    /// Microseconds until no partition moved, or until the wait timed out.
    pub after: u64,
    /// Descriptions of activity that had not ended.
    pub restless: Vec<String>,
}

/// A period in which every node ran and reached every other one. Members may have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllUp {
    /// When it began, in microseconds.
    pub from: u64,
    pub until: u64,
}

/// The result of comparing a watcher's copy of a prefix with the final reads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorResult {
    pub endpoint: String,
    pub prefix: String,
    /// The number of keys that were read.
    pub keys: usize,
    pub differing: Vec<MirrorDifference>,
}

/// The values of a key in a mirror, and in a read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MirrorDifference {
    pub key: String,
    pub mirrored: BTreeSet<String>,
    pub read: BTreeSet<String>,
}

/// What only a run with several sites records. Times are in microseconds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum SiteRecord {
    Layout(RecordedSites),
    Arrival(RecordedArrival),
    Reset(RecordedReset),
    /// A period in which no node of the home site had a fault.
    SteadyHome(AllUp),
    /// All sites have forgotten a tombstone that they held.
    CleanUp {
        at: u64,
    },
    /// After a rejoin, a site shows a key that the run itself had deleted.
    Returned {
        site: String,
        key: String,
    },
}

/// The sites of a run, and what they share.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedSites {
    /// The site of each endpoint.
    pub endpoints: BTreeMap<String, String>,
    /// The prefix of the shared keys.
    pub shared: String,
    /// The prefix of the shared keys that have a home, and that site.
    pub homed: String,
    pub home: String,
}

/// A site's report that the writes which it acknowledged before `before` are in all other sites.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedArrival {
    pub site: String,
    pub before: u64,
    pub asked: u64,
    pub answered: u64,
}

/// A period in which a site was forgotten or restored, discarded its shared keys, and copied them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedReset {
    pub site: String,
    pub from: u64,
    pub until: u64,
    /// Whether its other keys went back to a backup.
    pub restored: bool,
}

/// The whole history of a run, in any order. Missing parts were not observed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    pub run: Option<Run>,
    pub operations: Vec<Operation>,
    pub faults: Vec<RecordedFault>,
    pub convergence: Option<Convergence>,
    pub rest: Option<Rest>,
    pub all_up: Vec<AllUp>,
    pub mirrors: Vec<MirrorResult>,
    pub sites: Vec<SiteRecord>,
    pub skipped: Vec<SkippedCheck>,
    pub strong: Vec<CheckedRequest>,
    pub transactions: Vec<CheckedTransaction>,
    pub rule: Option<RuleWindows>,
    pub queues: Vec<QueueRequest>,
}

impl History {
    pub fn add(&mut self, line: HistoryLine) {
        match line {
            HistoryLine::Run(run) => self.run = Some(run),
            HistoryLine::Op(operation) => self.operations.push(operation),
            HistoryLine::Fault(fault) => self.faults.push(fault),
            HistoryLine::Convergence(convergence) => self.convergence = Some(convergence),
            HistoryLine::Rest(rest) => self.rest = Some(rest),
            HistoryLine::AllUp(period) => self.all_up.push(period),
            HistoryLine::Mirror(mirror) => self.mirrors.push(mirror),
            HistoryLine::Site(record) => self.sites.push(record),
            HistoryLine::Skipped(check) => self.skipped.push(check),
            HistoryLine::Strong(request) => self.strong.push(request),
            HistoryLine::Transaction(it) => self.transactions.push(it),
            HistoryLine::Rule(rule) => self.rule = Some(rule),
            HistoryLine::Queue(request) => self.queues.push(request),
            HistoryLine::Obsolete {} => {}
        }
    }

    /// Whether every node was up during the whole operation.
    pub fn were_all_up(&self, during: &Operation) -> bool {
        let mut periods = self.all_up.iter();
        periods.any(|up| up.from <= during.invoked && during.completed <= up.until)
    }

    /// Parses and adds a line. `number` is its line number, for errors.
    pub fn add_text(&mut self, number: usize, text: &str) -> Result<(), InvalidHistory> {
        let invalid =
            |why| InvalidHistory(format!("line {number} is not a valid history line: {why}"));
        self.add(serde_json::from_str(text).map_err(invalid)?);
        Ok(())
    }
}

impl Operation {
    /// Whether it is a write or delete that was acknowledged.
    pub fn is_acked(&self) -> bool {
        self.op != ClientAction::Get && self.result == ClientOutcome::Ok
    }

    /// Whether it is a read that was answered.
    pub fn is_read(&self) -> bool {
        self.op == ClientAction::Get && self.result == ClientOutcome::Ok
    }

    /// Whether it is a delete that was answered with 404. It may have removed what seemed expired.
    pub fn found_nothing(&self) -> bool {
        self.op == ClientAction::Delete && self.answer.starts_with("404")
    }

    /// Whether a node served it: with a success, or with a refusal of the request itself.
    pub fn was_served(&self) -> bool {
        self.result == ClientOutcome::Ok || self.answer.starts_with(['2', '4'])
    }

    /// Whether it is one of the final reads, answered or not.
    pub fn is_final(&self) -> bool {
        matches!(self.phase, RunPhase::Final1 | RunPhase::Final2)
    }
}

impl ClientAction {
    pub fn method(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Put => "PUT",
            Self::Delete => "DELETE",
            Self::Patch => "PATCH",
        }
    }
}

/// A duration in the unit of histories.
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
