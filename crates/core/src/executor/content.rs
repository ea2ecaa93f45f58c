//! The one value of a key that a Redis client sees.

use bytes::Bytes;

use super::HyperLogLog;
use super::text::stored_string;
use super::text::string_of;
use crate::dynamo::command::MovedValues;
use crate::dynamo::command::{CommandError, HeldValue, KeyContent};
use crate::dynamo::record::Body;
use crate::dynamo::record::{EntrySample, FieldValue, Shape, ShownValue, State, ValueType};
use crate::dynamo::version::Dot;
use crate::wire::value::json;

/// The latest of the values in a state as a reader sees it, unless a later one has expired. Every
/// node picks the same.
pub(super) fn latest(state: &State) -> Option<ShownValue<'_>> {
    let values = state.values().into_iter();
    let latest = values.max_by_key(|value| (value.written, value.dot))?;
    if state.siblings.len() > 1 && is_hyperloglog(&latest) {
        // Concurrent ones are one value, which lives as long as any of them.
        let ends = state
            .values()
            .into_iter()
            .filter(is_hyperloglog)
            .map(|it| it.expires);
        return Some(ShownValue {
            expires: ends.max_by_key(|it| it.unwrap_or(u64::MAX))?,
            ..latest
        });
    }
    // A counter has the time of its base, but a later addition shows that it is in use.
    let is_counter = matches!(latest.shape, Shape::Counter(_));
    let additions = state
        .entries
        .of(ValueType::Counter)
        .iter()
        .filter(|_| is_counter);
    let used = additions
        .map(|item| item.written)
        .fold(latest.written, u64::max);
    (used >= state.expired_stamp()).then_some(latest)
}

fn text_of(body: &Body) -> Option<Bytes> {
    body.value().map(|it| {
        if body.media().is_some() {
            it.clone()
        } else {
            string_of(it)
        }
    })
}

fn is_hyperloglog(value: &ShownValue<'_>) -> bool {
    matches!(value.shape, Shape::Plain(body) if text_of(body).is_some_and(|it| HyperLogLog::parse(&it).is_ok()))
}

/// Whether a state as a reader sees it shows a value. That must have this type, or else be a string.
pub(super) fn holds(state: &State, wanted: Option<ValueType>) -> Result<bool, CommandError> {
    let is_typed = |of: &ValueType| *of != ValueType::Counter;
    match latest(state).map(|value| value.shape.value_type().filter(is_typed)) {
        Some(of) if of != wanted => Err(CommandError::WrongType),
        of => Ok(of.is_some()),
    }
}

/// Whether a state as a reader sees it holds nothing but the taken elements of a list.
pub(super) fn has_only_taken(state: &State) -> bool {
    let ends_in_list = (state.entries.items.last()).is_some_and(|it| it.slot.of == ValueType::List);
    ends_in_list && !state.shows_value()
}

/// What a state as a reader sees it shows.
pub fn content(state: &State) -> Option<KeyContent> {
    let ShownValue {
        shape,
        expires,
        dot,
        ..
    } = latest(state)?;
    let value = match shape {
        Shape::Plain(body)
            if state.siblings.len() > 1
                && let Some(all) = union(state, (dot, body)) =>
        {
            all
        }
        Shape::Plain(_) | Shape::Counter(_) | Shape::Entries(..) => held(shape)?,
    };
    Some(KeyContent {
        value,
        expires,
        read_at: None,
        omitted: state.entries.excerpt.as_ref().map(|it| it.omitted),
        at_once: state.huge().map(|it| it.at_once),
        next_page: None,
    })
}

/// One value, with the latest value of each field.
fn held(shape: Shape<'_>) -> Option<HeldValue> {
    Some(match shape {
        Shape::Plain(body) => HeldValue::Plain(body.value()?.clone(), body.media().cloned()),
        Shape::Counter(_) => HeldValue::Plain(json(shape), None),
        Shape::Entries(
            of @ (ValueType::List | ValueType::Stream | ValueType::Counter),
            entries,
        ) => {
            let fields = entries.in_order(of).map(|it| (it.0.clone(), it.1.clone()));
            HeldValue::Ordered(of, fields.collect())
        }
        Shape::Entries(ValueType::Set, entries) => {
            HeldValue::Set(entries.members().cloned().collect())
        }
        Shape::Entries(ValueType::SortedSet, entries) => {
            let members = entries.scores().map(|(name, score)| (name.clone(), score));
            HeldValue::SortedSet(members.collect())
        }
        Shape::Entries(ValueType::Map, entries) => {
            let fields = entries.fields();
            let fields = fields
                .filter_map(|(name, values)| Some((name.clone(), field_json(*values.last()?))));
            HeldValue::Map(fields.collect())
        }
    })
}

/// All values of a state as a reader sees it.
pub fn moved_values(state: &State) -> MovedValues {
    let mut values = state.values();
    values.sort_by_key(|it| (it.written, it.dot));
    let moved = values.into_iter().filter_map(|it| {
        let value = if let Shape::Entries(ValueType::Map, entries) = it.shape {
            let fields = entries.fields().flat_map(|(name, values)| {
                (values.into_iter()).map(|it| (name.clone(), field_json(it)))
            });
            HeldValue::Map(fields.collect())
        } else {
            held(it.shape)?
        };
        Some((value, it.expires))
    });
    let mut moved = Vec::from_iter(moved);
    // Redis clients see the union of concurrent `HyperLogLog`s.
    if let [_, .., last @ (HeldValue::Plain(..), _)] = &mut moved[..]
        && let Some(shown) = content(state)
    {
        *last = (shown.value, shown.expires);
    }
    MovedValues(moved)
}

/// The union of the latest value and those beside it, if they are `HyperLogLog`s.
fn union(state: &State, (dot, latest): (Dot, &Body)) -> Option<HeldValue> {
    let others = state.live().into_iter().filter(|(it, _)| it.dot != dot);
    let all = stored_string(HyperLogLog::union(
        &text_of(latest)?,
        others.filter_map(|(it, _)| text_of(&it.body)),
    )?);
    Some(HeldValue::Plain(all.value()?.clone(), all.media().cloned()))
}

/// A sample of the content of a state. It is all of it unless that is an excerpt, which may hold other
/// entries too, and has a stand-in.
pub(super) fn sampled(state: &State, content: &KeyContent, sample: EntrySample) -> KeyContent {
    match &state.entries.excerpt {
        Some(excerpt) => (content.only(&excerpt.names))
            .within(&sample.narrowed(content.at_once).spans(content.count())),
        None => content.clone(),
    }
}

pub(super) fn field_json(value: FieldValue<'_>) -> Bytes {
    match value {
        FieldValue::Json(json) => json.clone(),
        FieldValue::Sum(sum) => sum.to_string().into(),
    }
}

/// The string of a value without entries, which is JSON unless it has a media type.
pub fn plain_string(value: &Bytes, media: Option<&Bytes>) -> Bytes {
    media.map_or_else(|| string_of(value), |_| value.clone())
}

/// The string that a key holds.
pub fn string(content: Option<&KeyContent>) -> Result<Option<Bytes>, CommandError> {
    match content.map(|content| &content.value) {
        None => Ok(None),
        Some(HeldValue::Plain(value, media)) => Ok(Some(plain_string(value, media.as_ref()))),
        Some(_) => Err(CommandError::WrongType),
    }
}
