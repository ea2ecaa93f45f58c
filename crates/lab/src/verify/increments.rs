//! `verify --increments`: Redis clients send INCR to three nodes while each is killed in turn.
//! Afterwards every node must have counted each acknowledged INCR, and none twice.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_check::check::Verdict;
use quorate_check::history::ClientOutcome;
use quorate_core::dynamo::record::ValueType;
use serde::Serialize;
use tokio::time::sleep;

use super::VerifyOptions;
use super::operator::until_all_up;
use super::redis::{RedisCaller, json};
use crate::Error;
use crate::harness::Cluster;
use crate::harness::node::Wiring;
use crate::terminal::{Format, Streams, line};

const NODES: u16 = 3;
const KEY: &str = "visits";

/// Each node has three parts of the run: before it is killed, while it is down, and while it
/// starts. The last part has all nodes.
const PARTS: u64 = 10;

const LOOK_EVERY: Duration = Duration::from_millis(2);

/// The pause after an INCR that was not acknowledged.
const AFTER_FAILURE: Duration = Duration::from_millis(50);

/// What the clients share.
#[derive(Default)]
struct Increments {
    attempted: Cell<u64>,
    acknowledged: Cell<u64>,
    refused: Cell<u64>,
    /// How many may be attempted by now. It keeps the clients from ending before the faults do.
    allowed: Cell<u64>,
}

/// The result of a run.
#[derive(Debug, Serialize)]
struct IncrementsReport {
    attempted: u64,
    acknowledged: u64,
    /// The node has said that it did not apply these.
    refused: u64,
    /// These got no answer, or one that leaves the outcome open.
    unknown: u64,
    /// The counter at each node; `None` if the node gave no number.
    totals: BTreeMap<String, Option<u64>>,
}

#[derive(Serialize)]
struct JudgedIncrements<'a> {
    verdict: Verdict,
    #[serde(flatten)]
    figures: &'a IncrementsReport,
}

/// Runs a cluster of its own in the directory, and shows the result.
pub(super) async fn run(
    count: u64,
    options: &VerifyOptions,
    dir: &Path,
    format: Format,
    streams: &mut Streams<'_>,
) -> Result<(), Error> {
    let at = dir.display();
    writeln!(streams.stderr, "starting {NODES} nodes in {at}")?;
    let mut cluster = Cluster::start((NODES, 0), Wiring::Direct, dir, &options.flags, None).await?;
    let nodes = cluster.endpoints().borrow().clone();
    until_all_up(&cluster).await;
    let shared = Increments::default();
    let clients = (0..options.sessions as usize).map(|first| shared.client(count, &nodes, first));
    let clients = async { Ok(join_all(clients).await) };
    tokio::try_join!(clients, shared.kill_each(count, &mut cluster, streams))?;

    let mut totals = BTreeMap::new();
    for (place, node) in nodes.iter().enumerate() {
        let results = RedisCaller::default().ask(node, command("GET")).await;
        let total = |results: Vec<_>| json(ValueType::Counter, results.first()?).as_u64();
        totals.insert(cluster.name(place).to_owned(), results.ok().and_then(total));
    }
    cluster.check()?;
    let (acknowledged, refused) = (shared.acknowledged.get(), shared.refused.get());
    let report = IncrementsReport {
        attempted: count,
        acknowledged,
        refused,
        unknown: count - acknowledged - refused,
        totals,
    };
    report.conclude(format, streams)
}

fn command(name: &str) -> Vec<Vec<String>> {
    vec![vec![name.to_owned(), KEY.to_owned()]]
}

impl Increments {
    /// Sends each INCR to the next node that takes a connection, and never repeats one.
    async fn client(&self, count: u64, nodes: &[String], first: usize) {
        let mut caller = RedisCaller::default();
        for node in nodes.iter().cycle().skip(first) {
            let is_connected = caller.connect(node).await.is_ok();
            if self.attempted.get() == count {
                return;
            }
            if !is_connected || self.attempted.get() >= self.allowed.get() {
                sleep(LOOK_EVERY).await;
                continue;
            }
            self.attempted.update(|n| n + 1);
            match caller.ask(node, command("INCR")).await {
                Ok(_) => self.acknowledged.update(|n| n + 1),
                Err(failure) => {
                    let is_refused = failure.outcome == ClientOutcome::Fail;
                    self.refused.update(|n| n + u64::from(is_refused));
                    sleep(AFTER_FAILURE).await;
                }
            }
        }
    }

    /// Kills each node under load, and starts it again before it is the next one's turn.
    async fn kill_each(
        &self,
        count: u64,
        cluster: &mut Cluster,
        streams: &mut Streams<'_>,
    ) -> Result<(), Error> {
        for (node, turn) in cluster.members().into_iter().zip(0..) {
            let after = |parts: u64| count * (3 * turn + parts) / PARTS;
            let name = cluster.name(node).to_owned();
            self.allowed.set(after(3));
            let sent = self.until_attempted(after(1), cluster).await?;
            cluster.kill(node)?;
            writeln!(streams.stderr, "after {sent} INCRs: {name} is killed")?;
            let sent = self.until_attempted(after(2), cluster).await?;
            cluster.start_node(node)?;
            writeln!(streams.stderr, "after {sent} INCRs: {name} starts again")?;
            cluster.ready().await?;
            until_all_up(cluster).await;
        }
        self.allowed.set(count);
        self.until_attempted(count, cluster).await.map(drop)
    }

    async fn until_attempted(&self, count: u64, cluster: &mut Cluster) -> Result<u64, Error> {
        while self.attempted.get() < count {
            cluster.check()?;
            sleep(LOOK_EVERY).await;
        }
        Ok(self.attempted.get())
    }
}

impl IncrementsReport {
    /// How many nodes have a total that is out of bounds, or differs from that of the first.
    fn wrong_totals(&self) -> usize {
        let bounds = self.acknowledged..=self.acknowledged + self.unknown;
        let first = self.totals.values().next();
        let is_right = |total: &Option<u64>| {
            total.is_some_and(|total| bounds.contains(&total)) && Some(total) == first
        };
        self.totals.values().filter(|it| !is_right(it)).count()
    }

    /// Wide bounds would hide lost and repeated INCRs, so most must have been acknowledged.
    fn verdict(&self) -> Verdict {
        if self.acknowledged > 0 && self.wrong_totals() > 0 {
            Verdict::Violated
        } else if self.acknowledged <= self.attempted / 2 {
            Verdict::Void
        } else {
            Verdict::Ok
        }
    }

    fn conclude(&self, format: Format, streams: &mut Streams<'_>) -> Result<(), Error> {
        match format {
            Format::Json => {
                let (verdict, figures) = (self.verdict(), self);
                let judged = JudgedIncrements { verdict, figures };
                line(streams.data, &serde_json::to_vec(&judged)?)?;
            }
            Format::Table => self.text(streams.data)?,
        }
        streams.data.flush()?;
        super::result_of(&self.verdict(), self.wrong_totals())
    }

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "INCRs attempted  {:>9}", self.attempted)?;
        writeln!(out, "  acknowledged   {:>9}", self.acknowledged)?;
        writeln!(out, "  refused        {:>9}", self.refused)?;
        writeln!(out, "  outcome unknown{:>9}", self.unknown)?;
        for (name, total) in &self.totals {
            let total = total.map_or_else(|| "none".to_owned(), |total| total.to_string());
            writeln!(out, "total at {name:<8}{total:>9}")?;
        }
        let (least, most) = (self.acknowledged, self.acknowledged + self.unknown);
        match self.verdict() {
            Verdict::Ok => writeln!(
                out,
                "OK: every node has the same total, between {least} and {most}"
            ),
            Verdict::Violated => writeln!(
                out,
                "VIOLATED: every node must have the same total, between {least} and {most}"
            ),
            Verdict::Void => writeln!(out, "VOID: at most half of the INCRs were acknowledged"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_a_repeated_or_a_refused_increment_in_any_total_is_a_violation() {
        let rows = [
            (90, [Some(90); 3], Verdict::Ok),
            (90, [Some(96); 3], Verdict::Ok),
            (90, [Some(89); 3], Verdict::Violated),
            (90, [Some(97); 3], Verdict::Violated),
            (90, [Some(91), Some(91), Some(92)], Verdict::Violated),
            (90, [Some(91), None, Some(91)], Verdict::Violated),
            (50, [Some(60); 3], Verdict::Void),
            (0, [None; 3], Verdict::Void),
        ];
        for (acknowledged, totals, want) in rows {
            let names = ["n1", "n2", "n3"].map(str::to_owned);
            let report = IncrementsReport {
                attempted: 100,
                acknowledged,
                refused: 4,
                unknown: 96 - acknowledged,
                totals: names.into_iter().zip(totals).collect(),
            };
            assert_eq!(report.verdict(), want, "{report:?}");
        }
    }
}
