//! What a connection shares with its running commands, and with the commands that list clients.

mod tracking;
mod tracking_options;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use futures_util::task::AtomicWaker;
use tokio::sync::Notify;

pub(super) use self::tracking::{
    StaleKeys, TrackedCommands, Tracking, channel_for, channel_of, invalidation, is_redirected,
    name_in, shown_channel,
};
pub(super) use self::tracking_options::TrackingOptions;
use crate::actors::channels::mailbox::Mailbox;
use crate::clock::monotonic;
use crate::commands::arguments::Parsed;
use crate::commands::encoder::RespVersion;
use crate::commands::reply::RespReply;
use crate::dynamo::key::Key;
use crate::dynamo::ring::KeyEngineKind;
use crate::dynamo::sites::{Fence, ForgottenSites, Linking, SiteName};

/// The version of each watched key, by its database and its name.
pub(super) type WatchedKeys = BTreeMap<(u8, Bytes), i64>;

/// The watched key with its version, if there is just one and all these commands name only that.
pub(super) fn only_watched<'a>(
    watched: &WatchedKeys,
    database: u8,
    mut keys: impl Iterator<Item = Option<&'a Bytes>>,
) -> Option<(Bytes, i64)> {
    let ((number, key), version) = watched.first_key_value()?;
    let is_only = watched.len() == 1 && *number == database && keys.all(|it| it == Some(key));
    is_only.then(|| (key.clone(), *version))
}

/// The state of one Redis connection that is shared with its running commands, and with the commands that list clients.
#[derive(Debug)]
pub(super) struct RespClient {
    pub(super) id: u64,
    pub(super) address: Option<SocketAddr>,
    pub(super) opened: Instant,
    pub(super) mailbox: Arc<Mailbox>,
    /// Whether it has ever subscribed. Until then its mailbox needs no look.
    pub(super) has_subscribed: AtomicBool,
    /// Whether its state has a tracking.
    pub(super) is_tracking: AtomicBool,
    /// The invalidations that it has to send, which may be those of another connection.
    pub(super) stale: StaleKeys,
    pub(super) is_killed: AtomicBool,
    pub(super) waker: AtomicWaker,
    /// Ends the wait of a blocked command, once no further command is read.
    pub(super) closing: Notify,
    state: Mutex<ClientState>,
}

#[derive(Debug, Default)]
pub(super) struct ClientState {
    pub(super) name: Option<Bytes>,
    pub(super) user: Option<Arc<str>>,
    pub(super) database: u8,
    pub(super) version: RespVersion,
    /// Its latest command, and when that came.
    pub(super) latest: Option<(&'static str, Instant)>,
    pub(super) watched: WatchedKeys,
    /// Fails the transaction that was sent before the client could read this refusal.
    pub(super) refused_watch: Option<RespReply>,
    /// A key for each engine of another site that has decided writes of it, and how many further sites are known to
    /// have those.
    pub(super) homes: BTreeMap<(SiteName, KeyEngineKind), (Key, usize)>,
    /// How its site had joined, and which sites were forgotten, when the connection first saw other sites.
    first_linking: Option<Box<(Fence, ForgottenSites)>>,
    /// The records on which its blocked command waits.
    pub(super) awaited: Vec<Bytes>,
    pub(super) tracking: Option<Arc<Tracking>>,
}

impl ClientState {
    /// The id of the client that gets its invalidations: 0 for itself, and -1 if it does not track.
    pub(super) fn redirect(&self) -> i64 {
        self.tracking
            .as_ref()
            .map_or(-1, |it| it.options.redirect.unwrap_or(0).cast_signed())
    }

    pub(super) fn note_linking(&mut self, linking: Option<&Linking>) {
        if let Some(it) = linking.filter(|it| it.others().next().is_some()) {
            (self.first_linking)
                .get_or_insert_with(|| Box::new((it.start.clone(), it.list.forgotten.clone())));
        }
    }

    /// Whether a rejoin of its own site, or of one of these homes, may have discarded writes of the connection.
    pub(super) fn may_have_lost_writes(&self, now: &Linking, homes: &[SiteName]) -> bool {
        self.first_linking
            .as_deref()
            .is_some_and(|(start, forgotten)| {
                let is_forgotten = |home| now.list.forgotten.has_forgotten((home, forgotten));
                now.start != *start || homes.iter().any(is_forgotten)
            })
    }

    /// Ends the watch, and returns what it means for an EXEC.
    pub(super) fn unwatch(&mut self) -> Parsed<WatchedKeys> {
        let watched = std::mem::take(&mut self.watched);
        self.refused_watch.take().map_or(Ok(watched), Err)
    }
}

impl Default for RespClient {
    fn default() -> Self {
        Self::new(0, None)
    }
}

impl RespClient {
    pub(super) fn new(id: u64, address: Option<SocketAddr>) -> Self {
        Self {
            id,
            address,
            opened: monotonic(),
            mailbox: Arc::default(),
            has_subscribed: AtomicBool::new(false),
            is_tracking: AtomicBool::new(false),
            stale: StaleKeys::default(),
            is_killed: AtomicBool::new(false),
            waker: AtomicWaker::new(),
            closing: Notify::new(),

            state: Mutex::default(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, ClientState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_subscriber(&self) -> bool {
        self.has_subscribed.load(Relaxed) && self.mailbox.has_topics()
    }

    pub(super) fn kill(&self) {
        self.is_killed.store(true, Relaxed);
        self.waker.wake();
    }
}
