//! `quorate restore`: makes data directories from a backup, or only verifies it.

use std::path::PathBuf;

use serde_json::{Map, json};

use super::backup::manifest::{BackedUpNode, Manifest, show_progress};
use super::backup::source::BackupSource;
use super::cluster::node_name;
use super::failure::CliError;
use crate::dynamo::node_id::NodeId;
use crate::storage::Restoration;
use crate::terminal::{OutputArgs, Progress, Streams};
use crate::text::quoted;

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
    /// Only these nodes; the files of the others are not needed [default: all]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = node_name)]
    node: Vec<NodeId>,
    /// Restore as a separate cluster, which never talks to the original; the same name for all nodes
    #[arg(long, value_name = "NAME", value_parser = node_name, conflicts_with = "check")]
    separate: Option<NodeId>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Restores all chosen nodes or none.
pub(super) fn run(args: &Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let source = BackupSource::open(&args.backup, None, None)?;
    let (backup, manifest) = (&source.base, &source.base.manifest);
    let nodes = args.nodes(manifest)?;
    let heads: Vec<_> = manifest.nodes.iter().map(|n| n.head.clone()).collect();
    // A missing file or an occupied directory is reported before the long part begins.
    let (mut files, mut targets) = (Vec::new(), Vec::new());
    for node in &nodes {
        files.push(backup.items(node)?);
        let name = &node.head.node;
        let below = args.to.as_ref().map(|dir| dir.join(name.as_str()));
        let target = below.or_else(|| args.data_dir.clone()).map(|path| {
            Restoration::begin(&path, name, std::process::id()).map(|begun| (begun, path))
        });
        targets.push(target.transpose()?);
    }
    let expected = nodes.iter().map(|n| n.totals.items()).sum();
    let (mut done, mut progress) = (0, Progress::begin());
    let mut more = Map::from_iter([("backup".to_owned(), json!(args.backup.to_string_lossy()))]);
    for (file, target) in files.into_iter().zip(&targets) {
        let mut blocks = file.map(|items| {
            let items = items?;
            done += items.len() as u64;
            show_progress(&mut progress, done, expected, streams)?;
            Ok::<_, CliError>(items)
        });
        let Some((restoration, _)) = target else {
            blocks.try_for_each(|items| items.map(drop))?;
            continue;
        };
        let cluster = restoration.fill(blocks, &heads, args.separate.as_ref())?;
        more.insert("cluster".to_owned(), cluster.to_string().into());
    }
    progress.end(streams.stderr)?;
    if args.check {
        source.read_rounds(|_| Ok(()))?;
        if let Some(time) = source.last_round() {
            writeln!(
                streams.stderr,
                "the rounds from this base up to {time} are intact too"
            )?;
        }
    } else if let Some(time) = source.last_round() {
        writeln!(
            streams.stderr,
            "this is the latest base, without the later changes. To add them when the cluster \
            runs: quorate undo {} --all --at {time} --after-restore",
            quoted(&args.backup.to_string_lossy())
        )?;
    }
    let mut paths = Vec::new();
    for target in targets {
        let finished = target.map(|(restoration, path)| restoration.finish().map(|()| path));
        paths.push(finished.transpose()?);
    }
    let shown = nodes.into_iter().zip(paths.iter().map(Option::as_deref));
    manifest.report(shown.collect(), more.into(), args.output, streams)
}

impl Args {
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
