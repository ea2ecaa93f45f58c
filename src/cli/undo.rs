//! `quorate undo`: puts the keys of a running cluster back to their state in a backup.

mod plan;

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use futures_util::future::try_join_all;
use serde_json::json;

use self::plan::{UndoPlan, WantedKeys};
use super::backup::source::{BackupSource, past_time};
use super::confirm::confirm_reversible;
use super::endpoints::{EndpointArgs, RetryingClient};
use super::export::{backed_up, nameless_file};
use super::failure::{AnswerExt, CliError};
use super::import::send_conditional;
use super::many::flush_header;
use super::pages::shown;
use crate::client::Request;
use crate::clock::{Stamp, stamp};
use crate::limits::{IMPORT_AT_ONCE, Limits};
use crate::terminal::{Progress, Streams, printable};
use crate::text::counted;
use crate::wire::export::{ExportLine, ImportReport};

/// The requests that run at once.
const REQUESTS: usize = 6;

const UNCHANGED: &str = "nothing was changed";

/// The arguments of `undo`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The directory of a backup, or the file that an earlier undo has saved
    source: PathBuf,
    /// The time to go back to: 10m, or 2027-01-02T03:04:05Z [default: the end of the backup]
    #[arg(long = "at", value_name = "TIME", value_parser = past_time)]
    time: Option<Stamp>,
    /// Put back the keys with this prefix. Those of Redis clients begin with redis/0/
    #[arg(long, value_parser = super::delete::prefix, conflicts_with = "all")]
    prefix: Option<String>,
    /// Put back all keys
    #[arg(long)]
    all: bool,
    /// The new file for the values that are replaced [default: quorate-undo-TIME.jsonl]
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Only show what would change
    #[arg(long, conflicts_with_all = ["yes", "save"])]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    #[command(flatten)]
    at: EndpointArgs,
}

/// Shows the plan, asks, saves the present values, and then replaces those that are still the same.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let wanted = args.wanted(streams).await?;
    let prefix = wanted.prefix.clone();
    let plan = UndoPlan::compare(wanted, &args.at, streams.stderr).await?;
    plan.show(streams.data)?;
    streams.data.flush()?;
    if plan.count() == 0 || args.dry_run {
        return Ok(());
    }
    if !args.yes {
        let question = format!("Put {} back?", counted(plan.count(), "key"));
        confirm_reversible(&question, UNCHANGED, streams)?;
    }
    let name = || {
        format!(
            "quorate-undo-{}.jsonl",
            stamp().to_string().replace(['-', ':'], "")
        )
    };
    let path = args.save.clone().unwrap_or_else(|| name().into());
    let count = plan.count();
    let (before, after) = plan.into_files()?;
    save(before, &path).map_err(|why| {
        let path = path.display();
        CliError::Backup(format!(
            "cannot save to {path}: {why}; {UNCHANGED}. Name a new file with --save"
        ))
    })?;
    writeln!(
        streams.stderr,
        "the present values are saved; to return to them: quorate undo {}",
        path.display()
    )?;
    let (mut report, mut progress) = (ImportReport::default(), Progress::begin());
    let written = async {
        announce(&args.at, (&prefix, count), &progress).await?;
        write(
            after,
            &args.at,
            (&mut report, count),
            &mut progress,
            streams.stderr,
        )
        .await
    };
    let written = written.await;
    progress.end(streams.stderr)?;
    let done = report.created + report.replaced + report.unchanged;
    writeln!(streams.stderr, "{} put back", counted(done, "key"))?;
    written.map_err(|why| {
        CliError::Backup(format!(
            "{why}; run the command again with the same time for the rest"
        ))
    })?;
    match (report.failed.len(), report.kept) {
        (0, 0) => Ok(()),
        (0, kept) => Ok(writeln!(
            streams.stderr,
            "{} changed since the preview, and stayed so; run the command again to see which",
            counted(kept, "key")
        )?),
        (failed, _) => Err(CliError::Backup(format!(
            "{} failed, as named above",
            counted(failed, "key")
        ))),
    }
}

impl Args {
    /// Reads the keys as they shall be.
    async fn wanted(&self, streams: &mut Streams<'_>) -> Result<WantedKeys, CliError> {
        let (path, failed) = (&self.source, CliError::file(&self.source));
        if !path.metadata().map_err(failed)?.is_dir() {
            if self.time.is_some() || self.prefix.is_some() || self.all {
                return Err(CliError::Usage(
                    "a saved file names its keys: leave out --at, --prefix and --all",
                ));
            }
            let wanted = WantedKeys::saved(File::open(path).map_err(failed)?).map_err(failed)?;
            return self.check_grant(&wanted.prefix).await.map(|()| wanted);
        }
        let unnamed = CliError::Usage("name the keys with --prefix, or give --all");
        let prefix = self
            .prefix
            .clone()
            .or(self.all.then(String::new))
            .ok_or(unnamed)?;
        let backup = BackupSource::open(path, self.time)?;
        self.check_grant(&prefix).await?;
        if backup.last_round().is_none() {
            writeln!(
                streams.stderr,
                "the keys as of {}",
                backup.base.manifest.started
            )?;
        }
        let temporary = std::env::temp_dir();
        let mut lines = nameless_file(&temporary).map_err(CliError::file(&temporary))?;
        backed_up(&backup, &prefix, lines.try_clone()?, streams)?;
        lines.rewind()?;
        Ok(WantedKeys {
            lines,
            prefix,
            backup: Some(backup),
        })
    }

    /// A token may write the first possible key of a prefix only if it may write them all.
    async fn check_grant(&self, prefix: &str) -> Result<(), CliError> {
        let first = if prefix.is_empty() { "\0" } else { prefix };
        let line = json!({"key": first, "value": [], "if_match": "0".repeat(16)}).to_string();
        let mut client = RetryingClient::new(&self.at, 0, Progress::begin().retry_notice())?;
        let report = send_conditional(&mut client, &[(0, line.into_bytes())], true).await?;
        match report.failed.first() {
            Some(failed) if failed.code == "forbidden" => Err(plan::lacks_grant(prefix)),
            Some(failed) if failed.code == "field_unknown" => Err(CliError::NodeTooOld),
            Some(_) | None => Ok(()),
        }
    }
}

/// Copies the lines to a new file that only its owner can read, and syncs it.
fn save(mut lines: File, path: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    io::copy(&mut lines, &mut file)?;
    file.sync_all()?;
    File::open(path.canonicalize()?.parent().unwrap_or(path))?.sync_all()
}

/// Has a node log the undo.
async fn announce(
    at: &EndpointArgs,
    (prefix, keys): (&str, usize),
    progress: &Progress,
) -> Result<(), CliError> {
    let request = Request {
        fields: flush_header(prefix, keys) + "&undo=true\r\n",
        ..Request::json("PATCH", "/v1/?many=write", Some(&json!({"writes": []})))
    };
    let mut client = RetryingClient::new(at, 0, progress.retry_notice())?;
    client.ask(&request).await?.successful().map(drop)
}

/// Imports the lines, and names the keys that fail.
async fn write(
    lines: File,
    at: &EndpointArgs,
    (total, count): (&mut ImportReport, usize),
    progress: &mut Progress,
    stderr: &mut dyn Write,
) -> Result<(), CliError> {
    let clients = (0..REQUESTS).map(|n| RetryingClient::new(at, n, progress.retry_notice()));
    let mut clients = clients.collect::<Result<Vec<_>, _>>()?;
    let (mut lines, mut done) = (BufReader::new(lines).split(b'\n').peekable(), 0);
    while lines.peek().is_some() {
        let requests = clients.iter().map(|_| next_request(&mut lines));
        let requests = requests.collect::<io::Result<Vec<_>>>()?;
        let sent = clients.iter_mut().zip(&requests);
        let sent = sent.map(|(client, lines)| send_conditional(client, lines, false));
        for (report, lines) in try_join_all(sent).await?.into_iter().zip(&requests) {
            for failed in &report.failed {
                let line = lines.get(failed.line).map_or(&[][..], |(_, line)| line);
                let (key, why) = (
                    serde_json::from_slice::<ExportLine<'_>>(line)?.key,
                    &failed.message,
                );
                progress.end(stderr)?;
                writeln!(
                    stderr,
                    "{}: {} ({})",
                    shown(&key),
                    printable(why),
                    printable(&failed.code)
                )?;
            }
            done += lines.len();
            total.add(report);
        }
        progress.update(
            &format!("{done} of {count} keys"),
            Some((done * 100 / count) as u64),
            stderr,
        )?;
    }
    Ok(())
}

/// The next lines that fit into a request, each with its place in it.
fn next_request(
    lines: &mut std::iter::Peekable<impl Iterator<Item = io::Result<Vec<u8>>>>,
) -> io::Result<Vec<(usize, Vec<u8>)>> {
    let (mut taken, mut bytes, most) = (Vec::new(), 0, Limits::default().body_bytes());
    while taken.len() < IMPORT_AT_ONCE {
        let fits = |line: &Vec<u8>| taken.is_empty() || bytes + line.len() < most;
        let Some(line) = lines.next_if(|line| line.as_ref().ok().is_none_or(fits)) else {
            break;
        };
        let line = [line?, vec![b'\n']].concat();
        bytes += line.len();
        taken.push((taken.len(), line));
    }
    Ok(taken)
}
