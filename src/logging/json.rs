//! A record as one line of JSON. Each thread keeps its formatter and its buffer, so that a line
//! costs no allocation.

use std::cell::{Cell, RefCell};
use std::io::{self, Write};

use slog::{Drain, Level, OwnedKVList, Record, Serializer, o};
use slog_json::Json;

use crate::clock;

/// The version of the field names.
const ECS_VERSION: &str = "8.11.0";

/// The initial size of the buffer, a little more than a usual line.
const LINE_BYTES: usize = 512;

thread_local! {
    static LINE: RefCell<Vec<u8>> = RefCell::new(Vec::with_capacity(LINE_BYTES));
    static FORMAT: Json<LineBuffer> = format();
    static IS_BUSY: Cell<bool> = const { Cell::new(false) };
}

/// Formats a record, replaces its closing brace with `tail`, and passes the line to `take`. Returns
/// false if a value could not be formatted.
pub(super) fn with_line(
    record: &Record<'_>,
    values: &OwnedKVList,
    tail: &[u8],
    take: impl FnOnce(&[u8]),
) -> bool {
    // The thread's buffers are in use if a value logs or panics while it is formatted.
    if IS_BUSY.replace(true) {
        take(&bare(record, tail));
        return true;
    }
    LINE.with_borrow_mut(Vec::clear);
    let done = FORMAT.with(|format| format.log(record, values)).is_ok();
    if done {
        LINE.with_borrow_mut(|line| finish(line, tail));
        LINE.with_borrow(|line| take(line));
    }
    IS_BUSY.set(false);
    done
}

/// Formats the record without its values, and without the thread's buffers.
fn bare(record: &Record<'_>, tail: &[u8]) -> Vec<u8> {
    let message = serde_json::Value::from(record.msg().to_string());
    let (stamp, level) = (clock::stamp(), level_name(record.level()));
    let mut line = format!(
        "{{\"@timestamp\":\"{stamp}\",\"log.level\":\"{level}\",\"message\":{message},\
         \"ecs.version\":\"{ECS_VERSION}\""
    )
    .into_bytes();
    line.extend_from_slice(tail);
    line
}

fn finish(line: &mut Vec<u8>, tail: &[u8]) {
    if line.last() == Some(&b'}') {
        line.pop();
    }
    line.extend_from_slice(tail);
}

fn format() -> Json<LineBuffer> {
    let format = Json::new(LineBuffer).set_newlines(false);
    format.add_key_value(o!(Head)).build()
}

/// Writes to the thread's line buffer.
struct LineBuffer;

impl Write for LineBuffer {
    fn write(&mut self, part: &[u8]) -> io::Result<usize> {
        LINE.with_borrow_mut(|line| line.extend_from_slice(part));
        Ok(part.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The first fields of every line.
struct Head;

impl slog::KV for Head {
    fn serialize(&self, record: &Record<'_>, out: &mut dyn Serializer) -> slog::Result {
        out.emit_arguments("@timestamp", &format_args!("{}", clock::stamp()))?;
        out.emit_str("log.level", level_name(record.level()))?;
        match record.msg().as_str() {
            Some(constant) => out.emit_str("message", constant)?,
            None => out.emit_arguments("message", record.msg())?,
        }
        out.emit_str("ecs.version", ECS_VERSION)
    }
}

fn level_name(level: Level) -> &'static str {
    match level {
        Level::Critical => "critical",
        Level::Error => "error",
        Level::Warning => "warn",
        Level::Info => "info",
        Level::Debug => "debug",
        Level::Trace => "trace",
    }
}

/// The end of every line: the fields that are constant for the process.
pub(super) fn tail(node: &str) -> Vec<u8> {
    let node = serde_json::Value::from(node);
    let (name, version) = (env!("CARGO_PKG_NAME"), env!("CARGO_PKG_VERSION"));
    format!(
        ",\"service.name\":\"{name}\",\"service.version\":\"{version}\",\
         \"service.node.name\":{node},\"event.dataset\":\"quorate.node\"}}\n"
    )
    .into_bytes()
}
