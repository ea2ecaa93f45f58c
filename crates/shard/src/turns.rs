//! Holds back what a leader has to say, until all that its requests have seen or written is committed.
//!
//! The requests of one turn share an entry of the log. A turn without effects asks a majority to confirm the leader
//! instead. Both happen after its requests have arrived, so no clock is involved. The reads of
//! [witnesses](crate::witnesses) need no turn of their own, and wait only for the entries that they may have seen.

use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use std::time::Duration;

use bytes::Bytes;

use crate::effect::EntryName;
use crate::link_format::append_value;
use crate::protocol::{BatchAnswer, BatchName, FromLeader, ShardMessage};
use crate::state::ShardState;
use crate::witnesses::{LeaderWitnesses, WitnessStep};

/// While an earlier turn is on its way, a turn stays open for this long, or until its effects have this size. So a
/// busy leader makes few large entries, and a distant majority still costs only one round trip.
const OPEN_TIME: Duration = Duration::from_millis(2);
const OPEN_BYTES: usize = 1 << 20;

/// The first size of the buffer for the answers on one link.
const ANSWERS_BYTES: usize = 2048;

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
    /// The encoded answers for each link.
    answers: BTreeMap<u64, Vec<u8>>,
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
    pub(crate) witnesses: LeaderWitnesses,
    /// What may be sent on each link, and published.
    released: OpenTurn,
}

impl OpenTurn {
    pub(crate) fn tell(&mut self, link: u64, message: &FromLeader) {
        let answers = self.answers.entry(link);
        append_value(
            answers.or_insert_with(|| Vec::with_capacity(ANSWERS_BYTES)),
            message,
        );
    }

    /// The messages of a guest return on its link.
    pub(crate) fn publish(&mut self, guest: Option<u64>, messages: Vec<ShardMessage>) {
        let Some(link) = guest else {
            return self.messages.extend(messages);
        };
        for message in messages {
            self.bytes += message.text.len();
            self.tell(link, &FromLeader::Publish(message));
        }
    }

    /// Answers a batch of one request.
    pub(crate) fn reply(&mut self, link: u64, batch: BatchName, reply: Bytes) {
        self.bytes += reply.len();
        let answer = BatchAnswer {
            replies: Some(vec![reply]),
            ..BatchAnswer::unrun()
        };
        self.tell(link, &FromLeader::Answer(batch, answer));
    }
}

impl LeaderTurns {
    pub(crate) fn after(latest: EntryName) -> Self {
        Self {
            open: OpenTurn::default(),
            closed: VecDeque::new(),
            confirmed: latest.number,
            latest,
            witnesses: LeaderWitnesses::default(),
            released: OpenTurn::default(),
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

    /// The turn that holds back the answer to a batch which has just run.
    pub(crate) fn turn_for(&mut self, link: u64, state: &ShardState) -> &mut OpenTurn {
        let entry = self.closed.iter_mut().rfind(|turn| turn.is_entry);
        let earliest = entry.map_or(&mut self.released, |turn| &mut turn.held);
        if self.witnesses.has(link) && state.open_bytes() == 0 && earliest.bytes < OPEN_BYTES {
            earliest
        } else {
            &mut self.open
        }
    }

    /// Closes the open turn if that is due. `time` tells the cluster's time.
    pub(crate) fn close(
        &mut self,
        state: &mut ShardState,
        now: Duration,
        time: impl FnOnce() -> Option<u64>,
    ) -> Option<ShardAction> {
        self.closes_at(state).filter(|at| *at <= now)?;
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
            let entry = state.propose(self.latest, time());
            return Some(ShardAction::Propose { term, entry });
        }
        (!self.witnesses.take_on(number, now)).then(|| self.confirmation())
    }

    /// Has the leader confirmed for the closed turns without effects.
    pub(crate) fn ask_witness(&mut self, now: Duration) -> Option<ShardAction> {
        let answers = |link| self.released.answers.get(&link).map_or(0, Vec::len);
        match self.witnesses.step(now, answers)? {
            WitnessStep::Ask { link, turn } => {
                self.released.tell(link, &FromLeader::AskVote(turn));
                None
            }
            WitnessStep::AskAllVoters => Some(self.confirmation()),
        }
    }

    fn confirmation(&self) -> ShardAction {
        ShardAction::Confirm {
            term: self.latest.term,
            round: self.latest.number,
        }
    }

    /// The turn with this number was committed or confirmed. That confirms the leader for all earlier turns too.
    pub(crate) fn release(&mut self, number: u64, is_entry: bool) {
        self.confirmed = self.confirmed.max(number);
        self.witnesses.end_question(number);
        let is_done = |turn: &mut ClosedTurn| {
            if turn.is_entry {
                return is_entry && turn.number == number;
            }
            turn.number <= self.confirmed
        };
        while let Some(turn) = self.closed.pop_front_if(is_done) {
            self.released.messages.extend(turn.held.messages);
            for (link, answers) in turn.held.answers {
                (self.released.answers.entry(link))
                    .and_modify(|earlier| earlier.extend_from_slice(&answers))
                    .or_insert(answers);
            }
        }
    }

    /// Adds what has been released, with one message for each link.
    pub(crate) fn send_released(&mut self, actions: &mut Vec<ShardAction>) {
        let released = take(&mut self.released);
        actions.extend(released.messages.into_iter().map(ShardAction::Publish));
        for (link, answers) in released.answers {
            let message = answers.into();
            actions.push(ShardAction::Send { link, message });
        }
    }
}
