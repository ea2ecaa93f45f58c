//! Runs the commands of Redis clients on one record. Each is turned into the puts, deletes and changes
//! that REST has too, so they merge by the same rules. It is pure, like `dynamo`.

mod content;
mod ends;
pub mod glob;
mod hyperloglog;
#[cfg(test)]
mod laws;
mod lists;
mod ordered;
mod reads;
mod restating;
mod scores;
mod sequence;
mod streams;
#[cfg(test)]
mod tests;
pub mod text;
mod working_set;

pub use content::{content, string};
pub use ends::{END_BYTES, run_on_ends};
pub use hyperloglog::{HyperLogLog, RegisterUnion};
pub use reads::{read, version, wanted};
pub(crate) use scores::follow;
pub use scores::{ranked, ranking_of, score_of};
pub use sequence::{CommandHost, ExecutorHooks, Interpreter, RecordCopy};
pub use working_set::RecordRows;

use bytes::Bytes;

use self::content::{field_json, has_only_taken, holds, latest, sampled};
use self::text::{decimal, decimal_sum, stored_field, stored_string, string_of, whole_number};
use crate::dynamo::command::RegisterChange;
use crate::dynamo::command::{
    BitField, CommandError, ExpiryCondition, HeldValue, KeyCommand, KeyContent, NewExpiry, Returned,
};
use crate::dynamo::coordinator::WriteOperation;
use crate::dynamo::key::{Key, fmix64};
use crate::dynamo::record::{
    Body, Edit, ItemSlot, OtherValues, SlotEdit, State, TimeAndLimits, ValueChange, ValueType,
};
use crate::dynamo::update::{
    DecideRequest, LockCall, LockHolder, LockStep, RefusalKind, WriteOp, decide,
};
use crate::dynamo::version::{RequestId, WriterId};
use crate::limits::VALUE_BYTES;

type Outcome<T> = Result<T, CommandError>;

/// The write that runs these commands. A lone set or delete becomes a put or a delete, which another
/// owner may try again. Its result is 1, or 0 if it finds nothing. `holder` has the key's lock.
pub fn write_of(key: Key, commands: &[KeyCommand], holder: Option<LockHolder>) -> WriteOperation {
    let put = |value: &Bytes, expires| WriteOp::Put(stored_string(value.clone()).until(expires));
    let sent = |command: &KeyCommand| {
        // An owner of 0.4 draws no samples. One that has granted a lock is newer.
        if holder.is_none() && matches!(command, KeyCommand::ReadSample(_)) {
            KeyCommand::Read
        } else {
            command.clone()
        }
    };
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
        _ => (WriteOp::Commands(commands.iter().map(sent).collect()), None),
    };
    let step = LockStep::Pass;
    WriteOperation {
        ttl_ms,
        lock: holder.map(|holder| LockCall::new(holder, step)),
        ..WriteOperation::new(key, op)
    }
}

/// A record while commands run on it.
pub struct CommandExecutor<'a> {
    /// The record.
    pub state: State,
    /// This node's writer for the record, if it has one.
    pub own_writer: Option<WriterId>,
    /// Gives the writer, if the record needs one.
    pub new_writer: &'a mut dyn FnMut() -> WriterId,
    /// The limits, and the cluster's time.
    pub bounds: TimeAndLimits,
    /// The expiry that the ring's rules make of a wanted one.
    pub rule: &'a dyn Fn(Option<u64>) -> Option<u64>,
    /// The request. Each of its writes gets an id that is derived from this.
    pub request: RequestId,
}

impl CommandExecutor<'_> {
    fn one(&mut self, command: &KeyCommand) -> Outcome<Returned> {
        Ok(Returned::Number(match command {
            KeyCommand::Read => return Ok(Returned::Content(self.content())),
            KeyCommand::ReadEntries(names) => {
                return Ok(Returned::Content(self.content().map(|all| all.only(names))));
            }
            KeyCommand::ReadSample(sample) => {
                let content = self
                    .content()
                    .map(|all| sampled(&self.state, &all, *sample));
                return Ok(Returned::Content(content));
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
            KeyCommand::RestoreIfAbsent(_) if self.expiry().is_some() => 0,
            KeyCommand::Restore(content) | KeyCommand::RestoreIfAbsent(content) => {
                self.restore(content).map(|()| 1)?
            }
            KeyCommand::Bits(fields) => return self.bits(fields),
            KeyCommand::Score(change) => return self.score(change),
            KeyCommand::Raise(change) => self.raise(change)?.into(),
            KeyCommand::Version => self.version(),
            // A sequence runs these, and no command holds them.
            KeyCommand::Rank(_)
            | KeyCommand::RemoveSpan(_)
            | KeyCommand::Pop(..)
            | KeyCommand::PopRanks(..)
            | KeyCommand::IfVersion(_)
            | KeyCommand::List(_)
            | KeyCommand::Stream(_)
            | KeyCommand::ReadEnds(_)
            | KeyCommand::Lua(_) => return Err(CommandError::WrongType),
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

    /// Whether a write of this type finds the key absent, though it holds values that the write must remove. Its latest
    /// value has expired, or it has only the taken elements of a list.
    fn hides_values(&self, of: ValueType) -> bool {
        let shown = self.state.at(self.bounds.now);
        if has_only_taken(&shown) {
            return of != ValueType::List;
        }
        shown.expired_stamp() > 0 && shown.is_live() && latest(&shown).is_none()
    }

    /// A wanted expiry, `u64::MAX` for never, within the maximum of the key's rule.
    fn allowed(&self, expiry: u64) -> Option<u64> {
        (self.rule)(Some(expiry)).filter(|expiry| *expiry < u64::MAX)
    }

    fn check_type(&self, wanted: Option<ValueType>) -> Outcome<()> {
        holds(&self.state.at(self.bounds.now), wanted).map(drop)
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
        let steps = match &content.value {
            HeldValue::Plain(value, media) => {
                let body = Body::of(Some(value.clone()), expires).with_media(media.clone());
                return self.write(WriteOp::Put(body));
            }
            HeldValue::Set(members) => members.iter().map(|it| put(it, &Bytes::new())).collect(),
            HeldValue::SortedSet(all) => all.iter().map(|it| put(&it.0, &it.1.json())).collect(),
            HeldValue::Map(all) | HeldValue::Ordered(_, all) => {
                all.iter().map(|it| put(&it.0, &it.1)).collect()
            }
        };
        let of = content.value.value_type().ok_or(CommandError::WrongType)?;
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

    fn bits(&mut self, fields: &[BitField]) -> Outcome<Returned> {
        let old = string(self.content().as_ref())?.unwrap_or_default();
        let needed = fields.iter().map(BitField::needs).max().unwrap_or(0);
        if needed > VALUE_BYTES {
            return Err(CommandError::TooLarge);
        }
        let mut text = old.to_vec();
        text.resize(old.len().max(needed), 0);
        let results = fields.iter().map(|field| field.apply(&mut text)).collect();
        if text != old {
            self.set(text.into(), NewExpiry::Keep)?;
        }
        Ok(Returned::Numbers(results))
    }

    fn raise(&mut self, change: &RegisterChange) -> Outcome<bool> {
        let old = HyperLogLog::of(self.content().as_ref())?;
        let (is_new, mut all) = (old.is_none(), old.unwrap_or_default());
        let has_changed = all.apply(change) || is_new;
        if has_changed {
            self.set(all.to_bytes(), NewExpiry::Keep)?;
        }
        Ok(has_changed)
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
        if self.hides_values(ValueType::Map) {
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
        let (shown, hides) = (self.state.at(self.bounds.now), self.hides_values(edit.of));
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
        let hides_values = self.hides_values(edit.of);
        self.change(ValueChange {
            edit: Some(edit),
            expires: (self.rule)(None),
            renews: false,
            latest: self.allowed(u64::MAX),
            others: if hides_values {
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
            self.own_writer,
            &write,
            self.bounds,
            &mut self.new_writer,
        )
        .map_err(|refusal| refusal.kind)
        {
            Ok(decided) => (self.state, self.own_writer) = (decided.state, decided.own_writer),
            Err(RefusalKind::Unfit(why)) => return Err(why.into()),
            Err(RefusalKind::NotFound(_)) => {}
            // The others need a condition, values that stay, or a repetition.
            Err(_) => return Err(CommandError::TooLarge),
        }
        Ok(())
    }
}

/// Up to so many of the members of a set, chosen by the seed, and the edit that removes them.
fn popped(
    mut content: Option<KeyContent>,
    most: usize,
    seed: u64,
) -> Outcome<(Option<KeyContent>, Edit)> {
    let members = match content.as_mut().map(|it| &mut it.value) {
        None => &mut Vec::new(),
        Some(HeldValue::Set(members)) => members,
        Some(_) => return Err(CommandError::WrongType),
    };
    let rolls = (0..).map(|n| fmix64(seed ^ n));
    let mut drawn: Vec<_> = rolls.zip(members.drain(..)).collect();
    drawn.sort_unstable();
    members.extend(drawn.into_iter().take(most).map(|(_, name)| name));
    members.sort_unstable();
    let removal = removal(ValueType::Set, members.iter().cloned());
    Ok((content, removal))
}

/// The edit that removes the entries of these stored names.
fn removal(of: ValueType, names: impl Iterator<Item = Bytes>) -> Edit {
    let mut steps: Vec<_> = names.map(|name| (name, SlotEdit::Remove)).collect();
    steps.sort_unstable_by(|a, b| a.0.cmp(&b.0));
    Edit { of, steps }
}

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
