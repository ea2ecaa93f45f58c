//! The commands on lists and streams. Their strings are a client's own bytes.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::dynamo::record::list::ListEnd;
use crate::dynamo::record::stream::StreamId;

/// A command on a list. An index below zero counts from the right end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ListCommand {
    Length,
    /// Returns the length, and the time at which the older of its two ends was pushed, or 0 if that is unknown.
    Summary,
    /// Returns the elements from one index to another, both included.
    Range(i64, i64),
    /// Returns the indexes of at most `count` matches, from match number `rank` on, among the first `within` elements.
    Find {
        value: Bytes,
        rank: i64,
        count: usize,
        within: usize,
    },
    /// Returns the new length. The seed gives the tag of the new names.
    Push {
        end: ListEnd,
        values: Vec<Bytes>,
        needs_list: bool,
        seed: u64,
    },
    Insert {
        side: ListEnd,
        pivot: Bytes,
        value: Bytes,
        seed: u64,
    },
    Set(i64, Bytes),
    /// Removes and returns up to so many elements, or returns no list.
    Pop(ListEnd, usize),
    /// The same, but on the shard the elements return unless their client confirms them.
    Take(ListEnd, usize),
    /// Removes so many elements that have this value, or all for 0.
    Remove(i64, Bytes),
    /// Keeps only the elements of a range.
    Trim(i64, i64),
}

/// A command on a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StreamCommand {
    /// Returns the last id, or nothing if the key is absent.
    LastId,
    Length,
    Range {
        ids: IdRange,
        is_reversed: bool,
    },
    Info,
    Groups,
    Add {
        id: NewId,
        fields: Vec<Bytes>,
        trim: Option<StreamTrim>,
        needs_stream: bool,
    },
    Trim(StreamTrim),
    Delete(Vec<StreamId>),
    SetId {
        last: StreamId,
        entries_added: Option<u64>,
        max_deleted: StreamId,
    },
    /// Without a start, the group begins at the stream's last id.
    CreateGroup {
        group: Bytes,
        start: Option<StreamId>,
        entries_read: Option<u64>,
        makes_stream: bool,
    },
    /// A command on a group that must exist.
    InGroup(Bytes, GroupCommand),
}

/// At most `count` ids, from `low` to `high`, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    pub low: StreamId,
    pub high: StreamId,
    pub count: usize,
}

/// The id of a new entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NewId {
    Next,
    /// The next one within this millisecond.
    Within(u64),
    Exactly(StreamId),
}

/// Which of the oldest entries go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamTrim {
    pub keeps: KeptEntries,
    /// If the trim need not be exact: the most entries that it removes.
    pub rough_limit: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeptEntries {
    Latest(usize),
    From(StreamId),
}

/// A command on a consumer group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupCommand {
    /// Only checks that the group exists.
    Exists,
    Consumers,
    PendingSummary,
    Pending {
        ids: IdRange,
        least_idle: u64,
        consumer: Option<Bytes>,
    },
    /// Without an id, the group moves to the stream's last one.
    SetId(Option<StreamId>, Option<u64>),
    Destroy,
    CreateConsumer(Bytes),
    DeleteConsumer(Bytes),
    /// Delivers entries that the group has not seen yet.
    ReadNew {
        consumer: Bytes,
        count: usize,
        needs_ack: bool,
    },
    /// Delivers the consumer's pending entries again.
    ReadPending(Bytes, IdRange),
    Acknowledge(Vec<StreamId>),
    Claim(Vec<StreamId>, ClaimTerms),
    /// Claims up to so many entries from this id on.
    AutoClaim(StreamId, usize, ClaimTerms),
}

/// The options of a claim.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClaimTerms {
    pub consumer: Bytes,
    pub least_idle: u64,
    /// The time to record for the delivery, if that is not now.
    pub delivered: Option<DeliveryTime>,
    pub deliveries: Option<u64>,
    /// Whether it also claims entries that are not pending.
    pub forces: bool,
    pub returns_only_ids: bool,
    /// The group moves on to this id if it is not there yet.
    pub last_id: StreamId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeliveryTime {
    Ago(u64),
    At(u64),
}

/// The result of a command on a list or a stream, in the shape of its reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplyTree {
    Done,
    Nothing,
    NoList,
    Number(i64),
    Text(Bytes),
    List(Vec<ReplyTree>),
    /// Each name is followed by its value.
    Map(Vec<ReplyTree>),
}

fn size_of_words<'a>(words: impl IntoIterator<Item = &'a Bytes>) -> usize {
    words.into_iter().map(|word| 32 + word.len()).sum()
}

impl ListCommand {
    pub(super) fn only_reads(&self) -> bool {
        matches!(
            self,
            Self::Length | Self::Summary | Self::Range(..) | Self::Find { .. }
        )
    }

    pub fn pops(&self) -> bool {
        matches!(self, Self::Pop(..) | Self::Take(..))
    }

    pub(super) fn may_grow(&self) -> bool {
        matches!(
            self,
            Self::Push { .. } | Self::Insert { .. } | Self::Set(..)
        )
    }

    pub(super) fn size(&self) -> usize {
        match self {
            Self::Length
            | Self::Summary
            | Self::Range(..)
            | Self::Pop(..)
            | Self::Take(..)
            | Self::Trim(..) => 0,
            Self::Find { value, .. } | Self::Set(_, value) | Self::Remove(_, value) => value.len(),
            Self::Push { values, .. } => size_of_words(values),
            Self::Insert { pivot, value, .. } => pivot.len() + value.len(),
        }
    }

    /// About how many elements it writes or returns, as far as that is known before it runs.
    pub fn steps(&self) -> usize {
        match self {
            Self::Push { values, .. } => values.len(),
            Self::Pop(_, count) | Self::Take(_, count) => *count,
            Self::Length
            | Self::Summary
            | Self::Range(..)
            | Self::Find { .. }
            | Self::Insert { .. }
            | Self::Set(..)
            | Self::Remove(..)
            | Self::Trim(..) => 1,
        }
    }
}

impl StreamCommand {
    pub(super) fn only_reads(&self) -> bool {
        use GroupCommand::{Consumers, Exists, Pending, PendingSummary};
        matches!(
            self,
            Self::LastId
                | Self::Length
                | Self::Range { .. }
                | Self::Info
                | Self::Groups
                | Self::InGroup(_, Exists | Consumers | PendingSummary | Pending { .. })
        )
    }

    /// Whether it hands entries to a consumer.
    pub(super) fn delivers(&self) -> bool {
        use GroupCommand::{AutoClaim, Claim, ReadNew, ReadPending};
        matches!(
            self,
            Self::InGroup(
                _,
                ReadNew { .. } | ReadPending(..) | Claim(..) | AutoClaim(..)
            )
        )
    }

    pub(super) fn may_grow(&self) -> bool {
        matches!(self, Self::Add { .. } | Self::CreateGroup { .. })
    }

    pub(super) fn size(&self) -> usize {
        use GroupCommand::{Acknowledge, Claim};
        match self {
            Self::Add { fields, .. } => size_of_words(fields),
            Self::Delete(ids) | Self::InGroup(_, Acknowledge(ids) | Claim(ids, _)) => {
                1024 + 48 * ids.len()
            }
            Self::CreateGroup { .. } | Self::InGroup(..) => 1024,
            Self::LastId
            | Self::Length
            | Self::Range { .. }
            | Self::Info
            | Self::Groups
            | Self::Trim(_)
            | Self::SetId { .. } => 0,
        }
    }
}

impl IdRange {
    pub const ALL: Self = Self {
        low: StreamId(0, 0),
        high: StreamId::MAX,
        count: usize::MAX,
    };

    /// At most `count` ids after this one.
    pub fn after(id: StreamId, count: usize) -> Self {
        let count = id.next().map_or(0, |_| count);
        Self {
            low: id.next().unwrap_or(id),
            count,
            ..Self::ALL
        }
    }
}

impl ReplyTree {
    pub fn count(number: impl TryInto<i64>) -> Self {
        Self::Number(number.try_into().unwrap_or(i64::MAX))
    }

    pub fn id(id: StreamId) -> Self {
        Self::Text(id.to_string().into())
    }

    pub fn map<const N: usize>(fields: [(&'static str, Self); N]) -> Self {
        let pair = |(name, value): (&'static str, Self)| [Self::Text(name.into()), value];
        Self::Map(fields.into_iter().flat_map(pair).collect())
    }

    /// Its items, if it is a list or a map.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::List(items) | Self::Map(items) => items,
            Self::Done | Self::Nothing | Self::NoList | Self::Number(_) | Self::Text(_) => &[],
        }
    }

    /// About how many bytes it takes.
    pub fn size(&self) -> usize {
        let own = if let Self::Text(text) = self {
            text.len()
        } else {
            0
        };
        16 + own + self.items().iter().map(Self::size).sum::<usize>()
    }
}
