//! Reduces the events of a watch to real differences, also across resets and new connections.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde_json::value::RawValue;
use xxhash_rust::xxh3::xxh3_128;

use super::Answer;
use super::events::{ServerEvent, StreamLost};

/// A difference from the earlier events. Keys are in their JSON form.
#[derive(Debug, PartialEq, Eq)]
pub enum KeyDifference {
    /// A key has other values. `entry` is the data of its event.
    Put {
        key: String,
        entry: String,
    },
    Delete {
        key: String,
    },
    /// The differences so far add up to the whole prefix.
    Ready,
}

/// What the events of a watch have shown so far.
#[derive(Debug, Default)]
pub struct Differences {
    /// A hash of the values of each key.
    known: BTreeMap<String, u128>,
    /// Until `ready`: the known keys that have not come again.
    unconfirmed: Option<BTreeSet<String>>,
}

/// The parts of an event that identify a key and its values. A new clock or expiry time alone is no
/// difference.
#[derive(Deserialize)]
struct EventData<'a> {
    #[serde(borrow)]
    key: &'a RawValue,
    #[serde(borrow)]
    value: Option<&'a RawValue>,
    #[serde(borrow, alias = "type")]
    types: Option<&'a RawValue>,
    #[serde(borrow)]
    conflicts: Option<&'a RawValue>,
    /// A huge key has no value, so only its clock shows a change.
    #[serde(default)]
    huge: bool,
    #[serde(borrow)]
    clock: Option<&'a RawValue>,
}

impl Differences {
    /// Expects all keys again. Call it for each new connection.
    pub fn restart(&mut self) {
        self.unconfirmed = Some(self.known.keys().cloned().collect());
    }

    /// Whether the whole prefix has arrived since the last restart.
    pub fn is_ready(&self) -> bool {
        self.unconfirmed.is_none()
    }

    /// Takes an event. Unknown events are ignored.
    pub fn apply(&mut self, event: ServerEvent) -> Result<Vec<KeyDifference>, StreamLost> {
        let parsed =
            || serde_json::from_str::<EventData>(&event.data).map_err(std::io::Error::from);
        let mut differences = Vec::new();
        match event.name.as_str() {
            "put" => {
                let data = parsed()?;
                let value = if data.huge { data.clock } else { data.value };
                let parts = [value, data.types, data.conflicts];
                let parts = parts.map(|part| part.map_or("", RawValue::get)).join("\n");
                let (key, hash) = (data.key.get().to_owned(), xxh3_128(parts.as_bytes()));
                if let Some(unconfirmed) = &mut self.unconfirmed {
                    unconfirmed.remove(&key);
                }
                if self.known.insert(key.clone(), hash) != Some(hash) {
                    let entry = event.data;
                    differences.push(KeyDifference::Put { key, entry });
                }
            }
            "delete" => differences.extend(self.delete(parsed()?.key.get())),
            "ready" => {
                let gone = self.unconfirmed.take().unwrap_or_default();
                differences.extend(gone.iter().filter_map(|key| self.delete(key)));
                differences.push(KeyDifference::Ready);
            }
            "reset" => self.restart(),
            "error" => return Err(StreamLost::Refused(Answer::of(503, event.data.into()))),
            _ => {}
        }
        Ok(differences)
    }

    fn delete(&mut self, key: &str) -> Option<KeyDifference> {
        let (key, _) = self.known.remove_entry(key)?;
        Some(KeyDifference::Delete { key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_reset_only_changed_new_and_missing_keys_are_differences() {
        let rows = [
            (
                "put",
                r#"{"key":"a","value":[1],"clock":"x"}"#,
                r#"put "a""#,
            ),
            ("put", r#"{"key":"b","value":[1]}"#, r#"put "b""#),
            ("put", r#"{"key":"c","value":[1]}"#, r#"put "c""#),
            ("ready", "{}", "ready"),
            ("delete", r#"{"key":"never seen"}"#, ""),
            ("reset", "{}", ""),
            ("put", r#"{"key":"c","value":[1]}"#, ""),
            ("reset", "{}", ""),
            ("put", r#"{"key":"a","value":[1],"clock":"y"}"#, ""),
            (
                "put",
                r#"{"key":"b","value":[1],"type":"counter"}"#,
                r#"put "b""#,
            ),
            ("later", "?", ""),
            ("ready", "{}", r#"delete "c", ready"#),
            ("delete", r#"{"key":"a"}"#, r#"delete "a""#),
        ];
        let mut differences = Differences::default();
        for (name, data, expected) in rows {
            let (name, data) = (name.to_owned(), data.to_owned());
            let found = differences.apply(ServerEvent { name, data }).unwrap();
            let shown = found.iter().map(|one| match one {
                KeyDifference::Put { key, .. } => format!("put {key}"),
                KeyDifference::Delete { key } => format!("delete {key}"),
                KeyDifference::Ready => "ready".to_owned(),
            });
            assert_eq!(shown.collect::<Vec<_>>().join(", "), expected);
        }
    }
}
