//! Keeps each cache within its size, by the rules of [`crate::dynamo::eviction`].
//!
//! Its work is not paced, since a cache that outgrows its size takes the disk from the data that must stay.

mod others;
mod scans;
#[cfg(test)]
mod tests;
mod uses;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, WrapFuture};
use futures_util::future::{join_all, try_join_all};
use tokio::time::{Instant, sleep, timeout};

use super::removal::BatchRemoval;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::Settle;
use crate::actors::view::cache_board::{CacheBoard, log_refusal};
use crate::dynamo::eviction::{CachePool, Evictable, PoolDisk};
use crate::dynamo::key::{Key, PARTITIONS, Partition};
use crate::dynamo::ring::{CacheRule, CachedKeys, Ring};
use scans::RuleScan;
pub use uses::{LeaveUses, load_uses};

/// How often the evictor checks the ring and the members while no cached key changes.
const CHECK_EVERY: Duration = Duration::from_millis(250);
/// The least pause after a turn that had nothing to do.
const PAUSE: Duration = Duration::from_millis(5);
/// The interval at which the keys of one partition are recounted. Each partition is thus recounted about once a day,
/// which corrects the error that a damaged record leaves.
const RECOUNT_EVERY: Duration = Duration::from_mins(5);

/// The actor that evicts keys to keep each cache within its size.
#[derive(Debug, Clone)]
pub struct Evictor {
    node: NodeContext,
    /// The settings that decide which rule applies to a key. The pools' counts are valid only while
    /// these stay the same.
    rules: CachedKeys,
    recounted: Instant,
    started: Instant,
}

impl Evictor {
    /// The evictor of a node.
    pub fn new(node: NodeContext) -> Self {
        Self {
            node,
            rules: CachedKeys::default(),
            recounted: Instant::now(),
            started: Instant::now(),
        }
    }

    fn board(&self) -> &CacheBoard {
        self.node.boards.caches()
    }

    /// Takes one step for each rule. Returns whether any has made progress.
    async fn turn(&mut self) -> bool {
        let Some(ring) = self.node.view.load().ring.clone() else {
            return false;
        };
        let rules = self.follow(&ring);
        self.review(&ring);
        let steps = join_all(rules.iter().map(|rule| self.step(&ring, rule))).await;
        steps.contains(&Some(true))
    }

    /// Makes the pools match the ring and the reachable members, and returns their rules.
    fn follow(&mut self, ring: &Ring) -> Vec<CacheRule> {
        let rules = ring.cached_keys();
        let sized = ring.membership.caches.iter().filter(|it| it.size.is_some());
        let sized: Vec<_> = sized.cloned().collect();
        if self.rules != rules {
            *self.board().pools() = sized.iter().cloned().map(CachePool::new).collect();
            self.rules = rules;
        }
        if sized.is_empty() {
            return sized;
        }
        let is_due = self.recounted.elapsed() >= RECOUNT_EVERY;
        if is_due {
            self.recounted = Instant::now();
        }
        let doubted = is_due
            .then(|| Partition::new(fastrand::u16(..PARTITIONS)))
            .flatten();
        let removal = BatchRemoval {
            node: &self.node,
            ring,
        };
        let led = removal.in_charge_of(Partition::all());
        for pool in self.board().pools().iter_mut() {
            pool.hold(&led, self.board().memory() / sized.len());
            doubted.inspect(|partition| pool.doubt(*partition));
        }
        sized
    }

    /// Counts the keys of some partitions if any need counting, and otherwise evicts keys. Returns
    /// whether the step has made progress.
    async fn step(&self, ring: &Arc<Ring>, rule: &CacheRule) -> Option<bool> {
        let scan = RuleScan {
            boards: self.node.boards.clone(),
            ring: ring.clone(),
            rule: rule.clone(),
        };
        let uncounted = self.board().with_pool(rule, CachePool::begin_counts)?;
        if !uncounted.is_empty() {
            self.until_commits_are_visible().await;
            let count =
                move |records: &_| uncounted.iter().try_for_each(|it| scan.count(records, *it));
            return Some(self.node.records.in_pool(count).await.is_ok());
        }
        let now = self.node.boards.time().now().unwrap_or(0);
        let next = |pool: &mut CachePool| pool.next_round(now, self.started.elapsed());
        let mut round = self.board().with_pool(rule, next)??;
        let strips = round.strips.chunks(scans::STRIPS_A_JOB).map(|strips| {
            let (scan, strips) = (scan.clone(), strips.to_vec());
            self.node
                .records
                .in_pool(move |records| scan.sample(records, &strips))
        });
        let found = try_join_all(strips).await.ok()?;
        round.add_found(found.concat(), now);
        let (uses, ()) = tokio::join!(
            self.last_uses(ring, &round.sample),
            self.until_commits_are_visible()
        );
        let victims = round.victims(&uses).into_iter();
        let (expired, live) = victims.partition(|(_, key)| key.has_expired(now));
        let (expired, evicted) =
            tokio::join!(self.remove(&scan, expired), self.remove(&scan, live));
        self.board().expired.fetch_add(expired, Relaxed);
        self.board().evicted.fetch_add(evicted, Relaxed);
        Some(expired + evicted > 0)
    }

    /// On a slow disk, the pools learn of a commit before a read can see it. A count would then miss the key, and a round
    /// would take it for deleted and drop it from the index.
    async fn until_commits_are_visible(&self) {
        // The store is gone only when the node stops.
        let _settled = self.node.store.send(Settle).await;
    }

    /// Removes those of the keys that are unchanged, and returns their number.
    async fn remove(&self, scan: &RuleScan, victims: Vec<(Key, Evictable)>) -> u64 {
        if victims.is_empty() {
            return 0;
        }
        let (node, ring, scan) = (&self.node, &*scan.ring, scan.clone());
        let planned = (node.records).in_pool(move |records| Ok(scan.plan(records, victims)));
        let planned = planned.await.unwrap_or_default();
        BatchRemoval { node, ring }.run(planned).await.count
    }

    /// Decides which caches refuse writes, and logs when a cache's refusal starts, changes or ends.
    fn review(&self, ring: &Ring) {
        let (log, me) = (&self.node.log, self.node.me());
        let owned = ring.placements.iter().filter(|it| it.owners.contains(&me));
        let disk = self.node.records.free_bytes().map(|free_bytes| PoolDisk {
            free_bytes,
            partitions: owned.count() as u64,
        });
        for pool in self.board().pools().iter_mut() {
            let before = pool.refusal;
            pool.review(disk, self.started.elapsed());
            if pool.refusal != before {
                log_refusal(log, &pool.rule.prefix, pool.refusal);
            }
        }
        self.board().publish_refusals();
    }
}

impl Actor for Evictor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let mut this = self.clone();
        let evicting = async move {
            loop {
                if !this.turn().await {
                    sleep(PAUSE).await;
                    drop(timeout(CHECK_EVERY, this.board().changed()).await);
                }
            }
        };
        ctx.spawn(evicting.into_actor(self));
        ctx.spawn(others::follow_reports(self.node.clone()).into_actor(self));
    }
}
