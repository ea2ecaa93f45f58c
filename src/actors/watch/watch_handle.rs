//! The handle by which a listener waits for a key, or watches a prefix.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::hub::{Coverage, Topic, WatchHub, WatchRegistration};
use super::prefix_watch::PrefixWatch;
use super::reader::WatchReader;
use crate::actors::requests::request::{Failure, List, Read, ReadAnswer};
use crate::dynamo::record::State;
use crate::wire::state::size_hint;

/// A waiting request keeps a state up to this size. It reads a larger one again when it ends.
const KEPT_BYTES: usize = 4096;
/// How long after its time a request may still wait for the memory of its answer. This is within the
/// margin of P6.
const MEMORY_TIME: Duration = Duration::from_millis(400);

/// The watchers that one listener accepts. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WatchPlaces {
    free: Arc<Semaphore>,
    limit: usize,
}

/// One worker's access to the watchers of its node.
#[derive(Debug, Clone)]
pub struct WatchHandle {
    /// The watchers of all workers.
    pub hub: WatchHub,
    /// This worker's reads.
    pub reader: WatchReader,
    /// The listener's limit.
    pub places: WatchPlaces,
}

/// Why a watch is refused, or ends.
#[derive(Debug)]
pub enum WatchEnd {
    /// The listener has this many watchers, which is its limit.
    TooMany(usize),
    /// The node is shutting down.
    Closed,
    /// Reads fail, or a member is too old.
    Failed(Box<Failure>),
}

impl From<Failure> for WatchEnd {
    fn from(failure: Failure) -> Self {
        Self::Failed(Box::new(failure))
    }
}

impl WatchPlaces {
    /// Allows `limit` watchers.
    pub fn at_most(limit: usize) -> Self {
        let free = Arc::new(Semaphore::new(limit));
        Self { free, limit }
    }
}

impl WatchHandle {
    /// Reads a key until its state `is_awaited`. Returns the last state if the time is over or the
    /// node shuts down.
    pub async fn wait(
        &self,
        read: Read,
        time: Duration,
        is_awaited: impl Fn(&State) -> bool,
    ) -> Result<ReadAnswer, WatchEnd> {
        let deadline = Instant::now() + time;
        let notices = self.register(read.key.as_bytes(), Topic::Key)?;
        let mut found = self.reader.read(read.clone()).await?;
        while found.state.huge().is_none() && !is_awaited(&found.state) {
            let reread = self.reader.reread(&found, &read.options);
            let kept = Some(found).filter(|found| size_hint(&found.state) <= KEPT_BYTES);
            let next = async {
                let at = reread.map_or(deadline + time, |(at, _)| at);
                let _notice_or_time = timeout_at(at, notices.changed()).await;
                notices.clear();
                self.reader.read(read.clone()).await
            };
            let next = tokio::select! {
                next = next => Some(next?),
                () = sleep_until(deadline) => None,
                end = self.ended() => match end {
                    WatchEnd::Closed => None,
                    WatchEnd::TooMany(_) | WatchEnd::Failed(_) => return Err(end),
                },
            };
            found = match (next, kept) {
                (Some(next), _) => next,
                (None, Some(kept)) => return Ok(kept),
                (None, None) => return Ok(self.reader.read(read).await?),
            };
        }
        let (events, bytes) = (&self.reader.traffic().events, size_hint(&found.state));
        if !events.must_hold_back(bytes) {
            return Ok(found);
        }
        drop(found);
        let _room = tokio::select! {
            room = events.reserve(bytes) => room,
            () = sleep_until(deadline + MEMORY_TIME) => return Err(Failure::Overloaded.into()),
            end = self.ended() => return Err(end),
        };
        Ok(self.reader.read(read).await?)
    }

    /// Begins to watch the keys of a list. Its first page is read here, so that a node that cannot
    /// serve refuses the request.
    pub async fn watch(&self, list: List) -> Result<PrefixWatch, WatchEnd> {
        let notices = self.register(&list.range.prefix, Topic::Within(list.within.clone()))?;
        self.hub.await_contact().await;
        if self.reader.overlaps_shard(&list.range.prefix) {
            self.hub.await_shard().await;
        }
        tokio::select! {
            biased;
            end = self.ended() => Err(end),
            watch = PrefixWatch::open(self.hub.clone(), self.reader.clone(), notices, list) => Ok(watch?),
        }
    }

    /// Waits until this node can serve no watcher.
    pub async fn ended(&self) -> WatchEnd {
        let mut coverage = self.hub.coverage();
        let closed = coverage.wait_for(|now| *now == Coverage::Closed);
        if closed.await.is_err() {
            return pending().await;
        }
        WatchEnd::Closed
    }

    fn register(&self, name: &[u8], topic: Topic) -> Result<WatchRegistration, WatchEnd> {
        let place = self.places.free.clone().try_acquire_owned();
        let place = place.or(Err(WatchEnd::TooMany(self.places.limit)))?;
        Ok(self.hub.register(name, topic, place))
    }
}
