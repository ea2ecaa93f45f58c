//! A list. It merges as a map in which the name of a field is the position of an element.
//!
//! A position is a number with a random tag, so no two elements ever have the same name. An element that is inserted
//! between two adjacent numbers gets a further such pair. Names have a fixed width, and sort as their pairs do.
//!
//! An element that a client has popped may be *taken* for some time before it is removed. No reader sees it. Its score
//! in the order is the end of that time, and the score of all other elements is zero.

use bytes::Bytes;
use serde_json::value::RawValue;

use super::{NamedEntries, TypeForm, ValueType, latest_content};
use crate::dynamo::key::KeyHash;
use crate::dynamo::record::{Entries, Item, Score};
use crate::text::{hex_digits, hex_number, write_all};

pub(super) const FORM: TypeForm = TypeForm {
    name: "list",
    score: Some(|_, items| score_of(taken_until(items))),
    is_upkeep: |_, content| content.first() == Some(&TAKEN),
    write_json,
    read_json: Some(read_json),
    redis_name: "list",
    redis_nouns: ["lists", "elements"],
    redis_count: "LLEN",
    redis_in_parts: "LRANGE, LPOP, LMOVE or LTRIM on a part at a time",
};

/// Begins the content of a taken element, which no JSON does. The end of its time and its JSON follow.
const TAKEN: u8 = b'!';

/// The hex digits of a number, and those of a number with its tag.
const NUMBER_BYTES: usize = 16;
const PAIR_BYTES: usize = 24;

/// The longest name. It allows about 2700 inserts at the same place.
const NAME_BYTES: usize = 1024;

/// The numbers of pushes to the right lie above this one, and those of pushes to the left below it.
const MIDDLE: u64 = 1 << 63;

/// The numbers of one millisecond, as a power of two, and the distance between two pushed elements.
const MILLISECOND_BITS: u32 = 20;
const GAP: u64 = 256;

/// One end of a list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListEnd {
    Left,
    Right,
}

fn pair(number: u64, tag: u64) -> impl Iterator<Item = u8> {
    let digits = hex_digits(number).into_iter().chain(hex_digits(tag));
    digits.take(PAIR_BYTES)
}

fn number_in(pair: &[u8]) -> Option<u64> {
    hex_number(pair.get(..NUMBER_BYTES)?)
}

/// The names of elements that are pushed beyond `outermost`. They are at least as far out as the time `now`, so the
/// pushes of two sides of a cut interleave by their times.
pub fn pushed_names(
    end: ListEnd,
    outermost: Option<&[u8]>,
    now: u64,
    tag: u64,
) -> impl Iterator<Item = Bytes> + use<> {
    let (last, time) = (outermost.and_then(number_in), now << MILLISECOND_BITS);
    let mut number = match end {
        ListEnd::Left => (MIDDLE.saturating_sub(time)).min(last.unwrap_or(u64::MAX)),
        ListEnd::Right => (MIDDLE.saturating_add(time)).max(last.unwrap_or(0)),
    };
    std::iter::from_fn(move || {
        number = match end {
            ListEnd::Left => number.checked_sub(GAP).filter(|it| *it > 0)?,
            ListEnd::Right => number.checked_add(GAP)?,
        };
        Some(pair(number, tag).collect())
    })
}

/// The names of imported elements that follow so many others. They lie before those of all later pushes to the right.
pub fn imported_names(earlier: u32, json: &[u8]) -> impl Iterator<Item = Bytes> + use<> {
    let last: Vec<u8> = pair(MIDDLE + GAP * u64::from(earlier), 0).collect();
    pushed_names(ListEnd::Right, Some(&last), 0, KeyHash::of(json).as_u64())
}

/// The time at which the element with this name was pushed. That of an imported element is near 0.
pub fn pushed_at(name: &[u8]) -> Option<u64> {
    number_in(name).map(|number| number.abs_diff(MIDDLE) >> MILLISECOND_BITS)
}

/// A name that sorts between two others. `None` if it would be too long.
pub fn name_between(low: &[u8], high: &[u8], tag: u64) -> Option<Bytes> {
    let (mut lows, mut highs) = (low.chunks(PAIR_BYTES), high.chunks(PAIR_BYTES));
    let (mut name, mut is_below_high) = (Vec::new(), false);
    while name.len() + PAIR_BYTES <= NAME_BYTES {
        // No name ends with the number zero, so this pair can pad the lower name.
        let low = lows.next().unwrap_or(&[b'0'; PAIR_BYTES]);
        let high = highs.next().filter(|_| !is_below_high);
        let from = number_in(low)?;
        let free = high.map_or(Some(u64::MAX), number_in)?.checked_sub(from)?;
        if free > 1 {
            name.extend(pair(from + free / 2, tag));
            return Some(name.into());
        }
        name.extend_from_slice(low);
        is_below_high = high != Some(low);
    }
    None
}

/// The content of an element that is taken until this time.
pub fn taken(json: &[u8], until: u64) -> Bytes {
    [&[TAKEN], &hex_digits(until)[..], json].concat().into()
}

/// The time until which an element is taken, or 0, and its JSON.
pub fn split_taken(content: &Bytes) -> (u64, Bytes) {
    match content.strip_prefix(&[TAKEN]).and_then(number_in) {
        Some(until) => (until, content.slice(1 + NUMBER_BYTES..)),
        None => (0, content.clone()),
    }
}

/// The time until which the element in a slot is taken, or 0. It is 0 for the slots of other types.
pub fn taken_until(items: &[Item]) -> u64 {
    let is_list = items
        .first()
        .is_some_and(|it| it.slot.of == ValueType::List);
    let content = is_list.then(|| latest_content(items)).flatten();
    let mark = content.and_then(|it| it.strip_prefix(&[TAKEN]));
    mark.and_then(number_in).unwrap_or(0)
}

/// The score of the elements that are taken until this time.
#[expect(clippy::cast_precision_loss, reason = "a time has fewer than 53 bits")]
pub fn score_of(until: u64) -> Score {
    Score::new(until as f64).unwrap_or_default()
}

impl Entries {
    /// The name and the content of each entry of a list or a stream, without the taken elements.
    pub fn in_order(&self, of: ValueType) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        let present = self.slots(of).filter(|(_, items)| taken_until(items) == 0);
        present.filter_map(|(name, items)| Some((name, latest_content(items)?)))
    }
}

fn write_json(entries: &Entries, out: &mut Vec<u8>) {
    let elements = entries.in_order(ValueType::List);
    write_all(out, *b"[]", elements, |out, (_, json)| out.extend(json));
}

/// The same JSON always gives the same names.
fn read_json(json: &str) -> Result<NamedEntries, String> {
    let elements: Vec<&RawValue> = serde_json::from_str(json).or(Err("it must be an array"))?;
    let names = imported_names(0, json.as_bytes());
    let contents = elements.iter().map(|it| it.get().to_owned().into());
    Ok(names.zip(contents).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushes_and_inserts_at_random_places_keep_their_order() {
        let (mut random, mut names) = (fastrand::Rng::with_seed(1), Vec::<Bytes>::new());
        for _ in 0..20_000 {
            let (tag, now) = (random.u64(..), random.u64(..3));
            let at = [0, 1, 2, names.len() / 2, names.len()][random.usize(..5)].min(names.len());
            let name = match (at.checked_sub(1).map(|at| &names[at][..]), names.get(at)) {
                (Some(low), Some(high)) => name_between(low, high, tag),
                (low, None) => pushed_names(ListEnd::Right, low, now, tag).next(),
                (None, Some(high)) => pushed_names(ListEnd::Left, Some(high), now, tag).next(),
            };
            names.insert(at, name.unwrap());
        }
        assert!(names.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn inserts_at_one_place_are_refused_only_after_thousands() {
        for is_after_pivot in [false, true] {
            let mut pushed = pushed_names(ListEnd::Right, None, 1, 7);
            let (mut low, mut high) = (pushed.next().unwrap(), pushed.next().unwrap());
            let mut inserts = 0;
            while let Some(name) = name_between(&low, &high, u64::MAX / (inserts + 1)) {
                assert!(low < name && name < high);
                *if is_after_pivot { &mut high } else { &mut low } = name;
                inserts += 1;
            }
            assert!(inserts > 2500, "{inserts}");
        }
    }

    #[test]
    fn a_later_push_lies_further_out_whatever_its_side_has_seen() {
        let name = |end, now| pushed_names(end, None, now, 7).next();
        assert!(name(ListEnd::Right, 5) < name(ListEnd::Right, 6));
        assert!(name(ListEnd::Left, 5) > name(ListEnd::Left, 6));
    }
}
