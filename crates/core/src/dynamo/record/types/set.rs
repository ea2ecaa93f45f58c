//! A set. Each member is the name of a slot without content.

use super::TypeForm;
use crate::dynamo::record::Entries;
use crate::text::{write_all, write_text};

pub(super) const FORM: TypeForm = TypeForm {
    name: "set",
    score: None,
    is_upkeep: |_, _| false,
    write_json,
    read_json: None,
    redis_name: "set",
    redis_nouns: ["sets", "members"],
    redis_count: "SCARD",
    redis_in_parts: "SSCAN",
};

fn write_json(entries: &Entries, out: &mut Vec<u8>) {
    write_all(out, *b"[]", entries.members(), |out, member| {
        write_text(out, member);
    });
}
