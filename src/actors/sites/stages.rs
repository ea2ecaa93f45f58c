//! The steps that a site takes by itself: it adopts its members' fence, suspends itself if it is
//! outdated, clears, finishes its copy, and opens its homes.

use std::time::Duration;

use actix::Recipient;
use slog::{info, warn};
use tokio::time::Instant;

use super::link::SiteLink;
use super::members::{raise_revision, store_links};
use crate::actors::ring::lifecycle::ProposeChange;
use crate::actors::ring::ring_keeper::Forgetting;
use crate::actors::store::store_keeper::{DiscardShared, GetStoreStatus};
use crate::dynamo::key::{Partition, fmix64};
use crate::dynamo::ring::Change;
use crate::dynamo::sites::{Fence, Linking, SiteChange, SiteRevision, SiteStage, SiteSurvey};
use crate::wire::site::{SiteAnswer, SiteQuestion};

/// After this time, no request from before a clearing still carries a shared value.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// While shared keys change, the site's revision rises about this often. A node waits this long for each member.
const RAISE_TIME: Duration = Duration::from_secs(1);

/// Takes the steps that need no operator, such as suspending an outdated site or finishing its copy.
#[derive(Debug)]
pub(super) struct SiteStages {
    link: SiteLink,
    proposer: Recipient<ProposeChange>,
    /// The token of the clearing for which this node has discarded its records, and since when.
    discarded: Option<(u64, Instant)>,
    /// When this node may raise the revision again.
    next_raise: Instant,
}

impl SiteStages {
    pub(super) fn new(link: SiteLink, proposer: Recipient<ProposeChange>) -> Self {
        Self {
            link,
            proposer,
            discarded: None,
            next_raise: Instant::now(),
        }
    }

    /// Takes the next step. The floor and the echo are what other sites had told before the survey began.
    /// `has_shard_keys` is false while the shard lacks shared keys. Returns the progress of a copy.
    pub(super) async fn step(
        &mut self,
        survey: &SiteSurvey,
        (floor, echo): (u64, Option<SiteRevision>),
        has_shard_keys: bool,
    ) -> Option<(usize, usize)> {
        let (node, view) = (self.link.node.clone(), self.link.node.view.load());
        let linking = view
            .linking()
            .filter(|_| view.epoch() == survey.epoch && !view.doubtful)?;
        let tombstones = node.store.send(GetStoreStatus).await.ok()?.tombstones;
        self.link.board().lock().tombstones = tombstones;
        // A node that was running has every fence, since each is stored on all members.
        if !survey.is_majority() && self.link.board().lock().basis.is_none() {
            return None;
        }
        let is_exposed = linking.stage.exchanges() && linking.others().count() > 0;
        let Fence { mark, revision, .. } = self.adopt(survey, linking).await?;
        let is_older =
            echo.is_some_and(|it| it.token == linking.token && revision.unwrap_or(0) < it.number);
        if is_exposed && (survey.is_restored() || mark < floor || is_older) {
            warn!(
                node.log,
                "this site was restored or is outdated; its link is suspended until `quorate site rejoin`"
            );
            self.propose(survey, linking, SiteChange::Enter(SiteStage::Suspended))
                .await;
            // An operator may act at once, and must not be overruled in the next step.
            node.view
                .load()
                .linking()
                .filter(|it| it.stage == SiteStage::Suspended)?;
            return store_links(&node, |stored| stored.is_restored = false)
                .await
                .ok()
                .and(None);
        }
        if self.link.board().lock().stored.is_restored {
            store_links(&node, |stored| stored.is_restored = false)
                .await
                .ok()?;
        }
        {
            let mut knowledge = self.link.board().lock();
            knowledge.basis = Some(survey.basis());
            if survey.silent.is_empty() || knowledge.addresses.is_empty() {
                let all = survey.reports.values().filter_map(|it| it.address.clone());
                knowledge.addresses = all.collect();
                // The members may share the address of a balancer.
                knowledge.addresses.dedup();
            }
        }
        // An older copy must not count on before it has heard the others.
        let has_heard = |site| self.link.board().link(site, |link| link.is_up());
        if is_exposed && survey.silent.is_empty() && linking.others().all(has_heard) {
            self.settle(survey, linking).await;
        }
        if let Some(generation) = self.later_generation(linking) {
            self.propose(survey, linking, SiteChange::Follow(generation))
                .await;
            return None;
        }
        match linking.stage {
            SiteStage::Clearing => self.clear(survey, linking).await.and(None),
            SiteStage::Copying => self.copy(survey, linking, has_shard_keys).await,
            SiteStage::Linked if !linking.opening.is_empty() => {
                self.open(survey, linking).await.and(None)
            }
            SiteStage::Linked | SiteStage::Closed | SiteStage::Suspended => None,
        }
    }

    /// Raises the revision after a change of shared keys, so that a copy of the site without it is noticed.
    async fn settle(&mut self, survey: &SiteSurvey, linking: &Linking) {
        let (board, now) = (self.link.board(), Instant::now());
        if now < self.next_raise || !std::mem::take(&mut board.lock().has_changes) {
            return;
        }
        self.next_raise = now
            + survey
                .reports
                .values()
                .map(|_| RAISE_TIME)
                .sum::<Duration>();
        let (raised, token) = (
            raise_revision(&self.link.node, linking, survey).await,
            linking.token,
        );
        match raised {
            Some(number) => board.lock().settled = Some(SiteRevision { token, number }),
            None => board.lock().has_changes = true,
        }
    }

    /// Stores the highest numbers of all members, and returns them.
    async fn adopt(&self, survey: &SiteSurvey, linking: &Linking) -> Option<Fence> {
        let own = self.link.board().lock().stored.fence.clone();
        let mut fence = own.clone();
        fence.follow(linking);
        survey
            .reports
            .values()
            .for_each(|report| fence.join(&report.fence));
        if !survey.is_restored() {
            // A mark tells a restored member that the site around it was not restored.
            fence.mark = fence.mark.max(1);
        }
        if fence != own {
            store_links(&self.link.node, |stored| {
                stored.fence.follow(linking);
                stored.fence.join(&fence);
            })
            .await
            .ok()?;
        }
        Some(fence)
    }

    async fn clear(&mut self, survey: &SiteSurvey, linking: &Linking) -> Option<()> {
        let node = &self.link.node;
        if self
            .discarded
            .is_none_or(|(token, _)| token != linking.token)
        {
            // An older copy of this node's directory is then outdated, as after a removal of tombstones.
            node.ring_keeper
                .send(Forgetting {
                    epoch: survey.epoch,
                })
                .await
                .ok()?
                .ok()?;
            for partition in Partition::all() {
                node.store.send(DiscardShared(partition)).await.ok()?.ok()?;
            }
            self.discarded = Some((linking.token, Instant::now()));
        }
        let has_settled = self
            .discarded
            .is_some_and(|(_, since)| since.elapsed() >= SETTLE_TIME);
        self.link.board().lock().cleared =
            (has_settled && !node.records.holds_hints()).then_some(linking.token);
        if survey.is_cleared(linking.token) && self.is_first(survey) {
            self.propose(survey, linking, SiteChange::Enter(SiteStage::Copying))
                .await;
        }
        Some(())
    }

    /// The copy is complete once any site that has all keys has sent them.
    async fn copy(
        &self,
        survey: &SiteSurvey,
        linking: &Linking,
        has_shard_keys: bool,
    ) -> Option<(usize, usize)> {
        let answers = self.progress(linking).await.into_iter().flatten();
        let (is_complete, progress) = answers.max()?;
        if is_complete && has_shard_keys && self.is_first(survey) {
            self.propose(survey, linking, SiteChange::Enter(SiteStage::Linked))
                .await;
        }
        Some(progress)
    }

    /// The generation of another site, if it is later than this one's. Any member may be the only one that has heard it.
    fn later_generation(&self, linking: &Linking) -> Option<u32> {
        Some(self.link.board().lock().generation).filter(|it| *it > linking.generation)
    }

    async fn open(&self, survey: &SiteSurvey, linking: &Linking) -> Option<()> {
        let ring = self.link.node.view.load().ring.clone()?;
        // Another site may have the write of a dead holder, which must be replaced before it can merge with a later one.
        let has_arrived = |site| {
            let remote = self.link.board().link(site, |link| link.remote);
            remote.is_some_and(|(_, token)| survey.lag(site, token).is_some())
        };
        let has_sent = linking.generation == 0 || linking.others().all(has_arrived);
        (self.is_first(survey) && has_sent && !ring.has_pending_shared_keys()).then_some(())?;
        let answers = self.progress(linking).await;
        answers
            .iter()
            .all(|it| matches!(it, Some((true, _))))
            .then_some(())?;
        let is_behind = linking.opens_strong_keys() && self.later_generation(linking).is_some();
        (!is_behind).then_some(())?;
        self.propose(survey, linking, SiteChange::Open).await;
        Some(())
    }

    /// For each other site, whether it has sent all that it had, and how far it has got.
    async fn progress(&self, linking: &Linking) -> Vec<Option<(bool, (usize, usize))>> {
        let asked = linking.others().map(async |site| {
            self.link
                .board()
                .link(site, |link| link.confirms())
                .then_some(())?;
            let SiteAnswer::Progress(is_complete, progress) =
                self.link.ask(site, SiteQuestion::Progress).await.ok()?
            else {
                return None;
            };
            Some((is_complete, progress))
        });
        futures_util::future::join_all(asked).await
    }

    /// One member proposes, so that they do not outbid each other.
    fn is_first(&self, survey: &SiteSurvey) -> bool {
        survey.reports.keys().next() == Some(&self.link.node.me())
    }

    /// A proposal that fails is made again in the next step.
    async fn propose(&self, survey: &SiteSurvey, linking: &Linking, change: SiteChange) {
        let Ok(mut next) = change.after(Some(linking)) else {
            return;
        };
        next.renew(fmix64(linking.token.wrapping_add(1)));
        let (stage, change) = (next.stage.as_str(), Change::Link(next.into()));
        if let Ok(Ok(_)) = self
            .proposer
            .send(ProposeChange {
                epoch: survey.epoch,
                change,
            })
            .await
        {
            info!(self.link.node.log, "the stage of this site changed"; "event.action" => "site-stage",
                "quorate.site" => %linking.name, "quorate.site_stage" => stage);
        }
    }
}
