//! The changes that clients make to counters, sets and maps, and the names of their parts. Pure.
//!
//! An answer shows which changes are in a value, because each one leaves a part with a name:
//!
//! | part | name |
//! |---|---|
//! | an addition to a counter, or a number as its base | `+9` |
//! | a member of a set | `m3` |
//! | the value of a field | `a=s2.7` |
//! | an addition to a field, or a number as its base | `n-27` |
//!
//! Each amount of a key is another power of −3. So the digits of a sum to the base −3 say whether an
//! addition is missing, or counts once or twice.

use quorate_core::dynamo::record::{Edit, Score, SlotEdit, ValueType};
use serde_json::{Map, Value, json};

use crate::history::Operation;
use crate::random::Random;

const BASE: i64 = -3;

/// Sums of smaller amounts are exact in a score.
const EXACT_SCORES: i64 = 1 << 51;

/// How many amounts a key has. Their sums fit into 64 bits.
pub const AMOUNTS: usize = 39;

/// A client may append any number of these to the name of a member or a field, to make its key large.
pub const PADDING: &str = "~";

/// What makes a write unique within its key.
pub struct WriteMark {
    pub name: String,
    pub amount: i64,
}

impl WriteMark {
    /// `number` counts the key's operations. The amounts repeat after [`AMOUNTS`] of them.
    pub fn new(name: String, number: usize) -> Self {
        let amount = std::iter::repeat_n(BASE, number % AMOUNTS).product();
        Self { name, amount }
    }
}

/// An edit that sets a field which no other write sets.
pub fn own_field(mark: &WriteMark) -> Edit {
    let step = SlotEdit::Put(json!(mark.name).to_string().into());
    let steps = vec![(mark.name.clone().into(), step)];
    let of = ValueType::Map;
    Edit { of, steps }
}

/// Picks an edit of this type. `seen` names the parts that the client has seen last.
pub fn pick(of: ValueType, mark: &WriteMark, seen: &[String], random: &mut Random) -> Edit {
    let put = |json: String| SlotEdit::Put(json.into());
    let known = seen
        .get(random.below(seen.len()))
        .map(|name| field_of(name));
    // Several clients write the same few members and fields.
    let (shared, known) = (
        format!("k{}", random.below(3)),
        known.unwrap_or("k0").to_owned(),
    );
    let (own, text) = (mark.name.clone(), json!(mark.name).to_string());
    let mut steps = match (of, random.below(8)) {
        (ValueType::Counter, _) => return Edit::add(mark.amount),
        (ValueType::Set, 0..3) => vec![(own, put(String::new()))],
        (ValueType::Set, 3..5) => vec![(shared, put(String::new()))],
        (ValueType::Set, 5) => vec![(own, put(String::new())), (known, SlotEdit::Remove)],
        (ValueType::Map, 0) => return own_field(mark),
        (ValueType::Map, 1) => vec![(shared, put(text))],
        (ValueType::Map, 2) => vec![
            (shared, put(text)),
            ("n".to_owned(), SlotEdit::Add(mark.amount)),
        ],
        (ValueType::Map, 3..5) => vec![("n".to_owned(), SlotEdit::Add(mark.amount))],
        (ValueType::Map, 5) => vec![("n".to_owned(), put(mark.amount.to_string()))],
        (ValueType::SortedSet, 0..4) if mark.amount.abs() < EXACT_SCORES => {
            let amount = Score::of_json(mark.amount.to_string().as_bytes()).unwrap_or_default();
            vec![(shared, SlotEdit::AddScore(amount))]
        }
        (ValueType::SortedSet, 0..6) => vec![(own, put("1".to_owned()))],
        _ => {
            vec![(known, SlotEdit::Remove)]
        }
    };
    steps.sort_by(|a, b| a.0.cmp(&b.0));
    let steps = steps.into_iter().map(|(name, step)| (name.into(), step));
    Edit {
        of,
        steps: steps.collect(),
    }
}

/// Notes in the operation which parts the edit adds, and which fields it clears.
pub fn note(edit: &Edit, operation: &mut Operation) {
    for (field, step) in &edit.steps {
        let field = String::from_utf8_lossy(field).into_owned();
        match step {
            SlotEdit::Add(amount) => operation.adds.push(format!("{field}{amount:+}")),
            SlotEdit::AddScore(amount) => operation.adds.push(format!("{field}{:+}", amount.get())),
            SlotEdit::Put(_) if edit.of == ValueType::Set => operation.adds.push(field),
            SlotEdit::Put(json) => {
                let value = serde_json::from_slice(json).unwrap_or_default();
                operation.adds.extend(in_field(&field, &value));
                operation.removes.push(field);
            }
            SlotEdit::Remove => operation.removes.push(field),
        }
    }
}

/// The body of the PATCH that makes the edit.
pub fn body(edit: &Edit) -> Value {
    let (mut insert, mut remove, mut fields) = (Vec::new(), Vec::new(), Map::new());
    for (name, step) in &edit.steps {
        let name = String::from_utf8_lossy(name).into_owned();
        let change = match step {
            SlotEdit::Add(amount) => json!({"add": amount}),
            SlotEdit::AddScore(amount) => json!({"add": amount}),
            SlotEdit::Put(json) => {
                insert.push(name.clone());
                json!({"set": serde_json::from_slice::<Value>(json).unwrap_or_default()})
            }
            SlotEdit::Remove => {
                remove.push(name.clone());
                json!({"remove": true})
            }
        };
        fields.insert(name, change);
    }
    match edit.of {
        ValueType::Counter => fields.remove("").unwrap_or_default(),
        ValueType::Set => json!({"insert": insert, "remove": remove}),
        ValueType::Map | ValueType::List | ValueType::Stream => json!({"fields": fields}),
        ValueType::SortedSet => json!({"scores": fields}),
    }
}

/// The field or member that a part belongs to; empty for a counter.
pub fn field_of(name: &str) -> &str {
    name.split(['=', '+', '-']).next().unwrap_or_default()
}

/// The names of all that an answer shows. `whole` names a value that has no parts.
pub fn names<'a>(
    values: impl IntoIterator<Item = &'a str>,
    conflicts: &Value,
    whole: impl Fn(&str) -> String,
) -> Vec<String> {
    let mut out = Vec::new();
    for text in values {
        let parts = match serde_json::from_str(text).unwrap_or_default() {
            number @ Value::Number(_) => in_field("", &number),
            Value::Array(members) => members.iter().map(plain_text).collect(),
            Value::Object(fields) if !fields.contains_key("w") => {
                let mut parts = Vec::new();
                for (field, shown) in &fields {
                    let others = conflicts.get(field).and_then(Value::as_array);
                    for value in others.into_iter().flatten().chain([shown]) {
                        unite(&mut parts, in_field(field.trim_end_matches(PADDING), value));
                    }
                }
                parts
            }
            Value::Object(_) | Value::Null | Value::Bool(_) | Value::String(_) => Vec::new(),
        };
        if parts.is_empty() {
            out.push(whole(text));
        }
        unite(&mut out, parts);
    }
    out
}

/// Concurrent bases each show all additions, which does not make these count twice.
fn unite(all: &mut Vec<String>, mut more: Vec<String>) {
    more.retain(|name| !all.contains(name));
    all.append(&mut more);
}

/// The names of the parts of one value in a field. An addition that counts twice is named twice.
fn in_field(field: &str, value: &Value) -> Vec<String> {
    let Some(mut rest) = value.as_i64().map(i128::from).filter(|sum| *sum != 0) else {
        return vec![format!("{field}={}", plain_text(value))];
    };
    let (mut out, mut amount, base) = (Vec::new(), 1, i128::from(BASE));
    while rest != 0 {
        let times = rest.rem_euclid(base);
        out.extend((0..times).map(|_| format!("{field}{amount:+}")));
        (rest, amount) = ((rest - times) / base, amount * base);
    }
    out
}

fn plain_text(value: &Value) -> String {
    value.as_str().map_or_else(
        || value.to_string(),
        |text| text.trim_end_matches(PADDING).to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_names_the_parts_that_are_in_it() {
        let rows: [(&[&str], Value, &str); 9] = [
            (&["7"], Value::Null, "+1 -3 +9"),
            (&["-5"], Value::Null, "+1 -3 -3"),
            (&["10", "-2"], Value::Null, "+1 +9 -3"),
            (&["0"], Value::Null, "=0"),
            (
                &[r#"{"w":"a"}"#, r#"{"w":"a"}"#],
                Value::Null,
                "whole whole",
            ),
            (
                &[r#"{"w":"a"}"#, r#"["k1","s2.1"]"#],
                Value::Null,
                "whole k1 s2.1",
            ),
            (&[r#"{"a":"x","n":-2}"#], Value::Null, "a=x n+1 n-3"),
            (&[r#"{"a":"x"}"#], json!({"a": ["y", "x"]}), "a=y a=x"),
            (&[r#"{"n":10}"#], json!({"n": [-2, 10]}), "n+1 n-3 n+9"),
        ];
        for (values, conflicts, expected) in rows {
            let found = names(values.iter().copied(), &conflicts, |_| "whole".to_owned());
            assert_eq!(found.join(" "), expected, "{values:?}");
        }
    }

    #[test]
    fn every_amount_can_be_read_from_the_sum_of_all() {
        let amounts = (0..AMOUNTS).map(|number| WriteMark::new(String::new(), number).amount);
        let expected: Vec<String> = amounts.clone().map(|it| format!("{it:+}")).collect();
        assert_eq!(in_field("", &json!(amounts.sum::<i64>())), expected);
    }
}
