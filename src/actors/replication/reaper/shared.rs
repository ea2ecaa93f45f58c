//! The removal of tombstones that other sites share. The first listed site leads it in three steps: all
//! sites confirm them and raise their marks, all store these marks as floors, and after the grace period
//! all forget them. [`crate::dynamo::sites::Fence`] has the reason.
//!
//! The floors wait for the next sweep, or they would refuse the calls that are in flight.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use actix::prelude::{Handler, Message, ResponseFuture};
use bytes::Bytes;

use super::Reaper;
use super::agreement::{Agreement, CALL_TIME, Records, blocked_by_view};
use crate::actors::replication::exchange::ExchangeError;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::sites::link::SiteLink;
use crate::actors::sites::members::{raise_mark, store_floors};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::quorum::Fault;
use crate::dynamo::sites::{Linking, SiteName};
use crate::wire::site::{Confirmation, KeyStates, OwnerQuestion, SiteAnswer, SiteQuestion};

/// What the sites have answered to the confirmations so far.
#[derive(Debug, Default)]
pub(super) struct SiteRound {
    marks: BTreeMap<SiteName, u64>,
    /// The longest grace period of the other sites.
    grace: Duration,
}

impl SiteRound {
    fn note(&mut self, site: SiteName, mark: u64, grace: Duration) {
        let known = self.marks.entry(site).or_default();
        (*known, self.grace) = (mark.max(*known), grace.max(self.grace));
    }
}

/// The leader's steps in one pass. A site that fails holds up only the shared tombstones.
pub(super) struct SharedRemoval<'a> {
    link: &'a SiteLink,
    linking: Option<&'a Linking>,
    round: &'a RefCell<SiteRound>,
    /// A site that is away, or has failed in this pass.
    away: Option<SiteName>,
    /// The same, once a tombstone has waited for it.
    pub(super) blocked: Option<SiteName>,
}

impl<'a> SharedRemoval<'a> {
    pub(super) fn new(link: &'a SiteLink, view: &'a View, round: &'a RefCell<SiteRound>) -> Self {
        let linking = view.linking();
        let away = linking.and_then(|it| link.board().away(it)).cloned();
        Self {
            link,
            linking,
            round,
            away,
            blocked: None,
        }
    }

    fn is_shared(&self, key: &Key) -> bool {
        self.linking.is_some_and(|it| it.shares(key.as_bytes()))
    }

    /// The shared records, and the others.
    pub(super) fn split(&self, records: Records) -> (Records, Records) {
        records
            .into_iter()
            .partition(|(key, _)| self.is_shared(key))
    }

    /// How long a tombstone waits, if this node may remove it. A shared one always waits for the full
    /// period, since a value that has expired here may not have expired in another site.
    pub(super) fn grace_of(
        &mut self,
        key: &Key,
        own: Duration,
        full: Duration,
    ) -> Option<Duration> {
        if !self.is_shared(key) {
            return Some(own);
        }
        self.blocked.clone_from(&self.away);
        let may_remove = self.away.is_none() && self.linking.is_some_and(Linking::leads);
        may_remove.then_some(full.max(self.round.borrow().grace))
    }

    async fn ask(&mut self, question: SiteQuestion) -> Option<Vec<(SiteName, SiteAnswer)>> {
        let linking = self
            .linking
            .filter(|it| it.leads() && self.away.is_none())?;
        let answers = self.link.ask_all(linking, &question).await;
        answers
            .map_err(|site| (self.away, self.blocked) = (Some(site.clone()), Some(site)))
            .ok()
    }

    async fn ask_owners(
        &mut self,
        partition: Partition,
        question: fn(KeyStates) -> OwnerQuestion,
        records: &Records,
    ) -> Option<Vec<(SiteName, SiteAnswer)>> {
        records.first()?;
        let states = records
            .iter()
            .map(|(key, state)| (key.as_bytes().clone(), state.clone()));
        self.ask(SiteQuestion::Owner(
            partition.number(),
            question(states.collect()),
        ))
        .await
    }

    /// Returns those of this site's agreed tombstones that all sites have confirmed.
    pub(super) async fn confirm(&mut self, partition: Partition, agreed: Records) -> Records {
        self.try_confirm(partition, agreed)
            .await
            .unwrap_or_default()
    }

    async fn try_confirm(&mut self, partition: Partition, agreed: Records) -> Option<Records> {
        let mut differing = Vec::new();
        for (site, answer) in self
            .ask_owners(partition, OwnerQuestion::Confirm, &agreed)
            .await?
        {
            let SiteAnswer::Confirmed(confirmation) = answer else {
                return None;
            };
            differing.extend(confirmation.differing);
            self.round
                .borrow_mut()
                .note(site, confirmation.mark, confirmation.grace);
        }
        // Last, so that an outdated leader is refused before it raises its mark.
        let mark = raise_mark(&self.link.node).await.ok()?;
        self.round
            .borrow_mut()
            .note(self.linking?.name.clone(), mark, Duration::ZERO);
        let confirmed = agreed
            .into_iter()
            .enumerate()
            .filter(|(place, _)| !differing.contains(place));
        Some(confirmed.map(|(_, record)| record).collect())
    }

    /// Whether all members of all sites have stored the marks of the last sweep as floors.
    pub(super) async fn store_floors(&mut self) -> bool {
        let floors = self.round.borrow().marks.clone();
        let answers = self.ask(SiteQuestion::Floors(floors.clone())).await;
        let Some((linking, _)) = self.linking.zip(answers) else {
            return false;
        };
        store_floors(&self.link.node, linking, &floors)
            .await
            .is_ok()
    }

    /// Returns the tombstones if the other sites have forgotten them. If only some do, the tombstones
    /// return there, and are confirmed again.
    pub(super) async fn forget(&mut self, partition: Partition, due: Records) -> Records {
        let answers = self
            .ask_owners(partition, OwnerQuestion::Forget, &due)
            .await;
        answers.map_or_default(|_| due)
    }
}

/// The leading site asks this owner to confirm tombstones, or to forget them.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<SiteAnswer, Fault>")]
pub struct AnswerSite {
    pub partition: Partition,
    pub records: Vec<(Key, Bytes)>,
    pub forgets: bool,
}

impl Handler<AnswerSite> for Reaper {
    type Result = ResponseFuture<Result<SiteAnswer, Fault>>;

    fn handle(&mut self, asked: AnswerSite, _: &mut Self::Context) -> Self::Result {
        let (node, times) = (self.node.clone(), (self.steady(), self.grace));
        Box::pin(async move { answer(&node, asked, times).await.or(Err(Fault::NotReady)) })
    }
}

async fn answer(
    node: &NodeContext,
    asked: AnswerSite,
    times: (Duration, Duration),
) -> Result<SiteAnswer, ExchangeError> {
    let (
        AnswerSite {
            partition,
            records,
            forgets,
        },
        view,
    ) = (asked, node.view.load());
    let ring = view.ring.as_deref().ok_or(Fault::NotOwner)?;
    if let Some(why) = blocked_by_view(&view, partition) {
        return Err(ExchangeError::Blocked(why));
    }
    let mut local = Agreement::new(node, (&view, ring), partition, times);
    let given = records
        .iter()
        .map(|(key, state)| (key.clone(), Some(state.clone())));
    let merged = node.merge(ring.epoch, given.collect(), CALL_TIME).await?;
    let equal = records
        .iter()
        .zip(merged.states)
        .filter(|(_, own)| own.is_none());
    let agreed = local
        .agree(equal.map(|(record, _)| record.clone()).collect())
        .await?;
    if forgets {
        local.remove(agreed).await?;
        return Ok(SiteAnswer::Differing(Vec::new()));
    }
    let differing = records
        .iter()
        .enumerate()
        .filter(|(_, record)| !agreed.contains(record));
    Ok(SiteAnswer::Confirmed(Confirmation {
        differing: differing.map(|(place, _)| place).collect(),
        mark: raise_mark(node).await?,
        grace: times.1,
    }))
}
