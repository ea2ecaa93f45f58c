//! The commands that need no order of their key: those on strings and lifetimes, and those that name their entries.

use bytes::Bytes;

use super::content::string;
use super::hyperloglog::HyperLogLog;
use super::open_key::{ContentPart, OpenKey};
use super::scores::change_scores;
use super::text::{decimal, decimal_sum, stored_field, stored_string, string_of, whole_number};
use super::{Outcome, count};
use crate::dynamo::command::{
    BitField, CommandError, ExpiryCondition, HeldValue, KeyCommand, KeyContent, NewExpiry,
    RegisterChange, Returned,
};
use crate::dynamo::record::{Body, Edit, SlotEdit, ValueType};

/// A string, or only the type and the expiry of a value with entries.
const NO_ENTRIES: ContentPart<'_> = ContentPart::Named(&[]);

/// Runs a command that is not [composite](super::run_composite).
pub fn run_simple(key: &mut impl OpenKey, command: &KeyCommand) -> Outcome<Returned> {
    let mut read = |part| Ok(Returned::Content(key.content(part)));
    Ok(Returned::Number(match command {
        KeyCommand::Read => return read(ContentPart::Whole),
        KeyCommand::ReadEntries(names) => return read(ContentPart::Named(names)),
        KeyCommand::ReadSample(sample) => return read(ContentPart::Sample(*sample)),
        KeyCommand::Exchange(command) => {
            key.holds(None)?;
            let before = key.content(ContentPart::Whole);
            run_simple(key, command)?;
            return Ok(Returned::Content(before));
        }
        KeyCommand::Set {
            value,
            exists,
            expiry,
        } => {
            let is_due = exists.is_none_or(|wanted| wanted == key.expiry().is_some());
            if is_due {
                set(key, value.clone(), *expiry)?;
            }
            is_due.into()
        }
        KeyCommand::Delete => delete(key)?.into(),
        KeyCommand::Expire(expiry, condition) => expire(key, *expiry, *condition)?.into(),
        KeyCommand::ExpireIn(millis, condition) => {
            let expiry = key.now().saturating_add(*millis);
            expire(key, Some(expiry), *condition)?.into()
        }
        KeyCommand::Splice(offset, bytes) => splice(key, *offset, bytes)?,
        KeyCommand::Add(field, amount) => add(key, field.as_ref(), *amount)?,
        KeyCommand::AddDecimal(field, amount) => {
            let (before, _) = number_text(key, field.as_ref())?;
            decimal(&before).ok_or(CommandError::NoNumber)?;
            let sum = Bytes::from(decimal_sum(&before, amount).ok_or(CommandError::Overflow)?);
            replace(key, field.as_ref(), sum.clone())?;
            return Ok(Returned::Decimal(sum));
        }
        KeyCommand::Edit(steps) => edit(key, steps, false)?,
        KeyCommand::EditIfNew(steps) => edit(key, steps, true)?,
        KeyCommand::RestoreIfAbsent(_) if key.expiry().is_some() => 0,
        KeyCommand::Restore(content) | KeyCommand::RestoreIfAbsent(content) => {
            restore(key, content).map(|()| 1)?
        }
        KeyCommand::Bits(fields) => return bits(key, fields),
        KeyCommand::Score(change) => return change_scores(key, change),
        KeyCommand::Raise(change) => raise(key, change)?.into(),
        KeyCommand::Version => key.version(),
        // Its engine runs these, and no command holds them.
        KeyCommand::Rank(_)
        | KeyCommand::RemoveSpan(_)
        | KeyCommand::Pop(..)
        | KeyCommand::PopRanks(..)
        | KeyCommand::IfVersion(_)
        | KeyCommand::List(_)
        | KeyCommand::Stream(_)
        | KeyCommand::Lua(_) => return Err(CommandError::WrongType),
    }))
}

fn set(key: &mut impl OpenKey, value: Bytes, expiry: NewExpiry) -> Outcome<()> {
    if value.len() > key.string_bytes() {
        return Err(CommandError::TooLarge);
    }
    let expires = match (expiry, key.expiry()) {
        (NewExpiry::Keep, Some(expiry)) | (NewExpiry::At(expiry), _) => key.allowed(expiry),
        (NewExpiry::In(millis), _) => key.allowed(key.now().saturating_add(millis)),
        (NewExpiry::Keep | NewExpiry::Default, _) => key.ruled(None),
    };
    key.put(stored_string(value).until(expires))
}

fn restore(key: &mut impl OpenKey, content: &KeyContent) -> Outcome<()> {
    let expires = key.allowed(content.expires.unwrap_or(u64::MAX));
    let put = |name: &Bytes, json: &Bytes| (name.clone(), SlotEdit::Put(json.clone()));
    let steps = match &content.value {
        HeldValue::Plain(value, _) if value.len() > key.string_bytes() => {
            return Err(CommandError::TooLarge);
        }
        HeldValue::Plain(value, media) => {
            return key.put(Body::of(Some(value.clone()), expires).with_media(media.clone()));
        }
        HeldValue::Set(members) => members.iter().map(|it| put(it, &Bytes::new())).collect(),
        HeldValue::SortedSet(all) => all.iter().map(|it| put(&it.0, &it.1.json())).collect(),
        HeldValue::Map(all) | HeldValue::Ordered(_, all) => {
            all.iter().map(|it| put(&it.0, &it.1)).collect()
        }
    };
    let of = content.value.value_type().ok_or(CommandError::WrongType)?;
    key.put_entries(Edit { of, steps }, expires)
}

fn delete(key: &mut impl OpenKey) -> Outcome<bool> {
    let exists = key.expiry().is_some();
    key.remove().map(|()| exists)
}

fn expire(
    key: &mut impl OpenKey,
    expiry: Option<u64>,
    condition: ExpiryCondition,
) -> Outcome<bool> {
    let wanted = expiry.unwrap_or(u64::MAX);
    let holds = |old: u64| {
        condition
            .expires
            .is_none_or(|expires| expires == (old < u64::MAX))
            && (condition.later).is_none_or(|later| if later { wanted > old } else { wanted < old })
    };
    if !key.expiry().is_some_and(holds) {
        return Ok(false);
    }
    if wanted <= key.now() {
        return delete(key);
    }
    let expires = key.allowed(wanted);
    key.renew(expires).map(|()| true)
}

fn text_of(key: &mut impl OpenKey) -> Outcome<Bytes> {
    Ok(string(key.content(NO_ENTRIES).as_ref())?.unwrap_or_default())
}

fn splice(key: &mut impl OpenKey, offset: Option<usize>, bytes: &[u8]) -> Outcome<i64> {
    let mut text = text_of(key)?.to_vec();
    // Nothing at an offset writes nothing, but nothing appended creates the key.
    if offset.is_none() || !bytes.is_empty() {
        let from = offset.unwrap_or(text.len());
        let to = from.saturating_add(bytes.len());
        if to > key.string_bytes() {
            return Err(CommandError::TooLarge);
        }
        text.resize(text.len().max(to), 0);
        text.splice(from..to, bytes.iter().copied());
        set(key, text.clone().into(), NewExpiry::Keep)?;
    }
    Ok(count(text.len()))
}

fn bits(key: &mut impl OpenKey, fields: &[BitField]) -> Outcome<Returned> {
    let old = text_of(key)?;
    let needed = fields.iter().map(BitField::needs).max().unwrap_or(0);
    if needed > key.string_bytes() {
        return Err(CommandError::TooLarge);
    }
    let mut text = old.to_vec();
    text.resize(old.len().max(needed), 0);
    let results = fields.iter().map(|field| field.apply(&mut text)).collect();
    if text != old {
        set(key, text.into(), NewExpiry::Keep)?;
    }
    Ok(Returned::Numbers(results))
}

fn raise(key: &mut impl OpenKey, change: &RegisterChange) -> Outcome<bool> {
    let old = HyperLogLog::of(key.content(NO_ENTRIES).as_ref())?;
    let (is_new, mut all) = (old.is_none(), old.unwrap_or_default());
    let has_changed = all.apply(change) || is_new;
    if has_changed {
        set(key, all.to_bytes(), NewExpiry::Keep)?;
    }
    Ok(has_changed)
}

/// The text of the string or the field, which is 0 if there is none, and whether it is stored as
/// just that text.
fn number_text(key: &mut impl OpenKey, field: Option<&Bytes>) -> Outcome<(Bytes, bool)> {
    let (text, json) = if let Some(name) = field {
        key.holds(Some(ValueType::Map))?;
        let json = key.field(name);
        (json.as_ref().map(string_of), json)
    } else {
        let content = key.content(NO_ENTRIES);
        let text = string(content.as_ref())?;
        match content.map(|content| content.value) {
            Some(HeldValue::Plain(json, None)) => (text, Some(json)),
            Some(_) | None => (text, None),
        }
    };
    let is_bare = text == json;
    Ok((text.unwrap_or(Bytes::from_static(b"0")), is_bare))
}

/// Replaces the string or the field, and keeps the key's expiry.
fn replace(key: &mut impl OpenKey, field: Option<&Bytes>, text: Bytes) -> Outcome<()> {
    let Some(name) = field else {
        return set(key, text, NewExpiry::Keep);
    };
    key.apply(Edit {
        of: ValueType::Map,
        steps: vec![(name.clone(), SlotEdit::Put(stored_field(&text)))],
    })
}

fn add(key: &mut impl OpenKey, field: Option<&Bytes>, amount: i64) -> Outcome<i64> {
    let (text, is_bare) = number_text(key, field)?;
    let before = whole_number(&text).ok_or(CommandError::NoNumber)?;
    let sum = before.checked_add(amount).ok_or(CommandError::Overflow)?;
    // A number that REST has written in quotes or as bytes is no base for additions.
    if !is_bare {
        replace(key, field, text)?;
    }
    key.apply(Edit {
        of: field.map_or(ValueType::Counter, |_| ValueType::Map),
        steps: vec![(field.cloned().unwrap_or_default(), SlotEdit::Add(amount))],
    })?;
    Ok(sum)
}

fn edit(key: &mut impl OpenKey, edit: &Edit, only_new: bool) -> Outcome<i64> {
    key.holds(Some(edit.of))?;
    let present = key.present(edit.of, &mut edit.steps.iter().map(|(name, _)| name));
    let changed = (present.into_iter().zip(&edit.steps))
        .filter(|(is_there, (_, step))| *is_there == (*step == SlotEdit::Remove))
        .count();
    if changed == 0 && edit.only_removes() || only_new && changed < edit.steps.len() {
        return Ok(0);
    }
    key.apply(edit.clone())?;
    Ok(count(changed))
}
