//! Commands on one key whose effect and answer depend on its value, as Redis clients send them. A
//! list of them is decided together, at the deciding owner; `script` runs it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Edit, Unfit};

/// One command. Strings are a client's own bytes; names and values of an [`Edit`] are in stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyCommand {
    /// Returns what the key holds.
    Read,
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
    /// Whether its result tells the key's value.
    #[must_use]
    pub fn reveals(&self) -> bool {
        matches!(
            self,
            Self::Read | Self::Exchange(_) | Self::Add(..) | Self::AddDecimal(..)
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
            Self::Exchange(command) => command.size(),
            Self::Set { value, .. } | Self::Splice(_, value) => value.len(),
            Self::Restore(content) => content.size(),
            Self::Add(name, _) | Self::AddDecimal(name, _) => name.as_ref().map_or(0, Bytes::len),
            Self::Edit(edit) | Self::EditIfNew(edit) => edit.size(),
        }
    }
}

impl KeyContent {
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
