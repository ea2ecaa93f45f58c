//! `quorate bench`.

use std::num::{NonZeroU32, NonZeroUsize};
use std::time::Duration;

use super::endpoints::{EndpointArgs, positive, seconds};
use super::failure::CliError;
use super::records::ttl;
use crate::lab::bench::{self, BenchOp, BenchOptions};
use crate::terminal::{Format, OutputArgs, Streams, line, note_slow_build};

/// The arguments of `bench`.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    at: EndpointArgs,
    /// Operation to measure
    #[arg(long, value_enum, default_value_t = BenchOp::Mixed)]
    op: BenchOp,
    /// Number of connections, spread over all endpoints; each uses its own keys unless --op shares
    /// them
    #[arg(long, default_value = "64", value_parser = positive::<NonZeroUsize>)]
    connections: NonZeroUsize,
    /// Duration of the measurement, after a warm-up of half a second
    #[arg(long, value_parser = seconds, default_value = "10")]
    seconds: Duration,
    /// Size of each value in bytes: a JSON string, including its quotes
    #[arg(long, default_value_t = 100)]
    value_size: usize,
    /// Values expire after this time: 90 or 90s, 30m, 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = ttl)]
    ttl: Option<u64>,
    /// Number of keys, starting at bench-00000000; all are written before the measurement
    #[arg(long, default_value = "10000", value_parser = positive::<NonZeroUsize>)]
    keys: NonZeroUsize,
    /// Number of members in the set that --op insert uses
    #[arg(long, default_value = "1000", value_parser = positive::<NonZeroUsize>)]
    members: NonZeroUsize,
    /// Total operations per second, evenly spaced; latency is measured from each operation's
    /// scheduled time, with a resolution of 1 ms [default: unlimited]
    #[arg(long, value_parser = positive::<NonZeroU32>)]
    rate: Option<NonZeroU32>,
    /// Show results for each second, by scheduled time; JSON output always includes them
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
    note_slow_build(streams.stderr)?;
    let report = bench::run(options, streams.stderr).await?;
    match args.output.for_reports(streams) {
        Format::Json => line(streams.data, &serde_json::to_vec(&report)?)?,
        Format::Table => report.table(args.timeline, streams.data)?,
    }
    Ok(report.check()?)
}
