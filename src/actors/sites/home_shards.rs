//! One thread's way to the shards of other sites. Its forwarders are callers of those shards, so they have the same exact
//! retries and held pops as within a site.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use actix::{Actor, Addr};
use tokio::sync::watch;
use tokio::time::sleep;

use super::link::SiteLink;
use crate::actors::shard::forwarder::{MessageSink, ShardForwarder, relay_link, reply_to};
use crate::actors::shard::links::LeaderLink;
use crate::dynamo::sites::{ForgottenSites, Linking, SiteName, SiteRefusal};
use crate::shard::{ShardRequest, SharingProgress, SharingRequest};

/// The pause before the next node of a site is tried.
const REDIAL_PAUSE: Duration = Duration::from_millis(100);

/// The pause before a home is asked again how many sites have its writes.
const PROGRESS_PAUSE: Duration = Duration::from_millis(10);

/// While it stays the same, the name of a site stands for the same shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SiteLineage(u64, ForgottenSites);

pub struct HomeShards {
    link: SiteLink,
    open_pops: watch::Sender<()>,
    messages: Option<MessageSink>,
    forwarders: RefCell<BTreeMap<SiteName, (SiteLineage, Addr<ShardForwarder>)>>,
}

impl SiteLineage {
    /// `None` unless the two sites are listed, and this one exchanges keys.
    pub fn of(linking: Option<&Linking>, site: &SiteName) -> Option<Self> {
        let list = &linking.filter(|it| it.stage.exchanges())?.list;
        (list.sites.contains(site)).then(|| Self(list.origin, list.forgotten.clone()))
    }
}

impl HomeShards {
    /// `messages` publishes what forwarded scripts and transactions have published.
    pub fn new(
        link: SiteLink,
        open_pops: watch::Sender<()>,
        messages: Option<MessageSink>,
    ) -> Self {
        Self {
            link,
            open_pops,
            messages,
            forwarders: RefCell::default(),
        }
    }

    /// A site that is known to be away gets no request, so that the answer is definite.
    pub fn forwarder(&self, site: &SiteName) -> Result<Addr<ShardForwarder>, SiteRefusal> {
        let lineage = SiteLineage::of(self.link.node.view.load().linking(), site);
        let lineage = lineage.filter(|_| !self.link.board().link(site, |it| it.is_away()));
        let lineage = lineage.ok_or_else(|| SiteRefusal::HomeAway(site.clone()))?;
        let mut forwarders = self.forwarders.borrow_mut();
        let known = forwarders.get(site);
        if let Some((_, forwarder)) = known.filter(|it| it.0 == lineage && it.1.connected()) {
            return Ok(forwarder.clone());
        }
        let forwarder =
            ShardForwarder::of_guest(self.open_pops.clone(), self.messages.clone()).start();
        actix::spawn(keep_linked(
            self.link.clone(),
            (site.clone(), lineage.clone()),
            forwarder.clone(),
        ));
        forwarders.insert(site.clone(), (lineage, forwarder.clone()));
        Ok(forwarder)
    }

    /// Returns when so many other sites have all writes that this home has acknowledged so far.
    pub async fn await_copies(&self, home: &SiteName, sites: usize) {
        let mut end = None;
        loop {
            if let Ok(forwarder) = self.forwarder(home)
                && let Some(progress) = sharing_progress(&forwarder).await
            {
                let end = *end.get_or_insert(progress.end);
                if progress.held.values().filter(|it| **it >= end).count() >= sites {
                    return;
                }
            }
            sleep(PROGRESS_PAUSE).await;
        }
    }
}

pub(super) async fn sharing_progress(shard: &Addr<ShardForwarder>) -> Option<SharingProgress> {
    let reply = reply_to(shard, ShardRequest::Sharing(SharingRequest::Progress)).await?;
    rmp_serde::from_slice(&reply).ok()
}

/// Any node of the site passes the link on to its leader, or closes it. A forgotten home still runs the requests that
/// reach it late, and its rejoin discards them. So its replies count no more.
async fn keep_linked(
    link: SiteLink,
    (site, lineage): (SiteName, SiteLineage),
    forwarder: Addr<ShardForwarder>,
) {
    let is_same =
        || SiteLineage::of(link.node.view.load().linking(), &site).as_ref() == Some(&lineage);
    for turn in (0..).take_while(|_| is_same()) {
        if link.board().link(&site, |it| it.is_up())
            && let Some(duplex) = link.open_to_shard(&site, turn).await
        {
            relay_link(LeaderLink::over(duplex), &forwarder, is_same).await;
        }
        sleep(REDIAL_PAUSE).await;
    }
    ShardForwarder::retire(&forwarder);
}
