//! The way of an invalidation to the connection that shows it.
//!
//! A load balancer may give the target of a `REDIRECT` to another node. Its subscription to `__redis__:invalidate` is
//! therefore one to a channel of its own, on which the tracking node publishes. If the target may have missed a
//! message, it is told to forget all keys.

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

use crate::resp::protocol::encoder::RespVersion;
use crate::resp::protocol::reply::RespReply;
use crate::security::tokens::Caller;

const CHANNEL: &str = "__redis__:invalidate";
/// Begins the channel of one client.
const OWN_CHANNEL: &str = "__redis__:invalidate\0";
/// A client that is further behind is told to forget all keys.
const WAITING_KEYS: usize = 1024;

/// The channel on which the client of this id gets invalidations. Each message is a record's name, or empty for all.
pub(in crate::resp) fn channel_of(client: u64) -> ChannelTopic {
    TopicKind::Channel.named(format!("{OWN_CHANNEL}{client}").into())
}

/// The channel to which a client subscribes if it names this one.
pub(in crate::resp) fn channel_for(client: u64, topic: ChannelTopic) -> ChannelTopic {
    if topic.kind == TopicKind::Channel && topic.name == CHANNEL {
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
        CHANNEL.into()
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
        &["message", CHANNEL]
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
    backlog: Mutex<Backlog>,
    is_due: AtomicBool,
    /// The id of a target that has gone, until the client is told so.
    pub(in crate::resp) broken_target: AtomicU64,
}

impl StaleKeys {
    fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds a key, or all keys.
    pub(in crate::resp) fn post(&self, key: Option<&Key>) {
        let mut backlog = self.backlog();
        match key {
            Some(key) => backlog.note(key, WAITING_KEYS),
            None => backlog.require_reset(ResetReason::Missed),
        }
        self.is_due.store(true, Relaxed);
    }

    pub(in crate::resp) fn is_due(&self) -> bool {
        self.is_due.load(Relaxed)
    }

    /// The next invalidation, which is empty or has one key. `None` in its place stands for all keys.
    pub(in crate::resp) fn take(&self) -> Vec<Option<Key>> {
        let mut backlog = self.backlog();
        let Ok(keys) = backlog.take(1) else {
            *backlog = Backlog::default();
            return vec![None];
        };
        self.is_due.store(!keys.is_empty(), Relaxed);
        keys.into_iter().map(Some).collect()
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
                has_begun: false.into(),
                is_broken: false.into(),
                client: Arc::downgrade(client),
            }
        })
    }

    /// Invalidates a key, or all keys.
    pub(in crate::resp) fn tell(&self, key: Option<&Key>) {
        match &self.target {
            TrackingTarget::Here(target) => match target.upgrade() {
                Some(target) => {
                    target.stale.post(key);
                    target.waker.wake();
                }
                None => self.report_broken(),
            },
            TrackingTarget::Elsewhere(forwarded) => {
                forwarded.keys.post(key);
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
        for key in forwarded.keys.take() {
            if hub
                .publish(&channel, key.as_ref().map_or(&[][..], |it| it.as_bytes()))
                .await
                == Some(0)
            {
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
