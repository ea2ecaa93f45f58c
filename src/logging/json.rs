//! A record as one line of JSON. Each thread keeps its formatter and its buffer, so that a line
//! costs no allocation.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::io::{self, Write};

use slog::{Drain, KV, Key, Level, OwnedKVList, Record, Serializer, o};
use slog_json::Json;

use super::FREQUENT;
use crate::clock;
use crate::text::append_string;

/// The version of the field names.
const ECS_VERSION: &str = "8.11.0";

/// The initial size of the buffer, a little more than a usual line.
const LINE_BYTES: usize = 512;

thread_local! {
    static LINE: RefCell<Vec<u8>> = RefCell::new(Vec::with_capacity(LINE_BYTES));
    static FORMAT: Json<LineBuffer> = format();
    /// The second of the latest line, and its time as text.
    static STAMP: RefCell<(Option<u64>, String)> = RefCell::default();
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
    let done = if record.tag() == FREQUENT {
        LINE.with_borrow_mut(|line| write_frequent(line, record, values).is_ok())
    } else {
        FORMAT.with(|format| format.log(record, values)).is_ok()
    };
    if done {
        LINE.with_borrow_mut(|line| finish(line, tail));
        LINE.with_borrow(|line| take(line));
    }
    IS_BUSY.set(false);
    done
}

/// Writes what `slog_json` would, in a quarter of the instructions.
fn write_frequent(line: &mut Vec<u8>, record: &Record<'_>, values: &OwnedKVList) -> slog::Result {
    let mut fields = PlainFields(line);
    Head.serialize(record, &mut fields)?;
    values.serialize(record, &mut fields)?;
    record.kv().serialize(record, &mut fields)?;
    line.push(b'}');
    Ok(())
}

/// Appends text and unsigned numbers to a JSON object, under names that need no escapes.
struct PlainFields<'a>(&'a mut Vec<u8>);

impl PlainFields<'_> {
    #[inline]
    fn field(&mut self, name: Key) -> &mut Vec<u8> {
        let start = if self.0.is_empty() { b"{\"" } else { b",\"" };
        self.0.extend_from_slice(start);
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
        self.0
    }
}

impl Serializer for PlainFields<'_> {
    fn emit_arguments(&mut self, name: Key, text: &fmt::Arguments<'_>) -> slog::Result {
        self.emit_str(name, &text.to_string())
    }

    fn emit_str(&mut self, name: Key, text: &str) -> slog::Result {
        append_string(self.field(name), text);
        Ok(())
    }

    fn emit_u64(&mut self, name: Key, number: u64) -> slog::Result {
        let mut digits = itoa::Buffer::new();
        self.field(name)
            .extend_from_slice(digits.format(number).as_bytes());
        Ok(())
    }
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

impl KV for Head {
    fn serialize(&self, record: &Record<'_>, out: &mut dyn Serializer) -> slog::Result {
        STAMP.with_borrow_mut(|(second, text)| {
            let now = clock::stamp();
            if second.replace(now.0 / 1000) == Some(now.0 / 1000) {
                text.truncate(text.len() - "000Z".len());
                text.extend([100, 10, 1].map(|unit| char::from(b'0' + (now.0 / unit % 10) as u8)));
                text.push('Z');
            } else {
                *text = now.to_string();
            }
            out.emit_str("@timestamp", text)
        })?;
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
