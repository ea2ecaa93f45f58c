//! `quorate bench`.

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use super::endpoints::{EndpointArgs, seconds};
use super::failure::CliError;
use super::records::ttl;
use crate::lab::bench::{self, BenchOp, BenchOptions};
use crate::terminal::{Format, OutputArgs, Streams, line};

/// The arguments of `bench`.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    at: EndpointArgs,
    /// What is measured; mixed is as many reads as writes
    #[arg(long, value_enum, default_value_t = BenchOp::Mixed)]
    op: BenchOp,
    /// Connections, spread over all endpoints; each has keys of its own, unless --op says otherwise
    #[arg(long, default_value = "64")]
    connections: NonZeroUsize,
    /// How long, after half a second that is not counted
    #[arg(long, value_parser = seconds, default_value = "10")]
    seconds: Duration,
    /// Bytes of a value: a JSON string with its quotes
    #[arg(long, default_value_t = 100)]
    value_size: usize,
    /// Values expire after this time: 90 or 90s, 30m, 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u64>,
    /// How many keys, bench-00000000 and on; all are written before anything is measured
    #[arg(long, default_value = "10000")]
    keys: NonZeroUsize,
    /// How many members the set of --op insert has
    #[arg(long, default_value = "1000")]
    members: NonZeroUsize,
    /// Operations a second over all connections, due at even times: a latency counts from when its
    /// operation was due, by a clock of one millisecond [default: as many as will go]
    #[arg(long)]
    rate: Option<NonZeroU32>,
    /// Shows every second for itself, by when its operations were due; JSON always has them
    #[arg(long)]
    timeline: bool,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let options = BenchOptions {
        credentials: args.at.credentials()?,
        endpoints: args.at.endpoints,
        timeout: args.at.timeout.timeout,
        op: args.op,
        connections: args.connections,
        time: args.seconds,
        value_size: args.value_size,
        ttl: args.ttl,
        keys: args.keys,
        members: args.members,
        rate: args.rate,
    };
    let report = bench::run(options, streams.stderr).await?;
    match args.output.for_reports(streams) {
        Format::Json => line(streams.data, &serde_json::to_vec(&report)?)?,
        Format::Table => report.table(args.timeline, streams.data)?,
    }
    Ok(report.check()?)
}
