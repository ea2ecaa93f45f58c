//! The subscriptions of a node, and the way of a message to them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::feed::{ChannelFeed, FeedAction, FeedCall, FeedReply, WAIT_TIME};
use super::mailbox::{Dismissal, Mailbox, Published, ReceivedMessage};
use super::topics::Topics;
use super::{ChannelTopic, TopicKind};
use crate::dynamo::node_id::NodeId;
use crate::limits::{BytePool, CHANNEL_PATTERNS, PoolCharge, UNCOUNTED_BYTES};

/// How long a message waits for memory before the slowest subscribers are dismissed.
const PATIENCE: Duration = Duration::from_millis(250);

/// Another node gets this many times as long, since it may be waiting for a subscriber of its own.
const TURNS_OF_A_NODE: usize = 4;

/// How long a stop waits for other nodes to fetch the last messages.
const CLOSING_TIME: Duration = Duration::from_millis(500);

/// About the memory of a message beside its bytes.
const MESSAGE_OVERHEAD: usize = 128;

/// The subscriptions would take too much memory, or be too many patterns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooManyTopics;

/// One for each node; cheap to clone.
#[derive(Debug, Clone)]
pub struct ChannelHub(Arc<SharedChannels>);

#[derive(Debug)]
struct SharedChannels {
    state: Mutex<ChannelState>,
    /// Signals a change of the topics or of a link.
    changed: watch::Sender<()>,
    /// Signals that the hub is about to close. Its receivers delay that.
    closing: watch::Sender<()>,
    messages: BytePool,
    topic_bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct ChannelState {
    /// The subscribers of this node, by the ids of their connections.
    pub(super) own: Topics<BTreeMap<u64, Arc<Mailbox>>>,
    /// The memory of their subscriptions.
    bytes: usize,
    /// Counts the changes of subscriptions.
    pub(super) version: u64,
    pub(super) links: HashMap<NodeId, LinkState>,
    pub(super) feeds: HashMap<NodeId, ChannelFeed>,
    pub(super) published: Option<Instant>,
    pub(super) is_closed: bool,
}

/// What another member knows of this node's subscriptions.
#[derive(Debug, Default)]
pub(super) struct LinkState {
    /// The topics whose counts it has not been sent.
    pub(super) untold: HashSet<ChannelTopic>,
    /// The version that it has.
    pub(super) told: u64,
    /// Whether it does not answer, so that no subscriber waits for it.
    pub(super) is_down: bool,
}

impl ChannelState {
    /// Each subscriber, once for each of its topics.
    pub(super) fn mailboxes(&self) -> impl Iterator<Item = &Arc<Mailbox>> {
        self.own.all().flat_map(|(_, all)| all.values())
    }

    fn note(&mut self, topic: &ChannelTopic) {
        if topic.kind == TopicKind::Event {
            return;
        }
        self.version += 1;
        for link in self.links.values_mut() {
            link.untold.insert(topic.clone());
        }
    }
}

impl ChannelHub {
    /// A hub with this much memory for subscriptions, and as much for messages.
    pub fn new(bytes: usize) -> Self {
        Self(Arc::new(SharedChannels {
            state: Mutex::default(),
            changed: watch::Sender::new(()),
            closing: watch::Sender::new(()),
            messages: BytePool::new(bytes),
            topic_bytes: bytes,
        }))
    }

    /// Lock it before a mailbox.
    pub(super) fn lock(&self) -> MutexGuard<'_, ChannelState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and wakes those who wait for that.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut ChannelState) -> T) -> T {
        let result = change(&mut self.lock());
        self.0.changed.send_replace(());
        result
    }

    pub(super) async fn until(&self, holds: impl Fn(&ChannelState) -> bool) {
        let mut changes = self.0.changed.subscribe();
        while !holds(&self.lock()) && changes.changed().await.is_ok() {}
    }

    /// Adds all of these subscriptions or none. Returns how many the subscriber has after each.
    pub fn subscribe(
        &self,
        (id, mailbox): (u64, &Arc<Mailbox>),
        topics: &[ChannelTopic],
    ) -> Result<Vec<usize>, TooManyTopics> {
        self.change(|state| {
            let mut own = mailbox.lock();
            let new = topics.iter().filter(|topic| !own.topics.contains(topic));
            let bytes: usize = new.clone().map(ChannelTopic::bytes).sum();
            let patterns = new.filter(|topic| topic.kind == TopicKind::Pattern).count();
            let fits = |more, own, all, most| all + more <= most && own + more <= most / 2;
            if !fits(bytes, own.bytes, state.bytes, self.0.topic_bytes)
                || !fits(
                    patterns,
                    own.count(TopicKind::Pattern),
                    state.own.count(TopicKind::Pattern),
                    CHANNEL_PATTERNS.1,
                )
            {
                return Err(TooManyTopics);
            }
            let counts = topics.iter().map(|topic| {
                let topic = topic.detached();
                if own.add(&topic) {
                    state.bytes += topic.bytes();
                    state.note(&topic);
                    state
                        .own
                        .like(&topic)
                        .entry(topic.name)
                        .or_default()
                        .insert(id, mailbox.clone());
                }
                own.reported(topic.kind)
            });
            Ok(counts.collect())
        })
    }

    /// Removes subscriptions with their waiting messages. Returns how many are left after each.
    pub fn unsubscribe(
        &self,
        (id, mailbox): (u64, &Mailbox),
        topics: &[ChannelTopic],
    ) -> Vec<usize> {
        self.change(|state| {
            let own = &mut *mailbox.lock();
            let counts = topics.iter().map(|topic| {
                if let Some(topic) = own.take(topic) {
                    state.bytes -= topic.bytes();
                    state.note(&topic);
                    let table = state.own.like(&topic);
                    let left = table
                        .get_mut(&topic.name)
                        .map(|all| all.remove(&id).map(|_| all.len()));
                    if left == Some(Some(0)) {
                        table.remove(&topic.name);
                    }
                }
                own.reported(topic.kind)
            });
            let counts = counts.collect();
            own.queue.retain(|(pattern, message)| {
                let pattern = pattern.clone().map(|name| TopicKind::Pattern.named(name));
                own.topics
                    .contains(pattern.as_ref().unwrap_or(&message.channel))
            });
            own.confirmed = own.confirmed.filter(|_| own.needs_links());
            counts
        })
    }

    /// Returns when every member that answers knows the subscriptions of this moment.
    pub async fn confirm(&self, mailbox: &Mailbox) {
        let version = self.lock().version;
        self.until(|state| {
            let is_known = (state.links.values()).all(|link| link.is_down || link.told >= version);
            let mut own = mailbox.lock();
            if is_known && own.needs_links() {
                own.confirmed.get_or_insert_with(Instant::now);
            }
            is_known
        })
        .await;
    }

    /// Passes a client's message on. Returns the number of subscriptions that get it, on all nodes;
    /// `None` if this node is stopping, and nobody gets it.
    pub async fn publish(&self, channel: &ChannelTopic, payload: &[u8]) -> Option<usize> {
        self.pass(channel, payload, true).await
    }

    /// What [`Self::publish`] would return now.
    pub fn receivers(&self, channel: &ChannelTopic) -> usize {
        let state = self.lock();
        let own = state.own.matching(channel).map(|(_, all)| all.len());
        let others = state
            .feeds
            .values()
            .flat_map(|it| it.topics.matching(channel));
        own.chain(others.map(|(_, count)| *count)).sum()
    }

    /// Passes a message to the subscribers of this node, and one from a client to other nodes too.
    pub(super) async fn pass(
        &self,
        channel: &ChannelTopic,
        payload: &[u8],
        is_own: bool,
    ) -> Option<usize> {
        let mut charge = self.make_room().await;
        let state = &mut *self.lock();
        if is_own && state.is_closed {
            return None;
        }
        let subscribers = state.own.matching(channel);
        let own: Vec<_> = subscribers
            .flat_map(|(by, all)| all.values().map(move |one| (by, one)))
            .collect();
        let feeds = state
            .feeds
            .values_mut()
            .filter(|_| is_own)
            .filter_map(|feed| {
                let count: usize = feed.topics.matching(channel).map(|(_, count)| count).sum();
                (count > 0).then_some((count, feed))
            });
        let (counts, feeds): (Vec<usize>, Vec<_>) = feeds.unzip();
        if is_own {
            state.published = Some(Instant::now());
        }
        let places = 2 * size_of::<ReceivedMessage>() * (own.len() + feeds.len());
        if places > 0 {
            charge.resize(MESSAGE_OVERHEAD + channel.name.len() + payload.len() + places);
            let message = Arc::new(Published {
                channel: channel.detached(),
                payload: Bytes::copy_from_slice(payload),
                charge,
            });
            for (pattern, mailbox) in &own {
                mailbox.lock().put((pattern.cloned(), message.clone()));
            }
            for feed in feeds {
                feed.put(message.clone());
            }
        }
        Some(own.len() + counts.iter().sum::<usize>())
    }

    /// A burst waits for subscribers that read. Those that do not are dismissed.
    async fn make_room(&self) -> PoolCharge {
        let mut turn = 0;
        loop {
            let reserving = self.0.messages.reserve(UNCOUNTED_BYTES);
            if let Ok(charge) = timeout(PATIENCE, reserving).await {
                return charge;
            }
            turn += 1;
            let (mut state, mut seen) = (self.lock(), HashSet::new());
            let own = state
                .mailboxes()
                .filter(|one| seen.insert(Arc::as_ptr(one)));
            let own: Vec<_> = own.map(|one| (one.lock().backlog(), one.clone())).collect();
            let backlogs = own.iter().map(|(backlog, _)| *backlog);
            let longest = backlogs
                .chain(state.feeds.values().map(ChannelFeed::backlog))
                .max();
            let is_slow = |backlog: usize| Some(2 * backlog) > longest;
            for (_, mailbox) in own.iter().filter(|(backlog, _)| is_slow(*backlog)) {
                mailbox.lock().dismiss(Dismissal::Unread);
            }
            (state.feeds).retain(|_, feed| turn < TURNS_OF_A_NODE || !is_slow(feed.backlog()));
        }
    }

    /// The number of subscribers of each topic, on all nodes.
    pub fn subscriptions(&self) -> BTreeMap<ChannelTopic, usize> {
        let (state, mut all) = (self.lock(), BTreeMap::new());
        let own = state.own.all().map(|(topic, all)| (topic, all.len()));
        let others = state.feeds.values().flat_map(|feed| feed.topics.all());
        for (topic, count) in own.chain(others.map(|(topic, count)| (topic, *count))) {
            *all.entry(topic).or_default() += count;
        }
        all
    }

    /// The number of topics of one kind that have subscribers at this node.
    pub fn own_topics(&self, kind: TopicKind) -> usize {
        self.lock().own.count(kind)
    }

    /// The number of subscribers of one channel, on all nodes.
    pub fn subscribers(&self, channel: &ChannelTopic) -> usize {
        let state = self.lock();
        let others = state
            .feeds
            .values()
            .filter_map(|feed| feed.topics.get(channel));
        state.own.get(channel).map_or(0, BTreeMap::len) + others.sum::<usize>()
    }
}

impl ChannelHub {
    /// Gives a publisher a short time for its last messages, from the signal until it drops this.
    pub fn delay_close(&self) -> watch::Receiver<()> {
        self.0.closing.subscribe()
    }

    /// Takes no more messages, and ends the links of other nodes. A node that fetches the last ones in
    /// time knows that its subscribers have missed none.
    pub async fn close(&self) {
        self.0.closing.send_replace(());
        let _done_or_late = timeout(CLOSING_TIME, self.0.closing.closed()).await;
        self.change(|state| {
            state.is_closed = true;
            (state.feeds.values()).for_each(|feed| feed.arrived.notify_waiters());
        });
        let is_done = |feed: &ChannelFeed| feed.has_ended || feed.topics.all().next().is_none();
        let fetched = self.until(|state| state.feeds.values().all(is_done));
        let _fetched_or_late = timeout(CLOSING_TIME, fetched).await;
    }

    /// Answers another node. `None` tells it that its link has ended.
    pub async fn answer(&self, call: &FeedCall) -> Option<FeedReply> {
        let (reply, arrived) = self.answer_now(call)?;
        if matches!(call.action, FeedAction::Count(..))
            || !reply.messages.is_empty()
            || reply.is_last
        {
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
            state
                .feeds
                .insert(call.from.clone(), ChannelFeed::new(link));
        }
        let mut reply = FeedReply {
            published_ago: state.published.map(|at| at.elapsed()),
            ..FeedReply::default()
        };
        let is_closing = state.is_closed && matches!(call.action, FeedAction::Poll(_));
        let feed = state
            .feeds
            .get_mut(&call.from)
            .filter(|feed| feed.link == link && !(is_closing && feed.has_ended))?;
        reply.messages = feed.answer(call);
        if is_closing && reply.messages.is_empty() {
            (reply.is_last, feed.has_ended) = (true, true);
            self.0.changed.send_replace(());
        }
        Some((reply, feed.arrived.clone().notified_owned()))
    }
}
