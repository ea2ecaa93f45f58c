//! `quorate import`: sends the records of a file, or the keys of a Redis, to the cluster, many in
//! each request.

mod converted;
mod decoding;
mod format;
mod input;
mod json;
pub(super) mod mirror;
mod oddities;
mod parts;
pub(super) mod redis_access;
pub(super) mod redis_health;
mod redis_key;
mod redis_queue;
pub(super) mod redis_source;
mod redis_stream;
mod redis_url;
mod repeats;
mod sheet;
mod stores;
mod table;

use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::Either;
use futures_util::stream::{FuturesOrdered, StreamExt};
use tokio::sync::RwLock;
use tokio::time::Instant;

use self::converted::RecordOptions;
use self::format::FileFormat;
use self::input::{Chunk, Cutting, ImportInput};
use self::mirror::{MirrorPlan, MoveDirection};
use self::parts::{Numbered, send_in_parts, send_part};
use self::redis_access::{RedisAccess, RedisCertificateArgs};
use self::repeats::{EarlierLines, Repeat};
use super::endpoints::{EndpointArgs, RetryingClient, positive};
use super::failure::{AnswerExt, CliError};
use super::interruption::StopSignals;
use super::records::{QuorumArgs, idempotency_key};
use crate::client::Request;
use crate::limits::{IMPORT_AT_ONCE, Limits};
use crate::terminal::{Progress, Streams, printable};
use crate::text::counted;
use crate::wire::export::{Existing, FailedLine, ImportReport};

/// A line that fails with one of these codes is sent again.
const TRANSIENT: [&str; 4] = [
    "overloaded",
    "not_ready",
    "quorum_not_met",
    "deadline_exceeded",
];

/// Retries end when no line of a request has succeeded for this long.
const RETRY_TIME: Duration = Duration::from_secs(10);

/// A dry run prints this many records, and at most this many characters of each.
const PREVIEW_RECORDS: usize = 3;
const PREVIEW_CHARS: usize = 300;

const ONLY_LATEST: &str = "the map is imported with only the latest value of each field in \
    \"conflicts\": choose another with quorate field set, or remove \"conflicts\" from the line to \
    accept that";

const FROM_HELP: &str = "Copy the keys of a running Redis instead: \
    redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS; valkey:// and valkeys:// \
    mean the same. The password may be in REDISCLI_AUTH";

/// The arguments of `import`.
#[derive(Debug, clap::Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct Args {
    /// An export, CSV, TSV, JSON, or the output of consul kv export or etcdctl get -w json; - reads
    /// standard input
    #[arg(required_unless_present = "from")]
    file: Option<PathBuf>,
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "from_line", "key", "value", "prefix", "leased", "drop_flags"], help = FROM_HELP)]
    from: Option<String>,
    /// Keep up with the changes in Redis. Stop its programs, and then finish with Ctrl-C or SIGTERM
    #[arg(long, requires = "from", conflicts_with_all = ["file", "dry_run", "existing"])]
    follow: bool,
    /// Follow although Quorate has Redis keys: replace them, and delete those that Redis lacks
    #[arg(long, requires = "follow", conflicts_with_all = ["file", "dry_run", "existing"])]
    overwrite: bool,
    #[command(flatten)]
    certificate: RedisCertificateArgs,
    /// The format of the file [default: recognised by its content]
    #[arg(long, value_enum, conflicts_with = "from")]
    format: Option<FileFormat>,
    #[command(flatten)]
    records: RecordOptions,
    /// Write nothing; print the first records, and count what the import would do
    #[arg(long)]
    dry_run: bool,
    /// What to do if a key already has different values [default: merge; replace with --from]
    #[arg(long, value_enum)]
    existing: Option<Existing>,
    /// Keep each value's expiry, or its lack of one, although an expiry rule covers its key
    #[arg(long, conflicts_with = "follow")]
    ignore_expiry_rules: bool,
    /// Start at this line of an export, or this record of another format; an interrupted import
    /// prints the number
    #[arg(long, value_name = "N", default_value = "1", value_parser = positive::<NonZeroUsize>)]
    from_line: NonZeroUsize,
    /// Number of records written concurrently
    #[arg(long, value_name = "N", default_value = "768", value_parser = positive::<NonZeroUsize>)]
    at_once: NonZeroUsize,
    #[command(flatten)]
    at: EndpointArgs,
}

/// The parameters of an import's requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct ImportMode {
    existing: Existing,
    is_dry_run: bool,
    /// Whether the line is a further part of a record.
    is_continued: bool,
    ignores_rules: bool,
}

impl ImportMode {
    const fn new(existing: Existing, is_dry_run: bool) -> Self {
        Self {
            existing,
            is_dry_run,
            is_continued: false,
            ignores_rules: false,
        }
    }

    /// The mode in which a line only creates a key, or replaces the values that its `if_match` names.
    /// Expiry rules do not apply.
    pub(super) const fn conditional(is_dry_run: bool) -> Self {
        Self {
            ignores_rules: true,
            ..Self::new(Existing::Keep, is_dry_run)
        }
    }

    fn path(self) -> String {
        let mut path = format!("/v1/?import={:?}", self.existing).to_lowercase();
        path.extend(self.is_dry_run.then_some("&dry_run=true"));
        path.extend(self.is_continued.then_some("&continued=true"));
        path.extend(self.ignores_rules.then_some("&ignore_expiry_rules=true"));
        path
    }
}

impl Args {
    fn redis(&self, url: &str) -> Result<RedisAccess, CliError> {
        RedisAccess::new(url, &self.certificate, &self.at.authority, self.at.timeout)
    }
}

/// Imports once, or follows a Redis.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let Some(url) = args.from.as_ref().filter(|_| args.follow) else {
        return import_once(args, streams).await;
    };
    let plan = MirrorPlan {
        direction: MoveDirection::FromRedis,
        follows: true,
        overwrites: args.overwrite,
        at_once: args.at_once.get(),
    };
    let redis = args.redis(url)?;
    mirror::run(plan, redis, &args.at, QuorumArgs::default(), streams.stderr).await
}

/// Imports all lines, and reports those that fail.
async fn import_once(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let requests = args.at_once.get().div_ceil(IMPORT_AT_ONCE);
    let (mut input, mode) = open(&args, requests, streams.stderr)?;
    let mut to_preview = if args.dry_run { PREVIEW_RECORDS } else { 0 };
    let (mut progress, mut next_line) = (Progress::begin(), args.from_line.get());
    let clients = (0..requests).map(|n| RetryingClient::new(&args.at, n, progress.retry_notice()));
    let mut idle = clients.collect::<Result<Vec<_>, _>>()?;
    let (mut total, mut failed) = (ImportReport::default(), 0);
    let (exclusion, mut earlier) = (&RwLock::new(false), EarlierLines::default());
    let (mut busy, mut is_read) = (FuturesOrdered::new(), false);
    let mut signals = StopSignals::listen()?;
    let stopped = loop {
        let (chunk, sent, client): (Chunk, _, _) = tokio::select! {
            Some(answered) = busy.next() => answered,
            chunk = input.next(), if !is_read && !idle.is_empty() => {
                let mut chunk = chunk?;
                if let Some(chunk) = &mut chunk {
                    if args.dry_run {
                        chunk.repeats = earlier.repeats(&chunk.lines, mode.existing);
                    }
                    announce(chunk, &mut to_preview, &progress, streams)?;
                }
                match chunk.zip(idle.pop()) {
                    None => is_read = true,
                    Some((chunk, mut client)) => busy.push_back(async move {
                        let sent = send_chunk(&mut client, &chunk, mode, exclusion).await;
                        (chunk, sent, client)
                    }),
                }
                continue;
            }
            () = signals.next(), if !is_read || !busy.is_empty() => break Some("interrupted".into()),
            else => break None,
        };
        idle.push(client);
        match sent {
            Ok(report) => total.add(with_field_conflicts(report, &chunk)),
            Err(why) => break Some(CliError::to_string(&why)),
        }
        total.kept_lines.clear();
        for failure in total.failed.drain(..) {
            failed += 1;
            progress.end(streams.stderr)?;
            let (why, code) = (printable(&failure.message), printable(&failure.code));
            let line = input.name_of(&chunk, failure.line);
            writeln!(streams.stderr, "{line}: {why} ({code})")?;
        }
        if failed == 0 {
            next_line = chunk.lines_read + 1;
        }
        let (mut lines, percent) = input.progress(&chunk);
        lines.extend((failed > 0).then(|| format!(", {failed} failed")));
        progress.update(&lines, percent, streams.stderr)?;
    };
    progress.end(streams.stderr)?;
    summarise(&total, mode, streams.stderr)?;
    let unequal = input.report(streams.stderr)?;
    match stopped {
        Some(why) if args.dry_run => Err(io::Error::other(why).into()),
        Some(why) => Err(input.stopped(why, next_line)),
        None if failed > 0 && args.dry_run => Err(CliError::NotImportable(failed)),
        None if failed > 0 => Err(CliError::NotImported(failed)),
        None if unequal > 0 => Err(incomplete(unequal, mode)),
        None => Ok(()),
    }
}

/// The error of an import that has skipped or changed this many keys of a Redis.
fn incomplete(keys: u64, mode: ImportMode) -> CliError {
    let copied = if mode.is_dry_run { "can be" } else { "are" };
    CliError::Move(format!(
        "{} skipped or different, as named above. All others {copied} copied: change or delete these \
         in Redis and import again, or switch only if the programs can do without them",
        counted(keys, "key")
    ))
}

/// Makes the lines fail whose maps were written without the older values of their fields.
fn with_field_conflicts(mut report: ImportReport, chunk: &Chunk) -> ImportReport {
    for &line in &chunk.field_conflicts {
        if !report.kept_lines.contains(&line) && report.failed.iter().all(|it| it.line != line) {
            report.failed.push(FailedLine {
                line,
                code: "field_conflict".to_owned(),
                message: ONLY_LATEST.to_owned(),
                not_applied: false,
            });
        }
    }
    report
}

/// Prints the warnings of a chunk, and its records while the preview has room.
fn announce(
    chunk: &Chunk,
    to_preview: &mut usize,
    progress: &Progress,
    streams: &mut Streams<'_>,
) -> io::Result<()> {
    for (_, line) in chunk.lines.iter().take(*to_preview) {
        let line = String::from_utf8_lossy(line.trim_ascii());
        let start = line.chars().take(PREVIEW_CHARS);
        let start: String = start
            .map(|one| if one.is_control() { ' ' } else { one })
            .collect();
        let rest = if line.chars().count() > PREVIEW_CHARS {
            "…"
        } else {
            ""
        };
        writeln!(streams.data, "{start}{rest}")?;
        streams.data.flush()?;
        *to_preview -= 1;
    }
    for warning in &chunk.warnings {
        progress.end(streams.stderr)?;
        writeln!(streams.stderr, "{warning}")?;
    }
    Ok(())
}

fn summarise(total: &ImportReport, mode: ImportMode, stderr: &mut dyn Write) -> io::Result<()> {
    if mode.is_dry_run {
        write!(stderr, "dry run, nothing was written: ")?;
    }
    writeln!(
        stderr,
        "{} created, {} unchanged, {} merged, {} replaced, {} kept",
        total.created, total.unchanged, total.merged, total.replaced, total.kept
    )
}

/// Opens the input, and chooses the mode. A second copy of a Redis brings newer values of the same
/// keys, so it replaces them.
fn open(
    args: &Args,
    requests: usize,
    stderr: &mut dyn Write,
) -> Result<(ImportInput, ImportMode), CliError> {
    let (from_line, at_once) = (args.from_line.get(), args.at_once.get());
    let cutting = Cutting {
        from_line,
        most: at_once / requests,
        at_once,
    };
    let options = RecordOptions {
        allows_duplicates: args.existing.is_some(),
        ..args.records.clone()
    };
    let (input, usual) = match (&args.from, &args.file) {
        (Some(url), _) => (
            ImportInput::of_redis(args.redis(url)?, &args.at, cutting)?,
            Existing::Replace,
        ),
        (None, Some(file)) => (
            ImportInput::of_file(file, (args.format, &options), cutting, stderr)?,
            Existing::Merge,
        ),
        (None, None) => {
            return Err(CliError::Usage(
                "specify a file, or a Redis server with --from",
            ));
        }
    };
    let mut mode = ImportMode::new(args.existing.unwrap_or(usual), args.dry_run);
    mode.ignores_rules = args.ignore_expiry_rules;
    Ok((input, mode))
}

/// Sends a chunk. A dry run sends its repeated keys apart, to correct their counts. The lock keeps the chunks of one key in order, and holds the
/// state of [`send_part`].
async fn send_chunk(
    client: &mut RetryingClient,
    chunk: &Chunk,
    mode: ImportMode,
    exclusion: &RwLock<bool>,
) -> Result<ImportReport, CliError> {
    if let (Some(from), [line]) = (chunk.part, &chunk.lines[..]) {
        return send_part(client, (line, from), mode, &mut *exclusion.write().await).await;
    }
    let _guard = if chunk.repeats_a_key {
        Either::Left(exclusion.write().await)
    } else {
        Either::Right(exclusion.read().await)
    };
    let mut total = ImportReport::default();
    for kind in Repeat::ALL {
        let is_of_kind =
            |line: &&Numbered| *chunk.repeats.get(&line.0).unwrap_or(&Repeat::First) == kind;
        let lines: Vec<&Numbered> = chunk.lines.iter().filter(is_of_kind).collect();
        let mut report = match lines[..] {
            [] => continue,
            [line] if chunk.needs_parts => send_in_parts(client, line, mode).await?,
            _ => send(client, lines, mode).await?,
        };
        kind.correct(&mut report, mode.existing);
        total.add(report);
    }
    Ok(total)
}

/// Sends lines that all have different keys. A line that is too large for one request must be the only one in `lines`.
pub(super) async fn send_lines(
    client: &mut RetryingClient,
    lines: &[(usize, Vec<u8>)],
    mode: ImportMode,
) -> Result<ImportReport, CliError> {
    match lines {
        [line] if line.1.len() > Limits::default().body_bytes() => {
            send_in_parts(client, line, mode).await
        }
        _ => send(client, lines.iter().collect(), mode).await,
    }
}

/// Sends lines. Lines with transient errors are retried as long as some succeed.
pub(super) async fn send(
    client: &mut RetryingClient,
    mut lines: Vec<&Numbered>,
    mode: ImportMode,
) -> Result<ImportReport, CliError> {
    let mut request = Request {
        method: "POST",
        path: mode.path(),
        fields: idempotency_key()?,
        body: None,
    };
    let (mut total, mut since) = (ImportReport::default(), Instant::now());
    let mut is_retry = false;
    while !lines.is_empty() {
        let texts: Vec<&[u8]> = lines.iter().map(|(_, line)| &line[..]).collect();
        request.body = Some(texts.concat());
        let answer = client.ask(&request).await?;
        let mut report: ImportReport = serde_json::from_slice(&answer.successful()?.body)?;
        let first = report.failed.first();
        let why = first.map(|one| printable(&format!("{} ({})", one.message, one.code)));
        let mut again = Vec::new();
        for kept in &mut report.kept_lines {
            *kept = lines
                .get(kept.wrapping_sub(1))
                .map_or(0, |(number, _)| *number);
        }
        report.failed.retain_mut(|failed| {
            let sent = lines.get(failed.line.wrapping_sub(1)).copied();
            failed.line = sent.map_or(0, |(number, _)| *number);
            // An earlier attempt may still take effect.
            failed.not_applied &= !is_retry;
            let repeated =
                sent.filter(|_| since.elapsed() < RETRY_TIME && TRANSIENT.contains(&&*failed.code));
            again.extend(repeated);
            repeated.is_none()
        });
        total.add(report);
        if again.len() == lines.len() {
            client.back_off(since, &why.unwrap_or_default()).await;
        } else {
            since = Instant::now();
        }
        lines = again;
        is_retry = true;
    }
    Ok(total)
}
