//! The messages that wait for one subscriber.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use tokio::time::Instant;

use super::{ChannelTopic, TopicKind};
use crate::limits::PoolCharge;

/// A message. All who wait for it share it, and its memory.
#[derive(Debug)]
pub struct Published {
    pub channel: ChannelTopic,
    pub payload: Bytes,
    pub(super) charge: PoolCharge,
}

/// A message, and the pattern by which a subscriber gets it.
pub type ReceivedMessage = (Option<Bytes>, Arc<Published>);

/// Why a subscriber gets no more messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dismissal {
    /// It may have missed some.
    Missed,
    /// Others have needed the memory of those that it did not take.
    Unread,
}

/// The queue of messages that wait for delivery to one subscriber.
#[derive(Debug, Default)]
pub struct Mailbox(Mutex<MailboxState>);

#[derive(Debug, Default)]
pub(super) struct MailboxState {
    pub(super) topics: BTreeSet<ChannelTopic>,
    /// The number of its topics of each kind.
    counts: BTreeMap<TopicKind, usize>,
    /// The memory of its subscriptions.
    pub(super) bytes: usize,
    /// Since when its client counts on getting messages from other nodes.
    pub(super) confirmed: Option<Instant>,
    pub(super) queue: VecDeque<ReceivedMessage>,
    dismissal: Option<Dismissal>,
    waker: Option<Waker>,
}

impl Mailbox {
    pub(super) fn lock(&self) -> MutexGuard<'_, MailboxState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Its topics, ordered by kind.
    pub fn topics(&self) -> Vec<ChannelTopic> {
        self.lock().topics.iter().cloned().collect()
    }

    /// Whether it has a subscription.
    pub fn has_topics(&self) -> bool {
        !self.lock().topics.is_empty()
    }

    /// The number of its topics of one kind.
    pub fn count(&self, kind: TopicKind) -> usize {
        self.lock().count(kind)
    }

    /// The number of subscriptions that a reply about this kind reports.
    pub fn reported(&self, kind: TopicKind) -> usize {
        self.lock().reported(kind)
    }

    /// Lets a dismissed subscriber get messages again. Its client must have been told of the gap.
    pub fn readmit(&self) {
        self.lock().dismissal = None;
    }

    /// The next message, if the caller has room for one. A dismissal needs no room.
    pub fn poll_next(
        &self,
        cx: &Context<'_>,
        has_room: bool,
    ) -> Poll<Result<ReceivedMessage, Dismissal>> {
        let mut state = self.lock();
        if let Some(message) = state.queue.pop_front_if(|_| has_room) {
            return Poll::Ready(Ok(message));
        }
        if state.queue.is_empty() {
            state.queue.shrink_to(4);
        }
        state.waker = Some(cx.waker().clone());
        state
            .dismissal
            .map_or(Poll::Pending, |why| Poll::Ready(Err(why)))
    }
}

impl MailboxState {
    pub(super) fn count(&self, kind: TopicKind) -> usize {
        self.counts.get(&kind).copied().unwrap_or(0)
    }

    /// Redis counts shard channels apart, and all other topics together.
    pub(super) fn reported(&self, kind: TopicKind) -> usize {
        let shards = self.count(TopicKind::Shard);
        if kind == TopicKind::Shard {
            shards
        } else {
            self.topics.len() - shards
        }
    }

    /// Whether a topic gets messages from other nodes.
    pub(super) fn needs_links(&self) -> bool {
        self.topics.len() > self.count(TopicKind::Event)
    }

    /// Returns whether the topic is new.
    pub(super) fn add(&mut self, topic: &ChannelTopic) -> bool {
        let is_new = self.topics.insert(topic.clone());
        if is_new {
            self.bytes += topic.bytes();
            *self.counts.entry(topic.kind).or_default() += 1;
        }
        is_new
    }

    /// Removes a topic, and returns the stored copy.
    pub(super) fn take(&mut self, topic: &ChannelTopic) -> Option<ChannelTopic> {
        let topic = self.topics.take(topic)?;
        self.bytes -= topic.bytes();
        *self.counts.entry(topic.kind).or_default() -= 1;
        Some(topic)
    }

    pub(super) fn put(&mut self, message: ReceivedMessage) {
        if self.dismissal.is_none() {
            self.queue.push_back(message);
            self.waker.take().into_iter().for_each(Waker::wake);
        }
    }

    pub(super) fn dismiss(&mut self, why: Dismissal) {
        self.dismissal.get_or_insert(why);
        self.queue = VecDeque::new();
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    /// The memory that its messages keep.
    pub(super) fn backlog(&self) -> usize {
        self.queue.iter().map(|(_, one)| one.charge.bytes()).sum()
    }
}
