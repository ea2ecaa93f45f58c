//! The reads and lists of watchers. They have limits of their own, and take no place among the
//! requests in flight. They share their memory.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::shared_calls::SharedCalls;
use crate::actors::requests::coordinator::KeyOperation;
use crate::actors::requests::read_coordinator::KeyRead;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::request::{
    Applied, Failure, List, ListAnswer, Options, Read, ReadAnswer,
};
use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::actors::requests::shard_coordinator::despite_moves;
use crate::actors::requests::shard_list::EngineLists;
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::record::Wanted;
use crate::dynamo::sites::KeyUse;
use crate::dynamo::watch::{Reread, is_provisional};
use crate::limits::Traffic;
use crate::wire::state::size_hint;

/// The most reads and lists that one worker thread runs at once for its watchers.
const READS: usize = 128;
const LISTS: usize = 2;
/// How long a read waits for all healthy owners, before it settles for its quorum.
const ALL_OWNERS_TIME: Duration = Duration::from_millis(250);
/// The pause before a provisional result is checked.
pub(super) const RECHECK_TIME: Duration = Duration::from_secs(2);
/// The pause before a home is asked again for a write that this site has already.
const HOME_PAUSE: Duration = Duration::from_millis(50);
/// Bounds on the wait for an expiry. The cluster's time may be corrected meanwhile.
const EXPIRY_WAIT: (Duration, Duration) = (Duration::from_millis(10), Duration::from_hours(24));

const ABANDONED: Failure = Failure::DeadlineExceeded(Applied::No);

/// Reads for the watchers of one worker thread. Cheap to clone.
#[derive(Debug, Clone)]
pub struct WatchReader {
    router: ReplicaRouter,
    /// The way to the shard, if the node has one.
    pub shard: Option<Rc<ShardAccess>>,
    deadline: Duration,
    traffic: Arc<Traffic>,
    reads: Rc<SharedCalls<Question<Key>, Result<ReadAnswer, Failure>>>,
    lists: Rc<SharedCalls<Question<PageName>, Result<ListAnswer, Failure>>>,
}

/// What two calls must have in common to share an answer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Question<T> {
    subject: T,
    quorum: Option<usize>,
    strict: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct PageName {
    within: Vec<Bytes>,
    after: Option<Bytes>,
    limit: usize,
    with_values: bool,
}

impl<T> Question<T> {
    fn new(subject: T, options: &Options) -> Self {
        Self {
            subject,
            quorum: options.quorum,
            strict: options.strict,
        }
    }
}

impl WatchReader {
    /// `deadline` is the time for each read and each page.
    pub fn new(
        router: ReplicaRouter,
        shard: Option<ShardAccess>,
        deadline: Duration,
        traffic: Arc<Traffic>,
    ) -> Self {
        Self {
            router,
            shard: shard.map(Rc::new),
            deadline,
            traffic,
            reads: SharedCalls::at_most(READS),
            lists: SharedCalls::at_most(LISTS),
        }
    }

    /// Whether the shard may have a key with this prefix.
    pub(super) fn overlaps_shard(&self, prefix: &[u8]) -> bool {
        self.shard.is_some() && self.router.view().key_table().overlaps_shard(prefix)
    }

    /// The bytes in flight on the node.
    pub(super) fn traffic(&self) -> &Traffic {
        &self.traffic
    }

    /// Reads a key from all its healthy owners, or else from a quorum. A notice may come from the
    /// only owner that has the commit, and the read then repairs the others.
    pub async fn read(&self, read: Read) -> Result<ReadAnswer, Failure> {
        let (this, question) = (self.clone(), Question::new(read.key.clone(), &read.options));
        let call = async move {
            let ask = async || this.read_once(read.clone()).await;
            despite_moves(Instant::now() + 2 * this.deadline, ask).await
        };
        let answer = self.reads.join(question, call);
        answer.await.unwrap_or(Err(ABANDONED))
    }

    async fn read_once(&self, read: Read) -> Result<ReadAnswer, Failure> {
        if let Some(shard) = &self.shard
            && let Some(key) = shard.key(&self.router.view(), &read.key)?
        {
            return key
                .read_anywhere(&self.router, read, Instant::now() + self.deadline)
                .await;
        }
        let view = self.router.view();
        let home = (view.ring.as_ref()).map(|it| it.route(read.key.as_bytes(), KeyUse::Read));
        if matches!(home, Some(Ok(Some(_)))) {
            return Box::pin(self.read_at_home(read)).await;
        }
        let healthy = self.healthy_owners(&read.key);

        if healthy > self.router.read_quorum(read.options.quorum) {
            let mut wide = read.clone();
            wide.options.quorum = Some(healthy);
            if let Ok(found) = self.coordinate(wide, ALL_OWNERS_TIME).await {
                return Ok(found);
            }
        }
        self.coordinate(read, self.deadline).await
    }

    /// Reads a strong key whose home is another site. The notice comes from this site's copy, which may arrive before
    /// a majority in the home has the write. No further notice follows, so the read waits for that majority.
    async fn read_at_home(&self, read: Read) -> Result<ReadAnswer, Failure> {
        let (reply, copy) = oneshot::channel();
        let brief = Read {
            wanted: Wanted::Entries(Vec::new()),
            ..read.clone()
        };
        let until = Instant::now() + self.deadline;
        let own = KeyRead::new(self.router.clone(), brief, until, reply);
        own.of_copies(true).start();
        let copy = copy.await.unwrap_or(Err(ABANDONED))?.state;
        loop {
            let found = self.coordinate(read.clone(), self.deadline).await?;
            let is_current = found.state.context.covers_all(&copy.context)
                || !found.state.is_live() && !copy.is_live();
            // The write of a dead holder may never get a majority.
            if is_current || Instant::now() >= until {
                return Ok(found);
            }
            sleep(HOME_PAUSE).await;
        }
    }

    /// Lists one page.
    pub(super) async fn list(&self, list: List) -> Result<ListAnswer, Failure> {
        let page = PageName {
            within: list.within.clone(),
            after: list.range.after.clone(),
            limit: list.limit,
            with_values: list.with_values,
        };
        let (this, question) = (self.clone(), Question::new(page, &list.options));
        let call = async move {
            let values = list.limit * usize::from(list.with_values);
            let _room = this.traffic.collect_page(values).await;
            let deadline = Instant::now() + this.deadline;
            let listing = EngineLists {
                shard: this.shard,
                router: this.router,
                list,
                with_copies: false,
            };
            Box::pin(listing.page(deadline, deadline + this.deadline)).await
        };
        let answer = self.lists.join(question, call);
        answer.await.unwrap_or(Err(ABANDONED))
    }

    /// When a key must be read again if no notice comes.
    pub(super) fn reread(
        &self,
        found: &ReadAnswer,
        options: &Options,
    ) -> Option<(Instant, Reread)> {
        let expiry = self.expiry(&found.state.expiries());
        if !is_provisional(found.acks, self.router.read_quorum(options.quorum)) {
            return expiry;
        }
        let recheck = Instant::now() + RECHECK_TIME;
        let at = expiry.map_or(recheck, |(at, _)| at.min(recheck));
        Some((at, Reread::Retry))
    }

    /// When the first of these values expires.
    pub(super) fn expiry(&self, expiries: &[Option<u64>]) -> Option<(Instant, Reread)> {
        let first = expiries.iter().flatten().min()?;
        let left = Duration::from_millis(first.saturating_sub(self.router.time().estimate()));
        let at = Instant::now() + left.clamp(EXPIRY_WAIT.0, EXPIRY_WAIT.1);
        Some((at, Reread::Expiry))
    }

    /// How many members this node can reach.
    pub(super) fn reachable_members(&self) -> usize {
        let view = self.router.view();
        let members = view.ring.iter().flat_map(|ring| &ring.members);
        members.filter(|one| self.router.reaches(&one.id)).count()
    }

    fn healthy_owners(&self, key: &Key) -> usize {
        let (view, partition) = (self.router.view(), key.hash().partition());
        let owners = view
            .ring
            .iter()
            .flat_map(|r| &r.placement(partition).owners);
        let is_healthy = |id: &&NodeId| **id == view.me || self.router.prefers(id);
        owners.filter(is_healthy).count()
    }

    async fn coordinate(&self, read: Read, time: Duration) -> Result<ReadAnswer, Failure> {
        let found = KeyRead::run(self.router.clone(), read, Instant::now() + time).await?;
        self.traffic.saw_record(size_hint(&found.state));
        Ok(found)
    }
}
