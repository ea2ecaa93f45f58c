//! Commands on one key whose effect and answer depend on its value, as Redis clients send them. A
//! list of them is decided together, at the deciding owner; `script` runs it.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Edit, Unfit};

/// One command. Strings are a client's own bytes; names and values of an [`Edit`] are in stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyCommand {
    /// Returns what the key holds.
    Read,
    /// The same, but of a set or a map it needs only the entries with these names.
    ReadEntries(Vec<Bytes>),
    /// Returns the string that the key holds, and runs the command unless it holds another type.
    Exchange(Box<KeyCommand>),
    /// Replaces every value by a string. Returns 1 if it did.
    Set {
        /// The string.
        value: Bytes,
        /// Whether the key must exist, or must not.
        exists: Option<bool>,
        /// The key's expiry.
        #[serde(rename = "end")]
        expiry: NewExpiry,
    },
    /// Replaces every value by one that was read from another key.
    Restore(KeyContent),
    /// Removes every value. Returns 1 if there was one.
    Delete,
    /// Sets the key's expiry, or removes it. Returns 1 if it did.
    Expire(Option<u64>, ExpiryCondition),
    /// The same with an expiry so many milliseconds after the commit.
    ExpireIn(u64, ExpiryCondition),
    /// Writes bytes into a string at an offset, or else at its end. Returns the new length.
    Splice(Option<usize>, Bytes),
    /// Adds to a string, or to the field of this name. Returns the sum.
    Add(Option<Bytes>, i64),
    /// The same for a decimal number. The sum replaces the value, so concurrent ones do not add up.
    AddDecimal(Option<Bytes>, Bytes),
    /// Edits a set or a map. Returns how many members or fields came or went.
    Edit(Edit),
    /// The same if none of its members or fields is there yet.
    EditIfNew(Edit),
}

/// The expiry of a string that is set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NewExpiry {
    /// None, or the default of an expiry rule.
    Default,
    /// That of the value which it replaces.
    Keep,
    /// This moment.
    At(u64),
    /// So many milliseconds after the commit.
    In(u64),
}

/// What a key's expiry must be for a new one to replace it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpiryCondition {
    /// Whether it must have an expiry, or must have none.
    pub expires: Option<bool>,
    /// Whether the new expiry must be later, or earlier.
    pub later: Option<bool>,
}

/// The one value that a key shows to a caller that can take just one, in stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyContent {
    pub value: HeldValue,
    /// When it expires.
    pub expires: Option<u64>,
    /// If it expires and a commit has read it: the time of that commit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_at: Option<u64>,
    /// How many more members or fields there are, if a read has asked for only some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub omitted: Option<usize>,
}

/// The value of a [`KeyContent`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HeldValue {
    /// JSON, or bytes of a media type. A counter is its number.
    Plain(Bytes, Option<Bytes>),
    /// The members, sorted.
    Set(Vec<Bytes>),
    /// The fields, sorted, each with its JSON.
    Map(Vec<(Bytes, Bytes)>),
}

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Returned {
    /// A count, a length or a sum.
    Number(i64),
    /// A decimal sum.
    Decimal(Bytes),
    /// What the key held before the command.
    Content(Option<KeyContent>),
    /// The command has changed nothing.
    Refused(CommandError),
}

/// Why a command was refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandError {
    /// The key holds another type.
    WrongType,
    /// The string or the field is not a number of the kind that is added.
    NoNumber,
    /// The sum is out of range.
    Overflow,
    /// The value would be too large.
    TooLarge,
    /// The results of the commands so far are too large to return more.
    TooMuchReturned,
}

impl KeyCommand {
    /// Whether it changes nothing, whatever its key holds.
    #[must_use]
    pub fn is_read(&self) -> bool {
        matches!(self, Self::Read | Self::ReadEntries(_))
    }

    /// The members or fields that it needs of a set or a map at `now`; `None` if it needs all.
    #[must_use]
    pub fn entries(&self, now: u64) -> Option<Vec<&Bytes>> {
        Some(match self {
            Self::Read | Self::Restore(_) | Self::Delete => return None,
            Self::Set { exists, .. } if *exists != Some(false) => return None,
            Self::Expire(..) | Self::ExpireIn(..) if self.deletes(now) => return None,
            Self::ReadEntries(names) => names.iter().collect(),
            Self::Add(name, _) | Self::AddDecimal(name, _) => name.iter().collect(),
            Self::Edit(edit) | Self::EditIfNew(edit) => {
                edit.steps.iter().map(|(name, _)| name).collect()
            }
            Self::Exchange(_)
            | Self::Set { .. }
            | Self::Expire(..)
            | Self::ExpireIn(..)
            | Self::Splice(..) => Vec::new(),
        })
    }

    /// Whether its result tells the key's value.
    #[must_use]
    pub fn reveals(&self) -> bool {
        self.is_read()
            || matches!(
                self,
                Self::Exchange(_) | Self::Add(..) | Self::AddDecimal(..)
            )
    }

    /// Whether it names a moment.
    #[must_use]
    pub fn has_time(&self) -> bool {
        if let Self::Exchange(command) = self {
            return command.has_time();
        }
        matches!(
            self,
            Self::Expire(Some(_), _)
                | Self::ExpireIn(..)
                | Self::Set {
                    expiry: NewExpiry::At(_) | NewExpiry::In(_),
                    ..
                }
        )
    }

    /// Whether it deletes its key at `now`.
    #[must_use]
    pub fn deletes(&self, now: u64) -> bool {
        if let Self::Exchange(command) = self {
            return command.deletes(now);
        }
        matches!(self, Self::Delete | Self::ExpireIn(0, _))
            || matches!(self, Self::Expire(Some(expiry), _) if *expiry <= now)
    }

    /// Turns a lifetime into the moment at which it ends if it begins `now`.
    pub fn count_from(&mut self, now: u64) {
        if let Self::Exchange(command) = self {
            command.count_from(now);
        } else if let Self::ExpireIn(millis, condition) = *self {
            *self = Self::Expire(Some(now.saturating_add(millis)), condition);
        } else if let Self::Set { expiry, .. } = self
            && let NewExpiry::In(millis) = *expiry
        {
            *expiry = NewExpiry::At(now.saturating_add(millis));
        }
    }

    /// About how many bytes it takes.
    #[must_use]
    pub fn size(&self) -> usize {
        64 + match self {
            Self::Read | Self::Delete | Self::Expire(..) | Self::ExpireIn(..) => 0,
            Self::ReadEntries(names) => names.iter().map(|name| 32 + name.len()).sum(),
            Self::Exchange(command) => command.size(),
            Self::Set { value, .. } | Self::Splice(_, value) => value.len(),
            Self::Restore(content) => content.size(),
            Self::Add(name, _) | Self::AddDecimal(name, _) => name.as_ref().map_or(0, Bytes::len),
            Self::Edit(edit) | Self::EditIfNew(edit) => edit.size(),
        }
    }
}

impl KeyContent {
    /// The same with only the members or fields of these names.
    #[must_use]
    pub fn only(&self, names: &[Bytes]) -> Self {
        fn named<T: Clone>(all: &[T], names: &[Bytes], name: fn(&T) -> &Bytes) -> Vec<T> {
            let place = |wanted| all.binary_search_by_key(&wanted, name).ok();
            let places: BTreeSet<usize> = names.iter().filter_map(place).collect();
            let found = places.into_iter().filter_map(|at| all.get(at));
            found.cloned().collect()
        }
        let value = match &self.value {
            HeldValue::Plain(..) => return self.clone(),
            HeldValue::Set(members) => HeldValue::Set(named(members, names, |name| name)),
            HeldValue::Map(fields) => HeldValue::Map(named(fields, names, |(name, _)| name)),
        };
        let part = Self {
            value,
            omitted: None,
            ..*self
        };
        let omitted = Some(self.count() - part.count());
        Self { omitted, ..part }
    }

    /// The number of members or fields, with the omitted ones.
    #[must_use]
    pub fn count(&self) -> usize {
        self.omitted.unwrap_or(0)
            + match &self.value {
                HeldValue::Plain(..) => 0,
                HeldValue::Set(members) => members.len(),
                HeldValue::Map(fields) => fields.len(),
            }
    }

    /// About how many bytes it takes.
    #[must_use]
    pub fn size(&self) -> usize {
        match &self.value {
            HeldValue::Plain(value, _) => value.len(),
            HeldValue::Set(members) => members.iter().map(|member| 4 + member.len()).sum(),
            HeldValue::Map(fields) => fields
                .iter()
                .map(|(name, json)| 4 + name.len() + json.len())
                .sum(),
        }
    }
}

impl Returned {
    /// About how many bytes it takes.
    #[must_use]
    pub fn size(&self) -> usize {
        match self {
            Self::Content(Some(content)) => 32 + content.size(),
            Self::Content(None) | Self::Number(_) | Self::Decimal(_) | Self::Refused(_) => 32,
        }
    }
}

impl From<Unfit> for CommandError {
    fn from(why: Unfit) -> Self {
        match why {
            Unfit::WrongType { .. } => Self::WrongType,
            Unfit::NoNumber(_) => Self::NoNumber,
            Unfit::Overflow => Self::Overflow,
            Unfit::TooManyEntries => Self::TooLarge,
        }
    }
}
