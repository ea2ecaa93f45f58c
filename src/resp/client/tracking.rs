//! The way of an invalidation to the connection that shows it.
//!
//! A load balancer may give the target of a `REDIRECT` to another node. Its subscription to `__redis__:invalidate` is
//! therefore one to a channel of its own, on which the tracking node publishes. If the target may have missed a
//! message, it is told to forget all keys.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::Bytes;
use tokio::sync::Notify;

use super::{RespClient, TrackingOptions};
use crate::actors::channels::hub::ChannelHub;
use crate::actors::channels::{ChannelTopic, TopicKind};
use crate::dynamo::key::Key;
use crate::dynamo::watch::{Backlog, ResetReason};

use crate::commands::encoder::RespVersion;
use crate::commands::grants::TRACKING_CHANNEL;
use crate::commands::reply::RespReply;
use crate::security::tokens::Caller;

/// Begins the channel of one client.
const OWN_CHANNEL: &str = "__redis__:invalidate\0";
/// A client with `BCAST` for which more keys wait that it has not read is told to forget all keys.
const WAITING_KEYS: usize = 1024;

/// The channel on which the client of this id gets invalidations. Each message is a record's name, or empty for all.
pub(in crate::resp) fn channel_of(client: u64) -> ChannelTopic {
    TopicKind::Channel.named(format!("{OWN_CHANNEL}{client}").into())
}

/// The channel to which a client subscribes if it names this one.
pub(in crate::resp) fn channel_for(client: u64, topic: ChannelTopic) -> ChannelTopic {
    if topic.kind == TopicKind::Channel && topic.name == TRACKING_CHANNEL {
        channel_of(client)
    } else {
        topic
    }
}

pub(in crate::resp) fn is_redirected(topic: &ChannelTopic) -> bool {
    topic.kind == TopicKind::Channel && topic.name.starts_with(OWN_CHANNEL.as_bytes())
}

/// A channel's name as clients know it.
pub(in crate::resp) fn shown_channel(topic: &ChannelTopic) -> Bytes {
    if is_redirected(topic) {
        TRACKING_CHANNEL.into()
    } else {
        topic.name.clone()
    }
}

/// The message that invalidates a key, or all keys.
pub(in crate::resp) fn invalidation(key: Option<&Key>, version: RespVersion) -> RespReply {
    let keys = key.map_or(RespReply::Null, |it| {
        RespReply::Array(vec![RespReply::Bulk(name_in(it))])
    });
    let head: &[_] = if version == RespVersion::Three {
        &["invalidate"]
    } else {
        &["message", TRACKING_CHANNEL]
    };
    RespReply::Push(
        head.iter()
            .copied()
            .map(RespReply::word)
            .chain([keys])
            .collect(),
    )
}

/// A record's key without its database. As in Redis, an invalidation names no database.
pub(in crate::resp) fn name_in(record: &Key) -> Bytes {
    let name = record.as_bytes().splitn(3, |byte| *byte == b'/').nth(2);
    record.as_bytes().slice_ref(name.unwrap_or_default())
}

/// The invalidations that a connection has not sent yet.
#[derive(Debug, Default)]
pub(in crate::resp) struct StaleKeys {
    waiting: Mutex<WaitingKeys>,
    is_due: AtomicBool,
    /// The id of a target that has gone, until the client is told so.
    pub(in crate::resp) broken_target: AtomicU64,
}

#[derive(Debug, Default)]
struct WaitingKeys {
    /// The keys that the client has cached. They are sent first, and each by its name, since Lettuce's
    /// `ClientSideCaching` cannot forget all keys.
    cached: VecDeque<StaleKey>,
    cached_bytes: usize,
    /// The other keys under the prefixes of `BCAST`, or else the message to forget all keys.
    announced: Backlog,
}

/// One invalidation.
#[derive(Debug)]
pub(in crate::resp) struct StaleKey {
    /// `None` stands for all keys.
    pub(in crate::resp) key: Option<Key>,
    /// Whether the receiving connection has read the key itself, and so knows its name.
    pub(in crate::resp) is_own: bool,
}

impl StaleKey {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.as_ref().map_or(0, |it| it.as_bytes().len())
    }
}

impl StaleKeys {
    fn waiting(&self) -> MutexGuard<'_, WaitingKeys> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a key that the client has not read, or all keys.
    pub(in crate::resp) fn post(&self, key: Option<&Key>) {
        let mut waiting = self.waiting();
        match key {
            Some(key) => waiting.announced.note(key, WAITING_KEYS),
            None => waiting.announced.require_reset(ResetReason::Missed),
        }
        self.is_due.store(true, Relaxed);
    }

    /// Adds a key that the client has cached, and returns whether the names fit into `most_bytes`. If not, they are lost,
    /// and the caller must close the connection.
    #[must_use]
    pub(in crate::resp) fn post_cached(&self, key: &Key, is_own: bool, most_bytes: usize) -> bool {
        let key = Some(key.clone());
        let stale = StaleKey { key, is_own };
        let mut waiting = self.waiting();
        waiting.cached_bytes += stale.bytes();
        waiting.cached.push_back(stale);
        let fits = waiting.cached_bytes <= most_bytes;
        if !fits {
            *waiting = WaitingKeys::default();
            waiting.announced.require_reset(ResetReason::Slow);
        }
        self.is_due.store(true, Relaxed);
        fits
    }

    pub(in crate::resp) fn is_due(&self) -> bool {
        self.is_due.load(Relaxed)
    }

    /// The next invalidation.
    pub(in crate::resp) fn take(&self) -> Option<StaleKey> {
        let mut waiting = self.waiting();
        if let Some(stale) = waiting.cached.pop_front() {
            waiting.cached_bytes -= stale.bytes();
            return Some(stale);
        }
        waiting.cached = VecDeque::new();
        let next = if let Ok(mut keys) = waiting.announced.take(1) {
            keys.pop_first().map(Some)
        } else {
            waiting.announced = Backlog::default();
            Some(None)
        };
        self.is_due.store(next.is_some(), Relaxed);
        next.map(|key| StaleKey { key, is_own: false })
    }
}

/// The tracking of one connection. Further options replace it by one with the same number.
#[derive(Debug)]
pub(in crate::resp) struct Tracking {
    pub(in crate::resp) number: u64,
    pub(in crate::resp) options: TrackingOptions,
    pub(in crate::resp) caller: Option<Arc<Caller>>,
    /// Whether the client may have cached anything.
    pub(in crate::resp) has_begun: AtomicBool,
    /// Whether the target of its redirection has gone.
    pub(in crate::resp) is_broken: AtomicBool,
    client: Weak<RespClient>,
    target: TrackingTarget,
    /// The limit of the cached keys' names that wait for the target.
    most_bytes: usize,
}

/// How the commands of a batch are tracked.
#[derive(Clone)]
pub(in crate::resp) struct TrackedCommands {
    pub(in crate::resp) tracking: Arc<Tracking>,
    /// Whether the client caches what they read.
    pub(in crate::resp) are_cached: bool,
}

#[derive(Debug)]
enum TrackingTarget {
    Here(Weak<RespClient>),
    Elsewhere(Arc<ForwardedKeys>),
}

/// The invalidations for a client of another node.
#[derive(Debug, Default)]
struct ForwardedKeys {
    keys: StaleKeys,
    changed: Notify,
    has_ended: AtomicBool,
}

impl Tracking {
    /// A tracking that has not begun. `target` is the client that gets its invalidations, unless another node has that.
    pub(in crate::resp) fn new(
        (number, options): (u64, TrackingOptions),
        (client, caller): (&Arc<RespClient>, Option<Arc<Caller>>),
        target: Option<&Arc<RespClient>>,
        hub: &ChannelHub,
        most_bytes: usize,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| {
            let elsewhere = || {
                let (forwarded, channel) = (
                    Arc::<ForwardedKeys>::default(),
                    channel_of(options.redirect.unwrap_or(0)),
                );
                actix::spawn(forward(
                    forwarded.clone(),
                    this.clone(),
                    hub.clone(),
                    channel,
                ));
                TrackingTarget::Elsewhere(forwarded)
            };
            Self {
                target: target
                    .map_or_else(elsewhere, |it| TrackingTarget::Here(Arc::downgrade(it))),
                number,
                options,
                caller,
                most_bytes,
                has_begun: false.into(),
                is_broken: false.into(),
                client: Arc::downgrade(client),
            }
        })
    }

    /// Invalidates a key that the client has not read, or all keys.
    pub(in crate::resp) fn tell(&self, key: Option<&Key>) {
        self.post(|stale| stale.post(key));
    }

    /// Invalidates a key that the client has cached. If too many wait, its connection is closed, which ends any cache.
    pub(in crate::resp) fn tell_cached(&self, key: &Key) {
        self.post(|stale| {
            if !stale.post_cached(key, self.options.redirect.is_none(), self.most_bytes)
                && let Some(client) = self.client.upgrade()
            {
                client.kill();
            }
        });
    }

    fn post(&self, add: impl FnOnce(&StaleKeys)) {
        match &self.target {
            TrackingTarget::Here(target) => match target.upgrade() {
                Some(target) => {
                    add(&target.stale);
                    target.waker.wake();
                }
                None => self.report_broken(),
            },
            TrackingTarget::Elsewhere(forwarded) => {
                add(&forwarded.keys);
                forwarded.changed.notify_one();
            }
        }
    }

    fn report_broken(&self) {
        self.is_broken.store(true, Relaxed);
        if let Some((client, id)) = self.client.upgrade().zip(self.options.redirect) {
            client.stale.broken_target.store(id, Relaxed);
            client.stale.is_due.store(true, Relaxed);
            client.waker.wake();
        }
    }

    /// The id of its target, if that is no client of this node.
    pub(in crate::resp) fn remote_target(&self) -> Option<u64> {
        self.options
            .redirect
            .filter(|_| matches!(self.target, TrackingTarget::Elsewhere(_)))
    }
}

impl Drop for Tracking {
    fn drop(&mut self) {
        if let TrackingTarget::Elsewhere(forwarded) = &self.target {
            forwarded.has_ended.store(true, Relaxed);
            forwarded.changed.notify_one();
        }
    }
}

/// Publishes invalidations until their tracking has ended. A node that stops closes the tracking connection first, while it
/// can still tell the target.
async fn forward(
    forwarded: Arc<ForwardedKeys>,
    tracking: Weak<Tracking>,
    hub: ChannelHub,
    channel: ChannelTopic,
) {
    let mut stop = hub.delay_close();
    while forwarded.keys.is_due() || !forwarded.has_ended.load(Relaxed) {
        if let Some(StaleKey { key, .. }) = forwarded.keys.take() {
            let name = key.as_ref().map_or(&[][..], |it| it.as_bytes());
            if hub.publish(&channel, name).await == Some(0) {
                tracking.upgrade().inspect(|it| it.report_broken());
            }
        }
        if !forwarded.keys.is_due() && !forwarded.has_ended.load(Relaxed) {
            tokio::select! {
            () = forwarded.changed.notified() => {}
            Ok(()) = stop.changed() => drop(tracking.upgrade().and_then(|it| it.client.upgrade()).inspect(|it| it.kill())),
            }
        }
    }
}
