//! The lines of an export, and the answer to their import.

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// A key in JSON.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(untagged)]
pub enum KeyName {
    /// A key that is UTF-8.
    Text(String),
    /// Any other key.
    Bytes {
        /// Percent-encoded, as in a path.
        encoded: String,
    },
}

/// One record. An entry of a list with values has these fields too.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExportLine<'a> {
    /// The key.
    pub key: KeyName,
    /// All concurrent values, as they were written.
    #[serde(borrow)]
    value: Vec<&'a RawValue>,
    /// The expiry time of each value, if any expires.
    #[serde(default, borrow, skip_serializing_if = "Vec::is_empty")]
    expires: Vec<Option<&'a str>>,
}

impl<'a> ExportLine<'a> {
    /// Sorts the values, so that equal records give equal lines in every cluster.
    pub fn new(key: KeyName, mut values: Vec<(&'a RawValue, Option<&'a str>)>) -> Self {
        values.sort_by_key(|(value, expires)| (value.get(), *expires));
        let (value, mut expires): (_, Vec<_>) = values.into_iter().unzip();
        if expires.iter().all(Option::is_none) {
            expires.clear();
        }
        Self {
            key,
            value,
            expires,
        }
    }

    /// Each value, and when it expires.
    pub fn values(&self) -> Vec<(&'a RawValue, Option<&'a str>)> {
        let expires = self.expires.iter().copied().chain(std::iter::repeat(None));
        self.value.iter().copied().zip(expires).collect()
    }
}

/// What an import does with a key that has other values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Existing {
    /// They stay, and nothing is written
    Keep,
    /// Those of the file are added: a conflict
    Merge,
    /// Those of the file replace them
    Replace,
}

/// The outcome of importing one record; see [`ImportReport`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Imported {
    Created,
    Unchanged,
    Merged,
    Replaced,
    Kept,
}

/// How many records had each outcome.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportReport {
    /// The key had no value.
    pub created: u64,
    /// It had these values already, or they have expired.
    pub unchanged: u64,
    /// It got them beside its own.
    pub merged: u64,
    /// It got them instead of its own.
    pub replaced: u64,
    /// It has kept its own.
    pub kept: u64,
    /// The lines that were not written, or only in part.
    pub failed: Vec<FailedLine>,
}

/// Why a line was not imported.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedLine {
    /// Its number, from 1.
    pub line: usize,
    /// The code of the error.
    pub code: String,
    /// The error for people.
    pub message: String,
}

impl ImportReport {
    pub(crate) fn count(&mut self, imported: Imported) {
        *match imported {
            Imported::Created => &mut self.created,
            Imported::Unchanged => &mut self.unchanged,
            Imported::Merged => &mut self.merged,
            Imported::Replaced => &mut self.replaced,
            Imported::Kept => &mut self.kept,
        } += 1;
    }

    /// Adds the outcomes of further lines.
    pub fn add(&mut self, more: Self) {
        self.created += more.created;
        self.unchanged += more.unchanged;
        self.merged += more.merged;
        self.replaced += more.replaced;
        self.kept += more.kept;
        self.failed.extend(more.failed);
    }
}
