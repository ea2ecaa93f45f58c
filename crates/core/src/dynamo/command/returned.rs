//! The results of commands on one key.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::held::KeyContent;
use super::queues::ReplyTree;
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
    /// The result of a command on a list or a stream.
    Tree(ReplyTree),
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
