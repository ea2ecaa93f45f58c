//! Causality: dots, contexts, and the two operations on a record, `sync` and `update`.
//!
//! Dotted version vectors (Preguiça et al. 2012) with an exact cloud of single dots. An actor is
//! one writer's serial order on one record; `n` counts its writes to that record without gaps,
//! which is what lets a vector entry claim "all of 1..n".

#[cfg(test)]
mod algebra;
mod bits;
mod bounds;
mod change;
mod clock;
mod command;
mod condition;
mod context;
mod delta;
mod entries;
mod excerpt;
mod expiry;
mod held;
#[cfg(test)]
mod laws;
mod lifetime;
mod memory;
mod ranks;
mod refusal;
mod request;
mod request_table;
mod retries;
mod sample;
mod score;
mod shown;
mod state;
mod sync;
#[cfg(test)]
pub(crate) mod tests;
mod unsynced;
mod update;

pub use bits::{BitAction, BitField, BitOverflow};
pub use bounds::Bounds;
pub use change::{Edit, OtherValues, SlotEdit, Unfit, ValueChange};
pub use clock::Clock;
pub use command::{
    CommandError, ExpiryCondition, KeyCommand, LuaCall, NewExpiry, Returned, ScoreChange,
    ScriptLimit,
};
pub use condition::Condition;
pub use context::Context;
pub use delta::{RecentChanges, changed_names, merge};
pub use entries::{Content, CounterShare, Entries, Item, ItemSlot, MAX_OFFSETS, Offset, ValueType};
pub use excerpt::{EntryTotals, Excerpt, LARGE_BYTES, Wanted};
pub use expiry::{ONLY_EXPIRED, majority_expired};
pub use held::{HeldValue, KeyContent};
pub use lifetime::{BEFORE_INTERVALS, Lifetime, UNSTAMPED};
pub use memory::{Circumstances, RequestMemory};
pub use ranks::{RankQuery, RankSpan, Ranked, Ranking};
pub use refusal::{RefusalKind, WriteRefusal};
pub use request::{BRIEF_REQUEST_STEPS, DecideRequest, PriorRead, Terms, WriteKind, WriteOp};
pub use retries::Moment;
pub use sample::{EntrySample, PositionSpans};
pub use score::Score;
pub use shown::{FieldValue, Shape, ShownValue, tag_of};
pub use state::{Body, Reason, Remembered, RequestId, Sibling, State};
pub use sync::sync;
pub use unsynced::MAX_ACTORS_UNSYNCED;
pub use update::{AppliedWrite, Decided, decide, is_amnesia, judge, known};

use super::node_id::Incarnation;

/// One writer's serial order on one record: a node's incarnation, and the epoch that it opened for
/// the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Actor {
    /// The incarnation of the deciding node.
    pub incarnation: Incarnation,
    /// Drawn from the node's durable counter when it first decides a write to the record; never reused.
    pub epoch: u64,
}

/// One write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Dot {
    /// The actor that decided it.
    pub actor: Actor,
    /// Its number among this actor's writes to the record, from 1.
    pub n: u64,
}
