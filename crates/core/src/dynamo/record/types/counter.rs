//! A counter. It has one slot, with a share for each writer. Redis clients see it as a string.

use super::{TypeForm, ValueType};
use crate::dynamo::record::{Entries, FieldValue};

pub(super) const FORM: TypeForm = TypeForm {
    name: "counter",
    score: None,
    is_upkeep: |_, _| false,
    write_json,
    read_json: None,
    redis_name: "string",
    redis_nouns: ["strings", "bytes"],
    redis_count: "STRLEN",
    redis_in_parts: "GET",
};

/// Writes only the additions. A plain number that is their base is no entry.
fn write_json(entries: &Entries, out: &mut Vec<u8>) {
    let sum = entries.sum(entries.of(ValueType::Counter));
    FieldValue::Sum(sum.unwrap_or(0)).write_json(out);
}
