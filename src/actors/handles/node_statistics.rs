//! Statistics of one node and of all members, for the verdict and the console. Any node can gather them.

use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use crate::actors::handles::admin_handle::AdminHandle;
use crate::actors::handles::cluster_query::Answers;
use crate::actors::handles::past_figures::PastFigures;
use crate::actors::handles::rate_history::StepCounts;
use crate::actors::peers::call::{SURVEY_TIME, ask_reachable};
use crate::actors::peers::client::PeerClient;
use crate::actors::requests::handle::Readiness;
use crate::actors::requests::sample::with_waiting;
use crate::actors::view::standing::GoingDown;
use crate::clock::millis;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Ring;
use crate::dynamo::usage::CacheRefusal;
use crate::metrics::counter::Label;
use crate::metrics::operations::Operation;
use crate::metrics::process::Process;
use crate::verdict::{Freshness, HealthSurvey, Vitals, symptoms};
use crate::wire::events::{ClusterEvent, EVENTS_PATH};
use crate::wire::figures::{Figures, HintFigures, MoveFigures, OperationFigures};
use crate::wire::shard_figures::ReplicaFigures;
use crate::wire::top::TopReport;

/// The path at which a node serves its statistics.
pub const PATH: &str = "/peer/v1/figures";
/// The path at which a node serves its hottest keys and slowest requests.
pub const TOP_PATH: &str = "/peer/v1/top";
/// The path at which a node serves its operations of the last hour.
pub const HISTORY_PATH: &str = "/peer/v1/history";

impl AdminHandle {
    /// This node's own statistics.
    pub async fn figures(&self) -> Result<Figures, GoingDown> {
        Ok(with_process(self.observe().await?.0))
    }

    /// This node's vitals and statistics. The statistics of the process are left out, because they cost more to
    /// collect. Each call records the node's symptoms, so the node learns when each symptom began if this is called
    /// regularly.
    pub(super) async fn observe(&self) -> Result<(Figures, Vitals), GoingDown> {
        let (mut figures, mut vitals) = self.measure().await?;
        let mut past = self.past();
        // The time is read under the lock, so that concurrent calls note it in order.
        let now = millis(self.started.elapsed());
        past.episodes.allow_for_stall(now);
        vitals.recent = Some(past.episodes.increase(now, self.totals(&figures, &vitals)));
        figures.symptoms = Some(past.episodes.update(now, symptoms(&vitals, &figures)));
        past.rates.note(&figures);
        Ok((figures, vitals))
    }

    fn past(&self) -> MutexGuard<'_, PastFigures> {
        self.past.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn measure(&self) -> Result<(Figures, Vitals), GoingDown> {
        let (store, entropy) = (self.store().await?, self.entropy().await?);
        let background = self.background.status().await?;
        let vitals = self.vitals(&store, &entropy, self.sites.status(false).await?);
        let view = self.view();
        let (depth, capacity) = self.in_flight();
        let mut unconfirmed = entropy.unconfirmed;
        unconfirmed.retain(|_, partitions| *partitions > 0);
        let hints = store.hints.into_iter().map(|(target, hints)| {
            let figures = HintFigures {
                count: hints.count,
                bytes: hints.bytes,
                oldest_seconds: hints.oldest_seconds,
            };
            (target, figures)
        });
        let done = background.into_iter();
        let done = done.map(|(kind, status)| (kind.to_owned(), status.done_bytes));
        let unsupported = self.redis.unsupported().into_iter();
        let pairs = || entropy.pairs.iter();
        let figures = Figures {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state: vitals.state.clone(),
            waiting_for: vitals.waiting_for.clone(),
            epoch: view.epoch(),
            uptime_ms: millis(self.started.elapsed()),
            operations: self.operations(),
            keys: store.keys,
            tombstones: store.tombstones,
            bytes: store.bytes,
            free_bytes: store.disk.map(|disk| disk.free),
            hints: hints.collect(),
            hints_delivered: store.hints_delivered,
            siblings: self.in_flight.counts().siblings().steps,
            read_repairs: self.reads().repaired,
            keys_repaired: pairs().map(|p| p.keys_repaired).sum(),
            differing: pairs().map(|p| p.partitions_differing as u64).sum(),
            damaged: (store.damaged, store.mended),
            in_flight: (depth as u64, capacity as u64),
            gaining: self.gaining(),
            recovering: view.recovering().count() as u64,
            background: done.collect(),
            unsupported: unsupported
                .map(|(name, count)| (name.to_owned(), count))
                .collect(),
            unconfirmed,
            troubles: vitals.troubles(store.damaged > store.mended),
            stopping: *self.readiness.borrow() == Readiness::Draining,
            refusing: (self.boards.shard().caches().iter())
                .filter(|it| it.refuses_writes)
                .map(|it| (it.prefix.clone(), CacheRefusal::Overfull))
                .collect(),
            strong: MoveFigures {
                pulls: self.records.pulls().open() as u64,
                ..self.boards.moves().figures().clone()
            },
            shard: self.replica_figures(),
            ..Figures::default()
        };
        Ok((figures, vitals))
    }

    /// This node's part in the shard, if the cluster has one.
    pub fn replica_figures(&self) -> Option<ReplicaFigures> {
        let keys = self.boards.shard().counts().keys;
        Some(ReplicaFigures {
            keys,
            bytes: self.boards.shard().bytes(),
            ..(self
                .shard
                .as_ref()
                .filter(|_| !self.view.load().awaits_shard())?)
            .figures()
        })
    }

    /// Asks all members for what the verdict needs.
    pub async fn health_survey(&self, client: &PeerClient) -> Result<HealthSurvey, GoingDown> {
        // Refreshes the status of the sites. If a member answers too late, the verdict uses the last known status.
        let _renewed_or_late = timeout(SURVEY_TIME, self.sites.status(true)).await;
        let (own, asked) = self.observe().await?;
        let own = with_process(own);
        let view = self.view();
        let answers = match view.ring.as_deref() {
            Some(ring) => self.gather(client, ring, PATH, own).await,
            None => vec![(view.me.clone(), Some(own))],
        };
        Ok(HealthSurvey {
            asked,
            answers,
            now_ms: self.boards.time().estimate(),
            ..HealthSurvey::default()
        })
    }

    /// This node's operations of the last hour.
    pub fn history(&self) -> StepCounts {
        self.past().rates.counts.clone()
    }

    /// Each member's operations of the last hour; `None` for one that timed out.
    pub async fn all_histories(&self, client: &PeerClient, ring: &Ring) -> Answers<StepCounts> {
        self.gather(client, ring, HISTORY_PATH, self.history())
            .await
    }

    /// The statistics of every member in ring order; `None` for a member that timed out.
    pub async fn all_figures(
        &self,
        client: &PeerClient,
        ring: &Ring,
    ) -> Result<Answers<Figures>, GoingDown> {
        Ok(self.gather(client, ring, PATH, self.figures().await?).await)
    }

    /// The statistics of every member. Unlike [`Self::all_figures`], this also waits for a member that seems to be lost.
    pub async fn surveyed_figures(&self) -> Result<Answers<Figures>, GoingDown> {
        let others = self.survey(async |it| it.ask_others(PATH, &()).await);
        let (all, own) = tokio::join!(others, timeout(SURVEY_TIME, self.figures()));
        let mut all = all?;
        all.push((self.view().me.clone(), own.ok().transpose()?));
        Ok(all)
    }

    /// The members that answer, but lack writes or may lack some. Figures that such a member reads from its own disk
    /// can be too low.
    pub async fn members_behind(&self) -> Result<Vec<NodeId>, GoingDown> {
        let all = self.surveyed_figures().await?;
        let judged = Freshness::of_all(&all).into_iter().zip(all);
        let behind = judged.filter(|(it, _)| matches!(it, Freshness::Behind { .. }));
        Ok(behind.map(|(_, (id, _))| id).collect())
    }

    /// This node's hottest keys, slowest requests and busiest queues.
    pub fn top(&self) -> TopReport {
        let waiting = self.boards.clients().waiting();
        with_waiting(self.in_flight.sample().report(Instant::now()), waiting)
    }

    /// The same of every member; `None` for one that timed out, or whose version has no sample.
    pub async fn all_tops(&self, client: &PeerClient, ring: &Ring) -> Answers<TopReport> {
        self.gather(client, ring, TOP_PATH, self.top()).await
    }

    /// The journal of each member; `None` for one that timed out.
    pub async fn all_events(
        &self,
        client: &PeerClient,
        own: Vec<ClusterEvent>,
    ) -> Answers<Vec<ClusterEvent>> {
        let view = self.view();
        match view.ring.as_deref() {
            Some(ring) => self.gather(client, ring, EVENTS_PATH, own).await,
            None => vec![(view.me.clone(), Some(own))],
        }
    }

    /// This node's own answer and those of the other members, in ring order.
    async fn gather<T: DeserializeOwned>(
        &self,
        client: &PeerClient,
        ring: &Ring,
        path: &str,
        own: T,
    ) -> Answers<T> {
        let me = &self.view().me;
        let mut all = ask_reachable((client, self.boards.health()), (ring, me), path).await;
        all.push((me.clone(), Some(own)));
        let place = |id: &NodeId| ring.members.iter().position(|member| member.id == *id);
        all.sort_by_key(|(id, _)| place(id));
        all
    }

    fn operations(&self) -> BTreeMap<String, OperationFigures> {
        let counts = self.in_flight.counts();
        let figures = Operation::ALL.iter().map(|operation| {
            let figures = OperationFigures {
                answered: counts.answered(*operation),
                failed: counts.failures(*operation),
                steps: counts.durations(*operation).steps,
            };
            (operation.as_str().to_owned(), figures)
        });
        figures.collect()
    }

    /// Partitions that this node gains and has not verified yet.
    fn gaining(&self) -> u64 {
        let view = self.view();
        let Some(ring) = &view.ring else { return 0 };
        ring.gains(&view.me)
            .filter(|partition| !view.is_complete(*partition))
            .count() as u64
    }
}

fn with_process(figures: Figures) -> Figures {
    let process = Process::look();
    Figures {
        cpu_ms: millis(Duration::try_from_secs_f64(process.cpu_seconds).unwrap_or_default()),
        resident_bytes: process.resident_bytes,
        ..figures
    }
}
