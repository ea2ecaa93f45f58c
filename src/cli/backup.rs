//! `quorate backup`: writes a snapshot of every member to a directory, while the cluster serves.

mod bases;
mod cluster_clock;
mod directory_lock;
mod follow;
mod follow_log;
pub(super) mod manifest;
mod members;
pub(super) mod round_files;
mod shard_log;
pub(super) mod shortfall;
pub(super) mod source;
mod status;
pub(super) mod timeline;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use sha2::{Digest, Sha256};
use tokio::time::interval;

use super::admin::AdminArgs;
use super::cluster::node_name;
use super::failure::CliError;
use super::interruption::StopSignals;
use super::records::duration;
use super::typed::kept_time;
use crate::clock::{Stamp, stamp};
use crate::dynamo::node_id::NodeId;
use crate::storage::create_empty;
use crate::terminal::{Progress, Streams};
use crate::text::hex;
use manifest::{BackedUpNode, CHECKSUMS, MANIFEST, Manifest, file_name, show_progress};
use members::{MemberSnapshot, snapshots};

/// How often the progress is offered for display.
const TICK: Duration = Duration::from_millis(50);

/// The arguments of `backup`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The directory for the backup; it must be new or empty, or one of an earlier --follow
    dir: PathBuf,
    /// Leave out these members. Writes that only they hold will be missing
    #[arg(long, value_name = "NAME,…", value_delimiter = ',', value_parser = node_name)]
    without: Vec<NodeId>,
    /// Go on adding the changed keys until Ctrl-C or SIGTERM, for restore, export --at and quorate undo
    #[arg(long)]
    follow: bool,
    /// How far back it must be possible to go: 12h, 7d
    #[arg(long, value_name = "TIME", value_parser = kept_time, default_value = "7d", requires = "follow")]
    keep: Duration,
    /// The time between two rounds, at most 30s
    #[arg(long, value_name = "TIME", value_parser = follow::pace, default_value = "5s", requires = "follow")]
    every: Duration,
    /// Has no effect, since the keys of caches are always followed
    #[arg(long = "with-caches", requires = "follow", hide = true)]
    _with_caches: bool,
    /// Show which times a following backup covers; exit with 1 if it is behind
    #[arg(long, conflicts_with_all = ["follow", "without"])]
    status: bool,
    /// How far it may be behind
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "60s", requires = "status")]
    max_lag: Duration,
    #[command(flatten)]
    admin: AdminArgs,
}

/// The files of a backup that is not complete yet. Dropping it removes them.
struct UnfinishedBackup<'a> {
    dir: &'a Path,
    is_new: bool,
    files: Vec<PathBuf>,
}

/// Takes a backup. Nothing is left of one that fails or is interrupted by a signal.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    if args.status {
        return status::run(&args.dir, args.max_lag, args.admin.output, streams);
    }
    let mut signals = StopSignals::listen()?;
    let signalled = signals.next();
    if args.follow {
        return follow::run(&args, signalled, streams.stderr).await;
    } else if matches!(round_files::RoundDirectory::open(&args.dir), Ok(Some(_))) {
        return Err(CliError::Backup(format!(
            "{} is a following backup: give --status or --follow, or another directory",
            args.dir.display()
        )));
    }
    let manifest = tokio::select! {
        taken = take(&args.dir, &args.admin, &args.without, stamp(), streams) => taken?,
        () = signalled => return Err(CliError::Interrupted),
    };
    let nodes = manifest.nodes.iter().map(|node| (node, None));
    let more = json!({"backup": args.dir.to_string_lossy()});
    manifest.report(nodes.collect(), more, args.admin.output, streams)
}

/// Takes a backup into `dir`. `asked` is the time just before the roster was requested; see [`Manifest::new`].
async fn take(
    dir: &Path,
    admin: &AdminArgs,
    without: &[NodeId],
    asked: Stamp,
    streams: &mut Streams<'_>,
) -> Result<Manifest, CliError> {
    let mut out = UnfinishedBackup {
        dir,
        is_new: create_empty(dir)?,
        files: Vec::new(),
    };
    let (roster, snapshots, may_split) = snapshots(admin, without).await?;
    let expected = snapshots
        .iter()
        .map(|snapshot| snapshot.head.estimate)
        .sum();
    let (done, mut files) = (Cell::new(0), Vec::new());
    for snapshot in &snapshots {
        files.push(out.create(&file_name(&snapshot.head.node))?);
    }
    let copies = snapshots.into_iter().zip(&files);
    let copies = copies.map(|(snapshot, (file, path))| copy(snapshot, file, path, &done));
    let (copies, mut progress) = (try_join_all(copies), Progress::begin());
    let finished = with_progress(copies, &done, expected, &mut progress, streams).await?;
    let (nodes, sums): (Vec<_>, Vec<_>) = finished.into_iter().unzip();
    // Not before all have arrived: a node gives up on a receiver that pauses for long.
    for (file, path) in &files {
        file.sync_all().map_err(CliError::file(path))?;
    }
    progress.end(streams.stderr)?;
    let names = nodes.iter().map(|node| file_name(&node.head.node));
    let mut sums: BTreeMap<String, String> = names.zip(sums).collect();
    let manifest = Manifest::new(asked, roster, nodes, without.to_vec(), may_split);
    let text = serde_json::to_string_pretty(&manifest)? + "\n";
    sums.insert(MANIFEST.to_owned(), hex(&Sha256::digest(&text)));
    out.write(MANIFEST, &text)?;
    let lines = sums.iter().map(|(name, sum)| format!("{sum}  {name}\n"));
    out.write(CHECKSUMS, &lines.collect::<Vec<_>>().concat())?;
    (out.is_new, out.files) = (false, Vec::new());
    Ok(manifest)
}

/// Shows the progress of the copies until they end. The bar then stays for the sync of the files.
async fn with_progress<T>(
    copies: impl Future<Output = Result<T, CliError>>,
    done: &Cell<u64>,
    expected: u64,
    progress: &mut Progress,
    streams: &mut Streams<'_>,
) -> Result<T, CliError> {
    let (mut copies, mut ticks) = (std::pin::pin!(copies), interval(TICK));
    let outcome = loop {
        tokio::select! {
            outcome = &mut copies => break outcome?,
            _ = ticks.tick() => show_progress(progress, done.get(), expected, streams)?,
        }
    };
    progress.announce("syncing the files");
    Ok(outcome)
}

/// Writes a member's snapshot to its file. Returns its description and its SHA-256.
async fn copy(
    mut snapshot: MemberSnapshot,
    mut file: &File,
    path: &Path,
    done: &Cell<u64>,
) -> Result<(BackedUpNode, String), CliError> {
    let (mut sum, mut bytes) = (Sha256::new(), 0);
    while let Some((piece, items)) = snapshot.next().await? {
        file.write_all(&piece).map_err(CliError::file(path))?;
        sum.update(&piece);
        bytes += piece.len() as u64;
        done.set(done.get() + items as u64);
    }
    let (head, totals) = snapshot.finish()?;
    let node = BackedUpNode {
        head,
        totals,
        bytes,
    };
    Ok((node, hex(&sum.finalize())))
}

impl UnfinishedBackup<'_> {
    /// Creates a file that only its owner can read.
    fn create(&mut self, name: &str) -> Result<(File, PathBuf), CliError> {
        let (path, mut options) = (self.dir.join(name), OpenOptions::new());
        let file = options.write(true).create_new(true).mode(0o600).open(&path);
        let file = file.map_err(CliError::file(&path))?;
        self.files.push(path.clone());
        Ok((file, path))
    }

    /// Writes a small file, and syncs it and the directory.
    fn write(&mut self, name: &str, text: &str) -> Result<(), CliError> {
        let (mut file, path) = self.create(name)?;
        let mut write = || {
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            File::open(self.dir)?.sync_all()
        };
        write().map_err(CliError::file(&path))
    }
}

/// Errors are ignored: a restore refuses whatever remains.
impl Drop for UnfinishedBackup<'_> {
    fn drop(&mut self) {
        for path in self.files.iter().rev() {
            drop(std::fs::remove_file(path));
        }
        if self.is_new {
            drop(std::fs::remove_dir(self.dir));
        }
    }
}

#[cfg(test)]
mod tests;
