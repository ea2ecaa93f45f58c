//! Changes that the store makes to a value: additions, members, fields and renewals.

use std::cell::LazyCell;

use bytes::Bytes;

use super::expiry::latest;
use super::shown::plus;
use super::{
    Content, CounterShare, Entries, FieldValue, Item, ItemSlot, Score, Shape, ShownValue, State,
    TimeAndLimits, ValueType,
};
use crate::dynamo::version::Dot;

/// The most characters of a 64-bit number.
const NUMBER_BYTES: usize = 20;

/// A change of one key. It is applied whole, or not at all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ValueChange {
    /// What it does to the value; `None` for a renewal alone, which needs a value to renew.
    pub edit: Option<Edit>,
    /// When the key expires if the change creates or renews it; `None` for never.
    pub expires: Option<u64>,
    /// Whether a key that exists gets that expiry too.
    pub renews: bool,
    /// The latest expiry that a rule allows. It shortens the one that the key would keep.
    pub latest: Option<u64>,
    /// What becomes of the values that are there.
    pub others: OtherValues,
}

/// What a change does with the values that its key has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OtherValues {
    /// It edits the one of its type, and is refused if there are only others.
    #[default]
    MustFit,
    /// It leaves those of other types as a conflict.
    Stay,
    /// It removes them all first.
    Go,
}

/// The edit of a counter, a set or a map.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Edit {
    /// The type.
    pub of: ValueType,
    /// What happens to each member or field, sorted by name. No name comes twice.
    pub steps: Vec<(Bytes, SlotEdit)>,
}

/// What happens to a member, a field or a counter.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SlotEdit {
    /// A field or a score gets this JSON. For the member of a set it is empty.
    Put(Bytes),
    /// This is added.
    Add(i64),
    /// This is added to a score.
    AddScore(Score),
    /// What is there goes.
    Remove,
}

/// Why a change does not fit its key.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Unfit {
    /// The key holds another type; `None` is a plain value.
    WrongType {
        /// What the key holds.
        has: Option<ValueType>,
        /// What the change is for.
        wanted: ValueType,
    },
    /// The change adds to this field, which holds no whole number.
    NoNumber(String),
    /// The sum would not fit into 64 bits, or be no number.
    Overflow,
    /// The entries would be too many, or too long together.
    TooManyEntries,
}

impl SlotEdit {
    fn is_addition(&self) -> bool {
        matches!(self, Self::Add(_) | Self::AddScore(_))
    }
}

impl Edit {
    /// Whether each of its steps is a removal.
    pub fn only_removes(&self) -> bool {
        self.steps.iter().all(|it| it.1 == SlotEdit::Remove)
    }

    /// Whether each of its steps is a removal, or [upkeep](super::TypeForm::is_upkeep).
    pub fn adds_no_data(&self) -> bool {
        self.steps.iter().all(|(name, step)| match step {
            SlotEdit::Put(content) => (self.of.form().is_upkeep)(name, content),
            SlotEdit::Add(_) | SlotEdit::AddScore(_) => false,
            SlotEdit::Remove => true,
        })
    }

    /// An addition to a counter.
    pub fn add(amount: i64) -> Self {
        Self {
            of: ValueType::Counter,
            steps: vec![(Bytes::new(), SlotEdit::Add(amount))],
        }
    }

    /// An edit of a set or a map. A step that comes twice counts once, unless it is an addition.
    ///
    /// # Errors
    /// A name for which the steps contradict each other.
    pub fn of(of: ValueType, mut steps: Vec<(Bytes, SlotEdit)>) -> Result<Self, Bytes> {
        steps.sort_by(|a, b| a.0.cmp(&b.0));
        steps.dedup_by(|a, b| a == b && !a.1.is_addition());
        let mut pairs = steps.iter().zip(steps.iter().skip(1));
        match pairs.find(|(a, b)| a.0 == b.0) {
            Some(((name, _), _)) => Err(name.clone()),
            None => Ok(Self { of, steps }),
        }
    }

    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        let value = |step: &SlotEdit| match step {
            SlotEdit::Put(json) => json.len(),
            SlotEdit::Add(_) | SlotEdit::AddScore(_) | SlotEdit::Remove => 0,
        };
        let steps = self.steps.iter();
        steps
            .map(|(name, step)| 32 + name.len() + value(step))
            .sum()
    }

    /// A key with a conflict accepts the edit if one of its values does, so that it stays writable.
    fn check_type(&self, values: &[ShownValue<'_>]) -> Result<(), Unfit> {
        let fits = |value: &ShownValue<'_>| match value.shape {
            Shape::Plain(body) if self.of == ValueType::Counter => body.plus(0).is_some(),
            Shape::Plain(_) => false,
            Shape::Counter(_) | Shape::Entries(..) => value.shape.value_type() == Some(self.of),
        };
        match values.last() {
            Some(last) if !values.iter().any(fits) => Err(Unfit::WrongType {
                has: last.shape.value_type(),
                wanted: self.of,
            }),
            Some(_) | None => Ok(()),
        }
    }

    fn slot(&self, name: &Bytes) -> ItemSlot {
        let name = name.clone();
        ItemSlot { of: self.of, name }
    }

    fn apply(&self, state: &mut State, dot: Dot, bounds: TimeAndLimits) -> Result<(), Unfit> {
        let (mut new, mut offsets, entries) = (Vec::new(), Vec::new(), &state.entries);
        let expired = LazyCell::new(|| state.lives().last_expired(bounds.now));
        for (name, step) in &self.steps {
            let slot = self.slot(name);
            let there = entries.in_slot(&slot);
            let content = match step {
                SlotEdit::Add(amount) => {
                    check_number(name, &entries.values_in(there))?;
                    Some(Content::Share(next_share(there, dot, *amount)))
                }
                SlotEdit::AddScore(amount) => {
                    let share = entries.add_to_score(there, next_share(there, dot, 0), *amount);
                    Some(Content::Share(share.ok_or(Unfit::Overflow)?))
                }
                SlotEdit::Put(json) => Some(Content::Value(json.clone())),
                SlotEdit::Remove => None,
            };
            let born = if step.is_addition() {
                state.birth_of_counter(there, self.of == ValueType::Counter, *expired, bounds.now)
            } else {
                offsets.extend(there.iter().filter_map(Item::offset));
                bounds.now
            };
            new.extend(content.map(|content| Item {
                slot,
                dot,
                written: bounds.written,
                born,
                content,
            }));
        }
        let entries = &mut state.entries;
        entries.items.retain(|item| !self.replaces(item, dot));
        entries.items.extend(new);
        entries.items.sort_by(Item::order);
        entries.add_offsets(offsets);
        Ok(())
    }

    /// An addition replaces the share of its own writer, any other step all that is in its slot.
    fn replaces(&self, item: &Item, dot: Dot) -> bool {
        let at = (self.steps).binary_search_by(|(name, _)| name.cmp(&item.slot.name));
        let step = at.ok().and_then(|at| self.steps.get(at));
        match step.filter(|_| item.slot.of == self.of) {
            None => false,
            Some((_, SlotEdit::Add(_) | SlotEdit::AddScore(_))) => own_share(item, dot).is_some(),
            Some((_, SlotEdit::Put(_) | SlotEdit::Remove)) => true,
        }
    }

    /// Checks the whole numbers that the edit has changed.
    fn check_sums(&self, state: &State) -> Result<(), Unfit> {
        let (entries, mut sums) = (&state.entries, Vec::new());
        let added = (self.steps.iter()).filter(|(_, step)| matches!(step, SlotEdit::Add(_)));
        if self.of == ValueType::Counter {
            for value in state.values() {
                if let Shape::Counter(sum) = value.shape {
                    sums.push(FieldValue::Sum(sum));
                }
            }
        } else {
            let slots = added.map(|(name, _)| entries.in_slot(&self.slot(name)));
            sums.extend(slots.flat_map(|items| entries.values_in(items)));
        }
        let overflows =
            |value: &_| matches!(value, FieldValue::Sum(sum) if i64::try_from(*sum).is_err());
        if sums.iter().any(overflows) {
            return Err(Unfit::Overflow);
        }
        Ok(())
    }
}

impl ValueChange {
    /// The members or fields that it edits.
    pub fn names(&self) -> impl Iterator<Item = &Bytes> {
        let steps = self.edit.iter().flat_map(|edit| &edit.steps);
        steps.map(|(name, _)| name)
    }

    /// Applies the change as the write `dot` to a state that holds nothing expired. `expiry_at` counts an
    /// expiry of the request from its decision. After an error the state must be discarded.
    pub(in crate::dynamo) fn apply(
        &self,
        state: &mut State,
        dot: Dot,
        bounds: TimeAndLimits,
        expiry_at: impl Fn(Option<u64>) -> Option<u64>,
    ) -> Result<(), Unfit> {
        let (values, now) = (state.values(), bounds.now);
        let known = latest(values.iter().map(|value| value.expires));
        let [wanted, most] = [self.expires, self.latest].map(expiry_at);
        let expires = known.filter(|_| !self.renews).unwrap_or(wanted);
        let expires = expires.into_iter().chain(most).min();
        if let Some(edit) = &self.edit {
            if self.others == OtherValues::MustFit {
                edit.check_type(&values)?;
            }
            let before = size(&state.entries);
            edit.apply(state, dot, bounds)?;
            edit.check_sums(state)?;
            // A key that a merge has taken beyond a limit may still change and shrink.
            let (count, bytes) = size(&state.entries);
            if count > bounds.entries.max(before.0) || bytes > bounds.entry_bytes.max(before.1) {
                return Err(Unfit::TooManyEntries);
            }
        }
        if !state.is_live() {
            state.drop_running_life(now);
        } else if expires != known.flatten() || self.renews && now > 0 {
            state.state_lifetime(dot, now, expires, known.is_none() && !self.renews);
        } else if now > 0 {
            state.restate_lifetime(dot, now);
        }
        Ok(())
    }
}

fn own_share(item: &Item, dot: Dot) -> Option<CounterShare> {
    match item.content {
        Content::Share(share) if item.dot.writer == dot.writer => Some(share),
        Content::Share(_) | Content::Value(_) => None,
    }
}

fn next_share(there: &[Item], dot: Dot, amount: i64) -> CounterShare {
    let own = there.iter().find_map(|item| own_share(item, dot));
    let CounterShare { run, sum } = own.unwrap_or(CounterShare { run: dot.n, sum: 0 });
    let sum = sum.saturating_add(amount.into());
    CounterShare { run, sum }
}

/// A field accepts an addition if it is absent, or one of its values is a whole number.
fn check_number(name: &[u8], values: &[FieldValue<'_>]) -> Result<(), Unfit> {
    let is_number = |value: &FieldValue<'_>| match value {
        FieldValue::Json(json) => plus(json, 0).is_some(),
        FieldValue::Sum(_) => true,
    };
    if values.is_empty() || values.iter().any(is_number) {
        return Ok(());
    }
    Err(Unfit::NoNumber(String::from_utf8_lossy(name).into_owned()))
}

/// The number of members and fields, and an upper bound for their bytes as JSON. So a value within
/// the limits fits into one line of an import.
fn size(entries: &Entries) -> (usize, usize) {
    let slots = entries.items.chunk_by(|a, b| a.slot == b.slot);
    slots.fold((0, 2), |(count, bytes), items| {
        (count + 1, bytes + slot_bytes(items))
    })
}

/// An upper bound for the bytes of one member or field as JSON.
pub(in crate::dynamo) fn slot_bytes(items: &[Item]) -> usize {
    let escaped = |byte: &u8| match byte {
        0..0x20 => 6,
        b'"' | b'\\' => 2,
        _ => 1,
    };
    let content = |item: &Item| match &item.content {
        Content::Value(json) => json.len(),
        Content::Share(_) => 0,
    };
    let name = items.iter().take(1).flat_map(|item| &item.slot.name);
    let has_sum = items.iter().any(|item| item.offset().is_some());
    let values = items.iter().map(content).sum::<usize>() + NUMBER_BYTES * usize::from(has_sum);
    name.map(escaped).sum::<usize>() + values + 4
}
