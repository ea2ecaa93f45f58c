//! Imports a record that is too large for one request, as several lines with the same key.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::json;
use serde_json::value::RawValue;

use super::{ImportMode, send};
use crate::cli::endpoints::RetryingClient;
use crate::cli::failure::CliError;
use crate::clock::{Stamp, stamp};
use crate::dynamo::record::ValueType;
use crate::limits::{ENTRIES_BYTES, IMPORT_BYTES, VALUE_BYTES, import_bytes};
use crate::wire::export::{
    BadLine, Existing, ExportLine, FailedLine, ImportReport, KeyName, LineValue,
};

/// A line of the input and its number.
pub(super) type Numbered = (usize, Vec<u8>);

/// The size of the pieces into which a set or a map is split if merges have made it larger than its limit.
const PIECE_BYTES: usize = ENTRIES_BYTES / 2;

/// Splits a line into parts, and sends them in order. Only the first part applies `mode` to the key's
/// existing values. The later parts are merged.
pub(super) async fn send_in_parts(
    client: &mut RetryingClient,
    (number, line): &Numbered,
    mut mode: ImportMode,
) -> Result<ImportReport, CliError> {
    let mut report = ImportReport::default();
    let mut refuse = |code: &str, message| {
        let (line, code) = (*number, code.to_owned());
        report.failed.push(FailedLine {
            line,
            code,
            message,
            not_applied: true,
        });
        Vec::new()
    };
    let record = ExportLine::checked(line);
    // With `if_match`, the remaining parts must be sent even if the first part leaves the key unchanged.
    let only_creates =
        mode.existing == Existing::Keep && record.as_ref().is_ok_and(|it| it.if_match.is_none());
    let parts = record.map(|record| split(&record, stamp().0));
    let longest = parts.iter().flatten().flatten().map(Vec::len).max();
    let string_bytes = if longest > Some(IMPORT_BYTES) {
        KeyRoom::ask(client, b"any").await?.string_bytes
    } else {
        VALUE_BYTES
    };
    let parts = match parts {
        Ok(Some(parts)) if longest <= Some(import_bytes(string_bytes)) => parts,
        Ok(_) => refuse(
            "value_too_large",
            format!(
                "not a record with values of at most {} MiB, or entries of at most 8 MiB",
                string_bytes >> 20
            ),
        ),
        Err(why @ BadLine::UnknownField(_)) => refuse("field_unknown", why.to_string()),
        Err(why) => refuse("body_invalid", format!("invalid record: {why}")),
    };
    for part in parts {
        let sent = send(client, vec![&(*number, part)], mode).await?;
        let was_written = report.created + report.replaced + report.merged > 0;
        if !was_written || !sent.failed.is_empty() {
            report = sent;
        }
        for failed in &mut report.failed {
            failed.not_applied &= !mode.is_continued;
        }
        let is_kept = report.kept > 0 || only_creates && report.unchanged > 0;
        if !report.failed.is_empty() || is_kept {
            break;
        }
        mode.existing = Existing::Merge;
        mode.is_continued = true;
    }
    Ok(report)
}

/// Sends a line that is a part of a huge key, and has this `from`. Only the first part counts in the report. `is_given_up`
/// says whether an earlier part has failed, or was not to be written.
pub(super) async fn send_part(
    client: &mut RetryingClient,
    (line, from): (&Numbered, u32),
    mode: ImportMode,
    is_given_up: &mut bool,
) -> Result<ImportReport, CliError> {
    if from > 0 && *is_given_up {
        return Ok(ImportReport::default());
    }
    *is_given_up = true;
    let report = send(client, vec![line], mode).await?;
    *is_given_up = report.kept > 0 || !report.failed.is_empty();
    Ok(if from == 0 {
        report
    } else {
        ImportReport {
            failed: report.failed,
            ..ImportReport::default()
        }
    })
}

/// What a key of the cluster may hold beyond the limits of ordinary keys.
#[derive(Clone, Copy)]
pub(super) struct KeyRoom {
    /// Whether it may become huge.
    pub(super) takes_parts: bool,
    pub(super) string_bytes: usize,
}

impl KeyRoom {
    /// Asks with a line that writes nothing.
    pub(super) async fn ask(client: &mut RetryingClient, key: &[u8]) -> Result<Self, CliError> {
        let line = json!({"key": KeyName::of(key), "value": [], "from": 0});
        let line = (0, line.to_string().into_bytes());
        let report = send(client, vec![&line], ImportMode::new(Existing::Keep, false)).await?;
        Ok(Self {
            takes_parts: report.failed.is_empty(),
            string_bytes: report.string_bytes.unwrap_or(VALUE_BYTES),
        })
    }
}

/// Splits a record into lines, in the order in which a node writes the values of one line. The result of the first line
/// decides whether the other lines are sent, so values that have expired at `now` come last.
fn split(record: &ExportLine<'_>, now: u64) -> Option<Vec<Vec<u8>>> {
    let mut values = record.values();
    values.sort_by_key(|one| {
        let end = one
            .expires
            .as_deref()
            .and_then(|end| end.parse::<Stamp>().ok());
        let end = end.map_or(u64::MAX, |Stamp(end)| end);
        (end <= now, one.of.is_none(), one.of, Reverse(end))
    });
    let mut lines = Vec::new();
    // Sibling counters stay together in one line, because they would be summed if they were written one by one.
    for group in values.chunk_by(|a, b| a.of == Some(ValueType::Counter) && a.of == b.of) {
        match group {
            // The names of a list or a stream follow from its whole JSON, so it has no pieces.
            [large]
                if large.of.is_some_and(|of| of.form().read_json.is_none())
                    && large.json.get().len() > ENTRIES_BYTES =>
            {
                for piece in pieces(large).ok()? {
                    let value = LineValue {
                        json: serde_json::from_str(&piece).ok()?,
                        of: large.of,
                        expires: large.expires.clone(),
                    };
                    lines.push(line(record, vec![value], lines.is_empty())?);
                }
            }
            whole => lines.push(line(record, whole.to_vec(), lines.is_empty())?),
        }
    }
    Some(lines)
}

fn line(record: &ExportLine<'_>, values: Vec<LineValue<'_>>, is_first: bool) -> Option<Vec<u8>> {
    let mut part = ExportLine::new(record.key.clone(), values);
    part.from = record.from;
    part.if_match = record.if_match.clone().filter(|_| is_first);
    serde_json::to_vec(&part).ok()
}

/// Splits the JSON of a set, a map or a sorted set into smaller ones.
fn pieces(value: &LineValue<'_>) -> serde_json::Result<Vec<String>> {
    let (entries, [open, close]): (Vec<String>, _) = if value.of == Some(ValueType::Set) {
        let members: Vec<&RawValue> = serde_json::from_str(value.json.get())?;
        let members = members.into_iter().map(RawValue::to_string);
        (members.collect(), ['[', ']'])
    } else {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(value.json.get())?;
        let fields = (fields.into_iter()).map(|(name, json)| format!("{}:{json}", json!(name)));
        (fields.collect(), ['{', '}'])
    };
    let mut pieces: Vec<String> = Vec::new();
    for entry in entries {
        match pieces.last_mut() {
            Some(last) if last.len() + entry.len() < PIECE_BYTES => last.extend([",", &entry]),
            Some(_) | None => pieces.push(entry),
        }
    }
    let enclosed = pieces.iter().map(|piece| format!("{open}{piece}{close}"));
    Ok(enclosed.collect())
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// The `value` of each part.
    fn parts(record: &Value) -> Vec<Value> {
        let text = record.to_string();
        let parts = split(&ExportLine::checked(text.as_bytes()).unwrap(), stamp().0).unwrap();
        assert!(parts.iter().all(|part| part.len() <= IMPORT_BYTES));
        let value = |part: &Vec<u8>| serde_json::from_slice::<Value>(part).unwrap()["value"].take();
        parts.iter().map(value).collect()
    }

    #[test]
    fn counters_go_first_and_together_and_expired_values_go_last() {
        let record = json!({
            "key": "k",
            "value": [["expired"], "brief", "lasting", {"a": 1}, 1, 2],
            "types": ["set", null, null, "map", "counter", "counter"],
            "expires": ["2001-01-01T00:00:00Z", "2099-01-01T00:00:00Z", null, null, null, null],
        });
        let want = json!([[1, 2], [{"a": 1}], ["lasting"], ["brief"], [["expired"]]]);
        assert_eq!(json!(parts(&record)), want);
    }

    #[test]
    fn the_pieces_of_a_large_set_have_all_its_members() {
        let members: Vec<String> = (0..10).map(|n| n.to_string().repeat(1_000_000)).collect();
        let pieces = parts(&json!({"key": "k", "value": [members], "type": "set"}));
        let joined = pieces.iter().flat_map(|piece| piece[0].as_array().unwrap());
        assert!(joined.map(|member| member.as_str().unwrap()).eq(&members));
    }
}
