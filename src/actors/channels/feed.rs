//! What this node keeps for another one that has subscribers. Every call may be repeated.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::Topic;
use super::hub::ChannelHub;
use super::mailbox::Published;
use super::topics::Topics;
use crate::dynamo::node_id::NodeId;
use crate::limits::MAX_BATCH_BYTES;

/// The path of [`FeedCall`].
pub const FEED_PATH: &str = "/peer/v1/channels";

/// How long a poll waits for a message.
pub(super) const WAIT_TIME: Duration = Duration::from_secs(2);

/// A feed ends when it has not been called for this long.
const LEASE_TIME: Duration = Duration::from_secs(10);

/// A call to the node of publishers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct FeedCall {
    pub(super) from: NodeId,
    /// Random. Within one link no message is missed.
    pub(super) link: u64,
    pub(super) action: FeedAction,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FeedAction {
    /// How many subscribers these topics have now. Such calls are numbered, and number 0 opens the link.
    Count(u64, Vec<(Topic, usize)>),
    /// Confirms so many messages, and waits for the next ones.
    Poll(usize),
}

/// The reply, if the link is open.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FeedReply {
    /// Each channel with its payload.
    pub(super) messages: Vec<(Bytes, Bytes)>,
    /// How long ago anything was published at this node.
    pub(super) published_ago: Option<Duration>,
}

#[derive(Debug)]
pub(super) struct Feed {
    link: u64,
    pub(super) topics: Topics<usize>,
    last_count: u64,
    /// The messages after the confirmed ones.
    queue: VecDeque<Arc<Published>>,
    confirmed: usize,
    arrived: Arc<Notify>,
    called: Instant,
}

impl Feed {
    pub(super) fn put(&mut self, message: Arc<Published>) {
        self.queue.push_back(message);
        self.arrived.notify_waiters();
    }

    /// The memory that its messages keep.
    pub(super) fn backlog(&self) -> usize {
        self.queue.iter().map(|one| one.charge.bytes()).sum()
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.called.elapsed() > LEASE_TIME
    }

    fn count(&mut self, number: u64, counts: &[(Topic, usize)]) {
        if number < self.last_count {
            return;
        }
        self.last_count = number;
        for (topic, count) in counts {
            match count {
                0 => self.topics.like(topic).remove(&topic.name),
                _ => self.topics.like(topic).insert(topic.name.clone(), *count),
            };
        }
    }

    fn after(&mut self, confirmed: usize) -> Vec<(Bytes, Bytes)> {
        while self.confirmed < confirmed && self.queue.pop_front().is_some() {
            self.confirmed += 1;
        }
        let mut bytes = 0;
        let fitting = self.queue.iter().take_while(|one| {
            let before = bytes;
            bytes += one.charge.bytes();
            before < MAX_BATCH_BYTES
        });
        fitting
            .map(|one| (one.channel.clone(), one.payload.clone()))
            .collect()
    }
}

impl ChannelHub {
    /// Ends all links of other nodes, so that no poll delays this node's stop.
    pub fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        state
            .feeds
            .drain()
            .for_each(|(_, feed)| feed.arrived.notify_waiters());
    }

    /// Answers another node. `None` tells it that its link has ended.
    pub async fn answer(&self, call: &FeedCall) -> Option<FeedReply> {
        let (reply, arrived) = self.answer_now(call)?;
        if matches!(call.action, FeedAction::Count(..)) || !reply.messages.is_empty() {
            return Some(reply);
        }
        let _message_or_none = timeout(WAIT_TIME, arrived).await;
        Some(self.answer_now(call)?.0)
    }

    fn answer_now(&self, call: &FeedCall) -> Option<(FeedReply, impl Future<Output = ()> + use<>)> {
        let (mut state, link) = (self.lock(), call.link);
        let is_open = state
            .feeds
            .get(&call.from)
            .is_some_and(|feed| feed.link == link);
        if !is_open && !state.is_closed && matches!(call.action, FeedAction::Count(0, _)) {
            let feed = Feed {
                link,
                topics: Topics::default(),
                last_count: 0,
                queue: VecDeque::new(),
                confirmed: 0,
                arrived: Arc::default(),
                called: Instant::now(),
            };
            state.feeds.insert(call.from.clone(), feed);
        }
        let mut reply = FeedReply {
            published_ago: state.published.map(|at| at.elapsed()),
            ..FeedReply::default()
        };
        let feed = state
            .feeds
            .get_mut(&call.from)
            .filter(|feed| feed.link == link)?;
        feed.called = Instant::now();
        match &call.action {
            FeedAction::Count(number, counts) => feed.count(*number, counts),
            FeedAction::Poll(confirmed) => reply.messages = feed.after(*confirmed),
        }
        Some((reply, feed.arrived.clone().notified_owned()))
    }
}
