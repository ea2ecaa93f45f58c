//! `quorate import`: sends the lines of an export, or the keys of a Redis, to the cluster, many in
//! each request.

mod input;
mod redis_key;
mod redis_source;
mod redis_url;

use std::cmp::Reverse;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::Either;
use futures_util::stream::{FuturesOrdered, StreamExt};
use tokio::sync::RwLock;
use tokio::time::{Instant, sleep};

use self::input::{Chunk, Cutting, ImportInput, Numbered};
use super::endpoints::{EndpointArgs, RetryingClient};
use super::failure::CliError;
use super::records::idempotency_key;
use crate::client::Request;
use crate::http::timestamp;
use crate::limits::{IMPORT_AT_ONCE, Limits};
use crate::terminal::{Progress, Streams, printable};
use crate::wire::export::{BadLine, Existing, ExportLine, FailedLine, ImportReport};

/// A line that fails with one of these codes is sent again.
const TRANSIENT: [&str; 4] = [
    "overloaded",
    "not_ready",
    "quorum_not_met",
    "deadline_exceeded",
];

/// Retries end when no line of a request has succeeded for this long.
const RETRY_TIME: Duration = Duration::from_secs(10);
/// The pause after a request in which no line succeeded.
const PAUSE: Duration = Duration::from_millis(100);

const FROM_HELP: &str = "Copy the strings, hashes and sets of a running Redis instead: \
    redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss:// for TLS. The password may be in \
    REDISCLI_AUTH";

/// The arguments of `import`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The lines of an export; - reads standard input
    #[arg(required_unless_present = "from")]
    file: Option<PathBuf>,
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "from_line"], help = FROM_HELP)]
    from: Option<String>,
    /// What to do with a key that has other values [default: merge; replace with --from]
    #[arg(long, value_enum)]
    existing: Option<Existing>,
    /// Pass over the lines before this one: an interrupted import names it
    #[arg(long, value_name = "N", default_value = "1")]
    from_line: NonZeroUsize,
    /// Records that are written at the same time
    #[arg(long, value_name = "N", default_value = "768")]
    at_once: NonZeroUsize,
    #[command(flatten)]
    at: EndpointArgs,
}

/// Imports all lines, and reports those that fail.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let requests = args.at_once.get().div_ceil(IMPORT_AT_ONCE);
    let (mut input, existing) = open(&args, requests)?;
    let clients = (0..requests).map(|number| RetryingClient::new(&args.at, number));
    let mut idle = clients.collect::<Result<Vec<_>, _>>()?;
    let (mut total, mut failed) = (ImportReport::default(), 0);
    let (mut progress, mut next_line) = (Progress::new(), args.from_line.get());
    let exclusion = &RwLock::new(());
    let (mut busy, mut is_read) = (FuturesOrdered::new(), false);
    let mut interrupted = pin!(tokio::signal::ctrl_c());
    let stopped = loop {
        let (chunk, sent, client): (Chunk, _, _) = tokio::select! {
            Some(answered) = busy.next() => answered,
            chunk = input.next(), if !is_read && !idle.is_empty() => {
                match chunk?.zip(idle.pop()) {
                    None => is_read = true,
                    Some((chunk, mut client)) => busy.push_back(async move {
                        let sent = send_chunk(&mut client, &chunk, existing, exclusion).await;
                        (chunk, sent, client)
                    }),
                }
                continue;
            }
            _ = &mut interrupted, if !is_read || !busy.is_empty() => break Some("interrupted".into()),
            else => break None,
        };
        idle.push(client);
        match sent {
            Ok(report) => total.add(report),
            Err(why) => break Some(CliError::to_string(&why)),
        }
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
        let (lines, percent) = input.progress(&chunk);
        progress.update(&lines, percent, streams.stderr)?;
    };
    progress.end(streams.stderr)?;
    writeln!(
        streams.stderr,
        "{} created, {} unchanged, {} merged, {} replaced, {} kept as they were",
        total.created, total.unchanged, total.merged, total.replaced, total.kept
    )?;
    input.report(streams.stderr)?;
    match stopped {
        Some(why) => Err(input.stopped(why, next_line)),
        None if failed > 0 => Err(CliError::NotImported(failed)),
        None => Ok(()),
    }
}

/// Opens the input, and chooses the mode. A second copy of a Redis brings newer values of the same
/// keys, so it replaces them.
fn open(args: &Args, requests: usize) -> Result<(ImportInput, Existing), CliError> {
    let (from_line, at_once) = (args.from_line.get(), args.at_once.get());
    let cutting = Cutting {
        from_line,
        most: at_once / requests,
        at_once,
    };
    let (input, usual) = match (&args.from, &args.file) {
        (Some(url), _) => (
            ImportInput::of_redis(url, &args.at, cutting)?,
            Existing::Replace,
        ),
        (None, Some(file)) => (ImportInput::of_file(file, cutting)?, Existing::Merge),
        (None, None) => return Err(CliError::Usage("name a file, or a Redis with --from")),
    };
    Ok((input, args.existing.unwrap_or(usual)))
}

/// Sends a chunk. A record whose siblings exceed one request is sent one value at a time.
async fn send_chunk(
    client: &mut RetryingClient,
    chunk: &Chunk,
    existing: Existing,
    exclusion: &RwLock<()>,
) -> Result<ImportReport, CliError> {
    let _guard = if chunk.repeats_a_key {
        Either::Left(exclusion.write().await)
    } else {
        Either::Right(exclusion.read().await)
    };
    let max_bytes = Limits::default().body_bytes();
    let Some((number, line)) = chunk.lines.first().filter(|_| chunk.bytes > max_bytes) else {
        return send(client, chunk.lines.iter().collect(), existing).await;
    };
    let mut report = ImportReport::default();
    let mut refuse = |code: &str, message| {
        let (line, code) = (*number, code.to_owned());
        report.failed.push(FailedLine {
            line,
            code,
            message,
        });
        Vec::new()
    };
    let parts = match ExportLine::checked(line).map(|record| split(&record)) {
        Ok(Some(parts)) if parts.iter().all(|part| part.len() <= max_bytes) => parts,
        Ok(_) => refuse(
            "value_too_large",
            "no record with values of at most 1 MiB".to_owned(),
        ),
        Err(why @ BadLine::UnknownField(_)) => refuse("field_unknown", why.to_string()),
        Err(why) => refuse("body_invalid", format!("no record: {why}")),
    };
    let mut mode = existing;
    for part in parts {
        let sent = send(client, vec![&(*number, part)], mode).await?;
        let was_written = report.created + report.replaced + report.merged > 0;
        if !was_written || !sent.failed.is_empty() {
            report = sent;
        }
        if !report.failed.is_empty() || existing == Existing::Keep && report.created == 0 {
            break;
        }
        mode = Existing::Merge;
    }
    Ok(report)
}

/// Splits a record into one line for each value. The value that expires last comes first, because
/// its result decides whether the others are sent.
fn split(record: &ExportLine<'_>) -> Option<Vec<Vec<u8>>> {
    let mut values = record.values();
    values.sort_by_key(|one| {
        one.expires
            .as_deref()
            .map(|end| Reverse(timestamp::parse(end)))
    });
    let alone = |value| serde_json::to_vec(&ExportLine::new(record.key.clone(), vec![value])).ok();
    values.into_iter().map(alone).collect()
}

/// Sends lines. Lines with transient errors are retried as long as some succeed.
async fn send(
    client: &mut RetryingClient,
    mut lines: Vec<&Numbered>,
    existing: Existing,
) -> Result<ImportReport, CliError> {
    let mut request = Request {
        method: "POST",
        path: format!("/v1/?import={existing:?}").to_lowercase(),
        fields: idempotency_key()?,
        body: None,
    };
    let (mut total, mut until) = (ImportReport::default(), Instant::now() + RETRY_TIME);
    while !lines.is_empty() {
        let texts: Vec<&[u8]> = lines.iter().map(|(_, line)| &line[..]).collect();
        request.body = Some(texts.concat());
        let answer = client.ask(&request).await?;
        let mut report: ImportReport = match answer.status {
            200 => serde_json::from_slice(&answer.body)?,
            405 => return Err(CliError::NodeTooOld),
            _ => return Err(answer.refusal()),
        };
        let mut again = Vec::new();
        report.failed.retain_mut(|failed| {
            let sent = lines.get(failed.line.wrapping_sub(1)).copied();
            failed.line = sent.map_or(0, |(number, _)| *number);
            let repeated =
                sent.filter(|_| Instant::now() < until && TRANSIENT.contains(&&*failed.code));
            again.extend(repeated);
            repeated.is_none()
        });
        total.add(report);
        if again.len() == lines.len() {
            client.try_another();
            sleep(PAUSE).await;
        } else {
            until = Instant::now() + RETRY_TIME;
        }
        lines = again;
    }
    Ok(total)
}
