//! Notes what a copy of a Redis lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};

use bytes::Bytes;

use super::{HIGH_DATABASE, RedisSource, unexpected};
use crate::cli::import::redis_key::CopiedValue;
use crate::client::redis::RedisValue;
use crate::dynamo::record::ValueType;
use crate::executor::text::name_of;

pub(in crate::cli::import) const FIELDS_PERMANENT: &str =
    "the lifetimes of its fields are not copied";

/// What has been read so far.
#[derive(Debug, Default)]
pub(in crate::cli::import) struct RedisTally {
    /// The keys that Redis had at the start; 0 if it does not say.
    pub(in crate::cli::import) total: u64,
    /// The keys that were looked at.
    pub(in crate::cli::import) seen: u64,
    /// For each reason, the number of keys that are left out.
    pub(super) left_out: BTreeMap<String, CountedKeys>,
    /// For each size limit, the number of keys that have reached at least half of that limit.
    pub(super) near_limits: BTreeMap<String, CountedKeys>,
    /// What else the copy lacks.
    pub(super) notes: BTreeSet<&'static str>,
    /// The keys that an import has skipped or changed, each with its database and the reason.
    unequal: BTreeMap<(u32, Bytes), String>,
}

#[derive(Debug, Default)]
pub(super) struct CountedKeys {
    pub(super) keys: u64,
    /// Names the first of them.
    pub(super) example: String,
}

impl CountedKeys {
    pub(super) fn add(&mut self, name: &[u8], database: u32) {
        if self.keys == 0 {
            let start = name.get(..60).unwrap_or(name).escape_ascii();
            self.example = format!(", such as \"{start}\" in database {database}");
        }
        self.keys += 1;
    }
}

impl RedisTally {
    /// Writes what was not copied. Returns the number of keys that are skipped or different.
    pub(in crate::cli::import) fn report(&self, out: &mut dyn Write) -> io::Result<u64> {
        for ((database, name), why) in &self.unequal {
            let name = name.escape_ascii();
            writeln!(out, "key \"{name}\" in database {database}: {why}")?;
        }
        for (reason, CountedKeys { keys, example }) in &self.left_out {
            writeln!(out, "{keys} skipped: {reason}{example}")?;
        }
        for note in &self.notes {
            writeln!(out, "{note}")?;
        }
        // Those databases are not read, so their keys have no names.
        let unread = self.left_out.get(HIGH_DATABASE).map_or(0, |it| it.keys);
        Ok(self.unequal.len() as u64 + unread)
    }
}

impl RedisSource {
    pub(super) fn leave_out(&mut self, reason: String, name: &[u8]) {
        self.skipped
            .insert(Bytes::copy_from_slice(name), reason.clone());
        self.tally.send_modify(|tally| {
            (tally.left_out.entry(reason).or_default()).add(name, self.selected);
        });
    }

    /// Keeps the names of the last step's skipped keys for the report.
    pub(super) fn note_skipped(&mut self) {
        for (name, why) in std::mem::take(&mut self.skipped) {
            self.note_unequal(name, format!("skipped: {why}"));
        }
    }

    /// Notes a hash for the report if some of these fields expire.
    pub(super) async fn note_field_lifetimes(
        &mut self,
        name: &Bytes,
        value: &CopiedValue,
    ) -> io::Result<()> {
        if self.checks_fields && self.has_field_lifetimes(name, value).await? {
            self.note_unequal(name.clone(), format!("differs: {FIELDS_PERMANENT}"));
        }
        Ok(())
    }

    fn note_unequal(&self, name: Bytes, why: String) {
        (self.tally).send_modify(|tally| tally.unequal.extend([((self.selected, name), why)]));
    }

    pub(in crate::cli::import) async fn has_field_lifetimes(
        &mut self,
        key: &[u8],
        value: &CopiedValue,
    ) -> io::Result<bool> {
        let fields: Vec<_> = match value {
            CopiedValue::Entries {
                of: ValueType::Map,
                entries,
                ..
            } if !entries.is_empty() => entries.keys().map(name_of).collect(),
            CopiedValue::Entries { .. }
            | CopiedValue::InParts(_)
            | CopiedValue::Queue(_)
            | CopiedValue::String(_) => {
                return Ok(false);
            }
        };
        let count = fields.len().to_string();
        let mut command = vec![&b"HPTTL"[..], key, b"FIELDS", count.as_bytes()];
        command.extend(fields.iter().map(|field| &field[..]));
        let answer = self.call(&command).await?;
        let RedisValue::Array(times) = &answer else {
            return Err(unexpected(&answer));
        };
        Ok(times
            .iter()
            .any(|time| matches!(time, RedisValue::Integer(0..))))
    }
}
