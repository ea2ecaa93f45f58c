//! One watcher of a prefix: it lists the keys, and then reads those that change. It does nothing
//! until its client takes the next updates, so a slow client only fills a bounded backlog.
//!
//! While other watchers have not taken their events, it drops a large result, waits for room, and
//! reads again.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::hub::{WatchHub, WatchRegistration};
use super::reader::{RECHECK_TIME, WatchReader};
use crate::actors::requests::request::{Failure, List, ListAnswer, Listed, Read, page_bytes};
use crate::dynamo::key::Key;
use crate::dynamo::listing::KeyRange;
use crate::dynamo::watch::{Reread, Rereads, ResetReason, SentStates, fingerprint};
use crate::limits::{PoolCharge, UNCOUNTED_BYTES};

/// The most keys on a page of the list.
const PAGE_KEYS: usize = 1000;
/// The most changed keys that are read at once.
const READ_KEYS: usize = 32;
/// The memory of one such read, and of its event until the client has it.
const READ_BYTES: u64 = 8 * 1024;
/// The pause before a failed read or list is repeated.
const RETRY_TIME: Duration = Duration::from_millis(500);
/// The watch ends if nothing could be read for this long. Another node may do better.
const FAILURE_TIME: Duration = Duration::from_secs(10);
/// The shortest time from `ready` to a reset. Causes that come together then cost one reset.
const RESET_PAUSE: Duration = Duration::from_millis(500);

/// What a watcher is told.
#[derive(Debug)]
pub enum WatchUpdate {
    /// The state of a key.
    Put(Box<Listed>),
    /// The key has no value.
    Delete(Key),
    /// All keys were sent.
    Ready,
    /// All keys are sent again.
    Reset(ResetReason),
}

/// The source of one client's updates.
#[derive(Debug)]
pub struct PrefixWatch {
    hub: WatchHub,
    reader: WatchReader,
    notices: WatchRegistration,
    list: List,
    pass: WatchPass,
    updates: Vec<WatchUpdate>,
    /// The memory of the updates, until the caller takes them.
    room: Vec<PoolCharge>,
    /// The size of the result that was dropped in the last step.
    held_back: Option<usize>,
    /// The memory of the states that were sent, and of the keys to read again.
    retained: PoolCharge,
}

/// What the read of a changed key has found.
struct WatchedChange {
    reread: Option<(Instant, Reread)>,
    fingerprint: Option<u64>,
    listed: Option<Listed>,
}

/// The state since the start or the last reset.
#[derive(Debug, Default)]
struct WatchPass {
    phase: WatchPhase,
    sent: SentStates,
    rereads: Rereads<Instant>,
    /// Set if the watcher may lack keys because too few owners have answered: when to check whether
    /// they are back.
    recheck: Option<Instant>,
    /// How many members were reachable at the start or the last check.
    reachable: usize,
}

#[derive(Debug, Default)]
enum WatchPhase {
    #[default]
    Starting,
    /// The next page begins after this key.
    Listing(Bytes),
    /// The list was complete at this time.
    Following(Instant),
}

impl PrefixWatch {
    pub(super) async fn open(
        hub: WatchHub,
        reader: WatchReader,
        notices: WatchRegistration,
        list: List,
    ) -> Result<Self, Failure> {
        let mut watch = Self {
            retained: reader.traffic().retained.charge(0),
            room: Vec::new(),
            held_back: None,
            hub,
            reader,
            notices,
            list,
            pass: WatchPass::default(),
            updates: Vec::new(),
        };
        watch.step().await?;
        watch.limit_retained();
        Ok(watch)
    }

    /// Waits for the next updates. If this future is dropped, the watch must be dropped too.
    ///
    /// # Errors
    /// Nothing could be read for [`FAILURE_TIME`].
    pub async fn next(&mut self) -> Result<Vec<WatchUpdate>, Failure> {
        let mut failing_since = None;
        while self.updates.is_empty() {
            let stepped = self.step().await;
            self.limit_retained();
            let Err(failure) = stepped else {
                failing_since = None;
                continue;
            };
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= FAILURE_TIME {
                return Err(failure);
            }
            sleep(RETRY_TIME).await;
        }
        self.room.clear();
        Ok(std::mem::take(&mut self.updates))
    }

    /// Forgets the states that were sent and the later rereads, if the node has no room for more. The
    /// client may then get some events twice, and hears later of expiries.
    fn limit_retained(&mut self) {
        let bytes = |pass: &WatchPass| pass.sent.bytes() + pass.rereads.bytes();
        let has_grown = bytes(&self.pass) >= self.retained.bytes() + UNCOUNTED_BYTES;
        if has_grown && self.reader.traffic().retained.is_full() {
            self.pass.sent.forget();
            if self
                .pass
                .rereads
                .shrink_to(self.retained.bytes() + UNCOUNTED_BYTES / 2)
            {
                self.pass.recheck.get_or_insert_with(Instant::now);
            }
        }
        self.retained.resize(bytes(&self.pass));
    }

    async fn step(&mut self) -> Result<(), Failure> {
        self.room.clear();
        let reserved = match self.held_back.take() {
            Some(bytes) => Some(self.reader.traffic().events.reserve(bytes).await),
            None => None,
        };
        match &self.pass.phase {
            WatchPhase::Starting => {
                self.notices.clear();
                self.pass.reachable = self.reader.reachable_members();
                self.list_page(None, reserved).await
            }
            WatchPhase::Listing(after) => self.list_page(Some(after.clone()), reserved).await,
            WatchPhase::Following(since) => {
                let earliest_reset = *since + RESET_PAUSE;
                // A reservation is for one key that was held back.
                let keys = match reserved {
                    Some(_) => Ok(self.pass.rereads.due(Instant::now(), 1)),
                    None => self.changed_keys().await,
                };
                match keys {
                    Ok(keys) => return self.read_keys(keys, reserved).await,
                    Err(reason) => {
                        sleep_until(earliest_reset).await;
                        self.hub.count_reset(reason);
                        self.updates.push(WatchUpdate::Reset(reason));
                        self.pass = WatchPass::default();
                    }
                }
                Ok(())
            }
        }
    }

    /// Lists from the owners alone if possible, since a page does not tell whether it needed
    /// fallbacks.
    async fn list_page(
        &mut self,
        after: Option<Bytes>,
        reserved: Option<PoolCharge>,
    ) -> Result<(), Failure> {
        let mut list = self.list.clone();
        (list.range.after, list.limit) = (after, PAGE_KEYS);
        let mut strict = list.clone();
        strict.options.strict |= self.pass.recheck.is_none();
        let page = match self.reader.list(strict).await {
            Err(Failure::QuorumNotMet(..)) if !list.options.strict => {
                let page = self.reader.list(list).await?;
                self.pass.recheck = Some(Instant::now() + RECHECK_TIME);
                page
            }
            page => page?,
        };
        match self.room_for(page_bytes(&page), reserved.is_some()) {
            Ok(room) => self.room.push(room),
            Err(bytes) => {
                self.held_back = Some(bytes);
                return Ok(());
            }
        }
        let ListAnswer { keys, next, .. } = page;
        for listed in keys {
            self.schedule(&listed.key, self.reader.expiry(&listed.expiries));
            // A page without values has no states, so the next read of the key is reported.
            let state = listed.state.as_ref().map_or(0, fingerprint);
            self.pass.sent.update(&listed.key, Some(state));
            self.updates.push(WatchUpdate::Put(Box::new(listed)));
        }
        self.pass.phase = next.map_or_else(
            || {
                self.updates.push(WatchUpdate::Ready);
                WatchPhase::Following(Instant::now())
            },
            WatchPhase::Listing,
        );
        Ok(())
    }

    /// Counts a result, or returns its size if it must be held back.
    fn room_for(&self, bytes: usize, is_reserved: bool) -> Result<PoolCharge, usize> {
        let events = &self.reader.traffic().events;
        if !is_reserved && events.must_hold_back(bytes) {
            return Err(bytes);
        }
        Ok(events.pool.charge(bytes))
    }

    /// Waits for keys that were committed or are due.
    async fn changed_keys(&mut self) -> Result<BTreeSet<Key>, ResetReason> {
        loop {
            if self.pass.recheck.is_some_and(|at| at <= Instant::now()) {
                self.recheck_owners().await;
            }
            let most = self.keys_at_once();
            let mut keys = self.notices.take(most)?;
            keys.extend(self.pass.rereads.due(Instant::now(), most));
            if !keys.is_empty() {
                return Ok(keys);
            }
            let times = [self.pass.rereads.first(), self.pass.recheck];
            match times.into_iter().flatten().min() {
                Some(at) => drop(timeout_at(at, self.notices.changed()).await),
                None => self.notices.changed().await,
            }
        }
    }

    /// One commit may wake all watchers, so each takes only its share of the free memory.
    fn keys_at_once(&self) -> usize {
        let share = self.reader.traffic().room() / self.hub.registered().max(1);
        usize::try_from(share / READ_BYTES).map_or(READ_KEYS, |keys| keys.clamp(1, READ_KEYS))
    }

    /// Requires a reset if a member is back, or every partition has enough owners again.
    async fn recheck_owners(&mut self) {
        let mut probe = self.list.clone();
        (probe.limit, probe.with_values, probe.options.strict) = (1, false, true);
        let reachable = self.reader.reachable_members();
        let has_returned = std::mem::replace(&mut self.pass.reachable, reachable) < reachable;
        if has_returned || self.reader.list(probe).await.is_ok() {
            self.notices.require_reset(ResetReason::Missed);
        }
        self.pass.recheck = Some(Instant::now() + RECHECK_TIME);
    }

    /// Fails if no key could be read. Each key that failed or was held back is read again later.
    async fn read_keys(
        &mut self,
        keys: BTreeSet<Key>,
        reserved: Option<PoolCharge>,
    ) -> Result<(), Failure> {
        let reads = keys.iter().map(async |key| {
            let changed = self.read_key(key).await?;
            let bytes = changed.listed.as_ref().map_or(0, Listed::answer_bytes);
            let room = self.room_for(bytes, reserved.is_some());
            Ok::<_, Failure>(room.map(|room| (changed, room)))
        });
        let answers = join_all(reads).await;
        let mut outcome = None;
        for (key, answer) in keys.into_iter().zip(answers) {
            match answer {
                Ok(Ok((changed, room))) => {
                    self.room.push(room);
                    self.report(key, changed);
                }
                Ok(Err(bytes)) => {
                    self.held_back = Some(bytes);
                    self.schedule(&key, Some((Instant::now(), Reread::Retry)));
                }
                Err(failure) => {
                    self.schedule(&key, Some((Instant::now() + RETRY_TIME, Reread::Retry)));
                    outcome.get_or_insert(Err(failure));
                    continue;
                }
            }
            outcome = Some(Ok(()));
        }
        outcome.unwrap_or(Ok(()))
    }

    async fn read_key(&self, key: &Key) -> Result<WatchedChange, Failure> {
        let read = Read::whole(key.clone(), self.list.options.clone());
        let found = match self.reader.read(read).await {
            Err(Failure::Huge(_)) => return Box::pin(self.list_key(key)).await,
            found => found?,
        };
        Ok(WatchedChange {
            reread: self.reader.reread(&found, &self.list.options),
            fingerprint: found.state.shows_value().then(|| fingerprint(&found.state)),
            listed: Listed::of(key.clone(), found.state, self.list.with_values),
        })
    }

    /// A shard shows a huge key only in a list. Among the keys with its name as their prefix, it is the first.
    async fn list_key(&self, key: &Key) -> Result<WatchedChange, Failure> {
        let list = List {
            range: KeyRange {
                prefix: key.as_bytes().clone(),
                ..KeyRange::default()
            },
            within: vec![key.as_bytes().clone()],
            limit: 1,
            with_values: true,
            ..self.list.clone()
        };
        let page = self.reader.list(list).await?;
        let mut listed = page.keys.into_iter().find(|it| it.key == *key);
        let state = listed.as_mut().and_then(|it| it.state.take());
        Ok(WatchedChange {
            reread: None,
            fingerprint: state.as_ref().map(fingerprint),
            listed: listed.map(|it| Listed {
                state: state.filter(|_| self.list.with_values),
                ..it
            }),
        })
    }

    fn report(&mut self, key: Key, changed: WatchedChange) {
        self.schedule(&key, changed.reread);
        if self.pass.sent.update(&key, changed.fingerprint) {
            let put = changed.listed.map(|one| WatchUpdate::Put(Box::new(one)));
            self.updates.push(put.unwrap_or(WatchUpdate::Delete(key)));
        }
    }

    /// A dropped expiry is reported when the owners remove the value. A dropped retry needs a reset.
    fn schedule(&mut self, key: &Key, reread: Option<(Instant, Reread)>) {
        if self.pass.rereads.set(key, reread) == Some(Reread::Retry) {
            self.pass.recheck.get_or_insert_with(Instant::now);
        }
    }
}
