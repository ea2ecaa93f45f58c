//! The results of commands on one key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::held::KeyContent;
use super::key_command::KeyCommand;
use super::queues::{RecordEnds, ReplyTree, TakenPop};
use crate::dynamo::record::{Ranked, Score, Unfit};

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
    /// The result of a command on a list or a stream.
    Tree(ReplyTree),
    /// The same for a pop whose elements may return.
    Taken(Box<TakenPop>),
    Ends(Box<RecordEnds>),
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
    /// The latest [time of a script](crate::dynamo::time::next_script_time) that the reporting node knows.
    #[serde(default, skip_serializing_if = "crate::wire::is_zero")]
    pub script_time: u64,
    /// Whether the key is strong.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_strong: bool,
    /// For a record that is not sent, the time until which it shows a value, or 0 if it has none. `None` if that cannot be
    /// told without reading the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasts_until: Option<u64>,
    /// The ends of a list or a stream that is not sent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<Box<RecordEnds>>,
    /// Whether the record is huge or may become so, and is therefore never sent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stays_here: bool,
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
    /// The command needs its key, which is absent.
    NoKey,
    /// The stream has no such consumer group.
    NoGroup,
    /// Any other refusal of a command on a list or a stream, as its client gets it.
    Stated(String),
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
    /// A script needs what only Redis has, as this encoded error says. No message holds it.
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

impl Returned {
    /// How many members or fields it holds.
    pub fn entries(&self) -> usize {
        if let Self::Content(Some(content)) = self {
            content.count() - content.omitted.unwrap_or(0)
        } else if let Self::Ranked(ranked) = self {
            ranked.members.len()
        } else if let Self::Tree(tree) = self {
            tree.items().len()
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
            Self::Tree(tree) => 16 + tree.size(),
            Self::Taken(pop) => pop.elements.size() + 64 * pop.undo.names.len(),
            Self::Ends(ends) => ends.size(),
            Self::Lock(report) => {
                let effects: usize = report.effects.iter().map(KeyCommand::size).sum();
                let ends = report.ends.as_ref().map_or(0, |it| it.size());
                96 + effects + ends + report.state.as_ref().map_or(0, Bytes::len)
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
