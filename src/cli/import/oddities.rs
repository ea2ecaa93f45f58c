//! Warns of valid lines of an export that may not be meant as they are written. Each kind of
//! warning is given once, for the first such line.

use std::collections::HashSet;
use std::hash::BuildHasher;

use crate::clock::{Stamp, stamp};
use crate::wire::export::{ExportLine, SEVERAL_VALUES};

/// The most keys that are remembered to find a repeated one.
pub(super) const REMEMBERED_KEYS: usize = 3_000_000;

const REPEATED_KEY: &str = "An earlier line has the same key, and --existing decides between their \
    values: merge makes a conflict, replace takes the last, and keep the first";

const EXPIRED: &str = "A value has expired, by this machine's clock. Expired values are not \
    written, and a record without other values counts as unchanged";

/// What the lines so far have shown.
#[derive(Default)]
pub(super) struct Oddities {
    /// The hashes of their keys.
    keys: HashSet<u64>,
    warned: HashSet<&'static str>,
}

impl Oddities {
    /// The warnings for this line that were not given before.
    pub(super) fn check(&mut self, number: usize, record: &ExportLine<'_>) -> Vec<String> {
        let hash = self.keys.hasher().hash_one(&record.key);
        let values = record.values();
        let mut ends =
            (values.iter()).filter_map(|one| one.expires.as_ref()?.parse::<Stamp>().ok());
        let kinds = [
            (values.len() > 1, SEVERAL_VALUES),
            (ends.any(|end| end.0 <= stamp().0), EXPIRED),
            (
                self.keys.contains(&hash) && record.from.is_none_or(|it| it == 0),
                REPEATED_KEY,
            ),
        ];
        if self.keys.len() < REMEMBERED_KEYS {
            self.keys.insert(hash);
        }
        let new = kinds
            .into_iter()
            .filter(|(is_so, warning)| *is_so && self.warned.insert(warning));
        new.map(|(_, warning)| format!("warning: line {number}, and maybe later ones: {warning}"))
            .collect()
    }
}
