//! A caller's side of exact retries. It keeps each batch until it has the answer, and sends it to each new leader.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::gathering::ReadGathering;
use crate::link_format::{append_value, read_values};
use crate::protocol::{
    BatchAnswer, BatchAttempt, BatchName, CallerVote, FromLeader, LatestVote, ShardBatch,
    ShardMessage, ShardRequest, ToLeader,
};

/// Without a leader, a batch waits for this long.
pub const LEADER_PATIENCE: Duration = Duration::from_secs(10);

/// A message takes no further batch once it has this size.
const MESSAGE_BYTES: usize = 1 << 20;

/// How a batch has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum BatchOutcome {
    Answered(BatchAnswer),
    /// It was never sent to a leader, and never will be.
    NoLeader,
}

impl BatchOutcome {
    /// The batch may have run.
    pub const UNKNOWN: Self = Self::Answered(BatchAnswer {
        replies: None,
        pops: Vec::new(),
        reports: Vec::new(),
        flushed_at: None,
    });
}

/// `T` names the receiver of a batch's outcome.
pub struct ShardCaller<T> {
    id: Option<u64>,
    /// Since when no leader has welcomed it.
    unlinked_since: Option<Duration>,
    slots: Vec<Option<UnansweredBatch<T>>>,
    free: Vec<u64>,
    last_number: u64,
    outbox: Vec<ToLeader>,
    /// Whether the outbox has more than reads.
    is_urgent: bool,
    gathering: ReadGathering,
    /// The number of the latest [`FromLeader::AskVote`] on this link, and whether the leader still waits for it.
    asked: u64,
    owes_vote: bool,
    ended: Vec<(T, BatchOutcome)>,
    /// What the requests of a guest have published.
    pub published: Vec<ShardMessage>,
}

struct UnansweredBatch<T> {
    name: BatchName,
    batch: Arc<ShardBatch>,
    /// `None` once it was given up. It then stays only to return the elements that it may have popped.
    waiter: Option<T>,
    submitted: Duration,
    attempt: BatchAttempt,
}

impl<T> UnansweredBatch<T> {
    fn next_attempt(&mut self, now: Duration) -> ToLeader {
        let waited = now.saturating_sub(self.submitted).as_millis();
        let again = BatchAttempt::Again(u64::try_from(waited).unwrap_or(u64::MAX));
        let attempt = match self.attempt {
            BatchAttempt::First => std::mem::replace(&mut self.attempt, again),
            BatchAttempt::Again(_) => again,
            BatchAttempt::Cancelled => BatchAttempt::Cancelled,
        };
        ToLeader::Batch(self.name, attempt, self.batch.clone())
    }
}

impl<T> ShardCaller<T> {
    pub fn new(now: Duration) -> Self {
        Self {
            id: None,
            unlinked_since: Some(now),
            slots: Vec::new(),
            free: Vec::new(),
            last_number: 0,
            outbox: Vec::new(),
            is_urgent: false,
            gathering: ReadGathering::default(),
            asked: 0,
            owes_vote: false,
            ended: Vec::new(),
            published: Vec::new(),
        }
    }

    pub fn is_linked(&self) -> bool {
        self.unlinked_since.is_none()
    }

    pub fn submit(&mut self, batch: Arc<ShardBatch>, waiter: T, now: Duration) -> BatchName {
        self.add(batch, Some(waiter), now)
    }

    fn add(&mut self, batch: Arc<ShardBatch>, waiter: Option<T>, now: Duration) -> BatchName {
        self.last_number += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u64 - 1
        });
        let number = self.last_number;
        let name = BatchName { slot, number };
        let mut unanswered = UnansweredBatch {
            name,
            batch,
            waiter,
            submitted: now,
            attempt: BatchAttempt::First,
        };
        if self.is_linked() {
            self.is_urgent = self.is_urgent || !unanswered.batch.only_reads();
            self.outbox.push(unanswered.next_attempt(now));
        }
        if let Some(place) = self.slot(slot) {
            *place = Some(unanswered);
        }
        name
    }

    fn slot(&mut self, slot: u64) -> Option<&mut Option<UnansweredBatch<T>>> {
        self.slots.get_mut(usize::try_from(slot).ok()?)
    }

    fn unanswered(&mut self, name: BatchName) -> Option<&mut UnansweredBatch<T>> {
        self.slot(name.slot)?.as_mut().filter(|it| it.name == name)
    }

    fn end(&mut self, name: BatchName, outcome: BatchOutcome, now: Duration) {
        let slot = self.slot(name.slot);
        let Some(ended) = slot.and_then(|slot| slot.take_if(|it| it.name == name)) else {
            return;
        };
        self.free.push(name.slot);
        self.gathering.note_answer(name, self.outbox.len(), now);
        match (ended.waiter, outcome) {
            (Some(waiter), outcome) => self.ended.push((waiter, outcome)),
            (None, BatchOutcome::Answered(answer)) if !answer.pops.is_empty() => {
                let pops = answer.pops.iter().map(|(_, pop)| (*pop, false));
                self.add(
                    ShardBatch::of(ShardRequest::Settle(pops.collect())).into(),
                    None,
                    now,
                );
            }
            (None, _) => {}
        }
    }

    fn names(&self, is_wanted: impl Fn(&UnansweredBatch<T>) -> bool) -> Vec<BatchName> {
        let wanted = self.slots.iter().flatten().filter(|it| is_wanted(it));
        wanted.map(|it| it.name).collect()
    }

    /// Ends the wait of a blocking command. Only the leader knows whether it was served before.
    pub fn cancel(&mut self, name: BatchName, now: Duration) {
        match self.unanswered(name) {
            Some(it) if it.attempt == BatchAttempt::First => {
                self.end(name, BatchOutcome::Answered(BatchAnswer::unrun()), now);
            }
            Some(it) => {
                it.attempt = BatchAttempt::Cancelled;
                if self.is_linked() {
                    self.outbox.push(ToLeader::Cancel(name));
                    self.is_urgent = true;
                }
            }
            None => {}
        }
    }

    /// The link has broken, or leads to a former leader. The next message is the first of a new link.
    pub fn relink(&mut self, now: Duration) {
        self.unlinked_since.get_or_insert(now);
        self.outbox = vec![ToLeader::Hello(self.id)];
        self.is_urgent = true;
        self.asked = 0;
    }

    /// Gives up the batches that have had no leader for too long. One that was sent may have run. Pops are settled
    /// however late, since the shard would hold their elements for as long as this caller lives.
    pub fn check_patience(&mut self, now: Duration) {
        let Some(since) = self.unlinked_since else {
            return;
        };
        for name in self.names(|it| {
            since.max(it.submitted) + LEADER_PATIENCE <= now
                && !matches!(it.batch.requests[..], [ShardRequest::Settle(_)])
        }) {
            match self.unanswered(name) {
                Some(sent) if sent.attempt != BatchAttempt::First => {
                    sent.attempt = BatchAttempt::Cancelled;
                    sent.batch = Arc::default();
                    let waiter = sent.waiter.take();
                    (self.ended).extend(waiter.map(|it| (it, BatchOutcome::UNKNOWN)));
                }
                Some(_) | None => self.end(name, BatchOutcome::NoLeader, now),
            }
        }
    }

    /// Takes a message of the leader. Returns whether it could be read.
    pub fn receive(&mut self, message: &[u8], now: Duration) -> bool {
        read_values(message, |one| match one {
            FromLeader::Welcome(id) => self.resume(id, now),
            FromLeader::Answer(name, answer) => {
                self.end(name, BatchOutcome::Answered(answer), now);
            }
            FromLeader::Publish(message) => self.published.push(message),
            FromLeader::AskVote(number) => {
                self.asked = number;
                self.owes_vote = true;
            }
            FromLeader::Parked(name, words) => {
                let batch = self.unanswered(name).map(|it| Arc::make_mut(&mut it.batch));
                if let Some(ShardRequest::Command(command)) =
                    batch.and_then(|it| it.requests.first_mut())
                {
                    Arc::make_mut(command).words = words;
                }
            }
        })
    }

    /// The answers of an ended caller are gone, so its batches must not be sent again.
    fn resume(&mut self, id: u64, now: Duration) {
        if self.id.replace(id) != Some(id) {
            for name in self.names(|it| it.attempt != BatchAttempt::First) {
                self.end(name, BatchOutcome::UNKNOWN, now);
            }
        }
        self.unlinked_since = None;
        let mut unanswered = Vec::from_iter(self.slots.iter_mut().flatten());
        unanswered.sort_unstable_by_key(|it| it.name.number);
        (self.outbox).extend(unanswered.into_iter().map(|it| it.next_attempt(now)));
        self.is_urgent = !self.outbox.is_empty();
    }

    /// The next message for the link, with the vote that this node has now.
    pub fn take_message(&mut self, vote: Option<LatestVote>, now: Duration) -> Option<Bytes> {
        let gathers = !self.is_urgent && self.gathering.holds(self.outbox.len(), now);
        let is_busy = self.gathering.is_busy();
        let is_due = if self.owes_vote {
            !(gathers && is_busy)
        } else {
            !gathers && !self.outbox.is_empty()
        };
        if !is_due {
            return None;
        }
        self.owes_vote = false;
        let mut message = Vec::with_capacity(128 * (self.outbox.len() + 1));
        let vote = CallerVote {
            vote,
            asked: self.asked,
            is_busy,
        };
        append_value(&mut message, &ToLeader::Vote(vote));
        let mut count = 0;
        for one in &self.outbox {
            if message.len() >= MESSAGE_BYTES {
                break;
            }
            append_value(&mut message, one);
            count += 1;
        }
        if let Some(ToLeader::Batch(name, ..)) = self.outbox.drain(..count).next_back() {
            let last_read = (!self.is_urgent).then_some(name);
            self.gathering.note_message(last_read, count, now);
        } else {
            self.gathering.note_wait(now);
        }
        self.is_urgent = !self.outbox.is_empty();
        Some(message.into())
    }

    /// Whether it has lately had so many reads under way that they wait for each other.
    pub fn is_busy(&self, now: Duration) -> bool {
        self.gathering.is_busy() && !self.gathering.has_rested(now)
    }

    /// Whether reads or a vote wait for further reads.
    pub fn is_gathering(&self) -> bool {
        !self.is_urgent && (self.owes_vote || !self.outbox.is_empty())
    }

    pub fn take_ended(&mut self) -> Vec<(T, BatchOutcome)> {
        take(&mut self.ended)
    }
}
