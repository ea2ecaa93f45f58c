//! A map, which Redis calls a hash. Each field is a slot that holds JSON, additions, or both.

use super::TypeForm;
use crate::dynamo::record::Entries;
use crate::text::{write_all, write_text};

pub(super) const FORM: TypeForm = TypeForm {
    name: "map",
    score: None,
    is_upkeep: |_, _| false,
    write_json,
    read_json: None,
    redis_name: "hash",
    redis_nouns: ["hashes", "fields"],
    redis_count: "HLEN",
    redis_in_parts: "HSCAN",
};

fn write_json(entries: &Entries, out: &mut Vec<u8>) {
    write_all(out, *b"{}", entries.fields(), |out, (name, values)| {
        write_text(out, name);
        out.push(b':');
        if let Some(latest) = values.last() {
            latest.write_json(out);
        }
    });
}
