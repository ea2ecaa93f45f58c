//! About how large operations and their results are in a message.

use bytes::Bytes;

use super::{Action, DecideReply, Done, Op};
use crate::dynamo::command::Returned;
use crate::dynamo::record::{RankQuery, Wanted};
use crate::dynamo::update::DecideRequest;
use crate::limits::VALUE_BYTES;
use crate::wire::state::{has_many_entries, size_hint};

/// An operation makes room for more than this only after a replica has found that it needs all of a record
/// with thousands of entries, or with several of the longest values.
const LONG_RECORD_BYTES: usize = VALUE_BYTES + VALUE_BYTES / 4;

/// About how many bytes the values of a write to decide take.
pub fn request_size(write: &DecideRequest) -> usize {
    write.op.size() + write.read.state().map_or(0, size_hint)
}

impl Op {
    /// Whether a replica works it out on another thread, and answers later operations first.
    pub fn is_long(&self) -> bool {
        let has_room_for_long = self.room > Some(LONG_RECORD_BYTES);
        match &self.action {
            Action::Read(wanted) => has_room_for_long || wanted.many_names().is_some(),
            Action::Refused => false,
            Action::Write(state) => has_many_entries(state),
            Action::Decide(write) => has_room_for_long || write.is_long(),
        }
    }
}

impl Action {
    /// About how many bytes it takes in a message.
    pub fn size(&self) -> usize {
        match self {
            Self::Read(Wanted::Entries(names)) => {
                names.iter().fold(64, |sum, it| sum + 5 + it.len())
            }
            Self::Read(Wanted::Samples(names, samples)) => {
                (names.iter()).fold(64 + 48 * samples.len(), |sum, it| sum + 5 + it.len())
            }
            Self::Read(Wanted::Ranks(names, queries)) => {
                let names = names.iter().map(|name| 8 + name.len());
                64 + names
                    .chain(queries.iter().map(RankQuery::size))
                    .sum::<usize>()
            }
            Self::Refused
            | Self::Read(Wanted::Whole | Wanted::Since(_) | Wanted::Context | Wanted::Base) => 64,
            Self::Read(Wanted::Part(after)) => 64 + after.len(),
            Self::Write(state) => 64 + state.len(),
            Self::Decide(write) => 256 + request_size(write),
        }
    }
}

impl Done {
    /// About how many bytes it takes in a message.
    pub fn size(&self) -> usize {
        match self {
            Self::Read(state) => 64 + state.as_ref().map_or(0, Bytes::len),
            Self::Written => 64,
            Self::Decide(DecideReply::Applied(applied) | DecideReply::Unsynced(applied)) => {
                256 + applied.state.len()
                    + applied.returned.iter().map(Returned::size).sum::<usize>()
            }
            Self::Decide(DecideReply::Refused(_, state)) => 256 + state.len(),
        }
    }
}
