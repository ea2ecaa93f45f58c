//! The links to other sites, as the admin API and the other members reach them.

use actix::Addr;
use futures_util::future::join_all;

use super::site_owner::SiteOwner;
use crate::actors::sites::keeper::{GetSites, ShardHoldsAny, SiteKeeper, WithLink};
use crate::actors::sites::link::SiteLink;
use crate::actors::sites::members::{answer_member, survey};
use crate::actors::view::standing::GoingDown;
use crate::dynamo::quorum::Fault;
use crate::dynamo::sites::{
    Invitation, Linking, MemberReport, SharedPrefixes, SiteName, SiteSurvey,
};
use crate::wire::site::{MemberCall, OwnerCall, SiteAnswer};
use crate::wire::site_status::SitesStatus;

/// Cheap to clone, and `Send`.
#[derive(Debug, Clone)]
pub struct SiteAdmin {
    pub keeper: Addr<SiteKeeper>,
    pub owner: SiteOwner,
}

impl SiteAdmin {
    async fn with_link<R: Future<Output: Send> + 'static>(
        &self,
        job: impl FnOnce(SiteLink) -> R + Send + 'static,
    ) -> Result<R::Output, GoingDown> {
        self.keeper.send(WithLink(job)).await.or(Err(GoingDown))
    }

    /// See [`GetSites`].
    pub async fn status(&self, is_fresh: bool) -> Result<SitesStatus, GoingDown> {
        self.keeper
            .send(GetSites(is_fresh))
            .await
            .or(Err(GoingDown))
    }

    /// The reports of all members.
    pub async fn survey(&self) -> Result<SiteSurvey, GoingDown> {
        self.with_link(async |link| survey(&link.node, None).await)
            .await
    }

    /// The list of the site at these addresses, or of any known site if there are none.
    pub async fn invitation(
        &self,
        own: SiteName,
        mut addresses: Vec<String>,
    ) -> Result<Result<Invitation, String>, GoingDown> {
        self.with_link(async move |link| {
            let view = link.node.view.load();
            if let Some(linking) = view.linking().filter(|_| addresses.is_empty()) {
                addresses.extend(linking.others().flat_map(|site| link.addresses(site)));
            }
            link.invitation(&own, &addresses).await
        })
        .await
    }

    /// See [`SiteLink::is_only_added`].
    pub async fn is_only_added(&self, site: SiteName) -> Result<bool, GoingDown> {
        self.with_link(async move |link| link.is_only_added(&site).await)
            .await
    }

    /// See [`SiteLink::objection_to`].
    pub async fn objection_to(&self, next: Linking) -> Result<Option<String>, GoingDown> {
        self.with_link(async move |link| link.objection_to(&next).await)
            .await
    }

    /// Whether the shard, or a member that answers, has a value under these prefixes.
    pub async fn holds_any(&self, prefixes: &SharedPrefixes) -> Result<bool, GoingDown> {
        let on_shard = self.keeper.send(ShardHoldsAny(prefixes.clone())).await;
        if on_shard.ok().flatten().ok_or(GoingDown)? {
            return Ok(true);
        }
        let (owner, call) = (
            self.owner.clone(),
            OwnerCall::HoldsAny(prefixes.all().to_vec()),
        );
        self.with_link(async move |link| {
            let Some(ring) = link.node.view.load().ring.clone() else {
                return false;
            };
            let asked = ring
                .members
                .iter()
                .map(|member| owner.ask(&link.node, (&ring, &member.id), call.clone()));
            join_all(asked).await.iter().any(
                |answer| matches!(answer, Ok(SiteAnswer::Differing(found)) if !found.is_empty()),
            )
        })
        .await
    }

    /// Answers another member's survey.
    pub async fn answer_member(
        &self,
        call: MemberCall,
    ) -> Result<Result<MemberReport, Fault>, GoingDown> {
        self.with_link(async move |link| answer_member(&link.node, call).await)
            .await
    }

    /// Answers a question that another member has passed on.
    pub async fn answer_as_owner(
        &self,
        (epoch, call): (u64, OwnerCall),
    ) -> Result<Result<SiteAnswer, Fault>, GoingDown> {
        let owner = self.owner.clone();
        self.with_link(async move |link| owner.answer(&link.node, epoch, call).await)
            .await
    }
}
