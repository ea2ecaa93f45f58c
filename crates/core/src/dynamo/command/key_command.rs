//! Commands on one key whose effect and answer depend on its value, as Redis clients send them. A
//! list of them is decided together, at the deciding owner; `script` runs it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{BitField, KeyContent};
use crate::dynamo::record::{
    Edit, EntrySample, RankQuery, RankSpan, Ranked, Score, Unfit, ValueType,
};

/// One command. Strings are a client's own bytes; names and values of an [`Edit`] are in stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyCommand {
    /// Returns what the key holds.
    Read,
    /// The same, but of a set or a map it needs only the entries with these names.
    ReadEntries(Vec<Bytes>),
    /// The same for a sample; the result may have more entries. Only transactions send it, since 0.4.0 lacks it.
    ReadSample(EntrySample),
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
    /// Like [`Self::Restore`] if the key is absent. Returns 1 if it was.
    RestoreIfAbsent(KeyContent),
    /// Removes up to so many members of a set, and returns them. The second number seeds their choice.
    Pop(usize, u64),
    /// Reads and writes numbers within a string.
    Bits(Vec<BitField>),
    /// Sets scores, or adds to one.
    Score(ScoreChange),
    /// Asks about the order of a sorted set.
    Rank(RankQuery),
    /// Removes a span of a sorted set. Returns the number of its members.
    RemoveSpan(RankSpan),
    /// Removes and returns up to so many members of a sorted set: the highest if `true`, or else the lowest.
    PopRanks(usize, bool),
    /// Returns a number that changes with every write, and when the key expires.
    Version,
    /// Declines the whole write unless the key has this version.
    IfVersion(i64),
    /// Runs a script, which may send any other command.
    Lua(Box<LuaCall>),
}

/// See the methods of [`KeyCommand`] that have these names.
struct CommandProperties {
    effect: CommandEffect,
    reveals: bool,
    has_time: bool,
    suits_earlier_releases: bool,
}

#[derive(PartialEq, Eq)]
enum CommandEffect {
    Reads,
    /// It changes nothing, but the deciding owner must run it.
    Checks,
    Writes,
}

/// A change of scores. It returns how many members came, or after an addition the new score.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScoreChange {
    /// They are applied in this order.
    pub members: Vec<(Bytes, Score)>,
    /// Whether a member must exist, or must not.
    pub exists: Option<bool>,
    /// Whether a new score must be higher than the old one, or lower.
    pub higher: Option<bool>,
    /// Whether the result also counts the members whose score has changed.
    pub counts_changes: bool,
    /// Whether the score is added.
    pub adds: bool,
}

/// A script with its arguments, and what its caller may do with its key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct LuaCall {
    pub source: Bytes,
    /// As the client has named them. In a write, all are equal.
    pub keys: Vec<Bytes>,
    pub args: Vec<Bytes>,
    pub may_read: bool,
    pub may_write: bool,
    /// Whether the client has asked that the script writes nothing.
    pub is_read_only: bool,
    /// Whether the result is encoded in RESP3.
    pub is_resp3: bool,
    /// Makes each run draw the same. Otherwise a random branch that needs another run would have to win twice.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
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
    /// The result of each bit field.
    Numbers(Vec<Option<i64>>),
    /// A score after an addition, unless a condition has prevented that.
    Score(Option<Score>),
    /// The answer to a query.
    Ranked(Ranked),
    /// The reply of a script, as its client gets it.
    Encoded(Bytes),
    /// The command has changed nothing.
    Refused(CommandError),
    /// Follows the results of a transaction's call.
    Lock(Box<LockReport>),
}

/// What a deciding owner tells a transaction.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockReport {
    /// Names the lease under which this node holds the transaction's keys.
    pub lease: Option<u64>,
    /// Changes with every write of the record.
    pub version: u64,
    /// The cluster's time there, or 0.
    pub now: u64,
    /// The size of the record.
    pub bytes: usize,
    /// The encoded record, if it is small enough.
    pub state: Option<Bytes>,
    /// Whether other owners are known to have the same.
    pub is_settled: bool,
    /// The writes that the commands of a trial come to.
    pub effects: Vec<KeyCommand>,
    /// The latest [time of a script](crate::dynamo::time::next_script_time) that the reporting node knows. Release
    /// 0.6.0 does not send this field.
    #[serde(default, skip_serializing_if = "crate::wire::is_zero")]
    pub script_time: u64,
    /// Whether the key is strong. Release 0.6.0 does not send this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_strong: bool,
    /// For a record that is not sent, the time until which it shows a value, or 0 if it has none. `None` if that cannot be
    /// told without reading the record. Release 0.6.0 does not send this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasts_until: Option<u64>,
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
    /// The key has another version. This and the following ones decline the whole write.
    Changed,
    /// A script has exceeded a limit.
    ScriptLimit(ScriptLimit),
    /// A script has touched more than its key.
    OtherKeys,
    /// A script needs what only Redis has, as this encoded error says. No message holds it, since 0.4.0 lacks it.
    #[serde(skip)]
    Unsupported(Bytes),
}

/// What a script may use only so much of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScriptLimit {
    /// The time that it computes or waits.
    Time,
    /// The memory of its values, its commands and its reply.
    Memory,
    /// The nesting of its reply or its patterns.
    Depth,
}

impl CommandError {
    /// Whether it undoes the earlier commands of its write, and stops the later ones.
    pub fn declines_write(&self) -> bool {
        matches!(
            self,
            Self::Changed | Self::ScriptLimit(_) | Self::OtherKeys | Self::Unsupported(_)
        )
    }
}

impl KeyCommand {
    /// Each command states all of these, so a new one gets no access by default.
    fn properties(&self) -> CommandProperties {
        use CommandEffect::{Checks, Reads, Writes};
        let (effect, reveals, has_time, suits_earlier_releases) = match self {
            Self::Read | Self::ReadEntries(_) | Self::ReadSample(_) => (Reads, true, false, true),
            Self::Rank(_) | Self::Version => (Reads, true, false, false),
            Self::IfVersion(_) => (Checks, false, false, false),
            // Each command of a script is checked by itself.
            Self::Lua(call) if call.may_write && !call.is_read_only => (Writes, false, true, false),
            Self::Lua(_) => (Checks, false, true, false),
            Self::Exchange(command) => (Writes, true, command.has_time(), true),
            Self::Set { expiry, .. } => {
                let has_time = matches!(expiry, NewExpiry::At(_) | NewExpiry::In(_));
                (Writes, false, has_time, true)
            }
            Self::Expire(expiry, _) => (Writes, false, expiry.is_some(), true),
            Self::ExpireIn(..) => (Writes, false, true, true),
            Self::Delete | Self::Splice(..) | Self::Restore(_) | Self::EditIfNew(_) => {
                (Writes, false, false, true)
            }
            Self::Edit(edit) => (Writes, false, false, edit.of != ValueType::SortedSet),
            Self::Add(..) | Self::AddDecimal(..) => (Writes, true, false, true),
            Self::Pop(..) | Self::PopRanks(..) | Self::Bits(_) => (Writes, true, false, false),
            Self::Score(change) => (Writes, change.adds, false, false),
            Self::RestoreIfAbsent(_) | Self::RemoveSpan(_) => (Writes, false, false, false),
        };
        CommandProperties {
            effect,
            reveals,
            has_time,
            suits_earlier_releases,
        }
    }

    /// Whether it changes nothing, whatever its key holds.
    pub fn is_read(&self) -> bool {
        self.properties().effect == CommandEffect::Reads
    }

    /// Whether it may change its key.
    pub fn writes(&self) -> bool {
        self.properties().effect == CommandEffect::Writes
    }

    /// Whether its result tells the key's value.
    pub fn reveals(&self) -> bool {
        self.properties().reveals
    }

    /// Whether it names a moment, or may.
    pub fn has_time(&self) -> bool {
        self.properties().has_time
    }

    /// Whether release 0.3 can run it, or a read of the whole value in its place.
    pub fn suits_earlier_releases(&self) -> bool {
        self.properties().suits_earlier_releases
    }

    /// The members or fields that it needs of a set or a map at `now`; `None` if it needs all. Scripts,
    /// samples, draws and the removal of a span find theirs as they run.
    pub fn entries(&self, now: u64) -> Option<Vec<&Bytes>> {
        Some(match self {
            Self::Read | Self::Restore(_) | Self::RestoreIfAbsent(_) | Self::Delete => return None,
            Self::Score(change) => change.members.iter().map(|(name, _)| name).collect(),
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
            | Self::Splice(..)
            | Self::Bits(_)
            | Self::ReadSample(_)
            | Self::Pop(..)
            | Self::PopRanks(..)
            | Self::Rank(_)
            | Self::RemoveSpan(_)
            | Self::Version
            | Self::IfVersion(_)
            | Self::Lua(_) => Vec::new(),
        })
    }

    /// Whether it may need the order of a sorted set.
    pub fn may_rank(&self) -> bool {
        matches!(
            self,
            Self::Rank(_) | Self::RemoveSpan(_) | Self::PopRanks(..) | Self::Lua(_)
        )
    }

    /// Whether only a run tells which entries it reads or changes.
    pub fn finds_entries_as_it_runs(&self) -> bool {
        matches!(
            self,
            Self::RemoveSpan(_) | Self::PopRanks(..) | Self::Lua(_)
        )
    }

    /// Whether it deletes its key at `now`.
    pub fn deletes(&self, now: u64) -> bool {
        if let Self::Exchange(command) = self {
            return command.deletes(now);
        }
        matches!(self, Self::Delete | Self::ExpireIn(0, _))
            || matches!(self, Self::Expire(Some(expiry), _) if *expiry <= now)
    }

    /// Whether it deletes its key at `now`, or removes entries by their names.
    pub fn removes(&self, now: u64) -> bool {
        self.deletes(now) || matches!(self, Self::Edit(edit) if edit.only_removes())
    }

    /// Whether the command may add data to its key. Setting a lifetime or removing something adds no data.
    pub fn may_grow(&self) -> bool {
        if let Self::Exchange(command) = self {
            return command.may_grow();
        }
        let is_bounded = matches!(
            self,
            Self::Expire(..)
                | Self::ExpireIn(..)
                | Self::Pop(..)
                | Self::PopRanks(..)
                | Self::RemoveSpan(_)
        );
        self.writes() && !is_bounded && !self.removes(0)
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
    pub fn size(&self) -> usize {
        64 + match self {
            Self::Read
            | Self::ReadSample(_)
            | Self::Delete
            | Self::Expire(..)
            | Self::ExpireIn(..)
            | Self::Pop(..)
            | Self::PopRanks(..)
            | Self::Version
            | Self::IfVersion(_) => 0,
            Self::Bits(fields) => 96 * fields.len(),
            Self::Score(change) => change.members.iter().map(|(name, _)| 32 + name.len()).sum(),
            Self::Rank(query) => query.size(),
            Self::RemoveSpan(span) => RankQuery::all(span.clone()).size(),
            Self::Lua(call) => {
                let words = call.keys.iter().chain(&call.args).chain([&call.source]);
                words.map(|word| 32 + word.len()).sum()
            }
            Self::ReadEntries(names) => names.iter().map(|name| 32 + name.len()).sum(),
            Self::Exchange(command) => command.size(),
            Self::Set { value, .. } | Self::Splice(_, value) => value.len(),
            Self::Restore(content) | Self::RestoreIfAbsent(content) => content.size(),
            Self::Add(name, _) | Self::AddDecimal(name, _) => name.as_ref().map_or(0, Bytes::len),
            Self::Edit(edit) | Self::EditIfNew(edit) => edit.size(),
        }
    }
}

impl Returned {
    /// How many members or fields it holds.
    pub fn entries(&self) -> usize {
        if let Self::Content(Some(content)) = self {
            content.count() - content.omitted.unwrap_or(0)
        } else if let Self::Ranked(ranked) = self {
            ranked.members.len()
        } else {
            0
        }
    }

    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        match self {
            Self::Content(Some(content)) => 32 + content.size(),
            Self::Numbers(numbers) => 32 + 16 * numbers.len(),
            Self::Ranked(ranked) => ranked.size(),
            Self::Lock(report) => {
                let effects: usize = report.effects.iter().map(KeyCommand::size).sum();
                96 + effects + report.state.as_ref().map_or(0, Bytes::len)
            }
            Self::Encoded(reply) => 32 + reply.len(),
            Self::Content(None)
            | Self::Number(_)
            | Self::Decimal(_)
            | Self::Score(_)
            | Self::Refused(_) => 32,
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
