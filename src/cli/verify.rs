//! `quorate verify`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::ArgPredicate;

use super::endpoints::{AuthorityArgs, host_port, seconds};
use super::failure::CliError;
use crate::lab::verify::{self, FaultKind, RulePlan, VerifyOptions, Workload};
use crate::terminal::{OutputArgs, Streams};

/// The arguments of `verify`.
#[derive(Debug, Clone, clap::Args)]
pub(super) struct Args {
    /// Check a recorded history instead of running a test
    #[arg(
        long,
        value_name = "FILE",
        conflicts_with_all = ["endpoints", "nemesis", "nodes", "seed", "minutes", "dir", "history"]
    )]
    check: Option<PathBuf>,
    /// Instead of the workloads, send this many INCRs (such as 30000) to three nodes while each is
    /// killed in turn, and show every node's total
    #[arg(
        long,
        value_name = "COUNT",
        value_parser = clap::value_parser!(u32).range(1000..),
        conflicts_with_all = [
            "check", "endpoints", "workloads", "nemesis", "nodes", "seed", "minutes", "seconds",
            "settle", "history"
        ]
    )]
    increments: Option<u32>,
    /// Instead of the workloads, overfill caches beside keys that must stay. A missing key is a
    /// violation unless it is under a cache rule
    #[arg(
        long,
        conflicts_with_all = ["check", "increments", "sites", "endpoints", "workloads", "settle", "history"]
    )]
    cache: bool,
    /// Instead of the workloads, use registers, counters, hashes, locks and transactions on strong
    /// keys, and check that they behave as on one server
    #[arg(
        long,
        value_enum,
        value_name = "RULE",
        num_args = 0..=1,
        default_missing_value = "steady",
        conflicts_with_all = ["check", "increments", "cache", "sites", "endpoints", "workloads"]
    )]
    strong: Option<RulePlan>,
    /// Instead of the workloads, pass unique jobs through two lists and a consumer group, and check
    /// that none is lost or doubled
    #[arg(
        long,
        conflicts_with_all = ["check", "increments", "cache", "sites", "endpoints", "workloads"]
    )]
    queues: bool,
    /// Instead of the workloads, run 2 or 3 linked clusters with clients in each. The run goes on
    /// until every fault has happened
    #[arg(
        long,
        value_parser = clap::value_parser!(u8).range(2..=3),
        conflicts_with_all = ["check", "increments", "endpoints", "workloads"]
    )]
    sites: Option<u8>,
    /// Client addresses of an existing cluster [default: start a temporary cluster]
    #[arg(
        long,
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        value_parser = host_port,
        conflicts_with_all = ["nemesis", "nodes"]
    )]
    endpoints: Vec<String>,
    /// File that contains the client token, for --endpoints
    #[arg(long, env = "QUORATE_CLIENT_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    authority: AuthorityArgs,
    /// Client workloads; with --endpoints the default excludes those of Redis clients
    #[arg(
        long,
        value_enum,
        ignore_case = true,
        value_delimiter = ',',
        value_name = "W1,…",
        // Earlier ones get the spare clients, and races need several.
        default_value = "w7,w1,w2,w3,w4,w5,w6,w8,w9,w10,w11,w13,w14,w12,w15,w16",
        default_value_if("endpoints", ArgPredicate::IsPresent, "w7,w1,w2,w3,w4,w5,w6,w8,w9,w10,w11,w13,w14")
    )]
    workloads: Vec<Workload>,
    /// Faults to inject, in sequence; none disables them. With --sites, the default also has wipe,
    /// join, leave and all faults of sites
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        value_name = "FAULT,…",
        default_value = "kill,pause",
        default_value_if("sites", "2", "cut,kill,pause,wipe,join,leave,restore,rejoin"),
        default_value_if("sites", "3", "cut,cut-pair,kill,pause,wipe,join,leave,restore,rejoin")
    )]
    nemesis: Vec<FaultKind>,
    /// Seed for all random choices [default: random, and printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Duration of the workload in minutes
    #[arg(long, value_parser = minutes, conflicts_with = "seconds")]
    minutes: Option<Duration>,
    /// Duration of the workload in seconds
    #[arg(long, value_parser = seconds, default_value = "60")]
    seconds: Duration,
    /// Number of nodes to start; with --sites, for each site and by default 3
    #[arg(long, default_value_t = 5, default_value_if("sites", ArgPredicate::IsPresent, "3"), value_parser = clap::value_parser!(u16).range(1..=64))]
    nodes: u16,
    /// Number of clients, spread over the workloads
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=500))]
    sessions: u32,
    /// Time allowed for the replicas to converge after the last fault; 0 skips this check. With
    /// --sites, the default is 150
    #[arg(long, value_parser = seconds_or_none, default_value = "60", default_value_if("sites", ArgPredicate::IsPresent, "150"), value_name = "SECONDS")]
    converge: Duration,
    /// Delay between the two rounds of final reads
    #[arg(long, value_parser = seconds, default_value = "20", value_name = "SECONDS")]
    settle: Duration,
    /// Directory for data and logs, kept after the run [default: a temporary one, kept only if the
    /// run fails]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// File for the recorded history [default: history-SEED.jsonl in that directory]
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
    /// Additional `quorate server` flags for every node
    #[arg(last = true, value_name = "SERVER FLAGS")]
    flags: Vec<String>,
}

fn minutes(text: &str) -> Result<Duration, &'static str> {
    let minutes = text.parse::<f64>().ok();
    let minutes = minutes.filter(|m| *m > 0.0 && *m <= 24.0 * 60.0);
    let minutes = minutes.ok_or("must be a positive number of minutes, at most one day")?;
    Ok(Duration::from_secs_f64(minutes * 60.0))
}

fn seconds_or_none(text: &str) -> Result<Duration, &'static str> {
    if text == "0" {
        return Ok(Duration::ZERO);
    }
    seconds(text)
}

/// Runs and checks, or checks a recorded run.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let format = args.output.for_reports(streams);
    if let Some(path) = &args.check {
        return Ok(verify::check(path, format, streams)?);
    }
    let seed = match args.seed {
        Some(seed) => seed,
        None => u64::from(getrandom::u32()?),
    };
    let options = args.options(seed)?;
    Ok(verify::run(options, format, streams).await?)
}

impl Args {
    fn options(self, seed: u64) -> Result<VerifyOptions, CliError> {
        Ok(VerifyOptions {
            command: self.command(seed),
            faults: self.faults()?,
            seed,
            time: self.time(),
            credentials: self
                .authority
                .credentials(&self.endpoints, self.token_file.as_deref())?,
            endpoints: self.endpoints,
            workloads: if self.strong.is_some() || self.queues {
                Vec::new()
            } else {
                self.workloads
            },
            nodes: self.nodes,
            sites: self.sites.map(usize::from),
            sessions: self.sessions,
            converge: self.converge,
            settle: self.settle,
            dir: self.dir,
            history: self.history,
            flags: self.flags,
            increments: self.increments,
            cache: self.cache,
            strong: self.strong,
            queues: self.queues.then_some(RulePlan::Steady),
            watches: true,
            pause_factor: 1,
            simulator: None,
        })
    }

    fn time(&self) -> Duration {
        self.minutes.unwrap_or(self.seconds)
    }

    /// The faults asked for, once each.
    fn faults(&self) -> Result<Vec<FaultKind>, CliError> {
        let mut faults = Vec::new();
        if self.nemesis.contains(&FaultKind::None) && self.nemesis.len() > 1 {
            return Err(CliError::Usage(
                "--nemesis none cannot be combined with other faults",
            ));
        }
        for fault in &self.nemesis {
            if *fault != FaultKind::None && !faults.contains(fault) && self.endpoints.is_empty() {
                faults.push(*fault);
            }
        }
        Ok(faults)
    }

    /// The command that repeats this run.
    fn command(&self, seed: u64) -> String {
        let mut words = vec!["quorate verify".to_owned()];
        let mut flag = |name: &str, value: String| words.push(format!("--{name} {value}"));
        if self.endpoints.is_empty() {
            let faults: Vec<String> = self.nemesis.iter().map(|fault| fault.name()).collect();
            flag("nodes", self.nodes.to_string());
            flag("nemesis", faults.join(","));
        } else {
            flag("endpoints", self.endpoints.join(","));
        }
        let workloads: Vec<String> = self.workloads.iter().map(|w| format!("{w:?}")).collect();
        match (self.sites, self.strong) {
            (Some(sites), _) => flag("sites", sites.to_string()),
            (None, Some(plan)) => flag("strong", format!("{plan:?}").to_lowercase()),
            (None, None) if self.queues => {}
            (None, None) => flag("workloads", workloads.join(",")),
        }
        flag("sessions", self.sessions.to_string());
        flag("seconds", self.time().as_secs_f64().to_string());
        flag("converge", self.converge.as_secs_f64().to_string());
        flag("settle", self.settle.as_secs_f64().to_string());
        flag("seed", seed.to_string());
        words.extend(self.queues.then(|| "--queues".to_owned()));
        if !self.flags.is_empty() {
            words.push(format!("-- {}", self.flags.join(" ")));
        }
        words.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        verify: Args,
    }

    fn args(line: &str) -> Args {
        Line::try_parse_from(line.split_whitespace().skip(1))
            .unwrap()
            .verify
    }

    #[test]
    fn the_command_that_repeats_a_run_means_the_same_run() {
        let rows = [
            "quorate verify --seed 7",
            "quorate verify --sites 3 --minutes 10",
            "quorate verify --strong --nodes 3",
            "quorate verify --strong changing",
            "quorate verify --queues",
            "quorate verify --queues --strong",
            "quorate verify --nemesis kill,restart-storm,lossy --workloads w3,W5 --minutes 0.5",
            "quorate verify --endpoints 10.0.0.1:1,b:2 --seconds 3 --settle 0.5 --converge 0",
            "quorate verify --nodes 3 --sessions 4 --nemesis none -- --durability os",
        ];
        for row in rows {
            let first = args(row);
            let once = first.command(9);
            let again = args(&once);
            assert_eq!(again.command(9), once, "{row}");
            assert_eq!((again.seed, again.time()), (Some(9), first.time()), "{row}");
            assert_eq!(again.strong, first.strong, "{row}");
            assert_eq!(again.queues, first.queues, "{row}");
            assert_eq!(again.faults().ok(), first.faults().ok(), "{row}");
        }
    }

    #[test]
    fn redis_clients_work_by_default_only_in_a_cluster_of_the_run() {
        let mut all = args("quorate verify").workloads;
        let of_redis = all.split_off(all.len() - 3);
        assert_eq!(of_redis, [Workload::W12, Workload::W15, Workload::W16]);
        assert_eq!(args("quorate verify --endpoints a:1").workloads, all);
    }

    #[test]
    fn no_fault_goes_with_no_other_and_each_counts_once() {
        let faults = |line| args(line).faults();
        assert!(faults("quorate verify --nemesis none,kill").is_err());
        let twice = faults("quorate verify --nemesis kill,pause,kill").unwrap();
        assert_eq!(twice, [FaultKind::Kill, FaultKind::Pause]);
        assert_eq!(faults("quorate verify --nemesis none").unwrap(), []);
    }
}
