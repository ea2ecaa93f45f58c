//! Tracking for the keys on a shard. Its reports and notices have moments, which say whether a client has read a change.

use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::sleep;

use super::CacheTracker;
use super::state::TrackerState;
use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::actors::view::ring_view::RingView;
use crate::actors::watch::shard_follower::ShardFollower;
use crate::dynamo::key::Key;
use crate::dynamo::watch::Interest;
use crate::resp::client::{TrackedCommands, Tracking, name_in};
use crate::shard::{ShardNotice, TrackedReport};

/// How often a client with `BCAST` forgets all keys, if some Redis keys are ordinary.
const FORGET_EVERY: Duration = Duration::from_secs(1);

impl CacheTracker {
    /// The name under which the shard knows a client. Those of different nodes differ.
    pub(in crate::resp) fn author_of(&self, tracking: &Tracking) -> u64 {
        self.salt ^ tracking.number
    }

    /// How often all keys were invalidated. That covers no read whose reply is still on its way.
    pub(in crate::resp) fn clears(&self) -> u64 {
        self.lock().table.clears()
    }

    /// Stands in for the moment of a request that another site's shard runs next. Its home has all changes of the notices
    /// so far, since those come from this site's copies.
    pub(in crate::resp) fn last_notice(&self) -> u64 {
        self.lock().last_notice
    }

    /// Notes what a request has done, before its client gets the reply. `clears` is the count from before it was sent.
    pub(in crate::resp) fn note_report(
        &self,
        report: TrackedReport,
        commands: &TrackedCommands,
        clears: u64,
    ) {
        let Tracking {
            number, options, ..
        } = &*commands.tracking;
        self.change(|state| {
            if report.has_flushed {
                state.flush_at(report.moment);
            }
            for (record, used) in report.keys {
                let Ok(key) = Key::new(record) else {
                    commands.tracking.tell(None);
                    continue;
                };
                let mut is_stale = false;
                if used.is_read && commands.are_cached && options.covers(&name_in(&key)) {
                    is_stale = state.table.clears() != clears
                        || !state.table.read_at(&key, *number, report.moment);
                }
                // A client never reads its older copy after its own write. With `BCAST`, the notice tells it.
                if used.is_written && !options.noloop && options.prefixes.is_none() {
                    is_stale |= state.table.forget(&key, *number);
                }
                if is_stale {
                    state.tell(&key.detached(), &[*number]);
                }
            }
        });
    }

    /// Invalidates an ordinary key right behind the reply that shows it. The node follows only the changes of the shard.
    pub(in crate::resp) fn note_ordinary(&self, record: Bytes, commands: &TrackedCommands) {
        if let Ok(key) = Key::new(record)
            && commands.are_cached
            && commands.tracking.options.covers(&name_in(&key))
        {
            self.change(|state| state.tell(&key, &[commands.tracking.number]));
        }
    }

    /// Follows the shard's changes until no client tracks.
    pub(super) async fn follow_shard(&self, access: Rc<ShardAccess>, view: &RingView) {
        let mut all = Interest::default();
        all.widen(&Bytes::new());
        let all = watch::Sender::new(all);
        let mut follower = ShardFollower::new(access, all.subscribe());
        let following = async {
            loop {
                if let Some(notices) = follower.next().await {
                    self.change(|state| state.take_notices(notices, self.salt));
                } else {
                    self.change(|state| state.invalidate_all(|it| it.has_begun.load(Relaxed)));
                    self.is_following.send_replace(true);
                }
            }
        };
        // No notice names the changes of ordinary keys.
        let forgetting = async {
            loop {
                sleep(FORGET_EVERY).await;
                if view.load().key_table().has_redis_exceptions() {
                    self.change(|state| {
                        let all = state.trackings.values();
                        all.filter(|it| it.options.prefixes.is_some())
                            .for_each(|it| it.tell(None));
                    });
                }
            }
        };
        let wanted = async {
            while !self.stops() {
                self.changed.notified().await;
            }
        };
        tokio::select! {
                    biased;
                    () = wanted => {}
                    () = following => {}
        () = forgetting => {}
                }
    }
}

impl TrackerState {
    /// A client's own flush arrives with its reply, and again as a notice.
    fn flush_at(&mut self, moment: u64) {
        if moment > self.last_flush {
            self.last_flush = moment;
            self.invalidate_all(|_| true);
        }
    }

    fn take_notices(&mut self, notices: Vec<ShardNotice>, salt: u64) {
        // `FLUSHALL` has a notice for each database.
        let last_flush = notices.iter().rposition(|it| it.is_flush);
        for (place, notice) in notices.into_iter().enumerate() {
            self.last_notice = notice.moment;
            if Some(place) == last_flush {
                self.flush_at(notice.moment);
            } else if !notice.is_flush
                && let Ok(key) = Key::new(notice.name)
            {
                self.change_at(&key, notice.moment, notice.author.map(|it| it ^ salt));
            }
        }
    }

    /// `writer` is the number of the client that has changed the key, or of no client of this node.
    fn change_at(&mut self, key: &Key, moment: u64, writer: Option<u64>) {
        let is_spared = |it: &u64| self.trackings.get(it).is_some_and(|it| it.options.noloop);
        let spared = writer.filter(is_spared);
        let readers = self.table.change_at(key, moment, spared);
        self.tell(key, &readers);
        let mut listeners = self.listeners_of(key);
        listeners.retain(|it| Some(*it) != spared && readers.binary_search(it).is_err());
        for tracking in listeners.iter().filter_map(|it| self.trackings.get(it)) {
            tracking.tell(Some(key));
        }
    }
}
