//! Tells watching nodes and following backups which keys this node has committed. The store records its commits only
//! while some node polls for them.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::actors::view::standing::GoingDown;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::watch::{CommitLog, LogPage, NoticeCall, Notices};
use crate::storage::Mutation;

/// The path of a [`NoticeCall`].
pub const NOTICES_PATH: &str = "/peer/v1/notices";
/// How long a call waits for a commit.
pub const POLL_TIME: Duration = Duration::from_secs(5);
/// Commits are recorded for this long after the last call, so that a short outage costs no reset.
const RECORD_TIME: Duration = Duration::from_secs(30);

/// The recent commits of a node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct CommitFeed {
    /// Changes only under the lock of `state`.
    is_recording: Arc<AtomicBool>,
    state: watch::Sender<FeedState>,
}

#[derive(Debug)]
struct FeedState {
    log: CommitLog,
    /// The number of calls of each node. Only its latest call waits.
    calls: BTreeMap<NodeId, u64>,
    last_call: Instant,
    is_closed: bool,
}

impl Default for CommitFeed {
    fn default() -> Self {
        Self {
            is_recording: Arc::default(),
            state: watch::Sender::new(FeedState {
                log: CommitLog::new(RandomState::new().hash_one(())),
                calls: BTreeMap::new(),
                last_call: Instant::now(),
                is_closed: false,
            }),
        }
    }
}

impl CommitFeed {
    /// The keys to [`publish`](Self::publish) after these changes; none if no node is watching.
    pub(super) fn keys_of(&self, changes: &[Mutation]) -> Vec<Bytes> {
        if !self.is_recording.load(Ordering::SeqCst) {
            return Vec::new();
        }
        let keys = changes.iter().filter_map(|change| match change {
            Mutation::Put(_, key, _) | Mutation::Remove(_, key) | Mutation::PutHint(_, key, _) => {
                Some(Bytes::copy_from_slice(key.as_bytes()))
            }
            Mutation::Row(..) | Mutation::RemoveHint(..) | Mutation::Meta(..) => None,
        });
        keys.collect()
    }

    /// Records the keys of a commit. Reads must see it by now.
    pub(super) fn publish(&self, keys: Vec<Bytes>) {
        if keys.is_empty() {
            return;
        }
        self.state.send_modify(|state| {
            if state.last_call.elapsed() < RECORD_TIME {
                return keys.into_iter().for_each(|key| state.log.push(key));
            }
            self.is_recording.store(false, Ordering::SeqCst);
            state.log.interrupt();
            state.calls.clear();
        });
    }

    /// Answers when a wanted key is committed, the caller calls again, or [`POLL_TIME`] is over.
    /// `settle` must wait for the running commit, which may have begun before the recording did.
    pub async fn poll<E>(
        &self,
        call: &NoticeCall,
        settle: impl AsyncFnOnce() -> Result<(), E>,
    ) -> Result<Notices, GoingDown> {
        let (mut number, deadline) = (0, Instant::now() + POLL_TIME);
        self.state.send_modify(|state| {
            self.record(state);
            let calls = state.calls.entry(call.from.clone()).or_default();
            *calls += 1;
            number = *calls;
        });
        let (mut changes, mut after) = (self.state.subscribe(), call.after);
        loop {
            let (LogPage { notices, is_last }, is_latest) = {
                let state = changes.borrow_and_update();
                if state.is_closed {
                    return Err(GoingDown);
                }
                let is_latest = state.calls.get(&call.from) == Some(&number);
                (state.log.page(after, &call.interest), is_latest)
            };
            let Some(keys) = &notices.keys else {
                settle().await.or(Err(GoingDown))?;
                return Ok(notices);
            };
            if !keys.is_empty() || !is_latest || Instant::now() >= deadline {
                return Ok(notices);
            }
            after = Some(notices.end);
            if is_last {
                let _changed_or_over = timeout_at(deadline, changes.changed()).await;
            }
        }
    }

    /// Returns a page of the commit log without waiting for a new commit. As for [`Self::poll`], `settle` must wait for
    /// the running commit.
    pub async fn page<E>(
        &self,
        call: &NoticeCall,
        settle: impl AsyncFnOnce() -> Result<(), E>,
    ) -> Result<LogPage, GoingDown> {
        self.state.send_modify(|state| self.record(state));
        let page = self.state.borrow().log.page(call.after, &call.interest);
        if page.notices.keys.is_none() {
            settle().await.or(Err(GoingDown))?;
        }
        Ok(page)
    }

    /// Refuses all waiting calls, so that none delays the shutdown.
    pub fn close(&self) {
        self.state.send_modify(|state| state.is_closed = true);
    }

    /// Starts the recording, or prolongs it.
    fn record(&self, state: &mut FeedState) {
        if !self.is_recording.swap(true, Ordering::SeqCst) {
            state.log.interrupt();
        }
        state.last_call = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join;
    use tokio::time::{advance, pause};

    use super::*;
    use crate::dynamo::fixture::id;
    use crate::dynamo::watch::{Interest, LogPosition};
    use crate::testing::fake::key;

    fn commit(feed: &CommitFeed, name: &str) -> usize {
        let hint = Mutation::PutHint(id("b"), key(name), Bytes::new());
        let keys = feed.keys_of(&[hint]);
        let recorded = keys.len();
        feed.publish(keys);
        recorded
    }

    async fn poll(feed: &CommitFeed, after: Option<LogPosition>) -> Result<Notices, GoingDown> {
        let (from, mut interest) = (id("a"), Interest::default());
        interest.widen(&"w/".into());
        let call = NoticeCall {
            from,
            after,
            interest,
        };
        feed.poll(&call, async || Ok::<_, GoingDown>(())).await
    }

    #[actix::test]
    async fn commits_are_recorded_only_while_a_node_polls() {
        pause();
        let feed = CommitFeed::default();
        assert_eq!(commit(&feed, "w/a"), 0);
        let start = poll(&feed, None).await.unwrap().end;
        let commits = async { commit(&feed, "other") + commit(&feed, "w/b") };
        let (reply, _) = join(poll(&feed, Some(start)), commits).await;
        let Notices { keys, end } = reply.unwrap();
        assert_eq!(keys, Some(vec!["w/b".into()]));
        advance(RECORD_TIME).await;
        assert_eq!((commit(&feed, "w/c"), commit(&feed, "w/d")), (1, 0));
        assert_eq!(poll(&feed, Some(end)).await.unwrap().keys, None);
    }

    #[actix::test]
    async fn a_call_ends_with_the_next_one_and_at_shutdown() {
        pause();
        let (feed, began) = (CommitFeed::default(), Instant::now());
        let start = Some(poll(&feed, None).await.unwrap().end);
        let first_then_close = async {
            let first = poll(&feed, start).await;
            feed.close();
            first
        };
        let (first, second) = join(first_then_close, poll(&feed, start)).await;
        assert_eq!(first.unwrap().keys, Some(Vec::new()));
        assert_eq!((second, began.elapsed()), (Err(GoingDown), Duration::ZERO));
    }
}
