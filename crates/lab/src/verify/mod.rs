//! Checks the promises. Clients read and write during faults, and their recorded history is checked
//! afterwards.

mod answer;
mod cache;
mod fault_kind;
mod faulted;
mod faults;
mod final_reads;
mod increments;
mod members;
mod mirrors;
mod move_fault;
mod operator;
mod recorder;
mod redis;
mod report;
mod schedule;
mod session;
mod sites;
mod strong;

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

pub use self::sites::SHARD_PREFIX;
pub use cache::CacheClients;
pub use fault_kind::FaultKind;
use faults::Faults;
use futures_util::future::{OptionFuture, join};
use mirrors::Mirrors;
use operator::{OVER_WITHIN, still_moving, until_all_up};
pub use quorate_check::check::MISSING_READS;
use quorate_check::check::{self, Verdict};
use quorate_check::history::{History, HistoryLine, Rest, Run, RunPhase, micros};
pub use quorate_check::workload::Workload;
use quorate_core::text;
use quorate_core::text::counted;
use recorder::Recorder;
use schedule::ScheduledFault;
use session::Sessions;
pub use strong::RulePlan;
use strong::{ClientSetting, QueueClients, RuleOperator, StrongClients};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::Error;
use super::harness::node::Wiring;
use super::harness::simulator::Simulator;
use super::harness::{Cluster, Endpoints, fake_time};
use crate::client::Credentials;
use crate::terminal::{Format, Streams, line};

/// The smallest cluster that can spare a member.
const LEAST_TO_CHANGE: u16 = 3;

/// The options of a run.
pub struct VerifyOptions {
    /// The client addresses of an existing cluster. If there are none, the run starts its own.
    pub endpoints: Vec<String>,
    pub credentials: Credentials,
    pub workloads: Vec<Workload>,
    /// The faults that happen, each kind once.
    pub faults: Vec<FaultKind>,
    /// The seed of all random choices.
    pub seed: u64,
    pub time: Duration,
    /// The number of nodes, of each site if there are several.
    pub nodes: u16,
    /// The number of linked clusters, which have clients of their own instead of the workloads.
    pub sites: Option<usize>,
    pub sessions: u32,
    /// How long the replicas may take to converge. Zero skips that check.
    pub converge: Duration,
    /// How long after their first final reads the nodes are read again.
    pub settle: Duration,
    /// The directory for data and logs. The default one is kept only after a failed run.
    pub dir: Option<PathBuf>,
    pub history: Option<PathBuf>,
    pub flags: Vec<String>,
    /// Instead of the workloads and faults: this many INCRs, while each node is killed in turn.
    pub increments: Option<u32>,
    /// Whether the clients use caches instead of the workloads.
    pub cache: bool,
    /// If clients of strong keys run beside the workloads: what happens to their rule.
    pub strong: Option<RulePlan>,
    /// The same for the clients of queues, whose rule cannot change during the run.
    pub queues: Option<RulePlan>,
    /// The command that repeats the run.
    pub command: String,
    /// Whether a watcher mirrors the keys of each workload.
    pub watches: bool,
    /// The clients' pauses are this many times as long as usual.
    pub pause_factor: u32,
    /// What runs the nodes in place of processes.
    pub simulator: Option<Rc<dyn Simulator>>,
}

impl VerifyOptions {
    /// Whether the time suffices for each kind of fault to happen in a single cluster.
    pub fn has_time_for_faults(&self) -> bool {
        self.faults.iter().all(|kind| self.schedules(*kind))
    }

    /// Whether a fault of this kind happens in a single cluster.
    pub fn schedules(&self, kind: FaultKind) -> bool {
        self.schedule().iter().any(|step| step.kind == kind)
    }

    fn schedule(&self) -> Vec<ScheduledFault> {
        schedule::schedule(&self.faults, self.nodes.into(), self.seed, self.time)
    }

    /// Starts a cluster with these flags, and spare nodes for the faults.
    pub async fn start_cluster(
        &self,
        wiring: Wiring,
        dir: &Path,
        flags: &[String],
    ) -> Result<Cluster, Error> {
        let nodes = (self.nodes, schedule::spares(&self.faults));
        Cluster::start(nodes, wiring, dir, flags, self.simulator.as_ref()).await
    }

    /// Runs the clients, and those of the simulation beside them.
    async fn with_further_clients<T>(
        &self,
        endpoints: &Endpoints,
        clients: impl Future<Output = T>,
    ) -> T {
        let Some(simulator) = &self.simulator else {
            return clients.await;
        };
        simulator.clients_begin(endpoints.clone());
        let outcome = clients.await;
        simulator.clients_end();
        outcome
    }
}

/// Runs the test and checks its history. All started processes end with it.
pub async fn run(
    options: VerifyOptions,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let (mut interrupt, mut terminate) = (
        signal(SignalKind::interrupt())?,
        signal(SignalKind::terminate())?,
    );
    tokio::select! {
        result = run_and_check(options, format, streams) => result,
        _ = interrupt.recv() => Err(Error::Interrupted),
        _ = terminate.recv() => Err(Error::Interrupted),
    }
}

/// Runs the test and checks its history, without handlers for signals.
pub async fn run_and_check(
    mut options: VerifyOptions,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    if options.workloads.iter().any(|it| it.uses_redis()) && !options.endpoints.is_empty() {
        return Err(Error::Usage(
            "these workloads require the Redis listeners of a cluster that verify starts: omit W12, \
             W15, W16 and W17, or --endpoints",
        ));
    }
    if options.workloads.contains(&Workload::W17) {
        options.workloads.retain(|it| *it != Workload::W17);
        options.strong.get_or_insert(RulePlan::Steady);
    }
    let options = &options;
    let (seed, kinds) = (options.seed, &options.faults);
    if kinds.contains(&FaultKind::Clock) {
        fake_time(1)?;
    }
    if options.simulator.is_none() && kinds.iter().any(|kind| kind.is_simulated()) {
        return Err(Error::Usage(
            "only the simulation has faults of machines and of single links: run make simulate",
        ));
    }
    sites::check_options(options)?;
    if options.nodes < LEAST_TO_CHANGE && kinds.iter().any(|kind| kind.changes_members()) {
        return Err(Error::Usage(
            "membership faults require at least three nodes",
        ));
    }
    let temporary = || std::env::temp_dir().join(format!("quorate-verify-{}", std::process::id()));
    let dir = options.dir.clone().unwrap_or_else(temporary);
    fs::create_dir_all(&dir).map_err(Error::file(&dir))?;
    if let Some(count) = options.increments {
        let checked = increments::run(count.into(), options, &dir, format, streams).await;
        return clean_up(checked, options, &dir, streams);
    }
    if options.cache {
        writeln!(streams.stderr, "seed {seed}")?;
        let checked = cache::run(options, &dir, format, streams).await;
        return clean_up(checked, options, &dir, streams);
    }
    let history = || dir.join(format!("history-{seed}.jsonl"));
    let history = options.history.clone().unwrap_or_else(history);
    writeln!(
        streams.stderr,
        "seed {seed}; history: {}",
        history.display()
    )?;
    let recorder = RefCell::new(Recorder::create(&history)?);
    recorder.borrow_mut().record(HistoryLine::Run(Run {
        seed,
        command: options.command.clone(),
        faults: kinds.iter().map(|kind| kind.name()).collect(),
    }));
    let result = if let Some(count) = options.sites {
        sites::run(count, options, &dir, &recorder, streams).await
    } else if options.endpoints.is_empty() {
        with_faults(options, &dir, &recorder, streams).await
    } else {
        let endpoints = Rc::new(RefCell::new(options.endpoints.clone()));
        let mirrors = Some(Mirrors::start(options, &endpoints));
        Sessions::run(options, &endpoints, &Cell::new(true), &recorder).await;
        sleep(options.settle).await;
        read_finally(options, &options.endpoints, mirrors, &recorder, streams).await
    };
    recorder.borrow_mut().finish()?;
    result?;
    let checked = conclude(&recorder.borrow().history, format, streams);
    clean_up(checked, options, &dir, streams)
}

/// Removes a temporary directory, unless the run has failed.
fn clean_up(
    checked: Result<(), Error>,
    options: &VerifyOptions,
    dir: &Path,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    if options.dir.is_none() && checked.is_ok() {
        fs::remove_dir_all(dir).map_err(Error::file(dir))?;
    } else {
        writeln!(streams.stderr, "kept: {}", dir.display())?;
    }
    checked
}

/// Schedules the faults, and starts a cluster that is fit for them.
async fn start_for_faults(
    options: &VerifyOptions,
    dir: &Path,
    streams: &mut Streams<'_>,
) -> Result<(Cluster, Vec<ScheduledFault>), Error> {
    let (kinds, nodes) = (&options.faults, options.nodes);
    if !options.has_time_for_faults() {
        return Err(Error::Usage(
            "the run is too short for all faults: allow ten seconds for each, or choose fewer",
        ));
    }
    let at = dir.display();
    writeln!(
        streams.stderr,
        "starting {} in {at}",
        counted(nodes, "node")
    )?;
    let wiring = Wiring::relayed_if(kinds.iter().any(|kind| kind.needs_relay()));
    let cluster = options.start_cluster(wiring, dir, &options.flags).await?;
    Ok((cluster, options.schedule()))
}

/// Runs a cluster of its own, which ends with the run.
async fn with_faults(
    options: &VerifyOptions,
    dir: &Path,
    recorder: &RefCell<Recorder>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let kinds = &options.faults;
    let (mut cluster, steps) = start_for_faults(options, dir, streams).await?;
    let (endpoints, over) = (cluster.endpoints(), Cell::new(false));
    let are_up = until_all_up(&cluster).await;
    let setting = ClientSetting {
        options,
        endpoints: &endpoints,
        recorder,
    };
    if options.workloads.iter().any(|it| it.uses_redis()) {
        RuleOperator::begin(redis::ORDINARY_PREFIX, RulePlan::Never, setting).await?;
    }
    let queues = QueueClients::prepare(setting).await?;
    let strong = StrongClients::prepare(setting).await?;
    recorder.borrow_mut().set_all_up(are_up);
    let mirrors = Mirrors::start(options, &endpoints);
    let failing = async {
        let faults = Faults {
            cluster: &mut cluster,
            recorder,
            streams,
            disks_lost_by: &mut Vec::new(),
            are_planned: kinds.iter().all(|kind| kind.is_planned()),
        };
        let stuck = faults.run(&steps, Instant::now()).await;
        over.set(true);
        stuck
    };
    let working = Sessions::run(options, &endpoints, &over, recorder);
    let ordering = OptionFuture::from(strong.as_ref().map(|it| it.work(&over)));
    let queueing = OptionFuture::from(queues.as_ref().map(|it| it.work(&over)));
    let both = async { tokio::join!(working, failing, join(ordering, queueing)).1 };
    let stuck = options
        .with_further_clients(&endpoints, Box::pin(both))
        .await;
    recorder.borrow_mut().set_all_up(false);
    let stuck = stuck?;
    // After an unfinished change the harness does not know who the owners are.
    let compares = stuck.is_none() && !options.converge.is_zero();
    if kinds.iter().any(|kind| kind.changes_members()) {
        writeln!(streams.stderr, "waiting for partition transfers to finish")?;
        let rest = HistoryLine::Rest(until_at_rest(&cluster, stuck).await);
        recorder.borrow_mut().record(rest);
    }
    cluster.ready().await?;
    if compares {
        writeln!(streams.stderr, "comparing the replicas")?;
        let keys = recorder.borrow().keys.clone();
        let converged = final_reads::converge(&keys, &cluster.admins(), options.converge).await;
        (recorder.borrow_mut()).record(HistoryLine::Convergence(converged));
    }
    if let Some(queues) = queues {
        writeln!(streams.stderr, "draining the queues")?;
        queues.finish().await;
    }
    let endpoints = endpoints.borrow().clone();
    OptionFuture::from(strong.as_ref().map(StrongClients::read_all)).await;
    read_finally(options, &endpoints, Some(mirrors), recorder, streams).await?;
    // A simulation has removed all tombstones by now, so this round shows a deleted value that has returned.
    OptionFuture::from(strong.map(StrongClients::finish)).await;
    cluster.check()
}

/// Waits until no partition moves, unless a change is `stuck` already.
async fn until_at_rest(cluster: &Cluster, stuck: Option<String>) -> Rest {
    let began = Instant::now();
    let within = stuck.as_ref().map_or(OVER_WITHIN, |_| Duration::ZERO);
    let mut restless = still_moving(cluster, within).await;
    restless.extend(stuck);
    let after = micros(began.elapsed());
    Rest { after, restless }
}

/// Reads everything from every node, and again later. The mirrors must then show the same.
async fn read_finally(
    options: &VerifyOptions,
    endpoints: &[String],
    mirrors: Option<Mirrors>,
    recorder: &RefCell<Recorder>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let keys = recorder.borrow().all_keys().len();
    writeln!(
        streams.stderr,
        "reading {} from every node",
        counted(keys, "key")
    )?;
    let read = |phase| final_reads::read_all(phase, endpoints, options, recorder);
    read(RunPhase::Final1).await;
    sleep(options.settle).await;
    writeln!(streams.stderr, "reading them again")?;
    read(RunPhase::Final2).await;
    if let Some(mirrors) = mirrors {
        mirrors.compare(recorder).await;
    }
    if let Some(simulator) = &options.simulator {
        simulator.conclude(endpoints.to_vec()).await;
    }
    Ok(())
}

/// Checks a recorded history again.
pub fn check(path: &Path, format: Format, streams: &mut Streams<'_>) -> Result<(), Error> {
    let mut history = History::default();
    let text = text::read(path).map_err(Error::file(path))?;
    let lines = text.lines().zip(1..);
    for (line, number) in lines.filter(|(line, _)| !line.trim().is_empty()) {
        history.add_text(number, line)?;
    }
    conclude(&history, format, streams)
}

/// Checks the history and shows the result.
fn conclude(history: &History, format: Format, streams: &mut Streams<'_>) -> Result<(), Error> {
    let report = check::check(history)?;
    match format {
        Format::Json => line(streams.data, &report::json(&report, history)?)?,
        Format::Table => report::text(streams.data, &report, history)?,
    }
    streams.data.flush()?;
    result_of(&report.verdict, report.violations.len())
}

/// How the command ends.
fn result_of(verdict: &Verdict, violations: usize) -> Result<(), Error> {
    match verdict {
        Verdict::Ok => Ok(()),
        Verdict::Violated => Err(Error::Violated(violations)),
        Verdict::Void => Err(Error::Void),
    }
}
