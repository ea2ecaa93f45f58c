//! `quorate restore`: makes data directories from a backup, or only verifies it.

mod rounds;
pub(super) mod shard_rows;

use std::cell::RefCell;
use std::path::PathBuf;

use serde_json::{Map, json};

use self::shard_rows::replay;
use super::backup::manifest::{BackedUpNode, Manifest, show_progress};
use super::backup::shortfall::BackupShortfall;
use super::backup::source::BackupSource;
use super::cluster::node_name;
use super::failure::CliError;
use super::past_time::PastTime;
use crate::dynamo::node_id::NodeId;
use crate::storage::{Engine, Restoration};
use crate::terminal::{OutputArgs, Progress, Streams};

/// The arguments of `restore`.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").required(true))]
pub(super) struct Args {
    /// The directory that quorate backup has written
    backup: PathBuf,
    /// Make a data directory for each node in this directory, named after the node
    #[arg(long, value_name = "DIR", group = "action")]
    to: Option<PathBuf>,
    /// Make this new or empty directory the data directory of one node
    #[arg(long, value_name = "DIR", group = "action")]
    data_dir: Option<PathBuf>,
    /// Only verify the backup; write nothing
    #[arg(long, group = "action")]
    check: bool,
    /// Restore a backup that follows as of this time: 10m, 14:05 or 2027-01-02T03:04:05Z [default: its last round]
    #[arg(long = "at", value_name = "TIME", value_parser = PastTime::parse)]
    time: Option<PastTime>,
    /// Only these nodes; the files of the others are not needed [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = node_name)]
    node: Vec<NodeId>,
    /// Restore as a separate cluster, which never talks to the original; the same name for all nodes
    #[arg(long, value_name = "NAME", value_parser = node_name, conflicts_with = "check")]
    separate: Option<NodeId>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Restores all chosen nodes or none. If the backup lacks some changes, it restores the rest and then fails.
pub(super) fn run(args: &Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let time = args.time.as_ref();
    time.map_or(Ok(()), |time| time.explain(streams.stderr))?;
    let source = BackupSource::open(&args.backup, time, None)?;
    let (backup, manifest) = (&source.base, &source.base.manifest);
    let nodes = args.nodes(manifest)?;
    let heads: Vec<_> = manifest.nodes.iter().map(|n| n.head.clone()).collect();
    // A missing file or an occupied directory is reported before the long part begins.
    let (mut files, mut targets) = (Vec::new(), Vec::new());
    for node in &nodes {
        files.push(backup.items(node)?);
        targets.push(args.begin(&node.head.node)?);
    }
    source.describe("", streams.stderr)?;
    let mut shortfall = BackupShortfall::of(&source, nodes.iter().copied(), |_| true)?;
    shortfall.note_rules(&source);
    let expected = nodes.iter().map(|n| n.totals.items()).sum();
    let mut progress = Progress::begin();
    let shown = RefCell::new((0, &mut progress, &mut *streams));
    let advance = |records: usize| {
        let (done, progress, streams) = &mut *shown.borrow_mut();
        *done += records as u64;
        Ok::<_, CliError>(show_progress(progress, *done, expected, streams)?)
    };
    let mut more = Map::from_iter([("backup".to_owned(), json!(args.backup.to_string_lossy()))]);
    if let Some(time) = source.complete_until() {
        more.insert("complete_until".to_owned(), time.to_string().into());
    }
    for ((file, target), node) in files.into_iter().zip(&targets).zip(&nodes) {
        let mut blocks = file.map(|items| items.and_then(|it| advance(it.len()).map(|()| it)));
        let Some((restoration, _)) = target else {
            blocks.try_for_each(|items| items.map(drop))?;
            continue;
        };
        let amend = |engine: &dyn Engine, rows: Option<_>| {
            rounds::apply(&source, &shortfall.huge, (engine, &node.head.node), advance)?;
            rows.map_or(Ok(()), |rows| {
                replay(&source, &rows, || advance(1)).map(drop)
            })
        };
        let cluster = restoration.fill(blocks, amend, &heads, args.separate.as_ref())?;
        more.insert("cluster".to_owned(), cluster.to_string().into());
    }
    progress.end(streams.stderr)?;
    if args.check {
        shortfall.check("The rest is intact")?;
    }
    let mut paths = Vec::new();
    for target in targets {
        let finished = target.map(|(restoration, path)| restoration.finish().map(|()| path));
        paths.push(finished.transpose()?);
    }
    let shown = nodes.into_iter().zip(paths.iter().map(Option::as_deref));
    let reported = manifest.report(shown.collect(), more.into(), args.output, streams);
    // A loss matters more than a closed pipe, so it is reported first.
    shortfall.check("All else was restored, and the nodes can start")?;
    reported
}

impl Args {
    /// Locks the data directory of a node; `None` with `--check`.
    fn begin(&self, name: &NodeId) -> Result<Option<(Restoration, PathBuf)>, CliError> {
        let below = self.to.as_ref().map(|dir| dir.join(name.as_str()));
        let target = below.or_else(|| self.data_dir.clone()).map(|path| {
            Restoration::begin(&path, name, std::process::id()).map(|begun| (begun, path))
        });
        Ok(target.transpose()?)
    }

    /// The chosen nodes of the backup.
    fn nodes<'a>(&self, manifest: &'a Manifest) -> Result<Vec<&'a BackedUpNode>, CliError> {
        let names: Vec<&str> = manifest
            .nodes
            .iter()
            .map(|n| n.head.node.as_str())
            .collect();
        let all = names.join(", ");
        if let Some(unknown) = self.node.iter().find(|n| !names.contains(&n.as_str())) {
            let advice = if manifest.without.contains(unknown) {
                ". It was left out: start it with an empty data directory"
            } else {
                ""
            };
            return Err(CliError::Backup(format!(
                "the backup has no node {unknown}, only {all}{advice}"
            )));
        }
        let is_chosen =
            |n: &&BackedUpNode| self.node.is_empty() || self.node.contains(&n.head.node);
        let nodes: Vec<_> = manifest.nodes.iter().filter(is_chosen).collect();
        if self.data_dir.is_some() && nodes.len() > 1 {
            return Err(CliError::Backup(format!(
                "--data-dir takes one node: choose it with --node from {all}, or use --to"
            )));
        }
        Ok(nodes)
    }
}
