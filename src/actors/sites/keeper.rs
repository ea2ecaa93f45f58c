//! The actor of a node's links. It starts the work for each listed site, surveys the members, and
//! answers those who wait for other sites.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::{OptionFuture, join, join4};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::courier::ShardCourier;
use super::home_shards::SiteLineage;
use super::link::SiteLink;
use super::members::survey;
use super::sender::SiteSender;
use super::stages::SiteStages;
use super::status::sites_status;
use crate::actors::requests::request::{AskHome, AwaitSites};
use crate::actors::ring::lifecycle::ProposeChange;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::shard::handle::ShardHandle;
use crate::actors::view::replica::UNBOUNDED;
use crate::actors::view::site_board::LinkTrouble;
use crate::dynamo::coordinator::{Applied, Failure};
use crate::dynamo::key::Partition;
use crate::dynamo::sites::{SharedPrefixes, SiteName, SiteRefusal, SiteSurvey};
use crate::wire::home::HomeAnswer;
use crate::wire::site::{SiteAnswer, SiteCall, SiteQuestion};
use crate::wire::site_status::SitesStatus;

/// The pause between two surveys. A large site takes longer, since each member asks all.
const SURVEY_TIME: Duration = Duration::from_millis(500);
const SURVEY_TIME_EACH: Duration = Duration::from_millis(100);
/// The pause between two surveys while a request waits for other sites.
const WAITING_PAUSE: Duration = Duration::from_millis(10);

/// Asks for the status. With `true` the members are asked first, and otherwise their last reports count.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "SitesStatus")]
pub struct GetSites(pub bool);

/// Asks whether the shard has a key with one of these prefixes. `None` if it does not answer.
#[derive(Debug, Message)]
#[rtype(result = "Option<bool>")]
pub struct ShardHoldsAny(pub SharedPrefixes);

/// Runs a job with the link, on the thread that owns its connections.
#[derive(Debug)]
pub struct WithLink<F>(pub F);

impl<F: FnOnce(SiteLink) -> R, R: Future<Output: 'static>> Message for WithLink<F> {
    type Result = R::Output;
}

/// The actor that runs this node's links to other sites.
#[derive(Debug)]
pub struct SiteKeeper {
    link: SiteLink,
    courier: Option<Rc<ShardCourier>>,
    proposer: Recipient<ProposeChange>,
    /// The work for each other site.
    running: BTreeMap<SiteName, SpawnHandle>,
    /// The fingerprint of the list that this work follows.
    list: Option<u64>,
    survey: SiteSurvey,
    /// Each site has all writes that were acknowledged before this moment.
    arrived: BTreeMap<SiteName, Instant>,
    /// The same by [`SiteSurvey::quorum_lag`], for requests that wait.
    held: BTreeMap<SiteName, Instant>,
    /// The progress of this site's copy.
    copy: Option<(usize, usize)>,
    waiting: Vec<SiteWaiter>,
    is_polling: bool,
}

/// A request that waits until so many sites have the writes before it.
#[derive(Debug)]
struct SiteWaiter {
    since: Instant,
    sites: usize,
    done: oneshot::Sender<()>,
}

impl SiteKeeper {
    /// `proposer` changes the ring when the site's stage changes.
    pub fn new(node: NodeContext, proposer: Recipient<ProposeChange>) -> Self {
        Self {
            link: SiteLink::new(node),
            courier: None,
            proposer,
            running: BTreeMap::new(),
            list: None,
            survey: SiteSurvey::default(),
            arrived: BTreeMap::new(),
            held: BTreeMap::new(),
            copy: None,
            waiting: Vec::new(),
            is_polling: false,
        }
    }

    #[must_use]
    pub fn with_shard(mut self, shard: Option<ShardHandle>) -> Self {
        self.courier = shard.map(|it| ShardCourier::new(self.link.clone(), it).into());
        self
    }

    /// Present while the sites share keys of the shard.
    fn courier(&self) -> Option<&ShardCourier> {
        self.courier.as_deref().filter(|it| it.is_needed())
    }

    /// Starts and ends the work for the sites that have entered and left the list.
    fn follow_list(&mut self, ctx: &mut Context<Self>) {
        let view = self.link.node.view.load();
        let list = view.linking().map(|it| it.list.fingerprint());
        if std::mem::replace(&mut self.list, list) == list {
            return;
        }
        let others: Vec<&SiteName> = view.linking().iter().flat_map(|it| it.others()).collect();
        self.running
            .retain(|site, work| others.contains(&site) || !ctx.cancel_future(*work));
        self.link
            .board()
            .lock()
            .links
            .retain(|site, _| others.contains(&site));
        self.link.board().lock().floor = 0;
        for known in [&mut self.arrived, &mut self.held] {
            known.retain(|site, _| others.contains(&site));
        }
        for site in others {
            self.running.entry(site.clone()).or_insert_with(|| {
                let it = SiteSender::new(self.link.clone(), site.clone());
                let carrying =
                    OptionFuture::from(self.courier.clone().map(|it| it.carry(site.clone())));
                let work = async move {
                    join4(it.clone().run(), it.clone().greet(), it.compare(), carrying).await;
                };
                ctx.spawn(fut::wrap_future(work))
            });
        }
        // Expired values may have waited for a site that is gone now.
        Partition::all()
            .for_each(|partition| self.link.node.records.next_expiry().note(partition, [1]));
    }

    /// Asks the members, and learns what has arrived.
    fn ask_members(&self) -> impl ActorFuture<Self, Output = ()> + use<> {
        let (node, began) = (self.link.node.clone(), Instant::now());
        let tokens: Vec<_> = (self.link.board().lock().links.iter())
            .filter_map(|(site, link)| Some((site.clone(), link.remote?)))
            .collect();
        let on_shard = self.courier.clone().map(async |it| it.survey().await);
        let asked = async move {
            join(survey(&node, None), OptionFuture::from(on_shard))
                .await
                .0
        };
        asked.into_actor(self).map(move |survey, act, _| {
            for (site, (stage, token)) in tokens {
                let lags = [survey.lag(&site, token), survey.quorum_lag(&site, token)];
                let on_shard = act.courier().map_or(Some(began), |it| it.arrived(&site));
                for (known, lag) in [&mut act.arrived, &mut act.held].into_iter().zip(lags) {
                    let at = lag.and_then(|lag| began.checked_sub(lag)).min(on_shard);
                    let latest = known.remove(&site).max(at.filter(|_| stage.exchanges()));
                    // An incomplete site has discarded what had arrived.
                    let latest = latest.filter(|_| !stage.is_incomplete());
                    known.extend(latest.map(|at| (site.clone(), at)));
                }
            }
            act.survey = survey;
            for waiter in std::mem::take(&mut act.waiting) {
                if act.reached(waiter.since) >= waiter.sites {
                    let _gone = waiter.done.send(());
                } else if !waiter.done.is_closed() {
                    act.waiting.push(waiter);
                }
            }
        })
    }

    /// The number of other sites that have all writes before this moment.
    fn reached(&self, since: Instant) -> usize {
        self.held.values().filter(|held| **held >= since).count()
    }

    /// Surveys the members, takes the site's next step, and schedules the next round.
    fn round(&mut self, mut stages: SiteStages, ctx: &mut Context<Self>) {
        self.follow_list(ctx);
        let view = self.link.node.view.load();
        let members = view.ring.as_ref().map_or(0, |ring| ring.members.len());
        let pause = SURVEY_TIME.max(SURVEY_TIME_EACH * u32::try_from(members).unwrap_or(u32::MAX));
        if view.linking().is_none() {
            ctx.run_later(pause, |act, ctx| act.round(stages, ctx));
            return;
        }
        // Read first: the mark that another site has stored was on all members before.
        let told = {
            let knowledge = self.link.board().lock();
            (knowledge.floor, knowledge.echo)
        };
        let stepped = self.ask_members().then(move |(), act, _| {
            let survey = act.survey.clone();
            let has_shard_keys = act.courier().is_none_or(ShardCourier::is_complete);
            async move { (stages.step(&survey, told, has_shard_keys).await, stages) }
                .into_actor(act)
        });
        ctx.spawn(stepped.map(move |(copy, stages), act, ctx| {
            act.copy = copy;
            ctx.run_later(pause, |act, ctx| act.round(stages, ctx));
        }));
    }

    /// Surveys the members until no request waits.
    fn poll(&mut self, ctx: &mut Context<Self>) {
        self.is_polling = !self.waiting.is_empty();
        if self.is_polling {
            ctx.spawn(self.ask_members().map(|(), _, ctx| {
                ctx.run_later(WAITING_PAUSE, Self::poll);
            }));
        }
    }

    fn status(&self, asked: Instant) -> SitesStatus {
        let lags = self
            .arrived
            .iter()
            .map(|(site, at)| (site.clone(), asked.saturating_duration_since(*at)));
        let mut status = sites_status(&self.link, &self.survey, &lags.collect(), self.copy);
        if let Some(courier) = self.courier() {
            courier.amend(&mut status);
        }
        status
    }
}

impl Actor for SiteKeeper {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.set_mailbox_capacity(UNBOUNDED);
        self.round(
            SiteStages::new(self.link.clone(), self.proposer.clone()),
            ctx,
        );
    }
}

impl Handler<GetSites> for SiteKeeper {
    type Result = ResponseActFuture<Self, SitesStatus>;

    fn handle(&mut self, GetSites(is_fresh): GetSites, ctx: &mut Context<Self>) -> Self::Result {
        self.follow_list(ctx);
        let asked = Instant::now();
        if !is_fresh || self.list.is_none() {
            return Box::pin(fut::ready(self.status(asked)));
        }
        Box::pin(self.ask_members().map(move |(), act, _| act.status(asked)))
    }
}

impl Handler<AwaitSites> for SiteKeeper {
    type Result = ResponseActFuture<Self, usize>;

    fn handle(&mut self, wanted: AwaitSites, ctx: &mut Context<Self>) -> Self::Result {
        let view = self.link.node.view.load();
        let sites = wanted
            .sites
            .min(view.linking().map_or(0, |it| it.others().count()));
        let (since, (done, arrived)) = (Instant::now(), oneshot::channel());
        self.waiting.push(SiteWaiter { since, sites, done });
        if !self.is_polling {
            self.poll(ctx);
        }
        let ended = timeout_at(wanted.deadline, arrived).into_actor(self);
        Box::pin(ended.map(move |_, act, _| act.reached(since)))
    }
}

impl Handler<ShardHoldsAny> for SiteKeeper {
    type Result = ResponseFuture<Option<bool>>;

    fn handle(
        &mut self,
        ShardHoldsAny(shared): ShardHoldsAny,
        _: &mut Context<Self>,
    ) -> Self::Result {
        let courier = self.courier.clone();
        Box::pin(async move {
            match courier {
                Some(courier) => courier.holds_any(&shared).await,
                None => Some(false),
            }
        })
    }
}

impl Handler<AskHome> for SiteKeeper {
    type Result = ResponseFuture<HomeAnswer>;

    fn handle(
        &mut self,
        AskHome {
            home,
            call,
            deadline,
        }: AskHome,
        _: &mut Context<Self>,
    ) -> Self::Result {
        let link = self.link.clone();
        Box::pin(async move {
            let away = Failure::Site(SiteRefusal::HomeAway(home.clone()));
            // A site that is known to be away gets no write, so that the answer is definite.
            let Some(envelope) = link
                .envelope(&home)
                .ok()
                .filter(|_| link.board().link(&home, |it| it.is_up()))
            else {
                return away.into();
            };
            let lineage = || SiteLineage::of(link.node.view.load().linking(), &home);
            let asked = lineage();
            match link
                .call(SiteCall(envelope, SiteQuestion::Home(call)), Some(deadline))
                .await
            {
                // A home that was forgotten meanwhile will discard the write.
                Ok(SiteAnswer::Home(answer)) if lineage() == asked => answer,
                Err(LinkTrouble::Unreachable(_) | LinkTrouble::Refused(_)) => away.into(),
                Ok(_) | Err(LinkTrouble::Broken(_)) => {
                    Failure::DeadlineExceeded(Applied::Unknown).into()
                }
            }
        })
    }
}

impl<F: FnOnce(SiteLink) -> R, R: Future + 'static> Handler<WithLink<F>> for SiteKeeper {
    type Result = ResponseFuture<R::Output>;

    fn handle(&mut self, WithLink(job): WithLink<F>, _: &mut Context<Self>) -> Self::Result {
        Box::pin(job(self.link.clone()))
    }
}
