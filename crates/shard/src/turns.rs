//! Holds back what a leader has to say, until all that its requests have seen or written is committed.
//!
//! The requests of one turn share an entry of the log. A turn without effects asks a majority to confirm the leader
//! instead. Both happen after its requests have arrived, so no clock is involved.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;

use crate::effect::{EntryName, encoded};
use crate::protocol::FromLeader;
use crate::request::ShardMessage;
use crate::state::ShardState;

/// While an earlier turn is on its way, a turn stays open for this long, or until its effects have this size. So a
/// busy leader makes few large entries, and a distant majority still costs only one round trip.
const OPEN_TIME: Duration = Duration::from_millis(2);
const OPEN_BYTES: usize = 1 << 20;

/// The limits of the turns that are on their way.
const MOST_TURNS: usize = 32;
const MOST_BYTES: usize = 8 << 20;

/// What the node must do for its shard.
#[derive(Debug, PartialEq, Eq)]
pub enum ShardAction {
    /// Append an entry to the log, in this term only.
    Propose {
        term: u64,
        entry: Bytes,
    },
    /// Have a majority confirm that this node still leads.
    Confirm {
        term: u64,
        round: u64,
    },
    Send {
        link: u64,
        message: Bytes,
    },
    Close {
        link: u64,
    },
    Publish(ShardMessage),
}

#[derive(Default)]
pub(crate) struct OpenTurn {
    answers: BTreeMap<u64, Vec<FromLeader>>,
    pub(crate) messages: Vec<ShardMessage>,
    /// The size of its replies.
    pub(crate) bytes: usize,
}

struct ClosedTurn {
    held: OpenTurn,
    number: u64,
    is_entry: bool,
    closed_at: Duration,
}

pub(crate) struct LeaderTurns {
    pub(crate) open: OpenTurn,
    closed: VecDeque<ClosedTurn>,
    /// The latest turn that is known to have had a majority.
    confirmed: u64,
    /// The number of the latest turn.
    pub(crate) latest: EntryName,
}

impl OpenTurn {
    pub(crate) fn tell(&mut self, link: u64, message: FromLeader) {
        self.answers.entry(link).or_default().push(message);
    }
}

impl LeaderTurns {
    pub(crate) fn after(latest: EntryName) -> Self {
        Self {
            open: OpenTurn::default(),
            closed: VecDeque::new(),
            confirmed: latest.number,
            latest,
        }
    }

    pub(crate) fn is_full(&self, state: &ShardState) -> bool {
        state.open_size() + self.open.bytes >= OPEN_BYTES
    }

    /// When the open turn may be closed. `None` if it is empty, or an earlier one must end first.
    pub(crate) fn closes_at(&self, state: &ShardState) -> Option<Duration> {
        let is_empty = state.open_bytes() == 0 && self.open.answers.is_empty();
        let bytes: usize = self.closed.iter().map(|turn| turn.held.bytes).sum();
        if is_empty || self.closed.len() >= MOST_TURNS || bytes >= MOST_BYTES {
            return None;
        }
        let previous = self.closed.back().filter(|_| !self.is_full(state));
        Some(previous.map_or(Duration::ZERO, |turn| turn.closed_at + OPEN_TIME))
    }

    pub(crate) fn close(&mut self, state: &mut ShardState, now: Duration) -> ShardAction {
        self.latest.number += 1;
        let EntryName { term, number } = self.latest;
        let is_entry = state.open_bytes() > 0;
        self.open.bytes += state.open_size();
        self.closed.push_back(ClosedTurn {
            held: take(&mut self.open),
            number,
            is_entry,
            closed_at: now,
        });
        if is_entry {
            let entry = state.propose(self.latest);
            return ShardAction::Propose { term, entry };
        }
        let round = number;
        ShardAction::Confirm { term, round }
    }

    /// The turn with this number was committed or confirmed. That confirms the leader for all earlier turns too.
    pub(crate) fn release(&mut self, number: u64, is_entry: bool, actions: &mut Vec<ShardAction>) {
        self.confirmed = self.confirmed.max(number);
        let is_done = |turn: &mut ClosedTurn| {
            turn.number <= self.confirmed && (!turn.is_entry || is_entry && turn.number == number)
        };
        while let Some(turn) = self.closed.pop_front_if(is_done) {
            actions.extend(turn.held.messages.into_iter().map(ShardAction::Publish));
            for (link, answers) in turn.held.answers {
                let message = encoded(&answers);
                actions.push(ShardAction::Send { link, message });
            }
        }
    }
}
