//! `quorate undo`: puts the keys of a running cluster back to their state in a backup.

mod plan;
mod saved;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek, Write};
use std::path::PathBuf;

use futures_util::future::join_all;
use serde_json::json;

use self::plan::{UndoPlan, WantedKeys};
use self::saved::SavedHead;
use super::backup::round_files::name_at;
use super::backup::source::{BackupSource, past_time};
use super::change_feed::{CHANGES_PATH, ChangeFeed};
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
use crate::wire::rounds::{CursorToken, FollowedCluster};

/// The requests that run at once.
const REQUESTS: usize = 6;

const UNCHANGED: &str = "nothing was changed";

/// The arguments of `undo`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The directory of a backup, or the file that an earlier undo has saved
    source: PathBuf,
    /// The time to go back to: 10m, or 2027-01-02T03:04:05Z. Only for a backup that follows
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
    let time = name_at(stamp());
    let path = (args.save.clone()).unwrap_or_else(|| format!("quorate-undo-{time}.jsonl").into());
    let (head, shown_path) = (
        SavedHead {
            prefix,
            keys: plan.count(),
        },
        path.display(),
    );
    let (before, after) = plan.into_files()?;
    saved::save(&path, head.clone(), &before, &BTreeSet::new()).map_err(|why| {
        CliError::Backup(format!(
            "cannot save to {shown_path}: {why}; {UNCHANGED}. Name a new file with --save"
        ))
    })?;
    writeln!(
        streams.stderr,
        "the present values are saved; to return to them: quorate undo {shown_path}"
    )?;
    let (mut sent, mut progress) = (SentLines::default(), Progress::begin());
    let written = async {
        announce(&args.at, &head, &progress).await?;
        (sent.send(after, head.keys, &args.at, &mut progress, streams.stderr)).await
    };
    let (written, report) = (written.await, &sent.report);
    progress.end(streams.stderr)?;
    let done = report.created + report.replaced + report.unchanged;
    writeln!(streams.stderr, "{} put back", counted(done, "key"))?;
    if report.kept > 0 {
        let kept = counted(report.kept, "key");
        writeln!(
            streams.stderr,
            "{kept} changed since the preview, and stayed so, as named above"
        )?;
    }
    // A return to the saved values must spare the keys that this run has not touched.
    let kept = report.kept_lines.iter().copied();
    let untouched: BTreeSet<_> = kept.chain(sent.count..head.keys).collect();
    let outcome = args.outcome(written, report.failed.len());
    if !untouched.is_empty()
        && let Err(why) = saved::save_again(&path, head, &before, &untouched)
    {
        let keys = counted(untouched.len(), "key");
        let earlier = outcome.err().map(|it| format!("{it}. Also: "));
        return Err(CliError::Backup(format!(
            "{}cannot rewrite {shown_path}: {why}; a return to it would also overwrite {keys} that this undo has left alone",
            earlier.unwrap_or_default()
        )));
    }
    outcome
}

impl Args {
    /// Fails with the way to go on, if a request or any key has failed.
    fn outcome(&self, written: Result<(), CliError>, failed_keys: usize) -> Result<(), CliError> {
        let why = match (written, failed_keys) {
            (Ok(()), 0) => return Ok(()),
            (Ok(()), failed) => counted(failed, "key") + " failed, as named above",
            (Err(why), _) => why.to_string(),
        };
        let again = self.time.map(|time| format!(" with --at {time}"));
        let again = again.unwrap_or_default();
        Err(CliError::Backup(format!(
            "{why}; for the rest, run the command again{again}"
        )))
    }

    /// Reads the keys as they shall be.
    async fn wanted(&self, streams: &mut Streams<'_>) -> Result<WantedKeys, CliError> {
        let (path, failed) = (&self.source, CliError::file(&self.source));
        if !path.metadata().map_err(failed)?.is_dir() {
            let (SavedHead { prefix, .. }, lines) = saved::open(path).map_err(failed)?;
            if self.time.is_some() || self.prefix.is_some() || self.all {
                return Err(CliError::Usage(
                    "a saved file names its keys: leave out --at, --prefix and --all",
                ));
            }
            let cluster = self.cluster(&prefix).await?;
            return Ok(WantedKeys {
                lines,
                prefix,
                now: cluster.time_ms.map_or_else(stamp, Stamp),
                backup: None,
            });
        }
        let unnamed = CliError::Usage("name the keys with --prefix, or give --all");
        let prefix = self
            .prefix
            .clone()
            .or(self.all.then(String::new))
            .ok_or(unnamed)?;
        let backup = BackupSource::open(path, self.time)?;
        if backup.last_round().is_some() && self.time.is_none() {
            return Err(CliError::Usage(
                "give --at the time to go back to, such as 10m",
            ));
        }
        let cluster = self.cluster(&prefix).await?;
        if cluster.id != backup.base.manifest.cluster {
            let path = path.display();
            writeln!(
                streams.stderr,
                "warning: {path} is the backup of another cluster"
            )?;
        }
        if self.time.is_none() {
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
            now: cluster.time_ms.map_or_else(stamp, Stamp),
            backup: Some(backup),
        })
    }

    /// Asks for the cluster's id and time, once it is clear that the token may write all keys with the prefix.
    async fn cluster(&self, prefix: &str) -> Result<FollowedCluster, CliError> {
        // A token may write the first possible key of a prefix only if it may write them all. The line has no values.
        let first = if prefix.is_empty() { "\0" } else { prefix };
        let line = json!({"key": first, "value": []}).to_string();
        let mut client = RetryingClient::new(&self.at, 0, Progress::begin().retry_notice())?;
        let report = send_conditional(&mut client, &[(0, line.into_bytes())], true).await?;
        if report.failed.iter().any(|it| it.code == "forbidden") {
            return Err(plan::lacks_grant(prefix));
        }
        let feed = ChangeFeed::start(
            client,
            CHANGES_PATH,
            prefix.to_owned(),
            CursorToken::default(),
        );
        match feed.take().await {
            Err(CliError::Refused { status: 403, .. }) => Err(plan::lacks_grant(prefix)),
            changed => Ok(changed?.cluster),
        }
    }
}

/// Has a node log the undo.
async fn announce(
    at: &EndpointArgs,
    head: &SavedHead,
    progress: &Progress,
) -> Result<(), CliError> {
    let request = Request {
        fields: flush_header(&head.prefix, head.keys) + "&undo=true\r\n",
        ..Request::json("PATCH", "/v1/?many=write", Some(&json!({"writes": []})))
    };
    let mut client = RetryingClient::new(at, 0, progress.retry_notice())?;
    client.ask(&request).await?.successful().map(drop)
}

/// The lines that were sent to the cluster.
#[derive(Default)]
struct SentLines {
    count: usize,
    /// It numbers the lines from 0, and lacks those of requests that have failed.
    report: ImportReport,
}

impl SentLines {
    /// Imports these `all` lines until a request fails, and names the keys that fail or are kept.
    async fn send(
        &mut self,
        lines: File,
        all: usize,
        at: &EndpointArgs,
        progress: &mut Progress,
        stderr: &mut dyn Write,
    ) -> Result<(), CliError> {
        let clients = (0..REQUESTS).map(|n| RetryingClient::new(at, n, progress.retry_notice()));
        let mut clients = clients.collect::<Result<Vec<_>, _>>()?;
        let mut lines = BufReader::new(lines).split(b'\n').peekable();
        while lines.peek().is_some() {
            let requests = clients.iter().map(|_| next_request(&mut lines));
            let requests = requests.collect::<io::Result<Vec<_>>>()?;
            let (mut start, mut outcome) = (self.count, Ok(()));
            self.count += requests.iter().map(Vec::len).sum::<usize>();
            let sent = clients.iter_mut().zip(&requests);
            let sent = sent.map(|(client, lines)| send_conditional(client, lines, false));
            for (report, lines) in join_all(sent).await.into_iter().zip(&requests) {
                let noted = report.and_then(|mut report| {
                    name_the_rest(&report, lines, progress, stderr)?;
                    report.kept_lines.iter_mut().for_each(|it| *it += start);
                    self.report.add(report);
                    Ok(())
                });
                (start, outcome) = (start + lines.len(), outcome.and(noted));
            }
            outcome?;
            let (done, percent) = (self.count, (self.count * 100 / all) as u64);
            progress.update(&format!("{done} of {all} keys"), Some(percent), stderr)?;
        }
        Ok(())
    }
}

/// Names the keys of a request that have failed or were kept.
fn name_the_rest(
    report: &ImportReport,
    lines: &[(usize, Vec<u8>)],
    progress: &mut Progress,
    stderr: &mut dyn Write,
) -> Result<(), CliError> {
    let failed = report.failed.iter();
    let failed = failed.map(|it| (it.line, printable(&format!("{} ({})", it.message, it.code))));
    let kept = report.kept_lines.iter();
    for (place, why) in failed.chain(kept.map(|it| (*it, "changed since the preview".to_owned()))) {
        let line = lines.get(place).map_or(&[][..], |(_, line)| line);
        let key = serde_json::from_slice::<ExportLine<'_>>(line)?.key;
        progress.end(stderr)?;
        writeln!(stderr, "{}: {why}", shown(&key))?;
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
