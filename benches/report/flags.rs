//! The command line. Each report has its own defaults.

use std::num::{NonZeroU16, NonZeroU32, NonZeroUsize};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};

use super::Outcome;
use super::clients::Op;
use super::place::Delays;
use super::stores::StoreKind;

/// Measures Quorate beside other stores, and prints Markdown tables. Fails if an operation fails.
///
/// Lists are separated by commas. Variables such as `QUORATE_WORKERS` reach the nodes.
#[derive(Debug, Parser)]
#[command(name = "report")]
pub(crate) struct ReportFlags {
    pub(crate) report: ReportKind,
    /// The program of Quorate
    pub(crate) program: PathBuf,
    /// Another program of Quorate, which also runs as the first of the stores
    pub(crate) second: Option<PathBuf>,
    /// The stores to run (for waits: quorate,ordinary,etcd)
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "quorate,ordinary,etcd,etcd-go,valkey,redis"
    )]
    #[arg(default_value_if("report", "waits", "quorate,ordinary,etcd"))]
    pub(crate) stores: Vec<StoreKind>,
    /// Where the nodes run (for waits: zones)
    #[arg(long, value_delimiter = ',', default_value = "loopback,zones")]
    #[arg(default_value_if("report", "waits", "zones"))]
    pub(crate) places: Vec<PlaceKind>,
    /// Milliseconds for a round trip between two nodes across zones (for waits: 50)
    #[arg(long, value_name = "MS", value_parser = milliseconds, default_value = "1")]
    #[arg(default_value_if("report", "waits", "50"))]
    round_trip: Duration,
    /// Milliseconds for a sync across zones (for waits: 50)
    #[arg(long, value_name = "MS", value_parser = milliseconds, default_value = "1")]
    #[arg(default_value_if("report", "waits", "50"))]
    sync: Duration,
    /// The numbers of Quorate's nodes, which are spread over three zones (for waits: 3,5)
    #[arg(long, value_delimiter = ',', default_value = "3")]
    #[arg(value_parser = clap::value_parser!(u16).range(3..=30))]
    #[arg(default_value_if("report", "waits", "3,5"))]
    pub(crate) nodes: Vec<u16>,
    /// The operations (for waits: set,incr,get,script,http-put,http-get)
    #[arg(long, value_delimiter = ',')]
    #[arg(default_value = "set,incr,get,pipeline,job,http-put,http-get")]
    #[arg(default_value_if("report", "waits", "set,incr,get,script,http-put,http-get"))]
    pub(crate) ops: Vec<Op>,
    /// The number of keys, each of which is written once before the measurement
    #[arg(long, default_value = "10000")]
    pub(crate) keys: NonZeroUsize,
    /// The numbers of clients, each with one request at a time (for waits: 1,24,200)
    #[arg(long, value_delimiter = ',', default_value = "1,64")]
    #[arg(default_value_if("report", "waits", "1,24,200"))]
    connections: Vec<NonZeroU16>,
    /// The counted seconds of one store under one load, over all rounds (for waits: 5)
    #[arg(long, default_value = "3", default_value_if("report", "waits", "5"))]
    seconds: NonZeroU32,
    /// How often the stores take turns within these seconds (for waits: 1)
    #[arg(long, default_value = "3", default_value_if("report", "waits", "1"))]
    pub(crate) rounds: NonZeroU32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ReportKind {
    /// Throughput and latency, beside those of other stores
    Stores,
    /// Mean latency with long delays, as a multiple of the physical limit
    Waits,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum PlaceKind {
    /// Without delays
    Loopback,
    /// With a delay on each link between two nodes, and on each sync
    Zones,
}

impl ReportFlags {
    pub(crate) fn delays(&self, place: PlaceKind) -> Delays {
        match place {
            PlaceKind::Loopback => Delays::default(),
            PlaceKind::Zones => Delays {
                round_trip: self.round_trip,
                sync: self.sync,
            },
        }
    }

    /// The counted time of one store in one round.
    pub(crate) fn round(&self) -> Duration {
        Duration::from_secs(self.seconds.get().into()) / self.rounds.get()
    }

    pub(crate) fn clients(&self) -> Vec<usize> {
        self.connections.iter().map(|n| n.get().into()).collect()
    }
}

fn milliseconds(text: &str) -> Outcome<Duration> {
    match text.parse::<f64>() {
        Ok(ms @ 0.0..=1000.0) => Ok(Duration::from_secs_f64(ms / 1000.0)),
        _ => Err("must be a number of milliseconds from 0 to 1000".into()),
    }
}
