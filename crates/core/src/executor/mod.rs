//! Runs the commands of Redis clients on one key. `simple` and `composite` have their logic, for any engine. This file
//! is the ring's side: it turns them into the puts, deletes and changes that REST has too, so they merge by the same
//! rules. All of it is pure, like `dynamo`.

mod composite;
mod content;
pub mod former;
pub mod glob;
mod hyperloglog;
#[cfg(test)]
mod laws;
mod lists;
mod open_key;
mod ordered;
mod reads;
mod restating;
mod scores;
mod sequence;
mod simple;
mod streams;
#[cfg(test)]
mod tests;
pub mod text;
mod working_set;

pub use composite::{SteppedKey, run_composite};
pub use content::{content, moved_values, plain_string, string};
pub use hyperloglog::{HyperLogLog, RegisterUnion};
pub use open_key::{ContentPart, OpenKey};
pub use ordered::OrderedKey;
pub use reads::{read, version, wanted};
pub(crate) use scores::follow;
pub use scores::{ranked, ranking_of, score_of};
pub use sequence::{CommandHost, ExecutorHooks, Interpreter, RecordCopy};
pub use simple::run_simple;
pub use working_set::RecordRows;

use bytes::Bytes;

use self::content::{field_json, has_only_taken, holds, latest, sampled};
use self::text::stored_string;
use crate::dynamo::command::{CommandError, KeyCommand, KeyContent, NewExpiry};
use crate::dynamo::coordinator::WriteOperation;
use crate::dynamo::key::Key;
use crate::dynamo::record::{
    Body, Edit, ItemSlot, OtherValues, Score, State, TimeAndLimits, ValueChange, ValueType,
};
use crate::dynamo::update::{DecideRequest, RefusalKind, WriteOp, decide};
use crate::dynamo::version::{RequestId, WriterId};
use crate::limits::VALUE_BYTES;

/// The result of a command, or why it has changed nothing.
pub type Outcome<T> = Result<T, CommandError>;

/// The write that runs these commands. A lone set or delete becomes a put or a delete, which another
/// owner may try again. Its result is 1, or 0 if it finds nothing.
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

impl OpenKey for CommandExecutor<'_> {
    fn now(&self) -> u64 {
        self.bounds.now
    }

    fn string_bytes(&self) -> usize {
        VALUE_BYTES
    }

    fn ruled(&mut self, wanted: Option<u64>) -> Option<u64> {
        (self.rule)(wanted)
    }

    fn expiry(&self) -> Option<u64> {
        latest(&self.state.at(self.bounds.now)).map(|value| value.expires.unwrap_or(u64::MAX))
    }

    fn holds(&self, wanted: Option<ValueType>) -> Outcome<bool> {
        holds(&self.state.at(self.bounds.now), wanted)
    }

    fn version(&self) -> i64 {
        version(&self.state.at(self.bounds.now))
    }

    fn content(&mut self, part: ContentPart<'_>) -> Option<KeyContent> {
        let mut all = content(&self.state.at(self.bounds.now))?;
        all.read_at = all.expires.map(|_| self.bounds.now);
        Some(match part {
            ContentPart::Whole => all,
            ContentPart::Named(names) => all.only(names),
            ContentPart::Sample(sample) => sampled(&self.state, &all, sample),
        })
    }

    fn present(&mut self, of: ValueType, names: &mut dyn Iterator<Item = &Bytes>) -> Vec<bool> {
        let (shown, hides) = (self.state.at(self.bounds.now), self.hides_values(of));
        let is_there = |name: &Bytes| {
            let name = name.clone();
            !hides && !shown.entries.in_slot(&ItemSlot { of, name }).is_empty()
        };
        names.map(is_there).collect()
    }

    fn field(&mut self, name: &Bytes) -> Option<Bytes> {
        if self.hides_values(ValueType::Map) {
            return None;
        }
        let (shown, name) = (self.state.at(self.bounds.now), name.clone());
        let items = shown.entries.in_slot(&ItemSlot {
            of: ValueType::Map,
            name,
        });
        shown.entries.values_in(items).pop().map(field_json)
    }

    fn scores(&mut self, names: &mut dyn Iterator<Item = &Bytes>) -> Vec<Option<Score>> {
        let shown = self.state.at(self.bounds.now);
        names.map(|name| score_of(&shown, name)).collect()
    }

    fn put(&mut self, body: Body) -> Outcome<()> {
        self.write(WriteOp::Put(body))
    }

    fn put_entries(&mut self, edit: Edit, expires: Option<u64>) -> Outcome<()> {
        self.change(ValueChange {
            edit: Some(edit),
            expires,
            renews: true,
            latest: None,
            others: OtherValues::Go,
        })
    }

    /// Also removes values that are hidden or seem expired: a renewal elsewhere would bring them back.
    fn remove(&mut self) -> Outcome<()> {
        if self.state.is_live() {
            self.write(WriteOp::Delete)?;
        }
        Ok(())
    }

    fn renew(&mut self, expires: Option<u64>) -> Outcome<()> {
        self.change(ValueChange {
            expires,
            renews: true,
            ..ValueChange::default()
        })
    }

    /// An edit of an absent key creates it anew, without the values that an expired one hides.
    fn apply(&mut self, edit: Edit) -> Outcome<()> {
        let hides_values = self.hides_values(edit.of);
        let change = ValueChange {
            edit: Some(edit),
            expires: self.ruled(None),
            renews: false,
            latest: self.allowed(u64::MAX),
            others: if hides_values {
                OtherValues::Go
            } else {
                OtherValues::Stay
            },
        };
        self.change(change)
    }
}

impl CommandExecutor<'_> {
    /// Whether a write of this type finds the key absent, though it holds values that the write must remove. Its latest
    /// value has expired, or it has only the taken elements of a list.
    fn hides_values(&self, of: ValueType) -> bool {
        let shown = self.state.at(self.bounds.now);
        if has_only_taken(&shown) {
            return of != ValueType::List;
        }
        shown.expired_stamp() > 0 && shown.is_live() && latest(&shown).is_none()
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

fn count(number: usize) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}
