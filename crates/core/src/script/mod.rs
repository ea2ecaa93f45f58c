//! Runs the commands of Redis clients on one record. Each is turned into the puts, deletes and changes
//! that REST has too, so they merge by the same rules. It is pure, like `dynamo`.

mod content;
#[cfg(test)]
mod laws;
#[cfg(test)]
mod tests;
pub mod text;

pub use content::{content, string};

use bytes::Bytes;

use self::content::{field_json, latest};
use self::text::{decimal, decimal_sum, stored_field, stored_string, string_of, whole_number};
use crate::dynamo::coordinator::WriteOperation;
use crate::dynamo::key::Key;
use crate::dynamo::version::{
    Actor, Body, Bounds, CommandError, DecideRequest, Edit, EntriesAside, ExpiryCondition,
    HeldValue, ItemSlot, KeyCommand, KeyContent, NewExpiry, OtherValues, Refused, RequestId,
    Returned, SlotEdit, State, ValueChange, ValueType, WriteOp, decide,
};
use crate::limits::{MAX_REPLY_BYTES, VALUE_BYTES};

/// For fewer commands, setting entries aside costs more than it saves.
const MANY_COMMANDS: usize = 3;

type Outcome<T> = Result<T, CommandError>;

/// The write that runs these commands. A lone set or delete becomes a put or a delete, which another
/// owner may try again. Its result is 1, or 0 if it finds nothing.
#[must_use]
pub fn write_of(key: Key, commands: &[KeyCommand]) -> WriteOperation {
    let put = |value: &Bytes, expires| WriteOp::Put(stored_string(value.clone()).until(expires));
    let (op, ttl_ms) = match commands {
        [KeyCommand::Delete] => (WriteOp::Delete, None),
        [
            KeyCommand::Set {
                value,
                exists: None,
                expiry,
            },
        ] if value.len() <= VALUE_BYTES => match *expiry {
            NewExpiry::Default => (put(value, None), None),
            NewExpiry::At(moment) => (put(value, Some(moment)), None),
            NewExpiry::In(millis) => (put(value, None), Some(millis)),
            NewExpiry::Keep => (WriteOp::Commands(commands.to_vec()), None),
        },
        _ => (WriteOp::Commands(commands.to_vec()), None),
    };
    WriteOperation {
        ttl_ms,
        ..WriteOperation::new(key, op)
    }
}

/// A record while commands run on it.
pub struct Script<'a> {
    /// The record.
    pub state: State,
    /// This node's actor for the record, if it has one.
    pub own_actor: Option<Actor>,
    /// Gives the actor, if the record needs one.
    pub open_epoch: &'a mut dyn FnMut() -> Actor,
    /// The limits, and the cluster's time.
    pub bounds: Bounds,
    /// The expiry that the ring's rules make of a wanted one.
    pub rule: &'a dyn Fn(Option<u64>) -> Option<u64>,
    /// The request. Each of its writes gets an id that is derived from this.
    pub request: RequestId,
}

impl Script<'_> {
    /// Runs the commands in order, all at the same time. One that is refused changes nothing, and stops no other.
    pub fn run(&mut self, commands: &[KeyCommand]) -> Vec<Returned> {
        let (mut bytes, mut aside) = (0, EntriesAside::default());
        let bounds = self.bounds.after(&self.state);
        let results = commands.iter().map(|command| {
            if bytes > MAX_REPLY_BYTES {
                return Returned::Refused(CommandError::TooMuchReturned);
            }
            let is_many = commands.len() >= MANY_COMMANDS;
            match is_many.then(|| command.entries(bounds.now)).flatten() {
                Some(names) => aside.keep_only(&mut self.state, &names, bounds),
                None => aside.restore(&mut self.state),
            }
            self.bounds = aside.narrow(bounds);
            let mut returned = self.one(command).unwrap_or_else(Returned::Refused);
            if let Returned::Content(Some(content)) = &mut returned {
                content.omitted = content.omitted.map(|omitted| omitted + aside.count());
            }
            bytes += returned.size();
            returned
        });
        let results = results.collect();
        aside.restore(&mut self.state);
        self.bounds = bounds;
        results
    }

    fn one(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        Ok(Returned::Number(match command {
            KeyCommand::Read => return Ok(Returned::Content(self.content())),
            KeyCommand::ReadEntries(names) => {
                return Ok(Returned::Content(self.content().map(|all| all.only(names))));
            }
            KeyCommand::Exchange(command) => {
                self.check_type(None)?;
                let before = self.content();
                self.one(command)?;
                return Ok(Returned::Content(before));
            }
            KeyCommand::Set {
                value,
                exists,
                expiry,
            } => {
                let is_due = exists.is_none_or(|wanted| wanted == self.expiry().is_some());
                if is_due {
                    self.set(value.clone(), *expiry)?;
                }
                is_due.into()
            }
            KeyCommand::Restore(content) => self.restore(content).map(|()| 1)?,
            KeyCommand::Delete => self.delete()?.into(),
            KeyCommand::Expire(expiry, condition) => self.expire(*expiry, *condition)?.into(),
            KeyCommand::ExpireIn(millis, condition) => {
                let expiry = self.bounds.now.saturating_add(*millis);
                self.expire(Some(expiry), *condition)?.into()
            }
            KeyCommand::Splice(offset, bytes) => self.splice(*offset, bytes)?,
            KeyCommand::Add(field, amount) => self.add(field.as_ref(), *amount)?,
            KeyCommand::AddDecimal(field, amount) => {
                let (before, _) = self.number_text(field.as_ref())?;
                decimal(&before).ok_or(CommandError::NoNumber)?;
                let sum = Bytes::from(decimal_sum(&before, amount).ok_or(CommandError::Overflow)?);
                self.replace(field.as_ref(), sum.clone())?;
                return Ok(Returned::Decimal(sum));
            }
            KeyCommand::Edit(edit) => self.edit(edit, false)?,
            KeyCommand::EditIfNew(edit) => self.edit(edit, true)?,
        }))
    }

    fn content(&self) -> Option<KeyContent> {
        let mut content = content(&self.state.at(self.bounds.now))?;
        content.read_at = content.expires.map(|_| self.bounds.now);
        Some(content)
    }

    /// The key's expiry, `u64::MAX` for never; `None` if the key is absent.
    fn expiry(&self) -> Option<u64> {
        latest(&self.state.at(self.bounds.now)).map(|value| value.expires.unwrap_or(u64::MAX))
    }

    /// Whether the key seems absent only because its latest value has expired.
    fn hides_values(&self) -> bool {
        let shown = self.state.at(self.bounds.now);
        shown.expired_stamp() > 0 && shown.is_live() && latest(&shown).is_none()
    }

    /// A wanted expiry, `u64::MAX` for never, within the maximum of the key's rule.
    fn allowed(&self, expiry: u64) -> Option<u64> {
        (self.rule)(Some(expiry)).filter(|expiry| *expiry < u64::MAX)
    }

    /// Checks that the key is absent, or shows a set, a map or else a string.
    fn check_type(&self, wanted: Option<ValueType>) -> Outcome<()> {
        let shown = self.state.at(self.bounds.now);
        let of = latest(&shown).map(|value| {
            value
                .shape
                .value_type()
                .filter(|of| *of != ValueType::Counter)
        });
        of.is_none_or(|of| of == wanted)
            .then_some(())
            .ok_or(CommandError::WrongType)
    }

    fn set(&mut self, value: Bytes, expiry: NewExpiry) -> Outcome<()> {
        if value.len() > VALUE_BYTES {
            return Err(CommandError::TooLarge);
        }
        let expires = match (expiry, self.expiry()) {
            (NewExpiry::Keep, Some(expiry)) | (NewExpiry::At(expiry), _) => self.allowed(expiry),
            (NewExpiry::In(millis), _) => self.allowed(self.bounds.now.saturating_add(millis)),
            (NewExpiry::Keep | NewExpiry::Default, _) => (self.rule)(None),
        };
        self.write(WriteOp::Put(stored_string(value).until(expires)))
    }

    fn restore(&mut self, content: &KeyContent) -> Outcome<()> {
        let expires = self.allowed(content.expires.unwrap_or(u64::MAX));
        let put = |name: &Bytes, json: &Bytes| (name.clone(), SlotEdit::Put(json.clone()));
        let (of, steps) = match &content.value {
            HeldValue::Plain(value, media) => {
                let body = Body::of(Some(value.clone()), expires).with_media(media.clone());
                return self.write(WriteOp::Put(body));
            }
            HeldValue::Set(members) => (
                ValueType::Set,
                members
                    .iter()
                    .map(|name| put(name, &Bytes::new()))
                    .collect(),
            ),
            HeldValue::Map(fields) => (
                ValueType::Map,
                fields.iter().map(|(name, json)| put(name, json)).collect(),
            ),
        };
        let (edit, others) = (Some(Edit { of, steps }), OtherValues::Go);
        self.change(ValueChange {
            edit,
            expires,
            renews: true,
            latest: None,
            others,
        })
    }

    /// Also removes values that are hidden or seem expired: a renewal elsewhere would bring them back.
    fn delete(&mut self) -> Outcome<bool> {
        let exists = self.expiry().is_some();
        if self.state.is_live() {
            self.write(WriteOp::Delete)?;
        }
        Ok(exists)
    }

    fn expire(&mut self, expiry: Option<u64>, condition: ExpiryCondition) -> Outcome<bool> {
        let wanted = expiry.unwrap_or(u64::MAX);
        let holds = |old: u64| {
            condition
                .expires
                .is_none_or(|expires| expires == (old < u64::MAX))
                && (condition.later)
                    .is_none_or(|later| if later { wanted > old } else { wanted < old })
        };
        if !self.expiry().is_some_and(holds) {
            return Ok(false);
        }
        if wanted <= self.bounds.now {
            return self.delete();
        }
        let expires = self.allowed(wanted);
        self.change(ValueChange {
            expires,
            renews: true,
            ..ValueChange::default()
        })?;
        Ok(true)
    }

    fn splice(&mut self, offset: Option<usize>, bytes: &[u8]) -> Outcome<i64> {
        let mut text = string(self.content().as_ref())?
            .unwrap_or_default()
            .to_vec();
        // Nothing at an offset writes nothing, but nothing appended creates the key.
        if offset.is_none() || !bytes.is_empty() {
            let from = offset.unwrap_or(text.len());
            let to = from.saturating_add(bytes.len());
            if to > VALUE_BYTES {
                return Err(CommandError::TooLarge);
            }
            text.resize(text.len().max(to), 0);
            text.splice(from..to, bytes.iter().copied());
            self.set(text.clone().into(), NewExpiry::Keep)?;
        }
        Ok(count(text.len()))
    }

    /// The text of the string or the field, which is 0 if there is none, and whether it is stored as
    /// just that text.
    fn number_text(&self, field: Option<&Bytes>) -> Outcome<(Bytes, bool)> {
        let (text, json) = if let Some(name) = field {
            let json = self.field(name)?;
            (json.as_ref().map(string_of), json)
        } else {
            let content = self.content();
            let text = string(content.as_ref())?;
            match content.map(|content| content.value) {
                Some(HeldValue::Plain(json, None)) => (text, Some(json)),
                Some(_) | None => (text, None),
            }
        };
        let is_bare = text == json;
        Ok((text.unwrap_or(Bytes::from_static(b"0")), is_bare))
    }

    fn field(&self, name: &Bytes) -> Outcome<Option<Bytes>> {
        self.check_type(Some(ValueType::Map))?;
        if self.hides_values() {
            return Ok(None);
        }
        let (shown, name) = (self.state.at(self.bounds.now), name.clone());
        let items = shown.entries.in_slot(&ItemSlot {
            of: ValueType::Map,
            name,
        });
        Ok(shown.entries.values_in(items).pop().map(field_json))
    }

    /// Replaces the string or the field, and keeps the key's expiry.
    fn replace(&mut self, field: Option<&Bytes>, text: Bytes) -> Outcome<()> {
        match field {
            None => self.set(text, NewExpiry::Keep),
            Some(name) => self.step(
                ValueType::Map,
                name.clone(),
                SlotEdit::Put(stored_field(&text)),
            ),
        }
    }

    fn add(&mut self, field: Option<&Bytes>, amount: i64) -> Outcome<i64> {
        let (text, is_bare) = self.number_text(field)?;
        let before = whole_number(&text).ok_or(CommandError::NoNumber)?;
        let sum = before.checked_add(amount).ok_or(CommandError::Overflow)?;
        // A number that REST has written in quotes or as bytes is no base for additions.
        if !is_bare {
            self.replace(field, text)?;
        }
        let of = field.map_or(ValueType::Counter, |_| ValueType::Map);
        self.step(
            of,
            field.cloned().unwrap_or_default(),
            SlotEdit::Add(amount),
        )?;
        Ok(sum)
    }

    fn edit(&mut self, edit: &Edit, only_new: bool) -> Outcome<i64> {
        self.check_type(Some(edit.of))?;
        let (shown, hides) = (self.state.at(self.bounds.now), self.hides_values());
        let is_there = |name: &Bytes| {
            let name = name.clone();
            let slot = ItemSlot { of: edit.of, name };
            !hides && !shown.entries.in_slot(&slot).is_empty()
        };
        let steps = || edit.steps.iter();
        let changed = steps()
            .filter(|(name, step)| is_there(name) == (*step == SlotEdit::Remove))
            .count();
        let only_removes = steps().all(|(_, step)| *step == SlotEdit::Remove);
        if changed == 0 && only_removes || only_new && changed < edit.steps.len() {
            return Ok(0);
        }
        self.apply(edit.clone())?;
        Ok(count(changed))
    }

    fn step(&mut self, of: ValueType, name: Bytes, step: SlotEdit) -> Outcome<()> {
        let steps = vec![(name, step)];
        self.apply(Edit { of, steps })
    }

    /// An edit of an absent key creates it anew, without the values that an expired one hides.
    fn apply(&mut self, edit: Edit) -> Outcome<()> {
        self.change(ValueChange {
            edit: Some(edit),
            expires: (self.rule)(None),
            renews: false,
            latest: self.allowed(u64::MAX),
            others: if self.hides_values() {
                OtherValues::Go
            } else {
                OtherValues::Stay
            },
        })
    }

    fn change(&mut self, change: ValueChange) -> Outcome<()> {
        self.write(WriteOp::Change(Box::new(change)))
    }

    /// Decides one write. A put or a delete replaces every value.
    fn write(&mut self, op: WriteOp) -> Outcome<()> {
        self.request.id = self.request.id.wrapping_add(1 << 96);
        let seen = op.change().is_none().then(|| self.state.context.clone());
        let write = DecideRequest::new(op, seen.unwrap_or_default().into(), self.request);
        match decide(
            &self.state,
            self.own_actor,
            &write,
            self.bounds,
            &mut self.open_epoch,
        ) {
            Ok(decided) => (self.state, self.own_actor) = (decided.state, decided.own_actor),
            Err(Refused::Unfit(why, _)) => return Err(why.into()),
            Err(Refused::NothingToDelete(_)) => {}
            // The others need a condition, values that stay, or a repetition.
            Err(_) => return Err(CommandError::TooLarge),
        }
        Ok(())
    }
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
