//! What this node keeps for another one that has subscribers. Every call may be repeated.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::ChannelTopic;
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
    Count(u64, Vec<(ChannelTopic, usize)>),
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
pub(super) struct ChannelFeed {
    pub(super) link: u64,
    pub(super) topics: Topics<usize>,
    last_count: u64,
    /// The messages after the confirmed ones.
    queue: VecDeque<Arc<Published>>,
    confirmed: usize,
    pub(super) arrived: Arc<Notify>,
    called: Instant,
}

impl ChannelFeed {
    pub(super) fn new(link: u64) -> Self {
        Self {
            link,
            topics: Topics::default(),
            last_count: 0,
            queue: VecDeque::new(),
            confirmed: 0,
            arrived: Arc::default(),
            called: Instant::now(),
        }
    }

    /// Renews the lease, and returns the messages that a poll has not confirmed.
    pub(super) fn answer(&mut self, action: &FeedAction) -> Vec<(Bytes, Bytes)> {
        self.called = Instant::now();
        match action {
            FeedAction::Count(number, counts) => self.count(*number, counts),
            FeedAction::Poll(confirmed) => return self.after(*confirmed),
        }
        Vec::new()
    }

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

    fn count(&mut self, number: u64, counts: &[(ChannelTopic, usize)]) {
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
