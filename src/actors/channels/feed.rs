//! What this node keeps for another one that has subscribers. Every call may be repeated.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::mailbox::Published;
use super::topics::Topics;
use super::{ChannelTopic, TopicKind};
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
    /// The counts of shard channels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    shards: Vec<(Bytes, usize)>,
}

/// A channel or a pattern.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct FeedTopic {
    is_pattern: bool,
    name: Bytes,
}

/// A channel, a payload, and whether it is a shard channel.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct FeedMessage(
    Bytes,
    Bytes,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")] bool,
);

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum FeedAction {
    /// How many subscribers these topics have now. Such calls are numbered, and number 0 opens the link.
    Count(u64, Vec<(FeedTopic, usize)>),
    /// Confirms so many messages, and waits for the next ones.
    Poll(usize),
}

/// The reply, if the link is open.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FeedReply {
    pub(super) messages: Vec<FeedMessage>,
    /// How long ago anything was published at this node.
    pub(super) published_ago: Option<Duration>,
    /// The node stops, and all of its messages are confirmed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_last: bool,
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
    /// Whether the last reply was given.
    pub(super) has_ended: bool,
}

impl FeedCall {
    pub(super) fn poll(from: NodeId, link: u64, confirmed: usize) -> Self {
        Self {
            from,
            link,
            action: FeedAction::Poll(confirmed),
            shards: Vec::new(),
        }
    }

    pub(super) fn count(
        from: NodeId,
        link: u64,
        number: u64,
        counts: impl IntoIterator<Item = (ChannelTopic, usize)>,
    ) -> Self {
        let (mut others, mut shards) = (Vec::new(), Vec::new());
        for (ChannelTopic { kind, name }, count) in counts {
            let is_pattern = kind == TopicKind::Pattern;
            match kind {
                TopicKind::Channel | TopicKind::Pattern => {
                    others.push((FeedTopic { is_pattern, name }, count));
                }
                TopicKind::Shard => shards.push((name, count)),
                TopicKind::Event => {}
            }
        }
        Self {
            from,
            link,
            action: FeedAction::Count(number, others),
            shards,
        }
    }
}

impl FeedMessage {
    pub(super) fn into_parts(self) -> (ChannelTopic, Bytes) {
        let Self(name, payload, is_shard) = self;
        (
            channel_unless(is_shard, TopicKind::Shard).named(name),
            payload,
        )
    }
}

fn channel_unless(is_other: bool, other: TopicKind) -> TopicKind {
    if is_other { other } else { TopicKind::Channel }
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
            has_ended: false,
        }
    }

    /// Renews the lease, and returns the messages that a poll has not confirmed.
    pub(super) fn answer(&mut self, call: &FeedCall) -> Vec<FeedMessage> {
        self.called = Instant::now();
        match &call.action {
            FeedAction::Count(number, counts) => self.count(*number, counts, &call.shards),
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

    fn count(&mut self, number: u64, counts: &[(FeedTopic, usize)], shards: &[(Bytes, usize)]) {
        if number < self.last_count {
            return;
        }
        self.last_count = number;
        let kind = |topic: &FeedTopic| channel_unless(topic.is_pattern, TopicKind::Pattern);
        let counts = counts.iter().map(|(it, count)| (kind(it), &it.name, count));
        let shards = shards
            .iter()
            .map(|(it, count)| (TopicKind::Shard, it, count));
        for (kind, name, count) in counts.chain(shards) {
            let table = self.topics.like(&kind.named(name.clone()));
            match count {
                0 => table.remove(name),
                _ => table.insert(name.clone(), *count),
            };
        }
    }

    fn after(&mut self, confirmed: usize) -> Vec<FeedMessage> {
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
            .map(|one| {
                let is_shard = one.channel.kind == TopicKind::Shard;
                FeedMessage(one.channel.name.clone(), one.payload.clone(), is_shard)
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::channels::naming::{Nomination, SentinelReport};
    use crate::testing::is_frozen;

    #[test]
    fn the_feed_messages_of_0_4_0_are_frozen() {
        let from = NodeId::new("n1").unwrap();
        let counts = [(TopicKind::Pattern.named("a*".into()), 2)];
        is_frozen(
            &FeedCall::count(from.clone(), 7, 1, counts),
            b"\x83\xa4from\xa2n1\xa4link\x07\xa6action\x81\xa5count\x92\x01\
              \x91\x92\x82\xaais_pattern\xc3\xa4name\xc4\x02a*\x02",
        );
        is_frozen(
            &FeedCall::poll(from, 7, 3),
            b"\x83\xa4from\xa2n1\xa4link\x07\xa6action\x81\xa4poll\x03",
        );
        is_frozen(
            &Some(FeedReply::default()),
            b"\x82\xa8messages\x90\xadpublished_ago\xc0",
        );
        let reply = FeedReply {
            messages: vec![FeedMessage("a".into(), "b".into(), false)],
            published_ago: Some(Duration::new(1, 2)),
            is_last: false,
        };
        is_frozen(
            &Some(reply),
            b"\x82\xa8messages\x91\x92\xc4\x01a\xc4\x01b\
              \xadpublished_ago\x82\xa4secs\x01\xa5nanos\x02",
        );
    }

    #[test]
    fn the_feed_and_sentinel_messages_of_0_5_0_are_frozen() {
        let counts = [(TopicKind::Shard.named("a".into()), 2)];
        is_frozen(
            &FeedCall::count(NodeId::new("n1").unwrap(), 7, 1, counts),
            b"\x84\xa4from\xa2n1\xa4link\x07\xa6action\x81\xa5count\x92\x01\x90\
              \xa6shards\x91\x92\xc4\x01a\x02",
        );
        let reply = FeedReply {
            messages: vec![FeedMessage("a".into(), "b".into(), true)],
            published_ago: None,
            is_last: true,
        };
        is_frozen(
            &reply,
            b"\x83\xa8messages\x91\x93\xc4\x01a\xc4\x01b\xc3\xadpublished_ago\xc0\xa7is_last\xc3",
        );
        let (term, address) = (3, "b:2".to_owned());
        let report = SentinelReport {
            ready_at: Some("a:1".to_owned()),
            latest: Some(Nomination { term, address }),
            confirms: true,
        };
        is_frozen(
            &report,
            b"\x83\xa8ready_at\xa3a:1\xa6latest\x82\xa4term\x03\xa7address\xa3b:2\xa8confirms\xc3",
        );
    }
}
