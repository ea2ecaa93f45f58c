//! The state of a key and its data types: whole values, and the types that merge, with their
//! lifetimes. [`sync`] merges two states, and an [`Excerpt`] is part of a large one.

#[cfg(test)]
mod algebra;
mod bounds;
mod change;
mod clocks;
mod condition;
mod delta;
mod entries;
mod excerpt;
mod expiry;
mod huge;
mod lifetime;
mod ranks;
mod sample;
mod score;
mod shown;
mod state;
mod sync;
mod types;
mod unsynced;

pub use bounds::TimeAndLimits;
pub use change::{Edit, OtherValues, SlotEdit, Unfit, ValueChange};
pub use condition::Condition;
pub use delta::{RecentChanges, decided_names, merge};
pub use entries::{Content, CounterShare, Entries, Item, ItemSlot, MAX_OFFSETS, Offset};
pub use excerpt::{EntryTotals, Excerpt, LARGE_BYTES, LONG_REQUEST_STEPS, Wanted};
pub use expiry::{ONLY_EXPIRED, majority_expired};
pub use huge::HugeMark;
pub use lifetime::{BEFORE_INTERVALS, Lifetime, UNSTAMPED};
pub use ranks::{MemberOrder, RankQuery, RankSpan, Ranked, Ranking};
pub use sample::{EntrySample, MIN_PAGE, PositionSpans, position_of};
pub use score::Score;
pub use shown::{FieldValue, Shape, ShownValue, tag_of};
pub use state::{Body, Sibling, State};
pub use sync::{precedence, supersedes, sync, sync_since};
pub use types::{NamedEntries, TypeForm, ValueType, latest_content, list, stream};
pub use unsynced::MAX_WRITERS_UNSYNCED;
