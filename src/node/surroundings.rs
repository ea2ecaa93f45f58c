//! Gives a shard's executor the node's time, its ring, the state of the disks and the subscribers, and takes its figures.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use slog::Logger;
use tokio::sync::mpsc;

use crate::actors::channels::hub::ChannelHub;
use crate::actors::channels::{ChannelTopic, TopicKind};
use crate::actors::requests::flush_log::{FlushBegin, FlushLog, FlushNotice};
use crate::actors::requests::request::Options;
use crate::actors::shard::forwarder::MessageSink;
use crate::actors::shard::handle::ShardHandle;
use crate::actors::view::boards::NodeBoards;
use crate::actors::view::cache_board::log_refusal;
use crate::actors::view::ring_view::RingView;
use crate::clock::monotonic;
use crate::commands::grants::prefix_of;
use crate::dynamo::ring::Ring;
use crate::dynamo::usage::CacheRefusal;
use crate::shard::UseTable;
use crate::shard::{LatestVote, ShardCache, ShardCounts, ShardMessage, ShardSurroundings};
use crate::wire::trace::TraceId;

#[derive(Clone)]
pub(super) struct NodeSurroundings {
    pub(super) view: RingView,
    pub(super) boards: NodeBoards,
    pub(super) channels: ChannelHub,
    pub(super) log: Logger,
    pub(super) flushes: FlushLog,
    pub(super) started: Instant,
    /// The shard starts after its executor.
    pub(super) shard: Arc<OnceLock<ShardHandle>>,
}

fn topic_of(message: &ShardMessage) -> ChannelTopic {
    let kind = if message.is_sharded {
        TopicKind::Shard
    } else {
        TopicKind::Channel
    };
    kind.named(message.channel.clone())
}

/// Publishes the messages of committed requests, in their order.
pub(super) async fn publish_all(
    channels: ChannelHub,
    mut messages: mpsc::UnboundedReceiver<ShardMessage>,
) {
    while let Some(message) = messages.recv().await {
        channels.publish(&topic_of(&message), &message.text).await;
    }
}

/// The same for those that return from the shard of another site.
pub(super) fn message_sink(channels: ChannelHub) -> MessageSink {
    Rc::new(move |messages| {
        let channels = channels.clone();
        Box::pin(async move {
            for message in messages {
                channels.publish(&topic_of(&message), &message.text).await;
            }
        })
    })
}

/// A leader publishes a message only when its entry is committed, and the next leader does not publish it. So
/// subscribers learn of each election as of any other gap: their connections close.
pub(super) async fn dismiss_at_elections(channels: ChannelHub, shard: ShardHandle) {
    let mut leadership = shard.leadership();
    let mut latest = leadership.borrow_and_update().as_ref().map(|it| it.term);
    while leadership.changed().await.is_ok() {
        let term = leadership.borrow_and_update().as_ref().map(|it| it.term);
        if term.is_some_and(|term| latest.replace(term).is_some_and(|former| former != term)) {
            channels.dismiss_all();
        }
    }
}

impl ShardSurroundings for NodeSurroundings {
    fn now(&self) -> Option<u64> {
        self.boards.time().now()
    }

    fn script_micros(&self, now: u64) -> u64 {
        self.boards.time().next_script_time(now)
    }

    fn elapsed(&self) -> Duration {
        monotonic().saturating_duration_since(self.started)
    }

    fn ring(&self) -> Option<Arc<Ring>> {
        self.view.load().ring.clone()
    }

    fn is_majority_with(&self, other: LatestVote, term: u64) -> bool {
        (self.shard.get()).is_some_and(|it| it.is_majority_with(other, term))
    }

    fn generation(&self) -> u64 {
        self.shard.get().map_or(0, ShardHandle::generation)
    }

    /// Every voter has all data, so the full disk of one is enough. Other nodes store nothing for the shard.
    /// A replica reports its own need at once, and a node's health follows within seconds.
    fn is_full(&self) -> bool {
        let is_voter = |node: &_| self.shard.get().is_none_or(|it| it.is_voter(node));
        self.boards.health().has_full_disk(is_voter)
            || self.shard.get().is_some_and(ShardHandle::is_full)
    }

    fn receivers(&self, message: &ShardMessage) -> usize {
        self.channels.receivers(&topic_of(message))
    }

    fn uses(&self) -> &UseTable {
        self.boards.caches().uses()
    }

    fn note_guest_flush(&self, database: u8, time: Option<u64>) {
        let notice = FlushNotice {
            command: &format!("FLUSHDB of database {database} from another site"),
            prefix: None,
            within: &prefix_of(database),
            keys: None,
            began: time.map_or(FlushBegin::Now, FlushBegin::At),
            from: None,
            options: &Options::new(TraceId::given_or_new(None)),
        };
        self.flushes.record(&notice, &self.boards);
    }

    fn show_counts(&self, counts: ShardCounts) {
        *self.boards.shard().counts() = counts;
    }

    fn show_caches(&self, caches: Vec<ShardCache>) {
        let mut shown = self.boards.shard().caches();
        for cache in &caches {
            let has_refused = |it: &ShardCache| it.prefix == cache.prefix && it.refuses_writes;
            if cache.refuses_writes != shown.iter().any(has_refused) {
                let refusal = cache.refuses_writes.then_some(CacheRefusal::Overfull);
                log_refusal(&self.log, &cache.prefix, refusal);
            }
        }
        *shown = caches;
    }
}
