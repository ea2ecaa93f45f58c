//! A sorted set. Each member is the name of a slot that holds its [score](crate::dynamo::record::Score).

use super::TypeForm;
use crate::dynamo::record::Entries;
use crate::text::{write_all, write_text};

pub(super) const FORM: TypeForm = TypeForm {
    name: "sorted_set",
    score: Some(Entries::score_in),
    is_upkeep: |_, _| false,
    write_json,
    read_json: None,
    redis_name: "zset",
    redis_nouns: ["sorted sets", "members"],
    redis_count: "ZCARD",
    redis_in_parts: "ZSCAN, or ZRANGE and ZREMRANGEBYRANK on a part at a time",
};

fn write_json(entries: &Entries, out: &mut Vec<u8>) {
    write_all(out, *b"{}", entries.scores(), |out, (name, score)| {
        write_text(out, name);
        out.push(b':');
        out.extend_from_slice(&score.json());
    });
}
