//! Converts a JSON object, an array of objects, or a sequence of objects. Values keep their text.

use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::converted::{Converted, Unreadable, position};

const LIKE_EXPORT: &str = r#"this resembles an export, but that has each record on one line and its value in a list, as in {"key":"a","value":[1]}. To store each "value" as it is, add --value value"#;
const EXPORT_IN_ARRAY: &str = r#"each "value" is a list, as in an export. If this is one, use jq -c '.[]' FILE | quorate import -. To store each list as one value, add --value value"#;
const ONE_RECORD: &str = r#"the object has a field "key". To store the object under that key, add --key key. To store each field as a key, add --format json"#;

/// The fields of an object in their order, repeated ones too.
struct ObjectFields<'a>(Vec<(String, &'a RawValue)>);

/// Adds a record for each field of a single object, or else for each object. If the format
/// `is_guessed`, a file that may be meant as an export is refused.
pub(super) fn convert(
    text: &str,
    is_guessed: bool,
    records: &mut Converted,
) -> Result<(), Unreadable> {
    let documents = serde_json::Deserializer::from_str(text).into_iter();
    let documents: Vec<&RawValue> = documents
        .collect::<Result<_, _>>()
        .map_err(|error| syntax(&error))?;
    let is_unguided = !records.options.names_fields();
    match documents[..] {
        [array] if array.get().starts_with('[') => {
            let rows: Vec<&RawValue> =
                serde_json::from_str(array.get()).map_err(|error| syntax(&error))?;
            let has_list =
                |row: &&RawValue| export_value(row).is_some_and(|list| list.starts_with('['));
            if is_guessed && is_unguided && !rows.is_empty() && rows.iter().all(has_list) {
                return Err(EXPORT_IN_ARRAY.to_owned());
            }
            add_rows(&rows, "element", records)
        }
        [first, ..] if is_guessed && is_unguided && export_value(first).is_some() => {
            Err(LIKE_EXPORT.to_owned())
        }
        [object] if is_guessed && is_unguided && field(object, "key").is_some() => {
            Err(ONE_RECORD.to_owned())
        }
        [object] if is_unguided => {
            for (key, value) in fields(object).ok_or("the file must hold an object or an array")? {
                if key.is_empty() {
                    return Err(
                        "a field has an empty name, which is not a key: rename it".to_owned()
                    );
                }
                records.add(key.as_bytes(), value.get().as_bytes());
            }
            Ok(())
        }
        _ => add_rows(&documents, "object", records),
    }
}

/// Describes a syntax error.
pub(super) fn syntax(error: &serde_json::Error) -> Unreadable {
    if error.is_eof() {
        return format!(
            "the file ends too early, in line {}: save it again completely",
            error.line()
        );
    }
    format!("{error}: correct the file, or name another format with --format")
}

fn fields(json: &RawValue) -> Option<Vec<(String, &RawValue)>> {
    serde_json::from_str(json.get())
        .ok()
        .map(|ObjectFields(fields)| fields)
}

fn field<'a>(object: &'a RawValue, wanted: &str) -> Option<&'a str> {
    let found = fields(object)?.into_iter().find(|(name, _)| name == wanted);
    found.map(|(_, json)| json.get())
}

/// The field `value` of an object that also has a field `key`.
fn export_value(json: &RawValue) -> Option<&str> {
    field(json, "key").and(field(json, "value"))
}

fn add_rows(rows: &[&RawValue], noun: &str, records: &mut Converted) -> Result<(), Unreadable> {
    // All rows are stored in the same way, whichever fields a single one has.
    let options = records.options.clone();
    let is_pair = |row: &&RawValue| {
        let fields = fields(row).unwrap_or_default();
        let names: Vec<&str> = fields.iter().map(|(name, _)| &**name).collect();
        names.len() == 2 && position(&names, "value").is_some()
    };
    let are_pairs = options.value.is_none() && rows.iter().all(is_pair);
    let is_whole = options.value.is_none() && !are_pairs;
    for (number, row) in (1_usize..).zip(rows) {
        let in_row = |why: &str| format!("{noun} {number}: {why}");
        let fields = fields(row).ok_or_else(|| {
            in_row(r#"not an object; write each record as {"key":"…","value":…}"#)
        })?;
        let (names, values): (Vec<&str>, Vec<&RawValue>) =
            fields.iter().map(|(name, json)| (&**name, *json)).unzip();
        let columns = options.choose(&names).map_err(|why| in_row(&why))?;
        let key = values.get(columns.key).and_then(|json| key_text(json));
        let key = key.ok_or_else(|| in_row("the key must be a number or a string that is not empty; correct it, or choose another field with --key"))?;
        let value = columns
            .value
            .filter(|_| !is_whole)
            .and_then(|at| values.get(at));
        records.add(key.as_bytes(), value.unwrap_or(row).get().as_bytes());
    }
    Ok(())
}

/// A number is a key as it is written.
fn key_text(json: &RawValue) -> Option<String> {
    let is_number = json
        .get()
        .starts_with(|first: char| first == '-' || first.is_ascii_digit());
    let text = is_number.then(|| json.get().to_owned());
    let text = text.or_else(|| serde_json::from_str(json.get()).ok());
    text.filter(|text| !text.is_empty())
}

impl<'de> Deserialize<'de> for ObjectFields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self(Vec::new()))
    }
}

impl<'de> Visitor<'de> for ObjectFields<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(field) = map.next_entry()? {
            self.0.push(field);
        }
        Ok(self)
    }
}
