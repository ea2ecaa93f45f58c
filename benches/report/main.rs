//! Measures Quorate's ordinary and strong keys beside etcd, Valkey and Redis, on loopback and across zones.
//! `make bench` runs it.
//!
//! The speed of a shared machine changes from one second to the next. So all stores run at the same
//! time, the load visits them in turn, and each ratio is taken within a round.

mod clients;
mod etcd;
mod flags;
mod load;
mod place;
mod relay;
#[path = "../stolen.rs"]
mod stolen;
mod stores;
mod tables;

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Write;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Parser;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use clients::{Op, VALUE_BYTES};
use flags::{PlaceKind, ReportFlags, ReportKind};
use load::{ClientLoad, Measurement};
use place::{Delays, Place};
use stolen::MachineTime;
use stores::{RunningStore, StoreKind, StoreProgram};
use tables::Comparison;

/// The result of a step of the benchmark. The text of an error is printed unchanged.
type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const LOOPBACK: &str = "127.0.0.1";
/// A new cluster raises its feature level within this time.
const SETTLE: Duration = Duration::from_secs(6);
/// The warm-up of a round lasts for the first value, plus the second value times the delays of one round trip and one
/// sync.
const WARM_UP: (Duration, u32) = (Duration::from_millis(200), 10);
/// The most reasons that are shown for the failures of one store under one load.
const MAX_REASONS: usize = 3;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    match until_signal().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(why) => {
            eprintln!("error: {why}");
            ExitCode::FAILURE
        }
    }
}

/// A signal drops the run, which kills its nodes and removes their files.
async fn until_signal() -> Outcome<()> {
    if std::env::args_os().skip(1).eq([place::TIME_SYNCS]) {
        return place::time_syncs();
    }
    let flags = ReportFlags::parse();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        ended = run(&flags) => ended,
        _ = interrupt.recv() => Err("interrupted".into()),
        _ = terminate.recv() => Err("terminated".into()),
    }
}

async fn run(flags: &ReportFlags) -> Outcome<()> {
    // The relay needs four descriptors for each connection between two nodes.
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let programs = programs(flags)?;
    tell(&introduction(flags, &programs)?)?;
    let mut failures = Vec::new();
    let ended = sections(flags, &programs, &mut failures).await;
    failures.extend(ended.err().map(|why| why.to_string()));
    if failures.is_empty() {
        return tell("No operation failed.");
    }
    Err(format!("the run had failures:\n- {}", failures.join("\n- ")).into())
}

/// Finds the programs of the stores that are measured.
fn programs(flags: &ReportFlags) -> Outcome<Vec<StoreProgram>> {
    let find = |kind: &StoreKind| StoreProgram::find(*kind, &flags.program);
    let mut programs: Vec<_> = flags.stores.iter().map(find).collect::<Outcome<_>>()?;
    if let (Some(path), Some(kind)) = (&flags.second, flags.stores.first()) {
        let mut second = StoreProgram::find(*kind, path)?;
        "second program".clone_into(&mut second.name);
        programs.insert(1, second);
    }
    Ok(programs)
}

/// The introduction of the report, which describes the machine, the method and the stores.
fn introduction(flags: &ReportFlags, programs: &[StoreProgram]) -> Outcome<String> {
    let field = |file: &str, name: &str| {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let line = text.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let processor = field("/proc/cpuinfo", "model name").unwrap_or("an unknown processor".into());
    let memory = field("/proc/meminfo", "MemTotal").unwrap_or_default();
    let gib = memory.trim_end_matches(" kB").parse::<f64>()? / 1024.0 / 1024.0;
    let cores = std::thread::available_parallelism()?;
    let system = output(Command::new("uname").arg("-sr"))?;
    let legend = match flags.report {
        ReportKind::Stores => {
            "CPU is the time of all nodes for one operation. The last two columns are the throughput \
             of Quorate and of its ordinary Redis keys, divided by the store's:\nthe median of the rounds, with the minimum and the maximum."
        }
        ReportKind::Waits => {
            "The figures are mean latencies, with their multiples of the limit in parentheses.\n\
             The limit is a round trip for a read, and a round trip and a sync for a write."
        }
    };
    let mut rows = vec![["store", "version", "setup"].map(str::to_owned).to_vec()];
    rows.extend(programs.iter().map(StoreProgram::describe));
    Ok(format!(
        "All nodes and clients share {cores} cores of {processor} and {gib:.0} GiB, on {system}.\n\
         Keys are random among {}, and values have {VALUE_BYTES} bytes. Each client has one \
         request under way, and no delay to its node.\n\
         Each store is measured under each load for {} × {:.2} s, each time after a warm-up.\n{legend}\n\n{}",
        flags.keys,
        flags.rounds,
        flags.round().as_secs_f64(),
        tables::markdown(&rows)
    ))
}

/// Prints a table for each place and number of nodes, and notes the failed operations.
async fn sections(
    flags: &ReportFlags,
    programs: &[StoreProgram],
    failures: &mut Vec<String>,
) -> Outcome<()> {
    for kind in flags.places.iter().copied() {
        for nodes in flags.nodes.iter().copied() {
            let title = match kind {
                PlaceKind::Loopback => format!("On loopback, {nodes} nodes of Quorate"),
                PlaceKind::Zones => format!("Across zones, {nodes} nodes of Quorate"),
            };
            let place = Place::prepare(flags.delays(kind))?;
            tell(&format!("### {title}\n\n{}\n", place.describe()?))?;
            let mut note = |what: String, reasons: &[String]| {
                if !reasons.is_empty() {
                    failures.push(format!("{title}: {what}: {}", summary(reasons)));
                }
            };
            let mut stores = Vec::new();
            for program in programs {
                let started = program.start(&place, nodes, flags.keys.get()).await;
                let name = &program.name;
                stores.push(started.map_err(|why| format!("{name} did not start: {why}"))?);
            }
            sleep(SETTLE).await;
            stores.iter().try_for_each(RunningStore::set_rule)?;
            fill(flags, &stores, &mut note).await?;
            table(flags, &mut stores, place.wanted, &mut note).await?;
        }
    }
    Ok(())
}

/// Writes the keys that the operations read and overwrite. The HTTP operations have their own keys.
async fn fill(
    flags: &ReportFlags,
    stores: &[RunningStore],
    note: &mut impl FnMut(String, &[String]),
) -> Outcome<()> {
    for store in stores {
        for write in [Op::Set, Op::HttpPut] {
            let is_used = flags.ops.iter().any(|op| op.is_http() == write.is_http());
            if is_used && store.program.kind.offers(write) {
                let what = format!("{}, first {} of each key", store.program.name, write.name());
                let filled = load::fill(store, write).await;
                let reasons = filled.map_err(|why| format!("{what}: {why}"))?;
                note(what, &reasons);
            }
        }
    }
    Ok(())
}

/// Measures every load, and prints the table.
async fn table(
    flags: &ReportFlags,
    stores: &mut [RunningStore],
    delays: Delays,
    note: &mut impl FnMut(String, &[String]),
) -> Outcome<()> {
    let before = MachineTime::now()?;
    let mut comparisons = Vec::new();
    for op in flags.ops.iter().copied() {
        for clients in flags.clients() {
            let comparison = compare(flags, stores, ClientLoad { op, clients }, delays).await?;
            for (name, result) in &comparison.results {
                let what = format!("{name}, {} on {clients} connections", op.name());
                note(what, &result.failures);
            }
            comparisons.push(comparison);
        }
    }
    tell(&match flags.report {
        ReportKind::Stores => tables::stores(&comparisons),
        ReportKind::Waits => tables::waits(&comparisons, &flags.clients(), delays),
    })?;
    let stolen = MachineTime::now()?.stolen_since(before);
    tell(&format!(
        "Other guests took {stolen:.0} % of the machine's time.\n"
    ))
}

/// Measures one load on every store that offers its operation.
async fn compare(
    flags: &ReportFlags,
    stores: &mut [RunningStore],
    load: ClientLoad,
    delays: Delays,
) -> Outcome<Comparison> {
    let warm_up = WARM_UP.0 + (delays.round_trip + delays.sync) * WARM_UP.1;
    let stores = stores
        .iter_mut()
        .filter(|it| it.program.kind.offers(load.op));
    let mut turns: Vec<_> = stores.map(|it| (it, Measurement::default())).collect();
    for round in 0..flags.rounds.get() {
        // Every other round runs backwards, so that no store always follows the same one.
        let mut order: Vec<_> = turns.iter_mut().collect();
        if round % 2 == 1 {
            order.reverse();
        }
        for (store, result) in order {
            result
                .add_round(store, load, warm_up, flags.round())
                .await?;
            let name = &store.program.name;
            let alive = store.cluster.check();
            alive.map_err(|why| format!("{name} failed during {}: {why}", load.op.name()))?;
        }
    }
    let named = |(store, result): (&mut RunningStore, _)| (store.program.name.clone(), result);
    let results = turns.into_iter().map(named).collect();
    Ok(Comparison { load, results })
}

/// The number of failures, and their first reasons with a count for each.
fn summary(reasons: &[String]) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for reason in reasons {
        *counts.entry(reason).or_default() += 1;
    }
    let shown = counts.iter().take(MAX_REASONS);
    let shown: Vec<String> = shown.map(|(why, n)| format!("{n} × {why}")).collect();
    format!("{} failed: {}", reasons.len(), shown.join("; "))
}

/// Prints a part of the report.
fn tell(text: &str) -> Outcome<()> {
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

/// Runs a command, and returns what it has printed.
fn output(command: &mut Command) -> Outcome<String> {
    let name = command.get_program().display().to_string();
    let ran = command.output();
    let ran = ran.map_err(|why| format!("cannot run {name}: {why}"))?;
    if !ran.status.success() {
        let said = String::from_utf8_lossy(&ran.stderr);
        return Err(format!("{name} ended with {}: {}", ran.status, said.trim()).into());
    }
    Ok(String::from_utf8_lossy(&ran.stdout).trim().to_owned())
}
