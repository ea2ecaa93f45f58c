//! The values of one line of an import, and how they compare with those of their key.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use bytes::Bytes;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::clock::Stamp;
use crate::dynamo::key::Key;
use crate::dynamo::record::{Body, Edit, Shape, ShownValue, SlotEdit, State, ValueType, list};
use crate::dynamo::ring::KeyTable;
use crate::dynamo::version::{Clock, Context};
use crate::http::api_error::{ApiError, Code, excerpt};
use crate::http::request_parts::key_of;
use crate::http::{body, change, condition};
use crate::limits::{LONGEST_TTL, Limits, VALUE_BYTES};
use crate::wire::export::{BadLine, ExportLine};
use crate::wire::value;

/// A value of a line, and the number of its write among the request's writes of its key.
pub(super) type Step<'a> = (u64, &'a NewValue);

/// A value of a line.
#[derive(Debug)]
pub(super) struct NewValue {
    pub(super) json: Bytes,
    of: Option<ValueType>,
    pub(super) expires: Option<u64>,
    pub(super) making: Making,
    /// The number of equal values that precede this value in its line.
    pub(super) equals: u32,
}

impl NewValue {
    /// Whether this is the addition of 0 that turns the integers written before it into a counter.
    pub(super) fn completes_counter(&self) -> bool {
        self.json.is_empty()
    }
}

/// What a line writes to its key.
#[derive(Debug)]
pub(super) struct LineContent {
    /// In the order in which to write them.
    pub(super) values: Vec<NewValue>,
    /// If set, `values` replace the stored values only if those have this etag.
    pub(super) if_match: Option<u64>,
    /// See [`ExportLine::from`].
    pub(super) from: Option<u32>,
}

/// Whether the values of a line become a conflict.
pub(super) fn are_siblings(values: &[NewValue]) -> bool {
    let mut values = values.iter().filter(|it| !it.completes_counter());
    values.nth(1).is_some()
}

/// The write that makes a value.
#[derive(Debug)]
pub(super) enum Making {
    Whole(Body),
    Edit(Edit),
}

/// A value as imports compare it: its type, its JSON, and the end of its life.
type Compared = (Option<ValueType>, Vec<u8>, u64);

fn invalid(why: impl std::fmt::Display) -> ApiError {
    Code::BodyInvalid.saying(format!("invalid record: {why}"))
}

/// Removes the values that have expired, and refuses one that lasts too long.
pub(super) fn drop_expired(values: &mut Vec<NewValue>, now: u64) -> Result<(), ApiError> {
    if (values.iter()).any(|value| value.expires > Some(now + LONGEST_TTL * 1000)) {
        return Err(invalid("`expires` is more than 100 years in the future"));
    }
    values.retain(|value| value.expires.is_none_or(|end| end > now));
    Ok(())
}

/// Parses a line.
pub(super) fn record(
    line: &Bytes,
    limits: &Limits,
    table: Option<&KeyTable>,
) -> Result<(Key, LineContent), ApiError> {
    // The line and its list of values add two levels of nesting.
    body::check_depth(line, limits.body_depth + 2)?;
    std::str::from_utf8(line).map_err(|_no_text| invalid("save the text as UTF-8"))?;
    let record = ExportLine::checked(line).map_err(|why| match &why {
        BadLine::UnknownField(name) => {
            Code::FieldUnknown.about(format_args!("{}; {why}", excerpt(name.as_bytes())))
        }
        BadLine::Shape(_) | BadLine::Expiries | BadLine::Types | BadLine::Part => invalid(why),
    })?;
    check_conditions(line)?;
    let key = record.key.bytes().ok_or(Code::KeyInvalid)?;
    let key = key_of(key, || invalid("the key is empty"))?;
    let is_on_shard = table.is_some_and(|it| it.in_force.is_strong(key.as_bytes()));
    let most_bytes = if is_on_shard {
        limits.string_bytes
    } else {
        VALUE_BYTES
    };
    let too_long = |_| {
        let why = format!("The value is larger than {} MiB", most_bytes >> 20);
        Code::ValueTooLarge.saying(why)
    };
    let (mut values, mut seen) = (Vec::new(), HashMap::new());
    for value in record.values() {
        let json = line.slice_ref(value.json.get().as_bytes());
        let equals = seen.entry(json.clone()).and_modify(|count| *count += 1);
        let mut of = value.of;
        // The shard stores a counter as a plain number.
        if let Some(counter) = of.take_if(|of| is_on_shard && *of == ValueType::Counter) {
            change::making(counter, value.json)?;
        }
        values.push(NewValue {
            making: match of {
                None => Making::Whole(
                    value::of_json_within(json.clone(), most_bytes).map_err(too_long)?,
                ),
                Some(of) => {
                    Making::Edit(placed(change::making(of, value.json)?, record.from, &json))
                }
            },
            json,
            of,
            equals: *equals.or_insert(0),
            expires: value.expires.as_deref().map(expiry).transpose()?,
        });
    }
    // A set or a map without entries is absent.
    values.retain(|value| !matches!(&value.making, Making::Edit(edit) if edit.steps.is_empty()));
    as_bases(&mut values);
    // An edit sets its expiry time on all values that are already stored, so the plain values are written last.
    values.sort_by_key(|value| (value.of.is_none(), value.of));
    let tag = |text: String| {
        let tag = condition::own(text.trim_matches('"'));
        tag.ok_or_else(|| invalid("`if_match` must be one etag"))
    };
    let if_match = record.if_match.map(tag).transpose()?;
    Ok((
        key,
        LineContent {
            values,
            if_match,
            from: record.from,
        },
    ))
}

/// An entry of a list has `clock` and `etag`, which describe its source. In any other line they
/// would be meant as conditions.
fn check_conditions(line: &[u8]) -> Result<(), ApiError> {
    #[derive(Deserialize)]
    struct ListedFields {
        clock: Option<IgnoredAny>,
        etag: Option<IgnoredAny>,
        siblings: Option<IgnoredAny>,
    }
    let given: ListedFields = serde_json::from_slice(line)?;
    if given.clock.or(given.etag).is_some() && given.siblings.is_none() {
        let why = "an import does not judge `clock` or `etag`; send the etag as `if_match`";
        return Err(Code::FieldUnknown.about(why));
    }
    Ok(())
}

/// Puts the elements of a list's part behind those of its earlier parts.
fn placed(mut edit: Edit, from: Option<u32>, json: &[u8]) -> Edit {
    if let (ValueType::List, Some(earlier)) = (edit.of, from) {
        for (step, name) in edit
            .steps
            .iter_mut()
            .zip(list::imported_names(earlier, json))
        {
            step.0 = name;
        }
    }
    edit
}

fn expiry(text: &str) -> Result<u64, ApiError> {
    text.parse().map(|Stamp(millis)| millis).map_err(|_not_a_time| {
        let got = excerpt(text.as_bytes());
        invalid(format!(
            "`expires` must be an RFC 3339 timestamp such as 2030-01-01T00:00:00Z, got \"{got}\""
        ))
    })
}

/// Rewrites each counter as a plain integer, and appends an addition of 0 that turns the integers into a counter. A
/// counter that is imported as an addition would count twice if two sites, or both sides of a network partition,
/// imported it.
fn as_bases(values: &mut Vec<NewValue>) {
    let of = Some(ValueType::Counter);
    let mut ends = Vec::new();
    for counter in values.iter_mut().filter(|value| value.of == of) {
        counter.making = Making::Whole(Body::Value(counter.json.clone()));
        ends.push(counter.expires);
    }
    let last = ends.into_iter().max_by_key(|end| end.unwrap_or(u64::MAX));
    values.extend(last.map(|expires| NewValue {
        json: Bytes::new(),
        of,
        expires,
        making: Making::Edit(Edit::add(0)),
        equals: 0,
    }));
}

/// An export has spaces for the line breaks in a value.
fn compared(of: Option<ValueType>, json: &[u8], expires: Option<u64>) -> Compared {
    let flat = |byte: &u8| if b"\r\n".contains(byte) { b' ' } else { *byte };
    let json = json.trim_ascii().iter().map(flat).collect();
    (of, json, expires.unwrap_or(u64::MAX))
}

fn of_line(value: &NewValue) -> Compared {
    match &value.making {
        Making::Whole(body) => compared(value.of, &value::json(Shape::Plain(body)), value.expires),
        Making::Edit(_) => compared(value.of, &value.json, value.expires),
    }
}

fn of_key(value: &ShownValue<'_>) -> Compared {
    let shape = value.shape;
    compared(shape.value_type(), &value::json(shape), value.expires)
}

/// Whether a record has these values with these expiry times, and no others.
pub(super) fn has_exactly(stored: &State, values: &[NewValue]) -> bool {
    let mut stored: Vec<_> = stored.values().iter().map(of_key).collect();
    let wanted = values.iter().filter(|value| !value.completes_counter());
    let mut wanted: Vec<_> = wanted.map(of_line).collect();
    stored.sort_unstable();
    wanted.sort_unstable();
    stored == wanted
}

/// Whether a merge would preserve both the stored values and the imported values. Sets merge by union. But a counter
/// would be summed with other numbers, and a map would lose the values of its fields. The parts of a continued record
/// can be merged, except for a counter, which would count twice if it were sent again.
pub(super) fn may_merge(stored: &State, values: &[NewValue], is_continued: bool) -> bool {
    if is_continued {
        return (values.iter()).all(|value| value.of != Some(ValueType::Counter));
    }
    let mut types = stored
        .types()
        .into_iter()
        .chain(values.iter().map(|value| value.of));
    types.all(|of| matches!(of, None | Some(ValueType::Set)))
}

/// Whether a merge adds no sibling: it only adds entries, to a set or to a continued record of the same type.
pub(super) fn stays_one_value(stored: &State, values: &[NewValue], is_continued: bool) -> bool {
    let adds_entries = |of: ValueType| of == ValueType::Set || is_continued;
    let fits = |of| (stored.values().iter()).all(|it| it.shape.value_type() == Some(of));
    (values.iter()).all(|value| value.of.is_some_and(|of| adds_entries(of) && fits(of)))
}

/// The values that a record lacks, or would lose too early, each with the clock for its write. That
/// clock covers only the equal value that expires earlier.
pub(super) fn missing<'a>(stored: &State, mut steps: Vec<Step<'a>>) -> Vec<(Step<'a>, Clock)> {
    let members: BTreeSet<&Bytes> = stored.entries.members().collect();
    let is_there = |(name, _): &(Bytes, SlotEdit)| members.contains(name);
    let mut values = stored.values();
    values.retain(|one| matches!(one.shape, Shape::Plain(_) | Shape::Counter(_)));
    let mut unmatched: Vec<_> = values.iter().map(|one| (of_key(one), one.dot)).collect();
    // Equal values are paired in the order of their lifetimes, the longest first.
    unmatched.sort_by_key(|((.., end), _)| Reverse(*end));
    steps.sort_by_key(|(_, value)| (value.of.is_none(), value.expires.map(Reverse)));
    let write = |step: Step<'a>| {
        if let Making::Edit(edit) = &step.1.making {
            let is_stored = edit.of == ValueType::Set && edit.steps.iter().all(is_there);
            return (!is_stored).then(|| (step, Clock::default()));
        }
        let (of, json, end) = of_line(step.1);
        let equal = (unmatched.iter()).position(|((one, text, _), _)| (*one, text) == (of, &json));
        let replaced = match equal.map(|at| unmatched.remove(at)) {
            Some(((.., stored_end), _)) if stored_end >= end => return None,
            Some((_, dot)) => vec![dot],
            None => Vec::new(),
        };
        Some((step, Context::from_parts(Vec::new(), replaced).into()))
    };
    steps.into_iter().filter_map(write).collect()
}
