//! Confirms the leader by the votes that callers send, which costs far less than a round of Raft's heartbeats.
//!
//! A later leader needs the votes of a majority. So none existed when a read arrived, if this replica and another voter
//! are a majority and have not voted in a later term since then. A caller on such a voter is a *witness*.

use std::collections::BTreeSet;
use std::time::Duration;

/// If a witness has not answered within this time, Raft asks all voters.
const WITNESS_TIME: Duration = Duration::from_millis(5);

#[derive(Default)]
pub(crate) struct LeaderWitnesses {
    /// The links whose latest vote has confirmed the leader.
    links: BTreeSet<u64>,
    question: Option<OpenQuestion>,
}

#[derive(Clone, Copy)]
struct OpenQuestion {
    link: u64,
    turn: u64,
    deadline: Duration,
}

impl LeaderWitnesses {
    pub(crate) fn has(&self, link: u64) -> bool {
        self.links.contains(&link)
    }

    pub(crate) fn note(&mut self, link: u64, is_witness: bool) {
        if is_witness {
            self.links.insert(link);
        } else {
            self.links.remove(&link);
        }
    }

    /// Chooses the witness for a turn, unless one has yet to answer. The one that gets the most `answers` now will send
    /// further batches anyway.
    pub(crate) fn ask(
        &mut self,
        turn: u64,
        now: Duration,
        answers: impl Fn(u64) -> usize,
    ) -> Option<u64> {
        let links = self.links.iter().copied();
        let link = (links.max_by_key(|link| answers(*link))).filter(|_| self.question.is_none())?;
        let deadline = now + WITNESS_TIME;
        self.question = Some(OpenQuestion {
            link,
            turn,
            deadline,
        });
        Some(link)
    }

    /// The leader is confirmed for the turns up to this one.
    pub(crate) fn end_question(&mut self, turn: u64) {
        self.question.take_if(|it| it.turn <= turn);
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.question.map(|it| it.deadline)
    }

    /// Whether the asked witness is late. It is then not asked again before its next message.
    pub(crate) fn take_overdue(&mut self, now: Duration) -> bool {
        let overdue = self.question.take_if(|it| it.deadline <= now);
        overdue.inspect(|it| self.note(it.link, false)).is_some()
    }
}
