//! Collects the records of a file in another format as lines of an export.

use std::collections::HashMap;

use serde_json::json;

use crate::cli::typed::time_to_live;
use crate::clock::{Stamp, stamp};
use crate::limits::LONGEST_TTL;
use crate::terminal::printable;
use crate::wire::export::KeyName;

/// The most names that a message lists, and the most characters of each.
const NAMES_SHOWN: usize = 12;
const NAME_CHARS: usize = 40;

/// What is wrong with a file, and what to do about it.
pub(super) type Unreadable = String;

/// How the rows of a file become records.
#[derive(Debug, Clone, Default, clap::Args)]
pub(super) struct RecordOptions {
    /// The column or field that holds the key [default: key]
    #[arg(long, value_name = "COLUMN")]
    pub(super) key: Option<String>,
    /// Store only this column or field [default: the whole row, as an object]
    #[arg(long, value_name = "COLUMN")]
    pub(super) value: Option<String>,
    /// Put this before each key; not for an export
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) prefix: String,
    /// What to do with keys that have a lease in etcd or a session in Consul: skip, permanent, or a
    /// lifetime such as 10m [default: refuse the file]
    #[arg(long, value_name = "WHAT", value_parser = leased_keys)]
    pub(super) leased: Option<LeasedKeys>,
    /// Import Consul's keys without their flags [default: refuse a file with flags]
    #[arg(long)]
    pub(super) drop_flags: bool,
    /// Succeed if standard input or a pipe is empty
    #[arg(long)]
    pub(super) allow_empty: bool,
    /// Whether the user has said what to do with a key that has other values.
    #[arg(skip)]
    pub(super) allows_duplicates: bool,
}

/// What becomes of a key that ends with a lease or a session. The file does not say when that is.
#[derive(Debug, Clone, Copy)]
pub(super) enum LeasedKeys {
    Skip,
    Permanent,
    Until(Stamp),
}

/// The columns of a row that make its record.
#[derive(Debug, Clone, Copy)]
pub(super) struct ChosenColumns {
    pub(super) key: usize,
    /// `None` for the whole row.
    pub(super) value: Option<usize>,
}

/// The records of a file.
#[derive(Debug)]
pub(super) struct Converted {
    pub(super) options: RecordOptions,
    pub(super) lines: Vec<Vec<u8>>,
    /// What the conversion has assumed or left out.
    pub(super) notes: Vec<String>,
    /// The position in `lines` of each key's first record.
    first: HashMap<Vec<u8>, usize>,
    /// The records that differ from an earlier one with their key, and the first such key.
    duplicates: Option<(usize, String)>,
}

impl RecordOptions {
    pub(super) fn names_fields(&self) -> bool {
        self.key.is_some() || self.value.is_some()
    }

    pub(super) fn key_name(&self) -> &str {
        self.key.as_deref().unwrap_or("key")
    }

    /// Finds the columns among these names. Of only `key` and `value`, the latter is the value.
    pub(super) fn choose(&self, names: &[&str]) -> Result<ChosenColumns, Unreadable> {
        let missing = |flag: &str, what: String| {
            format!("{what}: choose one of {} with {flag}", listed(names))
        };
        let find = |flag, name: &str| {
            let why = || {
                missing(
                    flag,
                    format!("there is no column or field {}", quoted(name)),
                )
            };
            position(names, name).ok_or_else(why)
        };
        let key = match &self.key {
            Some(name) => find("--key", name)?,
            None => position(names, "key")
                .ok_or_else(|| missing("--key", "the key is not named".to_owned()))?,
        };
        let value = match &self.value {
            Some(name) => Some(find("--value", name)?),
            None => position(names, "value").filter(|at| names.len() == 2 && *at != key),
        };
        Ok(ChosenColumns { key, value })
    }
}

/// Finds a name, preferably in the same letter case.
pub(super) fn position(names: &[&str], wanted: &str) -> Option<usize> {
    let loose = |name: &str| name.trim().to_lowercase();
    let exact = names.iter().position(|name| *name == wanted);
    exact.or_else(|| names.iter().position(|name| loose(name) == loose(wanted)))
}

/// A name from the file, for a message.
pub(super) fn quoted(name: &str) -> String {
    let start: String = name.chars().take(NAME_CHARS).collect();
    let rest = if start.len() < name.len() { "…" } else { "" };
    format!("\"{}{rest}\"", printable(&start))
}

/// The first of these names, for a message.
pub(super) fn listed(names: &[impl AsRef<str>]) -> String {
    let first = names.iter().take(NAMES_SHOWN);
    let mut shown: Vec<String> = first.map(|name| quoted(name.as_ref())).collect();
    shown.extend((names.len() > NAMES_SHOWN).then(|| "…".to_owned()));
    shown.join(", ")
}

fn leased_keys(text: &str) -> Result<LeasedKeys, &'static str> {
    match (text, time_to_live(text)) {
        ("skip", _) => Ok(LeasedKeys::Skip),
        ("permanent", _) => Ok(LeasedKeys::Permanent),
        (_, Ok(seconds @ ..=LONGEST_TTL)) => {
            Ok(LeasedKeys::Until(Stamp(stamp().0 + seconds * 1000)))
        }
        _ => Err(
            "must be skip, permanent, or a lifetime of at most 100 years, such as 90s, 10m or 7d",
        ),
    }
}

impl Converted {
    pub(super) fn new(options: &RecordOptions) -> Self {
        Self {
            options: options.clone(),
            lines: Vec::new(),
            notes: Vec::new(),
            first: HashMap::new(),
            duplicates: None,
        }
    }

    /// Adds a note, unless it is there already.
    pub(super) fn note(&mut self, note: &str) {
        if self.notes.iter().all(|earlier| earlier != note) {
            self.notes.push(note.to_owned());
        }
    }

    /// Adds a record. Its value is valid JSON, whose line breaks and indentation are removed.
    pub(super) fn add(&mut self, key: &[u8], value: &[u8]) {
        self.add_until(key, value, None);
    }

    /// Adds a record that expires at `end`, if there is one.
    pub(super) fn add_until(&mut self, key: &[u8], value: &[u8], end: Option<Stamp>) {
        let key = [self.options.prefix.as_bytes(), key].concat();
        let name = json!(KeyName::of(&key));
        let mut line = format!(r#"{{"key":{name},"value":["#).into_bytes();
        for part in value.split(|byte| b"\r\n".contains(byte)) {
            line.extend(part.trim_ascii());
        }
        let expires = end.map(|end| format!(r#","expires":["{end}"]"#));
        line.extend(format!("]{}}}", expires.unwrap_or_default()).bytes());
        if let Some(earlier) = self.first.get(&key).and_then(|at| self.lines.get(*at)) {
            if *earlier != line {
                let first = || (0, quoted(&String::from_utf8_lossy(&key)));
                self.duplicates.get_or_insert_with(first).0 += 1;
            }
        } else {
            self.first.insert(key, self.lines.len());
        }
        self.lines.push(line);
    }

    /// Refuses a key with different values, since that usually means the wrong column.
    pub(super) fn check_duplicates(&self) -> Result<(), Unreadable> {
        match &self.duplicates {
            Some((count, key)) if !self.options.allows_duplicates => Err(format!(
                "the key {key} appears again with another value (such records: {count}). Choose a \
                unique column with --key, or add --existing: replace takes the last value, keep the \
                first, and merge all as a conflict"
            )),
            Some(_) | None => Ok(()),
        }
    }
}
