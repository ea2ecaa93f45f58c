//! Confirms the leader by the votes that callers send, which costs far less than a round of Raft's heartbeats.
//!
//! A later leader needs the votes of a majority. So none existed when a read arrived, if this replica and another voter
//! are a majority and have not voted in a later term since then. A caller on such a voter is a *witness*.

use std::collections::BTreeMap;
use std::time::Duration;

/// If a witness has not answered within this time, Raft asks all voters.
const WITNESS_TIME: Duration = Duration::from_millis(5);

/// While a witness is busy, a question waits this long for answers whose message it can share.
const SHARING_TIME: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(crate) struct LeaderWitnesses {
    /// The links whose latest vote has confirmed the leader, each with whether its caller is busy.
    links: BTreeMap<u64, bool>,
    question: Option<OpenQuestion>,
}

#[derive(Clone, Copy)]
struct OpenQuestion {
    /// The witness, once it has been asked.
    link: Option<u64>,
    turn: u64,
    deadline: Duration,
}

/// The next step in confirming the leader.
pub(crate) enum WitnessStep {
    Ask { link: u64, turn: u64 },
    AskAllVoters,
}

impl LeaderWitnesses {
    pub(crate) fn has(&self, link: u64) -> bool {
        self.links.contains_key(&link)
    }

    pub(crate) fn add(&mut self, link: u64, is_busy: bool) {
        self.links.insert(link, is_busy);
    }

    pub(crate) fn remove(&mut self, link: u64) {
        self.links.remove(&link);
    }

    /// Makes a turn the subject of the next question. Returns false if a witness has yet to answer an earlier one.
    pub(crate) fn take_on(&mut self, turn: u64, now: Duration) -> bool {
        let question = self.question.get_or_insert(OpenQuestion {
            link: None,
            turn,
            deadline: now + SHARING_TIME,
        });
        if question.link.is_none() {
            question.turn = turn;
        }
        question.link.is_none()
    }

    /// The question goes to the witness that gets the most `answers` now, since that one will send further batches
    /// anyway. A witness that is late is not asked again before its next message.
    pub(crate) fn step(
        &mut self,
        now: Duration,
        answers: impl Fn(u64) -> usize,
    ) -> Option<WitnessStep> {
        let question = self.question.as_mut()?;
        let is_overdue = question.deadline <= now;
        if let Some(link) = question.link {
            is_overdue.then(|| self.links.remove(&link))?;
        } else if let Some(link) = self.links.keys().copied().max_by_key(|it| answers(*it)) {
            if answers(link) == 0 && self.links.values().any(|is_busy| *is_busy) {
                is_overdue.then(|| self.links.values_mut().for_each(|it| *it = false))?;
            }
            question.link = Some(link);
            question.deadline = now + WITNESS_TIME;
            let turn = question.turn;
            return Some(WitnessStep::Ask { link, turn });
        }
        self.question = None;
        Some(WitnessStep::AskAllVoters)
    }

    /// The leader is confirmed for the turns up to this one.
    pub(crate) fn end_question(&mut self, turn: u64) {
        self.question.take_if(|it| it.turn <= turn);
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.question.map(|it| it.deadline)
    }
}
