//! Prepares the second epoch of a change of the strong rules, and proposes it.
//!
//! The first stamp of a key replaces every state that lacks one, so a majority must have each acknowledged write by then.
//! And once a rule is gone, the write of a dead holder would merge with the state that has replaced it. So each member
//! first delivers its hints for the affected keys. When all have, each sends its records of those keys to the other
//! owners. The first member then proposes the epoch. Any other change of the ring makes them all begin again.
//!
//! Keys whose rule is ending take no new intents, and their comparison fails until the earlier transactions have ended.
//! It also fails while one of them is huge, since ordinary keys are merged whole.

use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Recipient, WrapFuture};
use bytes::Bytes;
use slog::debug;
use tokio::time::sleep;

use super::delivery::delivery;
use super::exchange::{ExchangeError, exchange_states};
use crate::actors::ring::lifecycle::ProposeChange;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::store::store_keeper::Settle;
use crate::actors::view::background::WorkKind;
use crate::actors::view::ring_view::View;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::{Change, Ring, Strength};
use crate::dynamo::sites::{KeyUse, SiteRefusal};
use crate::dynamo::terms::RuleProgress;
use crate::storage::KeySource;
use crate::wire::state::decode_without_entries;

/// The pause between two steps, with and without a pending rule.
const PAUSE: Duration = Duration::from_millis(100);
const IDLE_PAUSE: Duration = Duration::from_millis(400);

/// One call carries this many records, or about this many bytes.
const PAGE: usize = 256;
const PAGE_BYTES: usize = 1 << 20;

/// How long one call may take.
const CALL_TIME: Duration = Duration::from_secs(10);

/// Does this node's part in a change of the strong rules.
#[derive(Debug, Clone)]
pub struct RuleSettler {
    pub node: NodeContext,
    pub lifecycle: Recipient<ProposeChange>,
}

impl Actor for RuleSettler {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let this = self.clone();
        let settling = async move {
            loop {
                let view = this.node.view.load();
                let is_pending =
                    |it: &&Ring| it.has_strong_rules() && !it.pending_prefixes().is_empty();
                let Some(ring) = view.ring.as_deref().filter(is_pending) else {
                    sleep(IDLE_PAUSE).await;
                    continue;
                };
                if let Err(why) = this.step(&view, ring).await {
                    debug!(this.node.log, "change of a strong rule postponed"; "error.message" => %why);
                }
                sleep(PAUSE).await;
            }
        };
        ctx.spawn(settling.into_actor(self));
    }
}

impl RuleSettler {
    async fn step(&self, view: &View, ring: &Ring) -> Result<(), ExchangeError> {
        let (board, promises) = (
            self.node.boards.terms(),
            self.node.records.promises().load().promises.clone(),
        );
        let (own, least) = {
            let settlement = board.settlement();
            (settlement.progress(ring.epoch, &promises), settlement.least)
        };
        let all_reach = |progress| least.0 == ring.epoch && least.1 >= progress;
        let is_ending = ring
            .strengths()
            .iter()
            .any(|(_, it)| *it == Strength::Ending);
        // The terms of the new ring begin soon, and would make a comparison void.
        let has_terms = || Partition::all().all(|it| promises.of(it).era == ring.era());
        if own < RuleProgress::Delivered || view.has_losses() {
            let is_affected = |key: &[u8]| ring.strength(key).is_pending();
            let progress = delivery(&self.node, view, is_affected).await?;
            let mut settlement = board.settlement();
            (settlement.epoch, settlement.own) = (ring.epoch, progress);
        } else if own == RuleProgress::Delivered {
            if all_reach(RuleProgress::Delivered) && (!is_ending || has_terms()) {
                let keys_with_siblings = self.compare(view, ring).await?;
                let mut settlement = board.settlement();
                settlement.own = RuleProgress::Compared;
                settlement.compared_under = is_ending.then_some(promises);
                settlement.keys_with_siblings = keys_with_siblings;
            }
        } else if all_reach(RuleProgress::Compared)
            && ring.members.first().is_some_and(|it| it.id == view.me)
        {
            let wanted = ProposeChange {
                epoch: ring.epoch,
                change: Change::SettleStrong,
            };
            let _tried_again = self.lifecycle.send(wanted).await;
        }
        Ok(())
    }

    /// Exchanges the records of the affected keys with the other owners. Returns how many of those that this node owns
    /// first have concurrent values.
    async fn compare(&self, view: &View, ring: &Ring) -> Result<u64, ExchangeError> {
        self.node.store.send(Settle).await.or(Err(Fault::Broken))?;
        let mut prefixes = ring.pending_prefixes();
        prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
        let mut with_siblings = 0;
        for partition in Partition::all().filter(|it| ring.placement(*it).involves(&view.me)) {
            let is_first = ring.placement(partition).owners.first() == Some(&view.me);
            for prefix in &prefixes {
                let mut after = None;
                while let page = self.page(ring, partition, prefix, after.as_ref())?
                    && let Some((last, _)) = page.last()
                {
                    after = Some(last.clone());
                    let has_siblings = |(_, state): &&(Key, Bytes)| {
                        decode_without_entries(state).is_ok_and(|it| it.live().len() > 1)
                    };
                    with_siblings += page
                        .iter()
                        .filter(has_siblings)
                        .filter(|_| is_first)
                        .count() as u64;
                    self.exchange(ring, partition, &page).await?;
                }
            }
        }
        Ok(with_siblings)
    }

    /// The next records of affected keys in a partition. A damaged one fails the comparison until it is repaired.
    fn page(
        &self,
        ring: &Ring,
        partition: Partition,
        prefix: &str,
        after: Option<&Key>,
    ) -> Result<Vec<(Key, Bytes)>, Fault> {
        let (records, mut keys) = (&self.node.records, Vec::new());
        let range = (prefix.as_bytes(), after);
        records.visit_heads(&KeySource::Records(partition), range, |key, _| {
            if ring.strength(key).is_pending() {
                keys.extend(Key::new(Bytes::copy_from_slice(key)));
            }
            keys.len() < PAGE
        })?;
        let (mut page, mut bytes) = (Vec::new(), 0);
        for key in keys {
            if bytes < PAGE_BYTES
                && let Some(state) = records.peek(&key)?
            {
                bytes += state.len();
                page.push((key, state));
            }
        }
        Ok(page)
    }

    async fn exchange(
        &self,
        ring: &Ring,
        partition: Partition,
        page: &[(Key, Bytes)],
    ) -> Result<(), ExchangeError> {
        let (node, me) = (&self.node, self.node.me());
        let bytes = page.iter().map(|(_, state)| state.len() as u64).sum();
        for owner in ring
            .placement(partition)
            .owners
            .iter()
            .filter(|id| **id != me)
        {
            node.background.turn(WorkKind::Transfers, bytes).await;
            let sent = page
                .iter()
                .map(|(key, state)| (key.as_bytes().clone(), Some(state.clone())));
            let theirs = exchange_states(node, (ring, owner), sent.collect(), CALL_TIME).await?;
            let newer = page
                .iter()
                .zip(theirs)
                .filter(|(_, theirs)| theirs.is_some());
            let newer = newer.map(|((key, _), theirs)| (key.clone(), theirs));
            node.merge(ring.epoch, newer.collect(), CALL_TIME).await?;
        }
        // A closed home can end no intent, so its rule stays until it has opened. Another site has only copies.
        let is_decided_here = |key: &[u8]| {
            matches!(
                ring.route(key, KeyUse::Write),
                Ok(None) | Err(SiteRefusal::HomeWaits(_))
            )
        };
        let is_open = |(key, _): &(Key, Bytes)| {
            ring.is_strong(key.as_bytes())
                && is_decided_here(key.as_bytes())
                && node.records.oldest_transaction(key).is_some()
        };
        if page
            .iter()
            .any(|(key, _)| node.records.head(key).is_some_and(|it| it.is_huge()))
        {
            return Err(ExchangeError::HugeKey);
        }
        if page.iter().any(is_open) {
            return Err(ExchangeError::Unfinished);
        }
        Ok(())
    }
}
