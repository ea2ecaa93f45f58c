//! Checks the promises. Clients read and write during faults, and their recorded history is checked
//! afterwards.

mod answer;
mod check;
mod faults;
mod final_reads;
mod history;
mod members;
mod move_fault;
mod operator;
mod recorder;
mod report;
mod schedule;
mod session;
mod workload;

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Error;
use super::harness::{Cluster, Endpoints, fake_time};
use crate::client::Credentials;
use crate::terminal::{Format, Streams, line};
use crate::text;
use check::Verdict;
use faults::Faults;
use history::{History, HistoryLine, Rest, Run, RunPhase};
use operator::{OVER_WITHIN, still_moving};
use recorder::Recorder;
pub(crate) use schedule::FaultKind;
use session::{Session, SessionPlan};
use workload::Keys;
pub(crate) use workload::Workload;

/// The smallest cluster that can spare a member.
const LEAST_TO_CHANGE: u16 = 3;

/// The options of a run.
pub(crate) struct VerifyOptions {
    /// The clients of a cluster that is there; if empty, one is started.
    pub(crate) endpoints: Vec<String>,
    pub(crate) credentials: Credentials,
    pub(crate) workloads: Vec<Workload>,
    /// The faults that happen, each kind once.
    pub(crate) faults: Vec<FaultKind>,
    /// What all choices follow from.
    pub(crate) seed: u64,
    pub(crate) time: Duration,
    pub(crate) nodes: u16,
    pub(crate) sessions: u32,
    /// How long the replicas may take to converge. Zero skips that check.
    pub(crate) converge: Duration,
    /// How long after their first final reads the nodes are read again.
    pub(crate) settle: Duration,
    /// The directory for data and logs. The default one is kept only after a failed run.
    pub(crate) dir: Option<PathBuf>,
    pub(crate) history: Option<PathBuf>,
    pub(crate) flags: Vec<String>,
    /// The command that does it again.
    pub(crate) command: String,
}

/// Runs the test and checks its history. All started processes end with it.
pub(crate) async fn run(
    options: &VerifyOptions,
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

async fn run_and_check(
    options: &VerifyOptions,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let (seed, kinds) = (options.seed, &options.faults);
    if kinds.contains(&FaultKind::Clock) {
        fake_time(1)?;
    }
    if options.nodes < LEAST_TO_CHANGE && kinds.iter().any(|kind| kind.changes_members()) {
        return Err(Error::Usage(
            "members change only where there are three at least",
        ));
    }
    let temporary = || std::env::temp_dir().join(format!("quorate-verify-{}", std::process::id()));
    let dir = options.dir.clone().unwrap_or_else(temporary);
    fs::create_dir_all(&dir).map_err(Error::file(&dir))?;
    let history = || dir.join(format!("history-{seed}.jsonl"));
    let history = options.history.clone().unwrap_or_else(history);
    writeln!(
        streams.chatter,
        "seed {seed}; history: {}",
        history.display()
    )?;
    let recorder = Rc::new(RefCell::new(Recorder::create(&history)?));
    recorder.borrow_mut().record(HistoryLine::Run(Run {
        seed,
        command: options.command.clone(),
        faults: kinds.iter().map(|kind| kind.name()).collect(),
    }));
    let result = if options.endpoints.is_empty() {
        with_faults(options, &dir, &recorder, streams).await
    } else {
        let endpoints = Endpoints::new(RefCell::new(options.endpoints.clone()));
        work(options, &endpoints, &Rc::new(Cell::new(true)), &recorder).await;
        sleep(options.settle).await;
        read_finally(options, &options.endpoints, &recorder, streams).await
    };
    recorder.borrow_mut().finish()?;
    result?;
    let checked = conclude(&recorder.borrow().history, format, streams);
    if options.dir.is_none() && checked.is_ok() {
        fs::remove_dir_all(&dir).map_err(Error::file(&dir))?;
    } else {
        writeln!(streams.chatter, "kept: {}", dir.display())?;
    }
    checked
}

/// Runs a cluster of its own, which ends with the run.
async fn with_faults(
    options: &VerifyOptions,
    dir: &Path,
    recorder: &Rc<RefCell<Recorder>>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let (kinds, nodes) = (&options.faults, options.nodes);
    let steps = schedule::schedule(kinds, usize::from(nodes), options.seed, options.time);
    let is_missing = |kind: &FaultKind| steps.iter().all(|step| step.kind != *kind);
    if kinds.iter().any(is_missing) {
        return Err(Error::Usage(
            "the time is too short for every fault: allow ten seconds for each, or name fewer",
        ));
    }
    let at = dir.display();
    writeln!(streams.chatter, "starting {nodes} nodes in {at}")?;
    let relayed = kinds.iter().any(|kind| kind.needs_relay());
    let size = (nodes, schedule::spares(kinds));
    let mut cluster = Cluster::start(size, relayed, dir, &options.flags).await?;
    let (endpoints, over) = (cluster.endpoints(), Rc::new(Cell::new(false)));
    let failing = async {
        let faults = Faults {
            cluster: &mut cluster,
            recorder,
            streams,
            disk_lost: false,
        };
        let stuck = faults.run(&steps, Instant::now()).await;
        over.set(true);
        stuck
    };
    let working = work(options, &endpoints, &over, recorder);
    let ((), stuck) = tokio::join!(working, failing);
    let stuck = stuck?;
    if kinds.iter().any(|kind| kind.changes_members()) {
        writeln!(streams.chatter, "waiting until nothing moves")?;
        let began = Instant::now();
        let is_stuck = stuck.is_some();
        let within = if is_stuck {
            Duration::ZERO
        } else {
            OVER_WITHIN
        };
        let mut restless = still_moving(&cluster, within).await;
        restless.extend(stuck);
        let after = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        let rest = HistoryLine::Rest(Rest { after, restless });
        recorder.borrow_mut().record(rest);
    }
    cluster.ready().await?;
    if !options.converge.is_zero() {
        writeln!(streams.chatter, "comparing the replicas")?;
        let keys = recorder.borrow().keys.clone();
        let converged = final_reads::converge(&keys, &cluster.admins(), options.converge).await;
        recorder
            .borrow_mut()
            .record(HistoryLine::Convergence(converged));
    }
    let endpoints = endpoints.borrow().clone();
    read_finally(options, &endpoints, recorder, streams).await?;
    cluster.check()
}

/// Lets the clients work, until their time is up and the last fault is over.
async fn work(
    options: &VerifyOptions,
    endpoints: &Endpoints,
    over: &Rc<Cell<bool>>,
    recorder: &Rc<RefCell<Recorder>>,
) {
    let (begin, seed) = (Instant::now(), options.seed);
    // In its own cluster, a seed always gives the same keys. An existing cluster may still hold an
    // earlier run's values.
    let prefix = if options.endpoints.is_empty() {
        format!("verify-{seed}")
    } else {
        format!("verify-{seed}-{}", std::process::id())
    };
    let workloads = options.workloads.iter().map(|workload| {
        let keys = Keys::new(format!("{prefix}-{workload:?}").to_lowercase());
        (*workload, Rc::new(RefCell::new(keys)))
    });
    let workloads: Vec<_> = workloads.collect();
    let mut sessions = JoinSet::new();
    for number in 0..options.sessions {
        let (n, of) = (number as usize, workloads.len().max(1));
        let Some((workload, keys)) = workloads.get(n % of) else {
            continue;
        };
        let plan = SessionPlan {
            number,
            workload: *workload,
            strict: n / of % 2 == 1,
            moves: number % 2 == 1,
            endpoints: Rc::clone(endpoints),
            credentials: options.credentials.clone(),
            begin,
            end: begin + options.time,
            over: Rc::clone(over),
            seed,
        };
        let session = Session::new(plan, Rc::clone(recorder), Rc::clone(keys));
        sessions.spawn_local(session.run());
    }
    sessions.join_all().await;
}

/// Reads everything from every node, and again later.
async fn read_finally(
    options: &VerifyOptions,
    endpoints: &[String],
    recorder: &Rc<RefCell<Recorder>>,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let keys = recorder.borrow().keys.len();
    writeln!(streams.chatter, "reading {keys} keys from every node")?;
    let nodes = (endpoints, &options.credentials);
    final_reads::read_all(RunPhase::Final1, nodes, recorder).await;
    sleep(options.settle).await;
    writeln!(streams.chatter, "reading them again")?;
    final_reads::read_all(RunPhase::Final2, nodes, recorder).await;
    Ok(())
}

/// Checks a recorded history again.
pub(crate) fn check(path: &Path, format: Format, streams: &mut Streams<'_>) -> Result<(), Error> {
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
    match report.verdict {
        Verdict::Ok => Ok(()),
        Verdict::Violated => Err(Error::Violated(report.violations.len())),
        Verdict::Void => Err(Error::Void),
    }
}
