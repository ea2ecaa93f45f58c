//! Log lines, read as strictly as a log store would.

use std::fmt;
use std::path::Path;

use quorate::logging::{FIELDS, FieldKind};
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use serde_json::Value;

/// One log line: its fields in order, without duplicates.
#[derive(Debug, Clone)]
pub struct Line(pub Vec<(String, Value)>);

impl Line {
    /// Parses a line, which must be one JSON object without duplicate fields.
    pub fn parse(text: &str) -> Result<Self, String> {
        serde_json::from_str(text).map_err(|why| format!("{why} in {text}"))
    }

    /// All lines of a file. The last line must be complete too.
    pub fn all(path: &Path) -> Vec<Self> {
        assert_whole(path);
        Self::so_far(path)
    }

    /// The complete lines of a file that is still being written.
    pub fn so_far(path: &Path) -> Vec<Self> {
        let text = String::from_utf8(whole(path)).expect("UTF-8");
        let parse =
            |line| Self::parse(line).unwrap_or_else(|why| panic!("{}: {why}", path.display()));
        text.lines().map(parse).collect()
    }

    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.iter().find(|(n, _)| n == name).map(|(_, v)| v)
    }

    /// The value of a text field; empty if the field is missing.
    pub fn text(&self, name: &str) -> &str {
        self.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    /// A field that holds a number.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name).and_then(Value::as_u64)
    }

    pub fn is(&self, name: &str, value: &str) -> bool {
        self.get(name).is_some_and(|v| v == value)
    }

    /// The ways in which the line violates the table of log fields.
    pub fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        let names = self.0.iter().map(|(name, _)| name.as_str());
        let first = FIELDS.iter().take(4).map(|field| field.name);
        if !names.take(4).eq(first) {
            faults.push("it begins otherwise".to_owned());
        }
        for (name, value) in &self.0 {
            match FIELDS.iter().find(|field| field.name == name) {
                None => faults.push(format!("{name} is not in the table")),
                Some(field) if !holds(field.kind, value) => {
                    faults.push(format!("{name} is {value}"));
                }
                Some(_) => {}
            }
        }
        faults
    }
}

/// A log without an incomplete last line. The node may still be writing that line, or a kill may have cut the write short.
pub fn whole(path: &Path) -> Vec<u8> {
    let mut text = std::fs::read(path).unwrap_or_default();
    let last_end = text.iter().rposition(|it| *it == b'\n');
    text.truncate(last_end.map_or(0, |at| at + 1));
    text
}

pub fn assert_whole(path: &Path) {
    let text = std::fs::read(path).expect("a log file");
    let is_whole = text.last().is_none_or(|last| *last == b'\n');
    assert!(is_whole, "{} is cut off", path.display());
}

fn holds(kind: FieldKind, value: &Value) -> bool {
    let is_word = |value: &Value| value.as_str().is_some_and(|text| !text.is_empty());
    match kind {
        FieldKind::Date => value.as_str().is_some_and(is_stamp),
        FieldKind::Text | FieldKind::Keyword => is_word(value),
        FieldKind::Keywords => value.as_array().is_some_and(|all| all.iter().all(is_word)),
        FieldKind::Long => value.is_i64(),
        FieldKind::Boolean => value.is_boolean(),
    }
}

/// `2026-11-24T13:00:00.000Z`
fn is_stamp(text: &str) -> bool {
    let shape = text.replace(|c: char| c.is_ascii_digit(), "0");
    shape == "0000-00-00T00:00:00.000Z"
}

impl<'de> Deserialize<'de> for Line {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Strict;
        impl<'de> Visitor<'de> for Strict {
            type Value = Line;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }
            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Line, A::Error> {
                let mut fields: Vec<(String, Value)> = Vec::new();
                while let Some((name, value)) = map.next_entry()? {
                    if fields.iter().any(|(n, _)| *n == name) {
                        return Err(Error::custom(format!("{name} is there twice")));
                    }
                    fields.push((name, value));
                }
                Ok(Line(fields))
            }
        }
        from.deserialize_map(Strict)
    }
}
