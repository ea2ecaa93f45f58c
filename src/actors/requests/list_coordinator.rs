//! One page of a list: asks the nodes for their keys until R owners of each partition have answered,
//! and reads the keys on which they do not agree.

#[cfg(test)]
mod tests;

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout};

use crate::actors::requests::coordinator::KeyOperation;
use crate::actors::requests::read_coordinator::KeyRead;
use crate::actors::requests::replica_router::ReplicaRouter;
use crate::actors::requests::request::{
    Applied, Failure, List, ListAnswer, Listed, Read, ReadAnswer,
};
use crate::actors::view::replica::ReplicaKeys;
use crate::actors::view::timely::timely;
use crate::dynamo::key::Key;
use crate::dynamo::listing::{
    Candidate, KeyCall, KeyFound, KeyRange, KeyReply, LISTED_BYTES, Survey, last_of,
};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::Wanted;
use crate::dynamo::ring::Ring;
use crate::dynamo::sites::SiteStage;

/// The remaining nodes are asked this long after the first reply, or after twice this time without
/// a reply. Hedging cannot help a page that is slow on every node.
const HEDGE_AFTER: Duration = Duration::from_millis(150);
/// The interval of the check whether a silent node has become unreachable.
const CHECK_EVERY: Duration = Duration::from_millis(50);
/// The most restarts of one page after changes of the ring.
const MAX_RESTARTS: usize = 8;
/// Bounds on concurrent reads. Within them, as many keys are read as would fit into a page if all
/// were as long as the longest one.
const MIN_READS: usize = 16;
const MAX_READS: usize = 256;

/// Owns one client's page.
#[derive(Debug)]
pub struct ListCoordinator {
    router: ReplicaRouter,
    list: List,
    deadline: Instant,
    with_copies: bool,
}

type Asked = (NodeId, Result<KeyReply, Fault>);

impl ListCoordinator {
    /// A coordinator for a client's list.
    pub fn new(router: ReplicaRouter, list: List, deadline: Instant) -> Self {
        Self {
            router,
            list,
            deadline,
            with_copies: false,
        }
    }

    /// If `with_copies`, the page has every key of which some owner that answers stores a value, even if the shard serves it.
    #[must_use]
    pub fn with_copies(self, with_copies: bool) -> Self {
        Self {
            with_copies,
            ..self
        }
    }

    /// Collects the page.
    pub async fn run(self) -> Result<ListAnswer, Failure> {
        let page = match self.list.range.sweep {
            None => timely(self.deadline, self.page()).await,
            Some(_) => timely(self.deadline, self.sweep()).await,
        };
        page.unwrap_or(Err(Failure::DeadlineExceeded(Applied::No)))
    }

    /// Scans until it has a result, or half of the time is used.
    async fn page(&self) -> Result<ListAnswer, Failure> {
        let (mut page, mut range) = (ListAnswer::default(), self.list.range.clone());
        let left = self.deadline.saturating_duration_since(Instant::now());
        let half_time = Instant::now() + left / 2;
        if self.list.with_estimate {
            page.estimate = timeout(left / 3, self.estimate()).await.ok().flatten();
        }
        let after = self.list.range.after.clone().unwrap_or_default();
        let is_behind = |prefix: &&Bytes| last_of(prefix).is_some_and(|l| l.as_bytes() > &after);
        let mut within = self.list.within.iter().filter(is_behind).peekable();
        while let Some(prefix) = within.next() {
            range.prefix = prefix.clone();
            loop {
                let (candidates, until) = self.survey(&range, |all| all.merged(&range)).await?;
                // The keys of the next prefix follow after the last candidate.
                let last = candidates.last().filter(|_| within.peek().is_some());
                let last = last.map(|candidate| candidate.key.as_bytes().clone());
                let end = self.read(&mut page, candidates, half_time).await?;
                let end = end.or(until).or(last);
                if end.is_none() && within.peek().is_some() {
                    break;
                }
                let is_over = end.is_none() || page.count() > 0 || Instant::now() >= half_time;
                if is_over && page.end(&range, end.as_ref()) {
                    return Ok(page);
                }
                range.after = end;
            }
        }
        Ok(page)
    }

    /// A page in the order of the ring. It ends early when half of the time is used.
    async fn sweep(&self) -> Result<ListAnswer, Failure> {
        let half_time =
            Instant::now() + self.deadline.saturating_duration_since(Instant::now()) / 2;
        let List { range, limit, .. } = &self.list;
        let candidates = self.survey(range, |all| all.swept(*limit)).await?;
        let (mut page, mut last) = (ListAnswer::default(), None);
        page.next_position = candidates.end();
        let found = stream::iter(candidates.into_keys())
            .map(|(position, candidate)| async move { (position, self.found(&candidate).await) });
        let mut found = pin!(found.buffered(MIN_READS));
        while let Some((position, found)) = found.next().await {
            if last.is_some_and(|last| last < position) && Instant::now() >= half_time {
                page.next_position = Some(position);
                break;
            }
            last = Some(position);
            page.keys.extend(found?);
        }
        Ok(page)
    }

    /// About how many keys are left that the client may read, by this node's own records.
    async fn estimate(&self) -> Option<u64> {
        let (view, mut keys) = (self.router.view(), 0);
        for prefix in &self.list.within {
            let mut call = self.call(view.epoch(), &self.list.range);
            (call.range.prefix, call.estimate) = (prefix.clone(), true);
            keys += self.keys(view.me.clone(), call).await.1.ok()?.estimate?;
        }
        Some(keys)
    }

    /// Asks a quorum for its next keys, and merges the replies.
    async fn survey<T>(
        &self,
        range: &KeyRange,
        merge: impl FnOnce(&Survey<'_>) -> T,
    ) -> Result<T, Failure> {
        let mut restarts = 0;
        loop {
            let view = self.router.view();
            let ring = view.ring_to_serve().ok_or(Failure::NotServing)?;
            let mut survey = Survey::new(ring, self.router.read_quorum(self.list.options.quorum));
            match self.ask(ring, range, &mut survey).await {
                Ok(()) => return Ok(merge(&survey)),
                Err(_) if self.router.view().epoch() > ring.epoch && restarts < MAX_RESTARTS => {
                    restarts += 1;
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Asks the fewest nodes that can meet the quorum. Asks all others when one fails or is slow.
    async fn ask(
        &self,
        ring: &Ring,
        range: &KeyRange,
        survey: &mut Survey<'_>,
    ) -> Result<(), Failure> {
        let members: Vec<NodeId> = ring
            .members
            .iter()
            .map(|member| member.id.clone())
            .collect();
        let mut order = self.router.by_preference(&members);
        let mut others = order.split_off(survey.quorum.enough(&order));
        let first = order
            .into_iter()
            .map(|id| self.keys(id, self.call(ring.epoch, range)));
        let mut asked: FuturesUnordered<_> = first.collect();
        let mut hedge = Instant::now() + 2 * HEDGE_AFTER;
        let mut receivers = ring.gainers();
        while let Some(shortfall) = survey.quorum.shortfall() {
            if asked.is_empty() && others.is_empty() {
                // A receiver may have replied just before a handover that later replies show.
                let again = std::mem::take(&mut receivers).into_iter();
                let again = again.filter(|id| survey.quorum.has_replied(id)).cloned();
                asked.extend(again.map(|id| self.keys(id, self.call(ring.epoch, range))));
            }
            let answer = tokio::select! {
                answer = asked.next() => answer,
                () = sleep_until(hedge), if !others.is_empty() => None,
            };
            hedge = hedge.min(Instant::now() + HEDGE_AFTER);
            let is_late = answer.as_ref().is_none_or(|(_, reply)| reply.is_err());
            match answer {
                Some((node, Ok(reply))) => survey.add(node, reply),
                Some((node, Err(fault))) if !fault.is_about_the_ring() => survey.quorum.fail(node),
                Some(_) if self.router.view().epoch() == ring.epoch => {}
                None if !others.is_empty() => {}
                // A newer ring may have other owners, so the caller restarts.
                Some(_) | None => {
                    let silent = survey.quorum.failed().to_vec();
                    return Err(Failure::QuorumNotMet(shortfall, Applied::No, silent));
                }
            }
            if is_late || asked.is_empty() {
                asked.extend(
                    others
                        .drain(..)
                        .map(|id| self.keys(id, self.call(ring.epoch, range))),
                );
            }
        }
        Ok(())
    }

    fn call(&self, epoch: u64, range: &KeyRange) -> KeyCall {
        let left = self.deadline.saturating_duration_since(Instant::now());
        KeyCall {
            epoch,
            range: range.clone(),
            within: range
                .sweep
                .map_or_else(Vec::new, |_| self.list.within.clone()),
            limit: self.list.limit,
            with_hints: !self.list.options.strict,
            estimate: false,
            left_ms: u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Asks a node for its keys. Gives up if the node fails or falls silent.
    async fn keys(&self, node: NodeId, call: KeyCall) -> Asked {
        let replica = self.router.replica(&node);
        let mut sent = pin!(replica.keys.send(ReplicaKeys::now(call)));
        loop {
            match timeout(CHECK_EVERY, sent.as_mut()).await {
                Ok(reply) => return (node, reply.unwrap_or(Err(Fault::Broken))),
                Err(_elapsed) if self.router.has_lost(&node) => {
                    return (node, Err(Fault::Unreachable));
                }
                Err(_elapsed) => {}
            }
        }
    }

    /// Adds the candidates to the page, with a quorum read where needed. If some are left, returns
    /// the last one handled.
    async fn read(
        &self,
        page: &mut ListAnswer,
        candidates: Vec<Candidate>,
        half_time: Instant,
    ) -> Result<Option<Bytes>, Failure> {
        let (mut bytes, mut left) = (0, candidates.len());
        let lengths = candidates
            .iter()
            .map(|c| c.agreed.as_ref().map_or(LISTED_BYTES, |key| key.bytes));
        let fitting =
            usize::try_from(LISTED_BYTES / lengths.fold(1, u64::max)).unwrap_or(MAX_READS);
        let found = stream::iter(candidates).map(|candidate| async {
            let found = self.found(&candidate).await;
            (candidate, found)
        });
        let mut found = pin!(found.buffered(fitting.clamp(MIN_READS, MAX_READS)));
        while let Some((candidate, found)) = found.next().await {
            left -= 1;
            let found = found?;
            let with_value = found.iter().filter(|found| found.state.is_some());
            bytes += with_value.map(|found| found.bytes).sum::<u64>();
            let goes_on = page.take(&candidate, found);
            let is_full = page.count() >= self.list.limit || bytes >= LISTED_BYTES;
            if !goes_on || left > 0 && (is_full || Instant::now() >= half_time) {
                return Ok(Some(candidate.key.as_bytes().clone()));
            }
        }
        Ok(None)
    }

    /// The page's entry for a key; `None` if it has no value.
    async fn found(&self, candidate: &Candidate) -> Result<Option<Listed>, Failure> {
        let with_values = self.list.with_values && candidate.prefix.is_none();
        let key = candidate.key.clone();
        if self.with_copies {
            return Ok(Some(Listed {
                key,
                siblings: 1,
                bytes: candidate.bytes,
                expiries: Vec::new(),
                types: Vec::new(),
                state: None,
            }));
        } else if self.router.view().has_given_up(key.as_bytes()) {
            return Ok(None);
        }
        let has_passed = |end: &u64| self.router.time().now().is_none_or(|now| *end <= now);
        let is_over = |found: &&KeyFound| found.expiries.iter().flatten().any(has_passed);
        let agreed = candidate.agreed.as_ref().filter(|_| !with_values);
        if let Some(agreed) = agreed.filter(|agreed| !is_over(agreed)) {
            return Ok(Some(Listed {
                key,
                siblings: agreed.siblings,
                bytes: agreed.bytes,
                expiries: agreed.expiries.clone(),
                types: agreed.types.clone(),
                state: None,
            }));
        }
        let state = self.value(&key, with_values).await?.state;
        let estimate = (state.is_excerpt() && state.huge().is_none()).then_some(candidate.bytes);
        Ok(Listed::of(key, state, with_values).map(|listed| Listed {
            bytes: estimate.unwrap_or(listed.bytes),
            ..listed
        }))
    }

    async fn value(&self, key: &Key, with_entries: bool) -> Result<ReadAnswer, Failure> {
        let (reply, answer) = oneshot::channel();
        let mut read = Read::whole(key.clone(), self.list.options.clone());
        if !with_entries {
            read.wanted = Wanted::Entries(Vec::new());
        }
        let read = KeyRead::new(self.router.clone(), read, self.deadline, reply);
        // A rejoin exports what its closed site has of the shared keys.
        let is_saved = (self.router.view().linking())
            .is_some_and(|it| it.stage == SiteStage::Closed && it.shares(key.as_bytes()));
        let read = read.of_copies(is_saved);
        read.at(self.list.without_time.then_some(0)).start();
        answer
            .await
            .unwrap_or(Err(Failure::DeadlineExceeded(Applied::No)))
    }
}
