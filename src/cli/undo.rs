//! `quorate undo`: puts the keys of a running cluster back to their state in a backup.

mod huge;
mod plan;
mod saved;
mod sending;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Seek, Write};
use std::path::PathBuf;

use serde_json::json;

use self::plan::{UndoPlan, UndoScope, WantedKeys};
use self::saved::SavedHead;
use self::sending::LineSender;
use super::backup::round_files::name_at;
use super::backup::source::BackupSource;
use super::change_feed::{CHANGES_PATH, ChangeFeed};
use super::confirm::confirm_reversible;
use super::endpoints::{EndpointArgs, RetryingClient};
use super::export::{backed_up, nameless_file};
use super::failure::CliError;
use super::import::{ImportMode, send_lines};
use super::interruption::StopSignals;
use super::past_time::PastTime;
use crate::clock::{Stamp, stamp};
use crate::terminal::{Progress, Streams};
use crate::text::{counted, quoted};
use crate::wire::export::ImportReport;
use crate::wire::rounds::{CursorToken, FollowedCluster};

const UNCHANGED: &str = "nothing was changed";

/// The arguments of `undo`.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct Args {
    /// The directory of a backup, or the file that an earlier undo has saved
    source: PathBuf,
    /// The time to go back to: 10m, 14:05 or 2027-01-02T03:04:05Z. Only for a backup that follows
    #[arg(long = "at", value_name = "TIME", value_parser = PastTime::parse)]
    time: Option<PastTime>,
    /// Put back the keys with this prefix. Those of Redis clients begin with redis/0/
    #[arg(long, value_parser = super::delete::prefix, conflicts_with = "all")]
    prefix: Option<String>,
    /// Put back all keys
    #[arg(long)]
    all: bool,
    /// Keep all later writes: only restore the keys that are gone
    #[arg(long)]
    only_missing: bool,
    /// Also put strong keys back, although their ids then repeat and their locks return
    #[arg(long)]
    with_strong: bool,
    /// Add the rounds to a cluster that was restored from a base alone, and delete the keys of the caches that they left out
    #[arg(long, requires = "time", conflicts_with = "only_missing")]
    after_restore: bool,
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

/// Shows the plan, asks for confirmation, and saves the current values. Then replaces the values that have not changed
/// since the plan was made.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let wanted = args.wanted(streams).await?;
    let plan = UndoPlan::compare(&wanted, &args.at, streams.stderr).await?;
    let shown = (plan.show(wanted.scope, streams.data)).and_then(|()| streams.data.flush());
    if args.dry_run {
        return Ok(shown?);
    }
    let completeness = plan.check_complete();
    if plan.count() == 0 {
        completeness?;
        return Ok(shown?);
    }
    // Other commands treat a closed pipe as success. Here it must be an error, because the undo has not run.
    shown
        .map_err(|why| CliError::Backup(format!("cannot show the preview: {why}; {UNCHANGED}")))?;
    if !args.yes {
        confirm_reversible(&plan.question(), UNCHANGED, streams)?;
    }
    carry_out(&args, &wanted, plan, streams).await?;
    completeness
}

async fn carry_out(
    args: &Args,
    wanted: &WantedKeys,
    mut plan: UndoPlan,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let mut sent = LineSender {
        at: &args.at,
        mode: ImportMode::conditional(false),
        signals: StopSignals::listen()?,
        count: 0,
        report: ImportReport::default(),
    };
    let usual = || format!("quorate-undo-{}.jsonl", name_at(stamp())).into();
    let path = args.save.clone().unwrap_or_else(usual);
    let shown_path = quoted(&path.to_string_lossy());
    let head = SavedHead {
        prefix: wanted.prefix.clone(),
        keys: plan.count(),
    };
    let first_parts = std::mem::take(&mut plan.first_parts);
    let [before, before_parts, after] = plan.into_files()?;
    let before = [&before, &before_parts];
    saved::save(&path, head.clone(), before, &BTreeSet::new()).map_err(|why| {
        CliError::Backup(format!(
            "cannot save to {shown_path}: {why}; {UNCHANGED}. Name a new file with --save"
        ))
    })?;
    let flag = if wanted.with_strong {
        " --with-strong"
    } else {
        ""
    };
    writeln!(
        streams.stderr,
        "the present values are saved; to return to them: quorate undo {shown_path}{flag}"
    )?;
    let mut progress = Progress::begin();
    let mut written = sent.send(after, &head, &mut progress, streams.stderr).await;
    if written.is_ok() {
        written = (sent.complete(
            &wanted.later_parts,
            first_parts,
            &mut progress,
            streams.stderr,
        ))
        .await;
    }
    let report = &sent.report;
    progress.end(streams.stderr)?;
    summarise(report, streams.stderr)?;
    // Remove the keys that this run has not touched from the saved file, so that reverting the undo leaves them alone.
    let kept = report.kept_lines.iter().copied();
    let refused = report.failed.iter().filter(|it| it.not_applied);
    let untouched = kept.chain(refused.map(|it| it.line));
    let untouched: BTreeSet<_> = untouched.chain(sent.count..head.keys).collect();
    let outcome = args.outcome(written, report, wanted.now);
    if !untouched.is_empty()
        && let Err(why) = saved::save_again(&path, head, before, &untouched)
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

fn summarise(report: &ImportReport, out: &mut dyn Write) -> std::io::Result<()> {
    let done = report.created + report.replaced + report.unchanged;
    writeln!(out, "{} put back", counted(done, "key"))?;
    if report.kept > 0 {
        let kept = counted(report.kept, "key");
        writeln!(
            out,
            "{kept} changed since the preview, and stayed so, as named above"
        )?;
    }
    Ok(())
}

fn temporary_file() -> Result<File, CliError> {
    let dir = std::env::temp_dir();
    nameless_file(&dir).map_err(CliError::file(&dir))
}

impl Args {
    /// If a request has failed or any key is not put back, returns an error that says how to finish the undo.
    fn outcome(
        &self,
        written: Result<(), CliError>,
        report: &ImportReport,
        now: Stamp,
    ) -> Result<(), CliError> {
        let why = match (written, report.failed.len()) {
            (Ok(()), 0) if report.kept == 0 || self.only_missing => return Ok(()),
            (Ok(()), 0) => "not every key was put back".to_owned(),
            (Ok(()), failed) => counted(failed, "key") + " failed, as named above",
            (Err(why), _) => why.to_string(),
        };
        let time = (self.time.iter()).map(|time| format!("--at {}", time.before(now)));
        let file = (self.save.iter()).map(|_| "a new file for --save".to_owned());
        let changes = time.chain(file).collect::<Vec<_>>().join(" and ");
        let with = if changes.is_empty() { "" } else { " with " };
        Err(CliError::Backup(format!(
            "{why}; for the rest, run the command again{with}{changes}"
        )))
    }

    /// Reads the state that the keys should have after the undo.
    async fn wanted(&self, streams: &mut Streams<'_>) -> Result<WantedKeys, CliError> {
        let (path, failed) = (&self.source, CliError::file(&self.source));
        let is_backup = path.metadata().map_err(failed)?.is_dir();
        let (lines, later_parts) = (temporary_file()?, temporary_file()?);
        let prefix = if is_backup {
            let prefix = self.prefix.clone().or(self.all.then(String::new));
            let unnamed = CliError::Usage("name the keys with --prefix, or give --all");
            prefix.ok_or(unnamed)?
        } else {
            let SavedHead { prefix, .. } =
                saved::open(path, [&lines, &later_parts]).map_err(failed)?;
            if self.time.is_some() || self.prefix.is_some() || self.all {
                return Err(CliError::Usage(
                    "a saved file names its keys: leave out --at, --prefix and --all",
                ));
            }
            prefix
        };
        let cluster = self.cluster(&prefix).await?;
        let mut wanted = WantedKeys {
            lines,
            later_parts,
            prefix,
            now: cluster.time_ms.map_or_else(stamp, Stamp),
            backup: None,
            scope: match (self.after_restore, self.only_missing) {
                (true, _) => UndoScope::AfterRestore,
                (false, true) => UndoScope::OnlyMissing,
                (false, false) => UndoScope::Known,
            },
            // After a restore, the rounds move the strong keys forward in time.
            with_strong: self.with_strong || self.after_restore,
            cluster,
        };
        if is_backup {
            let backup = self.backup(&wanted.cluster.id, wanted.now, streams.stderr)?;
            let files = [wanted.lines.try_clone()?, wanted.later_parts.try_clone()?];
            backed_up(&backup, &wanted.prefix, files, streams)?;
            wanted.lines.rewind()?;
            wanted.backup = Some(backup);
        }
        Ok(wanted)
    }

    /// Opens the backup for the cluster with this id and this time.
    fn backup(
        &self,
        cluster: &str,
        now: Stamp,
        stderr: &mut dyn Write,
    ) -> Result<BackupSource, CliError> {
        let time = self.time.as_ref();
        time.map_or(Ok(()), |time| time.explain(stderr))?;
        let backup = BackupSource::open(&self.source, time, Some(now))?;
        if backup.last_round().is_some() && time.is_none() {
            return Err(CliError::Usage(
                "give --at the time to go back to, such as 10m. To undo a flush, give the exact time that quorate backup DIR --status lists for it",
            ));
        }
        if cluster != backup.base.manifest.cluster {
            let path = self.source.display();
            writeln!(stderr, "warning: {path} is the backup of another cluster")?;
        }
        if time.is_none() {
            writeln!(stderr, "the keys as of {}", backup.base.manifest.started)?;
        }
        Ok(backup)
    }

    /// Asks for the cluster's id and time, once it is clear that the token may write all keys with the prefix.
    async fn cluster(&self, prefix: &str) -> Result<FollowedCluster, CliError> {
        // Check the permission with a dry run that imports a line without values. A token may write the first possible
        // key of a prefix only if it may write all keys with that prefix.
        let first = if prefix.is_empty() { "\0" } else { prefix };
        let line = [(
            0,
            json!({"key": first, "value": []}).to_string().into_bytes(),
        )];
        let mut client = RetryingClient::new(&self.at, 0, Progress::begin().retry_notice())?;
        let report = send_lines(&mut client, &line, ImportMode::conditional(true)).await?;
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
