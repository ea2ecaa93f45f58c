//! Logs the client operations, or a sample of them, on the coordinating node. Fields are borrowed, since this
//! runs for every request.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use slog::{Drain, Level, Logger, Record, Serializer, info, o};

use super::action_sample::{ActionSample, ActionTraits, ChosenLine};
use super::answered_command::AnsweredCommand;
use crate::actors::requests::request::{
    Applied, Failure, ListAnswer, Options, Read, ReadAnswer, Write, WriteAnswer,
};
use crate::dynamo::key::{Key, KeyHash};
use crate::dynamo::quorum::Acks;
use crate::dynamo::update::WriteKind;
use crate::logging::{FREQUENT, secret_hash, shown_hash};
use crate::metrics::operations::Operation;
use crate::shard::ShardKeyName;
use crate::text::hex_digits;
use crate::wire::trace::TraceId;

/// The names of operations in log lines.
pub const ACTIONS: [&str; 5] = ["set", "update", "delete", "get", "list"];

/// A duration in the unit of log lines.
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// How keys are shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyNames {
    /// In plain text.
    Shown,
    /// Only by their hashes.
    Hashed,
}

impl KeyNames {
    /// `Shown` if the flag is set, otherwise `Hashed`.
    pub fn shown_if(are_shown: bool) -> Self {
        if are_shown { Self::Shown } else { Self::Hashed }
    }

    /// The key or its hash, as text.
    pub fn show(self, key: &Key) -> String {
        match self {
            Self::Shown => name(key.as_bytes()),
            Self::Hashed => shown_hash(key.hash()),
        }
    }
}

/// A key as text, with escapes if it is not UTF-8.
fn name(key: &[u8]) -> String {
    match std::str::from_utf8(key) {
        Ok(text) => text.to_owned(),
        Err(_no_text) => key.escape_ascii().to_string(),
    }
}

/// Logs the outcomes of one worker's operations; cheap to clone.
#[derive(Debug, Clone)]
pub struct ActionLog(Option<Rc<ActionWriter>>);

#[derive(Debug)]
struct ActionWriter {
    log: Logger,
    keys: KeyNames,
    sample: Option<RefCell<ActionSample<ActionLine>>>,
}

/// An operation that is logged when it ends.
#[derive(Debug)]
pub struct LoggedOperation(Rc<ActionWriter>, BegunAction);

#[derive(Debug)]
struct BegunAction {
    name: &'static str,
    key: ActionKey,
    trace: TraceId,
    user: Option<Arc<str>>,
}

#[derive(Debug)]
enum ActionKey {
    Whole(Key),
    /// Its whole name is made only for a line that is written.
    OnShard(ShardKeyName),
}

type ActionLine = (BegunAction, End, Duration);

/// How an operation ended.
#[derive(Debug)]
struct End {
    outcome: &'static str,
    result: &'static str,
    siblings: Option<usize>,
    acks: Option<Acks>,
}

impl ActionLog {
    /// Logs every operation, or a sample.
    pub fn new(log: Logger, keys: KeyNames, is_sampled: bool) -> Self {
        let sample = is_sampled.then(|| ActionSample::new().into());
        Self(Some(Rc::new(ActionWriter { log, keys, sample })))
    }

    /// Logs nothing.
    pub fn off() -> Self {
        Self(None)
    }

    pub(super) fn is_sampled(&self) -> bool {
        self.0.as_ref().is_some_and(|it| it.sample.is_some())
    }

    /// Logs the lines that stand for the operations that a sample has left out.
    pub(super) fn end_period(&self) {
        if let Some(writer) = &self.0
            && let Some(sample) = &writer.sample
        {
            sample
                .borrow_mut()
                .end_period()
                .for_each(|it| writer.write(it));
        }
    }

    /// Starts the log entry of a read.
    pub fn read(&self, read: &Read) -> Option<LoggedOperation> {
        self.begin("get", || ActionKey::Whole(read.key.clone()), &read.options)
    }

    /// Starts the log entry of a write.
    pub fn write(&self, write: &Write) -> Option<LoggedOperation> {
        let name = match write.operation.op.kind() {
            WriteKind::Create => "set",
            WriteKind::Put => "update",
            WriteKind::Delete => "delete",
            WriteKind::Change => "change",
        };
        let key = || ActionKey::Whole(write.operation.key.clone());
        self.begin(name, key, &write.options)
    }

    /// Logs what a command has done with a key of the shard.
    pub(super) fn command_ends(&self, command: &AnsweredCommand<'_>, key: &Bytes) {
        let name = match command.operation {
            Operation::Get => "get",
            Operation::Create => "set",
            Operation::Put => "update",
            Operation::Delete => "delete",
            Operation::List => "list",
            Operation::Change => "change",
        };
        let key = || ActionKey::OnShard(command.name_of(key));
        let Some(operation) = self.begin(name, key, command.options) else {
            return;
        };
        let end = command
            .answer
            .as_ref()
            .map_or_else(End::of, |is_found| End {
                outcome: "success",
                result: if *is_found { "ok" } else { "not_found" },
                siblings: Some(usize::from(
                    *is_found && command.operation != Operation::Delete,
                )),
                acks: None,
            });
        operation.write_line(end, command.took.unwrap_or_default());
    }

    /// Logs the outcome of a list.
    pub fn list_ends(
        &self,
        options: &Options,
        answer: &Result<ListAnswer, Failure>,
        took: Duration,
    ) {
        let Some(ActionWriter { log, .. }) = self.0.as_deref() else {
            return;
        };
        let user = options.user.as_deref();
        let of_user = user.map(|user| log.new(o!("user.name" => user.to_owned())));
        let log = of_user.as_ref().unwrap_or(log);
        let (outcome, result) = match answer {
            Ok(_) => ("success", "ok"),
            Err(failure) => ("failure", failure.code()),
        };
        info!(log, "client operation"; "event.action" => "list",
            "event.outcome" => outcome, "event.duration" => nanos(took),
            "trace.id" => options.trace.as_str(), "quorate.result" => result,
            "quorate.keys.count" => answer.as_ref().map_or(0, |page| page.keys.len()));
    }

    fn begin(
        &self,
        name: &'static str,
        key: impl FnOnce() -> ActionKey,
        options: &Options,
    ) -> Option<LoggedOperation> {
        let writer = self
            .0
            .as_ref()
            .filter(|it| it.log.is_enabled(Level::Info))?;
        let action = BegunAction {
            name,
            key: key(),
            trace: options.trace,
            user: options.user.clone(),
        };
        Some(LoggedOperation(writer.clone(), action))
    }
}

impl ActionWriter {
    fn write(&self, line: ChosenLine<ActionLine>) {
        info!(self.log, #FREQUENT, "client operation"; OperationFields(line, self.keys));
    }
}

impl LoggedOperation {
    /// Logs the outcome of a read.
    pub fn read_ends(self, answer: &Result<ReadAnswer, Failure>, took: Duration) {
        let end = match answer {
            Ok(answer) => {
                let siblings = answer.state.value_count();
                End {
                    outcome: "success",
                    result: if siblings > 0 { "ok" } else { "not_found" },
                    siblings: Some(siblings),
                    acks: Some(answer.acks),
                }
            }
            Err(failure) => End::of(failure),
        };
        self.write_line(end, took);
    }

    /// Logs the outcome of a write.
    pub fn write_ends(self, answer: &Result<WriteAnswer, Failure>, took: Duration) {
        let end = match answer {
            Ok(answer) => End {
                outcome: "success",
                result: "ok",
                siblings: Some(answer.siblings),
                acks: Some(answer.acks),
            },
            Err(failure) => End::of(failure),
        };
        self.write_line(end, took);
    }

    fn write_line(self, end: End, took: Duration) {
        let Self(writer, action) = self;
        let traits = ActionTraits {
            name: action.name,
            siblings: end.siblings,
            took,
        };
        let line = (action, end, took);
        let chosen = match &writer.sample {
            Some(sample) => sample.borrow_mut().offer(line, traits),
            None => Some((line, None, 1)),
        };
        if let Some(chosen) = chosen {
            writer.write(chosen);
        }
    }
}

impl End {
    fn of(failure: &Failure) -> Self {
        Self {
            outcome: match failure.applied() {
                Applied::No => "failure",
                Applied::Unknown => "unknown",
            },
            result: failure.code(),
            siblings: None,
            acks: None,
        }
    }
}

/// The line's own fields.
struct OperationFields(ChosenLine<ActionLine>, KeyNames);

impl slog::KV for OperationFields {
    fn serialize(&self, _: &Record<'_>, out: &mut dyn Serializer) -> slog::Result {
        let Self(((action, end, took), logged_for, count), keys) = self;
        let record;
        let (key, hash) = match &action.key {
            ActionKey::Whole(key) => (&key.as_bytes()[..], key.hash()),
            ActionKey::OnShard(name) => {
                record = name.record();
                (&record[..], KeyHash::of(&record))
            }
        };
        out.emit_str("event.action", action.name)?;
        out.emit_str("event.outcome", end.outcome)?;
        out.emit_u64("event.duration", nanos(*took))?;
        out.emit_str("trace.id", action.trace.as_str())?;
        if let Some(user) = &action.user {
            out.emit_str("user.name", user)?;
        }
        out.emit_str("quorate.result", end.result)?;
        let digits = hex_digits(secret_hash(hash));
        out.emit_str(
            "quorate.key.hash",
            str::from_utf8(&digits).unwrap_or_default(),
        )?;
        if *keys == KeyNames::Shown {
            out.emit_str("quorate.key.name", &name(key))?;
        }
        out.emit_u64("quorate.partition", hash.partition().number().into())?;
        if let Some(siblings) = end.siblings {
            out.emit_u64("quorate.siblings", siblings as u64)?;
        }
        if let Some(acks) = end.acks {
            out.emit_u64("quorate.acks.home", acks.home as u64)?;
            if let Some(incoming) = acks.incoming {
                out.emit_u64("quorate.acks.incoming", incoming as u64)?;
            }
            out.emit_u64("quorate.acks.hinted", acks.hinted as u64)?;
        }
        if let Some(reason) = logged_for {
            out.emit_str("quorate.logged_for", reason)?;
        }
        if *count > 1 {
            out.emit_u64("_doc_count", *count)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fake::key;

    #[test]
    fn keys_are_shown_only_when_asked() {
        let odd = Key::new(bytes::Bytes::from_static(b"a\xff\n")).unwrap();
        let hash = shown_hash(key("foobar").hash());
        let rows = [
            (KeyNames::Shown, key("caf\u{e9} 1"), "caf\u{e9} 1"),
            (KeyNames::Shown, odd, "a\\xff\\n"),
            (KeyNames::Hashed, key("foobar"), &hash),
        ];
        for (names, key, shown) in rows {
            assert_eq!(names.show(&key), shown);
            let hashed = KeyNames::Hashed.show(&key);
            assert_eq!(hex_digits(secret_hash(key.hash())), hashed.as_bytes());
        }
    }
}
