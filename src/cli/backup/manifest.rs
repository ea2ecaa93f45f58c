//! The files of a backup, and their verification.
//!
//! ```text
//! n1.backup …    the snapshot of each node; see wire/backup.rs
//! manifest.json  the cluster, the time and the nodes
//! SHA256SUMS     the checksums of those, as sha256sum writes them; written last
//! ```

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::actors::ring::ring_keeper::stored_view;
use crate::cli::failure::CliError;
use crate::clock::Stamp;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::replica_state::View;
use crate::storage::{MemoryEngine, load_backup};
use crate::terminal::{OutputArgs, Progress, Streams, cell, list, number, table, with_head};
use crate::text::{counted, hex};
use crate::wire::backup::{
    BLOCK_BYTES, BackupDecoder, BackupHead, BackupRoster, BackupTotals, StoredItem,
};

pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const CHECKSUMS: &str = "SHA256SUMS";
/// The version of the directory's layout.
const FORMAT: u64 = 1;

/// The description of a backup.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::cli) struct Manifest {
    format: u64,
    /// The backup has the writes that were acknowledged before this time of the cluster.
    pub(in crate::cli) started: String,
    pub(in crate::cli) cluster: String,
    epoch: u64,
    pub(in crate::cli) nodes: Vec<BackedUpNode>,
    /// The members that were left out.
    pub(in crate::cli) without: Vec<NodeId>,
    /// Whether strong keys on the ring may have been written while the snapshots were taken.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    may_split_transactions: bool,
}

/// The description of one node's file.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::cli) struct BackedUpNode {
    pub(in crate::cli) head: BackupHead,
    pub(in crate::cli) totals: BackupTotals,
    pub(super) bytes: u64,
}

/// A complete backup whose manifest is intact.
pub(in crate::cli) struct BackupDirectory {
    pub(in crate::cli) manifest: Manifest,
    path: PathBuf,
    sums: String,
}

pub(super) fn file_name(node: &NodeId) -> String {
    format!("{node}.backup")
}

/// Shows how many of the expected records and hints are done.
pub(in crate::cli) fn show_progress(
    progress: &mut Progress,
    done: u64,
    expected: u64,
    streams: &mut Streams<'_>,
) -> io::Result<()> {
    // A running node's number is an estimate.
    let percent = (done * 100 / expected.max(1)).min(99);
    let done = counted(done, "record");
    progress.update(&done, Some(percent), streams.stderr)
}

impl Manifest {
    /// `asked` is the time just before the roster was requested. It is used as the start time if the roster does not
    /// include the cluster's time.
    pub(super) fn new(
        asked: Stamp,
        roster: BackupRoster,
        nodes: Vec<BackedUpNode>,
        without: Vec<NodeId>,
        may_split_transactions: bool,
    ) -> Self {
        Self {
            format: FORMAT,
            started: roster.time_ms.map_or(asked, Stamp).to_string(),
            cluster: roster.cluster,
            epoch: roster.epoch,
            nodes,
            without,
            may_split_transactions,
        }
    }

    /// Names the members that the backup lacks, and says if it may have a part of a transaction.
    pub(in crate::cli) fn warn_of_left_out(&self, stderr: &mut dyn Write) -> io::Result<()> {
        for node in &self.without {
            let lacks = "writes that only left-out members held are missing";
            writeln!(stderr, "{node} is not in this backup: {lacks}")?;
        }
        if self.may_split_transactions {
            let why = "a member of release 0.7.0 may have written while the snapshots were taken; take it again after the upgrade";
            writeln!(
                stderr,
                "this backup may have a part of a transaction on strong keys: {why}"
            )?;
        }
        Ok(())
    }

    /// Prints these nodes, each with its data directory if it was restored, and warns of what the
    /// backup lacks. `more` adds or replaces fields of the report.
    pub(in crate::cli) fn report(
        &self,
        nodes: Vec<(&BackedUpNode, Option<&Path>)>,
        more: Value,
        output: OutputArgs,
        streams: &mut Streams<'_>,
    ) -> Result<(), CliError> {
        self.warn_of_left_out(streams.stderr)?;
        let mut shown = Vec::new();
        for (node, data_dir) in nodes {
            let (name, totals) = (&node.head.node, node.totals);
            if totals.damaged > 0 {
                writeln!(
                    streams.stderr,
                    "records or hints that were already damaged on {name}: {}; a restored cluster \
                    repairs such records from their other owners",
                    totals.damaged
                )?;
            }
            shown.push(json!({
                "node": name, "records": totals.records, "hints": totals.hints,
                "shard_rows": totals.shard_rows,
                "damaged": totals.damaged, "bytes": node.bytes,
                "data_dir": data_dir.map(Path::to_string_lossy),
            }));
        }
        let mut report = json!({
            "cluster": self.cluster, "epoch": self.epoch, "started": self.started,
            "nodes": shown, "without": self.without,
        });
        if let (Value::Object(fields), Value::Object(more)) = (&mut report, more) {
            fields.extend(more);
        }
        Ok(output.report(&report, show, streams)?)
    }
}

fn show(report: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let nodes = list(report, "nodes");
    let is_restored = nodes
        .iter()
        .any(|node| node.get("data_dir").is_some_and(Value::is_string));
    let mut columns = vec!["node", "records", "hints", "bytes"];
    let mut head = vec!["NODE", "RECORDS", "HINTS", "BYTES"];
    if nodes.iter().any(|node| number(node, "shard_rows") > 0) {
        columns.push("shard_rows");
        head.push("ROWS OF THE SHARD");
    }
    if is_restored {
        columns.push("data_dir");
        head.push("DATA DIRECTORY");
    }
    let row = |node: &Value| columns.iter().map(|name| cell(node.get(name))).collect();
    table(streams.data, &with_head(&head, nodes.iter().map(row)))?;
    let cluster = cell(report.get("cluster"));
    let time = cell(report.get("complete_until").or(report.get("started")));
    let state = if is_restored { "restored" } else { "complete" };
    writeln!(streams.data, "{state}: cluster {cluster} as of {time}")
}

impl BackupDirectory {
    /// Reads the metadata at the start of a node's file.
    pub(in crate::cli) fn view(&self, node: &BackedUpNode) -> Result<View, CliError> {
        let (engine, head) = (MemoryEngine::default(), &node.head);
        let unreadable = |why: &dyn std::fmt::Display| {
            let node = &head.node;
            CliError::Backup(format!(
                "cannot read the metadata of {node} in the backup: {why}. Use the release that took it"
            ))
        };
        for items in self.items(node)? {
            let is_note = |item: &StoredItem| matches!(item, StoredItem::Note(..));
            let (notes, records): (Vec<_>, Vec<_>) = items?.into_iter().partition(is_note);
            load_backup(&engine, notes).map_err(|why| unreadable(&why))?;
            if !records.is_empty() {
                break;
            }
        }
        stored_view(&engine, head.node.clone(), head.data_id).map_err(|why| unreadable(&why))
    }

    pub(super) fn open(path: &Path) -> Result<Self, CliError> {
        std::fs::read_dir(path).map_err(CliError::file(path))?;
        let (sums_path, manifest_path) = (path.join(CHECKSUMS), path.join(MANIFEST));
        let sums = match std::fs::read(&sums_path) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => Vec::new(),
            sums => sums.map_err(CliError::file(&sums_path))?,
        };
        if sums.is_empty() {
            return Err(CliError::Backup(format!(
                "{} is not a complete backup: it lacks {CHECKSUMS}, which is written last. The \
                backup was interrupted, or this is another directory",
                path.display()
            )));
        }
        let sums = String::from_utf8_lossy(&sums).into_owned();
        let text = std::fs::read(&manifest_path).map_err(|why| unreadable(&manifest_path, why))?;
        check_sum(&sums, &manifest_path, &Sha256::digest(&text))?;
        let invalid = |why| unusable(&manifest_path, why);
        let fields: Value = serde_json::from_slice(&text).map_err(invalid)?;
        if fields.get("format") != Some(&FORMAT.into()) {
            return Err(CliError::Backup(format!(
                "the backup {} has format {}, and this version of quorate reads format {FORMAT}; \
                use a newer version",
                path.display(),
                cell(fields.get("format"))
            )));
        }
        Ok(Self {
            manifest: serde_json::from_value(fields).map_err(invalid)?,
            path: path.to_owned(),
            sums,
        })
    }

    /// Checks that each node's file is at least as long as the manifest says, without reading the file.
    pub(super) fn check_lengths(&self) -> Result<(), CliError> {
        let check = |node: &BackedUpNode| {
            check_length(&self.path.join(file_name(&node.head.node)), node.bytes)
        };
        self.manifest.nodes.iter().try_for_each(check)
    }

    /// Reads a node's items. The file is intact only if the iterator ends without an error.
    pub(in crate::cli) fn items<'a>(
        &'a self,
        node: &BackedUpNode,
    ) -> Result<impl Iterator<Item = Result<Vec<StoredItem>, CliError>> + use<'a>, CliError> {
        let path = self.path.join(file_name(&node.head.node));
        let mut file = File::open(&path).map_err(|why| unusable(&path, why))?;
        let (mut decoder, mut sum) = (BackupDecoder::default(), Sha256::new());
        let mut next = move || {
            let mut piece = Vec::with_capacity(BLOCK_BYTES);
            let read = (&mut file).take(BLOCK_BYTES as u64).read_to_end(&mut piece);
            if read.map_err(|why| unusable(&path, why))? == 0 {
                decoder.finish().map_err(|why| unusable(&path, why))?;
                return check_sum(&self.sums, &path, &sum.finalize_reset()).map(|()| None);
            }
            sum.update(&piece);
            let items = decoder.push(&piece);
            items.map(Some).map_err(|why| unusable(&path, why))
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}

/// Fails if the file is missing, or shorter than `bytes`.
pub(super) fn check_length(path: &Path, bytes: u64) -> Result<(), CliError> {
    match path.metadata() {
        Ok(file) if file.len() >= bytes => Ok(()),
        Ok(_) => Err(unusable(path, "it is cut off")),
        Err(why) => Err(unreadable(path, why)),
    }
}

/// Whether an error says that a file does not exist. Any other error says nothing about the file.
pub(super) fn is_absent(why: &io::Error) -> bool {
    matches!(
        why.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

/// Converts a read error. A missing file makes the backup unusable. Any other error may be temporary.
fn unreadable(path: &Path, why: io::Error) -> CliError {
    if is_absent(&why) {
        return unusable(path, why);
    }
    CliError::file(path)(why)
}

/// Compares a file's checksum with its line in the list.
fn check_sum(sums: &str, path: &Path, sum: &[u8]) -> Result<(), CliError> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let wanted = format!("{}  {name}", hex(sum));
    if sums.lines().any(|line| line == wanted) {
        return Ok(());
    }
    Err(unusable(
        path,
        format!("its checksum is not the one in {CHECKSUMS}; one of the two files has changed"),
    ))
}

pub(super) fn unusable(path: &Path, why: impl Display) -> CliError {
    CliError::Backup(format!(
        "the backup file {} is unusable: {why}. Use another copy of it, or another backup",
        path.display()
    ))
}
