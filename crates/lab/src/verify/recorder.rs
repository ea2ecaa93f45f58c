//! Performs client operations, and records each with its outcome, in a file and in memory.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::hash::BuildHasher;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use fnv::FnvBuildHasher;
use quorate_check::changes;
use quorate_check::history::{
    AllUp, ClientAction, ClientOutcome, Expected, History, HistoryLine, Operation, RecordedFault,
    RunPhase, SkippedCheck, micros,
};
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::answer::{ObservedAnswer, ask};
use crate::Error;
use crate::client::connection::segment;
use crate::client::{Client, Request};

/// Characters shown of an unknown value.
const UNKNOWN_VALUE_CHARS: usize = 40;

/// Records one run.
pub(super) struct Recorder {
    pub(super) history: History,
    /// The keys of all attempted writes.
    pub(super) keys: BTreeSet<String>,
    path: PathBuf,
    out: BufWriter<File>,
    failed: Option<io::Error>,
    begin: Instant,
    next: u64,
    /// The number of active faults.
    faults: usize,
    /// Since when every node is known to be up.
    all_up_since: Option<u64>,
    /// The hash of each written value, by name. Answers must match it.
    written: HashMap<String, u64>,
}

/// The name in a value.
#[derive(Deserialize)]
struct Named {
    w: String,
}

/// The parts of a request that the history does not keep.
#[derive(Default)]
pub(super) struct Payload {
    pub(super) body: Option<Vec<u8>>,
    /// The `ETag` of the values that the condition names.
    pub(super) etag: String,
}

/// Performs and records an operation. Returns its id and its answer.
pub(super) async fn perform(
    recorder: &RefCell<Recorder>,
    client: &mut Client,
    mut operation: Operation,
    Payload { body, etag }: Payload,
) -> (u64, ObservedAnswer) {
    recorder.borrow_mut().begins(&mut operation);
    operation.endpoint.clone_from(&client.endpoint);
    let mode = if operation.strict { "&mode=strict" } else { "" };
    let ttl = operation.ttl.map(|seconds| format!("&ttl={seconds}"));
    let sites = operation.sites.map(|count| format!("&sites={count}"));
    let (latest, condition) = match operation.condition {
        None if operation.latest => ("&clock=latest", String::new()),
        None => ("", String::new()),
        Some(Expected::Absent) => ("", "if-none-match: *\r\n".to_owned()),
        Some(Expected::Present) => ("", "if-match: *\r\n".to_owned()),
        Some(Expected::Values(_)) => ("", format!("if-match: {etag}\r\n")),
    };
    let (query, key) = (
        [
            mode,
            latest,
            &ttl.unwrap_or_default(),
            &sites.unwrap_or_default(),
        ]
        .concat(),
        segment(&operation.key),
    );
    let path = if operation.listed {
        format!("/v1/?values=true&limit=1&prefix={key}{query}")
    } else {
        format!("/v1/{key}{}", query.replacen('&', "?", 1))
    };
    let request = Request {
        method: operation.op.method(),
        path,
        fields: format!("x-correlation-id: verify-{}\r\n{condition}", operation.id),
        body,
    };
    let answer = match ask(client, &request).await {
        Ok(page) if operation.listed && page.status == 200 => {
            ObservedAnswer::of_page(&operation.key, &page.body)
        }
        reply => ObservedAnswer::of(operation.op, reply),
    };
    let id = operation.id;
    recorder.borrow_mut().ends(operation, &answer);
    (id, answer)
}

impl Recorder {
    /// Creates the history file, and starts the run's clock.
    pub(super) fn create(path: &Path) -> Result<Self, Error> {
        let file = File::create(path).map_err(Error::file(path))?;
        Ok(Self {
            history: History::default(),
            keys: BTreeSet::new(),
            out: BufWriter::new(file),
            path: path.to_owned(),
            failed: None,
            begin: Instant::now(),
            next: 0,
            faults: 0,
            all_up_since: None,
            written: HashMap::new(),
        })
    }

    /// Microseconds since the beginning.
    pub(super) fn now(&self) -> u64 {
        micros(self.begin.elapsed())
    }

    /// The keys of all attempted writes, with those of the clients of strong keys.
    pub(super) fn all_keys(&self) -> BTreeSet<String> {
        let mut strong: BTreeSet<&String> = self.history.strong.iter().map(|it| &it.key).collect();
        strong.extend(self.history.transactions.iter().flat_map(|it| &it.writes));
        strong.extend(self.history.queues.iter().map(|it| &it.request.key));
        self.keys.iter().chain(strong).cloned().collect()
    }

    /// A number that no other operation has.
    pub(super) fn next_id(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(super) fn begins(&mut self, operation: &mut Operation) {
        operation.id = self.next_id();
        operation.invoked = self.now();
        if self.faults > 0 && !operation.is_final() {
            operation.phase = RunPhase::Faults;
        }
    }

    pub(super) fn ends(&mut self, mut operation: Operation, answer: &ObservedAnswer) {
        operation.completed = self.now();
        operation.result = answer.result;
        operation.answer.clone_from(&answer.text);
        operation.hinted = answer.hinted;
        operation.values = self.names(answer);
        operation.token.clone_from(&answer.token);
        if operation.op != ClientAction::Get {
            self.keys.insert(operation.key.clone());
        }
        self.record(HistoryLine::Op(operation));
    }

    /// Records what a write has found in its key as a read, and returns the read's id.
    pub(super) fn found_by(&mut self, write: &Operation, found: &ObservedAnswer) -> u64 {
        self.next += 1;
        let read = Operation {
            id: self.next,
            op: ClientAction::Get,
            adds: Vec::new(),
            removes: Vec::new(),
            ..write.clone()
        };
        self.ends(read, found);
        self.next
    }

    /// Records a list's entry for a key as a read that began when the list was `invoked`.
    pub(super) fn listed(&mut self, mut read: Operation, invoked: u64, values: Vec<Box<RawValue>>) {
        let answer = ObservedAnswer {
            text: "listed".to_owned(),
            result: ClientOutcome::Ok,
            values: Some(values),
            ..ObservedAnswer::default()
        };
        read.listed = true;
        self.begins(&mut read);
        read.invoked = invoked;
        self.ends(read, &answer);
    }

    /// Remembers the text of a value before it is written.
    pub(super) fn writes(&mut self, name: &str, text: &str) {
        self.written.insert(name.to_owned(), hash(text));
    }

    /// The names of the values that an answer shows, or of their parts.
    pub(super) fn names(&self, answer: &ObservedAnswer) -> Option<Vec<String>> {
        let values = answer.values.as_ref()?.iter().map(|value| value.get());
        Some(changes::names(values, &answer.conflicts, |text| {
            self.name(text)
        }))
    }

    /// The name of a returned value, or its text if it matches no write.
    fn name(&self, text: &str) -> String {
        let named = serde_json::from_str(text).map(|named: Named| named.w);
        match named {
            Ok(name) if self.written.get(&name) == Some(&hash(text)) => name,
            Ok(_) | Err(_) => text.chars().take(UNKNOWN_VALUE_CHARS).collect(),
        }
    }

    pub(super) fn record(&mut self, mut line: HistoryLine) {
        let written = serde_json::to_writer(&mut self.out, &line).map_err(io::Error::from);
        if let Err(error) = written.and_then(|()| self.out.write_all(b"\n")) {
            self.failed.get_or_insert(error);
        }
        // Reports need only the clocks of writes. Dropping those of reads saves memory.
        if let HistoryLine::Op(operation) = &mut line
            && operation.op == ClientAction::Get
        {
            operation.token = None;
        }
        self.history.add(line);
    }

    /// Records a check that could not be made, so that the report names it.
    pub(super) fn skip(&mut self, check: &str, why: String) {
        let check = check.to_owned();
        self.record(HistoryLine::Skipped(SkippedCheck { check, why }));
    }

    /// Whether every node is known to be up.
    pub(super) fn are_all_up(&self) -> bool {
        self.all_up_since.is_some()
    }

    /// Begins or ends a period in which every node is up.
    pub(super) fn set_all_up(&mut self, are_up: bool) {
        let now = self.now();
        if are_up {
            self.all_up_since.get_or_insert(now);
        } else if let Some(from) = self.all_up_since.take() {
            self.record(HistoryLine::AllUp(AllUp { from, until: now }));
        }
    }

    /// A fault of this kind begins.
    pub(super) fn fault_begins(&mut self, kind: String, target: String) -> RecordedFault {
        self.faults += 1;
        RecordedFault {
            kind,
            target,
            from: self.now(),
            ..RecordedFault::default()
        }
    }

    pub(super) fn fault_ends(&mut self, mut fault: RecordedFault) {
        self.faults = self.faults.saturating_sub(1);
        fault.until = self.now();
        self.record(HistoryLine::Fault(fault));
    }

    /// Flushes the file. Fails if any line could not be written.
    pub(super) fn finish(&mut self) -> Result<(), Error> {
        let flushed = self.out.flush();
        let result = self.failed.take().map_or(flushed, Err);
        result.map_err(Error::file(&self.path))
    }
}

fn hash(text: &str) -> u64 {
    FnvBuildHasher::default().hash_one(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_goes_by_its_name_only_if_it_is_just_as_written() {
        let dir = tempfile::tempdir().unwrap();
        let mut recorder = Recorder::create(&dir.path().join("h")).unwrap();
        recorder.writes("a", "{\"w\":\"a\",\"n\":1}");
        let rows = [
            ("{\"w\":\"a\",\"n\":1}", "a"),
            ("{\"w\":\"a\",\"n\":2}", "{\"w\":\"a\",\"n\":2}"),
            ("{\"w\":\"b\"}", "{\"w\":\"b\"}"),
            ("7", "7"),
        ];
        for (text, want) in rows {
            assert_eq!(recorder.name(text), want);
        }
    }

    /// A value may expire while the later pages are read.
    #[tokio::test(start_paused = true)]
    async fn an_entry_of_a_list_was_read_at_some_time_during_the_whole_list() {
        let dir = tempfile::tempdir().unwrap();
        let mut recorder = Recorder::create(&dir.path().join("h")).unwrap();
        let invoked = recorder.now();
        tokio::time::advance(std::time::Duration::from_secs(2)).await;
        recorder.listed(Operation::default(), invoked, Vec::new());
        let read = &recorder.history.operations[0];
        assert_eq!((read.invoked, read.completed), (0, 2_000_000));
    }

    #[test]
    fn what_is_recorded_is_in_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("h");
        let mut recorder = Recorder::create(&path).unwrap();
        let phase = |recorder: &mut Recorder| {
            let mut operation = Operation::default();
            recorder.begins(&mut operation);
            operation.phase
        };
        assert_eq!(phase(&mut recorder), RunPhase::Calm);
        let fault = recorder.fault_begins("kill".to_owned(), "n1".to_owned());
        assert_eq!(phase(&mut recorder), RunPhase::Faults);
        recorder.fault_ends(fault);
        assert_eq!(phase(&mut recorder), RunPhase::Calm);
        recorder.finish().unwrap();
        let mut again = History::default();
        for line in std::fs::read_to_string(&path).unwrap().lines() {
            again.add_text(1, line).unwrap();
        }
        assert_eq!(again, recorder.history);
    }
}
