//! A load generator that costs little beside the nodes it measures.

mod tally;
#[cfg(test)]
mod tests;
mod worker;

use std::cell::RefCell;
use std::io::Write;
use std::num::{NonZeroU32, NonZeroUsize};
use std::rc::Rc;
use std::time::Duration;

use quorate_core::text::counted;
pub use tally::BenchReport;
use tally::Tally;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{Instant, MissedTickBehavior, interval};
use worker::Worker;

use super::Error;
use crate::client::Credentials;

/// Runs before anything is counted.
const WARM_UP: Duration = Duration::from_millis(500);

/// Smallest value: an empty JSON string.
const MIN_VALUE_BYTES: usize = 2;

/// The options of a benchmark.
pub struct BenchOptions {
    pub endpoints: Vec<String>,
    pub credentials: Credentials,
    /// How long an answer may take.
    pub timeout: Duration,
    pub op: BenchOp,
    pub connections: NonZeroUsize,
    pub time: Duration,
    pub value_size: usize,
    /// For how many seconds a value lasts.
    pub ttl: Option<u64>,
    pub keys: NonZeroUsize,
    /// The size of the set into which members are inserted.
    pub members: NonZeroUsize,
    /// Operations a second over all connections; `None` for as many as will go.
    pub rate: Option<NonZeroU32>,
}

/// The operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum BenchOp {
    /// Writes, each with the clock of the key's previous write
    Put,
    /// Reads
    Get,
    /// Equal numbers of reads and writes
    Mixed,
    /// Pages of 100 keys
    List,
    /// Writes at /kv/, without a clock; connections share keys if there are fewer keys than
    /// connections
    Kv,
    /// Additions to one counter, bench-counter; fails unless all sums differ
    Add,
    /// Insertions of existing members into one set, bench-set, so that its size is constant
    Insert,
}

impl BenchOp {
    /// The key that all connections change, if there is only one.
    fn only_key(self) -> Option<&'static str> {
        match self {
            Self::Add => Some("bench-counter"),
            Self::Insert => Some("bench-set"),
            Self::Put | Self::Get | Self::Mixed | Self::List | Self::Kv => None,
        }
    }
}

/// Writes every key once, and then measures.
pub async fn run(options: BenchOptions, chatter: &mut dyn Write) -> Result<BenchReport, Error> {
    let only_key = options.op.only_key();
    if options.connections > options.keys && only_key.is_none() && options.op != BenchOp::Kv {
        return Err(Error::Usage("--keys must be at least --connections"));
    }
    if options.value_size < MIN_VALUE_BYTES {
        return Err(Error::Usage("--value-size must be at least 2"));
    }
    let (options, tally) = (Rc::new(options), Rc::new(RefCell::new(Tally::default())));
    let keys = only_key.map_or(options.keys.get(), |_| 1);
    writeln!(chatter, "writing {}", counted(keys, "key"))?;
    let mut preloading = JoinSet::new();
    for place in 0..options.connections.get() {
        let worker = Worker::new(Rc::clone(&options), place, Rc::clone(&tally));
        preloading.spawn_local(worker.preload());
    }
    let workers = preloading.join_all().await;
    let failed = tally.borrow_mut().take_errors();
    for (what, count) in &failed {
        writeln!(chatter, "preload: {count} × {what}")?;
    }
    let unreached = failed.get(worker::CANNOT_CONNECT).copied();
    // A set that was not filled would be measured at the wrong size.
    let is_unfilled = options.op == BenchOp::Insert && !failed.is_empty();
    if is_unfilled || only_key.is_none() && unreached.is_some_and(|n| n >= keys as u64) {
        return Err(Error::NothingMeasured);
    }
    let begin = Instant::now() + WARM_UP;
    measure(workers, begin, begin + options.time, &tally, chatter).await?;
    let report = tally.borrow().report(options.time);
    if report.operations == 0 {
        return Err(Error::NothingMeasured);
    }
    Ok(report)
}

async fn measure(
    workers: Vec<Worker>,
    begin: Instant,
    end: Instant,
    tally: &RefCell<Tally>,
    chatter: &mut dyn Write,
) -> Result<(), Error> {
    let mut running = spawn_local(async move {
        let runs = workers.into_iter().map(|worker| worker.run(begin, end));
        let mut tasks = JoinSet::new();
        runs.for_each(|run| drop(tasks.spawn_local(run)));
        tasks.join_all().await;
    });
    let mut ticks = interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks.tick().await;
    let mut before = 0;
    loop {
        tokio::select! {
            _ = &mut running => return Ok(()),
            _ = ticks.tick() => {
                let (done, errors) = tally.borrow().progress();
                writeln!(chatter, "{:>9}/s, {}", done - before, counted(errors, "error"))?;
                before = done;
            }
        }
    }
}
