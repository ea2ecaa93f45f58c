//! Logs one line per client operation, on the coordinating node. Fields are borrowed, since this
//! runs for every request.

use std::sync::Arc;
use std::time::Duration;

use slog::{Drain, Level, Logger, Record, Serializer, info, o};

use crate::actors::requests::request::{
    Applied, Failure, ListAnswer, Options, Read, ReadAnswer, Write, WriteAnswer,
};
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Acks;
use crate::dynamo::update::WriteKind;
use crate::logging::FREQUENT;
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
            Self::Shown => name(key),
            Self::Hashed => format!("{:016x}", key.hash().as_u64()),
        }
    }
}

/// A key as text, with escapes if it is not UTF-8.
fn name(key: &Key) -> String {
    match std::str::from_utf8(key.as_bytes()) {
        Ok(text) => text.to_owned(),
        Err(_no_text) => key.as_bytes().escape_ascii().to_string(),
    }
}

/// Logs the outcomes of client operations; cheap to clone.
#[derive(Debug, Clone)]
pub struct ActionLog {
    log: Option<Logger>,
    keys: KeyNames,
}

/// An operation that is logged when it ends.
#[derive(Debug, Clone)]
pub struct LoggedOperation {
    log: Logger,
    keys: KeyNames,
    name: &'static str,
    key: Key,
    trace: TraceId,
    user: Option<Arc<str>>,
}

/// How an operation ended.
#[derive(Debug)]
struct End {
    outcome: &'static str,
    result: &'static str,
    siblings: Option<usize>,
    acks: Option<Acks>,
}

impl ActionLog {
    /// Logs every operation.
    pub fn new(log: Logger, keys: KeyNames) -> Self {
        Self {
            log: Some(log),
            keys,
        }
    }

    /// Logs nothing.
    pub fn off() -> Self {
        Self {
            log: None,
            keys: KeyNames::Hashed,
        }
    }

    /// Starts the log entry of a read.
    pub fn read(&self, read: &Read) -> Option<LoggedOperation> {
        self.begin("get", &read.key, &read.options)
    }

    /// Starts the log entry of a write.
    pub fn write(&self, write: &Write) -> Option<LoggedOperation> {
        let name = match write.operation.op.kind() {
            WriteKind::Create => "set",
            WriteKind::Put => "update",
            WriteKind::Delete => "delete",
            WriteKind::Change => "change",
        };
        self.begin(name, &write.operation.key, &write.options)
    }

    /// Logs the outcome of a list.
    pub fn list_ends(
        &self,
        options: &Options,
        answer: &Result<ListAnswer, Failure>,
        took: Duration,
    ) {
        let Some(log) = &self.log else { return };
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

    fn begin(&self, name: &'static str, key: &Key, options: &Options) -> Option<LoggedOperation> {
        let log = self
            .log
            .as_ref()
            .filter(|log| log.is_enabled(Level::Info))?;
        Some(LoggedOperation {
            log: log.clone(),
            keys: self.keys,
            name,
            key: key.clone(),
            trace: options.trace,
            user: options.user.clone(),
        })
    }
}

impl LoggedOperation {
    /// Logs the outcome of a read.
    pub fn read_ends(&self, answer: &Result<ReadAnswer, Failure>, took: Duration) {
        let end = match answer {
            Ok(answer) => {
                let siblings = answer.state.values().len();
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
    pub fn write_ends(&self, answer: &Result<WriteAnswer, Failure>, took: Duration) {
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

    fn write_line(&self, end: End, took: Duration) {
        let fields = OperationFields {
            action: self,
            end,
            took,
        };
        info!(self.log, #FREQUENT, "client operation"; fields);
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
struct OperationFields<'a> {
    action: &'a LoggedOperation,
    end: End,
    took: Duration,
}

impl slog::KV for OperationFields<'_> {
    fn serialize(&self, _: &Record<'_>, out: &mut dyn Serializer) -> slog::Result {
        let (action, end) = (self.action, &self.end);
        let hash = action.key.hash();
        out.emit_str("event.action", action.name)?;
        out.emit_str("event.outcome", end.outcome)?;
        out.emit_u64("event.duration", nanos(self.took))?;
        out.emit_str("trace.id", action.trace.as_str())?;
        if let Some(user) = &action.user {
            out.emit_str("user.name", user)?;
        }
        out.emit_str("quorate.result", end.result)?;
        let digits = hex_digits(hash.as_u64());
        out.emit_str(
            "quorate.key.hash",
            str::from_utf8(&digits).unwrap_or_default(),
        )?;
        if action.keys == KeyNames::Shown {
            out.emit_str("quorate.key.name", &name(&action.key))?;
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
        let rows = [
            (KeyNames::Shown, key("caf\u{e9} 1"), "caf\u{e9} 1"),
            (KeyNames::Shown, odd, "a\\xff\\n"),
            (KeyNames::Hashed, key("foobar"), "2c22194922d1672b"),
        ];
        for (names, key, shown) in rows {
            assert_eq!(names.show(&key), shown);
            let hashed = KeyNames::Hashed.show(&key);
            assert_eq!(hex_digits(key.hash().as_u64()), hashed.as_bytes());
        }
    }
}
