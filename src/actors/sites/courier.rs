//! Carries the shared keys of the shard from the leaders of other sites to this site's leader, and tells how far the other
//! sites are. The leaders decide all else (`crates/shard/src/sharing.rs`).

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use actix::{Actor, Addr};
use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::home_shards::{HomeShards, sharing_progress};
use super::link::SiteLink;
use crate::actors::shard::forwarder::{ShardForwarder, reply_to};
use crate::actors::shard::handle::ShardHandle;
use crate::dynamo::listing::KeyRange;
use crate::dynamo::ring::shares_shard_keys;
use crate::dynamo::shard_scope::all_parts_of;
use crate::dynamo::sites::{SharedPrefixes, SiteName};
use crate::shard::{
    ShardKeyName, ShardList, ShardPage, ShardRequest, SharingProgress, SharingRequest,
};
use crate::wire::site_status::SitesStatus;

/// The pause while there is nothing to carry, or this node does not lead.
const PAUSE: Duration = Duration::from_millis(100);

/// How long a survey waits for the leader.
const PROGRESS_TIME: Duration = Duration::from_secs(1);

/// While requests wait for other sites, so many surveys take over a minute.
const MOST_MOMENTS: usize = 8192;

pub(super) struct ShardCourier {
    link: SiteLink,
    shard: ShardHandle,
    /// It starts with the first request, since the log keeps track of each forwarder.
    own: OnceCell<Addr<ShardForwarder>>,
    others: HomeShards,
    /// The leader's latest answer, if it follows this node's list of sites.
    progress: RefCell<Option<SharingProgress>>,
    /// The last record of the outbox at some moments, in rising order.
    moments: RefCell<VecDeque<(u64, Instant)>>,
}

impl ShardCourier {
    pub(super) fn new(link: SiteLink, shard: ShardHandle) -> Self {
        Self {
            others: HomeShards::new(link.clone(), watch::Sender::new(()), None),
            link,
            shard,
            own: OnceCell::new(),
            progress: RefCell::default(),
            moments: RefCell::default(),
        }
    }

    fn own(&self) -> &Addr<ShardForwarder> {
        let (shard, peers) = (&self.shard, &self.link.node.peers);
        (self.own).get_or_init(|| {
            ShardForwarder::new(shard.clone(), peers.clone(), watch::Sender::new(())).start()
        })
    }

    /// Whether the sites share keys of the shard.
    pub(super) fn is_needed(&self) -> bool {
        (self.link.node.view.load().linking()).is_some_and(shares_shard_keys)
    }

    /// Carries the keys of one site while this node leads.
    pub(super) async fn carry(self: Rc<Self>, site: SiteName) {
        let ask = async |shard: &Addr<ShardForwarder>, request| {
            let reply = reply_to(shard, ShardRequest::Sharing(request)).await;
            reply.filter(|it| !it.is_empty())
        };
        let mut offer = None;
        loop {
            let leader = self.shard.leadership().borrow().clone();
            let exchange = SharingRequest::Exchange(site.clone(), offer.take().unwrap_or_default());
            if self.is_needed()
                && leader.is_some_and(|it| it.node == self.link.node.me())
                && let Some(pull) = ask(self.own(), exchange).await
                && let Ok(other) = self.others.forwarder(&site)
            {
                offer = ask(&other, SharingRequest::Pull(pull)).await;
            }
            if offer.is_none() {
                sleep(PAUSE).await;
            }
        }
    }

    /// Asks the leader how far the other sites are.
    pub(super) async fn survey(&self) {
        if !self.is_needed() {
            return;
        }
        let began = Instant::now();
        let answer = timeout(PROGRESS_TIME, sharing_progress(self.own())).await;
        let view = self.link.node.view.load();
        let progress = answer.ok().flatten();
        let progress =
            progress.filter(|it| view.linking().is_some_and(|linking| it.follows(linking)));
        if let Some(SharingProgress { end, .. }) = progress {
            let mut moments = self.moments.borrow_mut();
            if moments.back().is_some_and(|it| it.0 != end) {
                self.link.board().lock().has_changes = true;
            }
            while moments.pop_back_if(|it| it.0 >= end).is_some() {}
            if moments.len() == MOST_MOMENTS {
                moments.pop_front();
            }
            moments.push_back((end, began));
        }
        self.progress.replace(progress);
    }

    /// The site has all writes that the shard had acknowledged before this moment.
    pub(super) fn arrived(&self, site: &SiteName) -> Option<Instant> {
        let held = *self.progress.borrow().as_ref()?.held.get(site)?;
        let moments = self.moments.borrow();
        let later = moments.partition_point(|it| it.0 <= held);
        Some(moments.get(later.checked_sub(1)?)?.1)
    }

    /// Whether the shard has a copy of all shared keys.
    pub(super) fn is_complete(&self) -> bool {
        let (view, progress) = (self.link.node.view.load(), self.progress.borrow());
        let known = progress.as_ref().zip(view.linking());
        known.is_some_and(|(progress, linking)| progress.is_complete && progress.follows(linking))
    }

    /// Adds the homes that the shard has not opened, and its records that wait.
    pub(super) fn amend(&self, status: &mut SitesStatus) {
        let progress = self.progress.borrow();
        let view = self.link.node.view.load();
        let Some((progress, linking)) = progress.as_ref().zip(view.linking()) else {
            return status.problems.push(
                "the leader of this site's shard has not answered yet; see `quorate shards`"
                    .to_owned(),
            );
        };
        for home in &mut status.homes {
            let is_own = |record: &Bytes| {
                (linking.list.home_of(record)).is_some_and(|it| *it.0 == home.prefix)
            };
            home.open &= !progress.closed.iter().any(is_own);
        }
        for link in &mut status.sites {
            let waiting = progress
                .held
                .get(&link.name)
                .map_or(0, |it| progress.end - it);
            link.backlog += usize::try_from(waiting).unwrap_or_default();
        }
    }

    /// Whether the shard has a key with one of these prefixes. `None` if it does not answer.
    pub(super) async fn holds_any(&self, shared: &SharedPrefixes) -> Option<bool> {
        let prefixes = shared
            .all()
            .iter()
            .flat_map(|it| all_parts_of(it.as_bytes()));
        for (database, key) in prefixes {
            let mut list = ShardList {
                shard: 0,
                switched: Some(self.link.node.view.load().key_table().switched),
                range: KeyRange::default(),
                prefixes: vec![ShardKeyName { database, key }],
                limit: 1,
                with_values: false,
                with_estimate: false,
                without_time: false,
            };
            loop {
                let reply = reply_to(self.own(), ShardRequest::List(list.clone().into())).await?;
                let page = rmp_serde::from_slice::<ShardPage>(&reply).ok()?.ok()?;
                if !page.keys.is_empty() {
                    return Some(true);
                }
                let Some(next) = page.next else { break };
                list.range.after = Some(next);
            }
        }
        Some(false)
    }
}

impl std::fmt::Debug for ShardCourier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ShardCourier")
    }
}
