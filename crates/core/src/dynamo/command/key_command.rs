//! Commands on one key whose effect and answer depend on its value, as Redis clients send them. A
//! list of them is decided together, at the deciding owner; `script` runs it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{BitField, KeyContent, ListCommand, StreamCommand};
use crate::dynamo::record::{Edit, EntrySample, RankQuery, RankSpan, Score};

/// One command. Strings are a client's own bytes; names and values of an [`Edit`] are in stored form.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyCommand {
    /// Returns what the key holds.
    Read,
    /// The same, but of a set or a map it needs only the entries with these names.
    ReadEntries(Vec<Bytes>),
    /// The same for a sample; the result may have more entries. Only transactions send it.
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
    List(Box<ListCommand>),
    Stream(Box<StreamCommand>),
    /// Raises registers of a `HyperLogLog`, which is a string. Returns 1 if that has changed, or is new.
    Raise(RegisterChange),
}

/// See the methods of [`KeyCommand`] that have these names.
struct CommandProperties {
    effect: CommandEffect,
    reveals: bool,
    has_time: bool,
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

/// What `PFADD` or `PFMERGE` does to a `HyperLogLog`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterChange {
    /// Registers by their numbers, each with its least rank. They are applied in this order.
    pub ranks: Vec<(u16, u8)>,
    /// For a merge: whether one of its sources is dense, which makes the result so.
    pub merges_dense: Option<bool>,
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

impl KeyCommand {
    /// Each command states all of these, so a new one gets no access by default.
    fn properties(&self) -> CommandProperties {
        use CommandEffect::{Checks, Reads, Writes};
        let checks_if = |only_reads| if only_reads { Checks } else { Writes };
        let (effect, reveals, has_time) = match self {
            Self::Read
            | Self::ReadEntries(_)
            | Self::ReadSample(_)
            | Self::Rank(_)
            | Self::Version => (Reads, true, false),
            Self::IfVersion(_) => (Checks, false, false),
            // Each command of a script is checked by itself.
            Self::Lua(call) => (checks_if(!call.may_write || call.is_read_only), false, true),
            Self::Exchange(command) => (Writes, true, command.has_time()),
            Self::Set { expiry, .. } => {
                let has_time = matches!(expiry, NewExpiry::At(_) | NewExpiry::In(_));
                (Writes, false, has_time)
            }
            Self::Expire(expiry, _) => (Writes, false, expiry.is_some()),
            Self::ExpireIn(..) => (Writes, false, true),
            Self::Delete
            | Self::Splice(..)
            | Self::Restore(_)
            | Self::RestoreIfAbsent(_)
            | Self::Edit(_)
            | Self::EditIfNew(_)
            | Self::Raise(_)
            | Self::RemoveSpan(_) => (Writes, false, false),
            Self::Add(..)
            | Self::AddDecimal(..)
            | Self::Pop(..)
            | Self::Bits(_)
            | Self::PopRanks(..) => (Writes, true, false),
            Self::Score(change) => (Writes, change.adds, false),
            Self::List(it) => {
                let reveals = it.only_reads() || it.pops();
                let has_time = matches!(**it, ListCommand::Take(..));
                (checks_if(it.only_reads()), reveals, has_time)
            }
            Self::Stream(it) => {
                let reveals = it.only_reads() || it.delivers();
                (checks_if(it.only_reads()), reveals, false)
            }
        };
        CommandProperties {
            effect,
            reveals,
            has_time,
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

    /// Makes a pop remove its elements at once.
    pub fn make_final(&mut self) {
        if let Self::List(command) = self
            && let ListCommand::Take(end, count) = **command
        {
            **command = ListCommand::Pop(end, count);
        }
    }

    /// Whether it removes elements from a list to hand them to a client.
    pub fn pops_list(&self) -> bool {
        matches!(self, Self::List(command) if command.pops())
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
            | Self::Raise(_)
            | Self::Bits(_)
            | Self::ReadSample(_)
            | Self::Pop(..)
            | Self::PopRanks(..)
            | Self::Rank(_)
            | Self::RemoveSpan(_)
            | Self::Version
            | Self::IfVersion(_)
            | Self::List(_)
            | Self::Stream(_)
            | Self::Lua(_) => Vec::new(),
        })
    }

    /// Whether it may need the order of its key.
    pub fn may_rank(&self) -> bool {
        matches!(self, Self::Rank(_)) || self.finds_entries_as_it_runs()
    }

    /// Whether only a run tells which entries it reads or changes.
    pub fn finds_entries_as_it_runs(&self) -> bool {
        matches!(
            self,
            Self::RemoveSpan(_)
                | Self::PopRanks(..)
                | Self::Lua(_)
                | Self::List(_)
                | Self::Stream(_)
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
        } else if let Self::List(command) = self {
            return command.may_grow();
        } else if let Self::Stream(command) = self {
            return command.may_grow();
        } else if let Self::Edit(edit) = self {
            return !edit.adds_no_data();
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
            Self::List(command) => command.size(),
            Self::Stream(command) => command.size(),
            Self::Bits(fields) => 96 * fields.len(),
            Self::Raise(change) => 8 * change.ranks.len(),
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

impl From<ListCommand> for KeyCommand {
    fn from(command: ListCommand) -> Self {
        Self::List(command.into())
    }
}

impl From<StreamCommand> for KeyCommand {
    fn from(command: StreamCommand) -> Self {
        Self::Stream(command.into())
    }
}
