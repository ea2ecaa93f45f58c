//! `quorate import`: sends the lines of an export to the cluster, many in each request.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::Either;
use futures_util::stream::{FuturesOrdered, StreamExt};
use tokio::sync::{RwLock, mpsc};
use tokio::time::{Instant, sleep};

use super::endpoints::{EndpointArgs, RetryingClient};
use super::failure::CliError;
use super::records::idempotency_key;
use crate::client::Request;
use crate::http::timestamp;
use crate::limits::{IMPORT_AT_ONCE, Limits};
use crate::terminal::{Progress, Streams, printable};
use crate::text::without_mark;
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

/// The arguments of `import`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The lines of an export; - reads standard input
    file: PathBuf,
    /// What to do with a key that has other values
    #[arg(long, value_enum, default_value_t = Existing::Merge)]
    existing: Existing,
    /// Pass over the lines before this one: an interrupted import names it
    #[arg(long, value_name = "N", default_value = "1")]
    from_line: NonZeroUsize,
    /// Records that are written at the same time
    #[arg(long, value_name = "N", default_value = "768")]
    at_once: NonZeroUsize,
    #[command(flatten)]
    at: EndpointArgs,
}

/// A line of the input and its number.
type Numbered = (usize, Vec<u8>);

/// Lines for one request, or a single line that is too long for one.
#[derive(Default)]
struct Chunk {
    lines: Vec<Numbered>,
    bytes: usize,
    /// Whether it has a key of a chunk that may still be in flight. It is then sent alone.
    repeats_a_key: bool,
    /// The number of input lines up to the end of the chunk.
    lines_read: usize,
    /// The number of input bytes up to the end of the chunk.
    bytes_read: u64,
}

/// Imports all lines, and reports those that fail.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let file_error = CliError::file(&args.file);
    let requests = args.at_once.get().div_ceil(IMPORT_AT_ONCE);
    let (mut chunks, length) = open(&args, args.at_once.get() / requests).map_err(file_error)?;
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
            chunk = chunks.recv(), if !is_read && !idle.is_empty() => {
                match chunk.transpose().map_err(file_error)?.zip(idle.pop()) {
                    None => is_read = true,
                    Some((chunk, mut client)) => busy.push_back(async move {
                        let sent = send_chunk(&mut client, &chunk, args.existing, exclusion).await;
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
            writeln!(streams.stderr, "line {}: {why} ({code})", failure.line)?;
        }
        if failed == 0 {
            next_line = chunk.lines_read + 1;
        }
        let percent = (chunk.bytes_read * 100).checked_div(length);
        let lines = format!("{} lines", chunk.lines_read);
        progress.update(&lines, percent, streams.stderr)?;
    };
    progress.end(streams.stderr)?;
    writeln!(
        streams.stderr,
        "{} created, {} unchanged, {} merged, {} replaced, {} kept as they were",
        total.created, total.unchanged, total.merged, total.replaced, total.kept
    )?;
    match stopped {
        Some(why) => Err(CliError::ImportStopped { why, next_line }),
        None if failed > 0 => Err(CliError::NotImported(failed)),
        None => Ok(()),
    }
}

/// Returns the input in chunks of at most `most` lines, and its length, or 0 if that is unknown. A
/// thread reads it, so that a slow pipe does not delay the requests in flight.
fn open(args: &Args, most: usize) -> io::Result<(mpsc::Receiver<io::Result<Chunk>>, u64)> {
    let (source, length): (Box<dyn Read + Send>, _) = if args.file.as_os_str() == "-" {
        (Box::new(io::stdin()), 0)
    } else {
        let file = File::open(&args.file)?;
        let length = file.metadata()?.len();
        (Box::new(file), length)
    };
    let ((sender, chunks), from_line) = (mpsc::channel(1), args.from_line.get());
    let at_once = args.at_once.get();
    std::thread::Builder::new().spawn(move || {
        let emit = |chunk| sender.blocking_send(Ok(chunk)).map_err(io::Error::other);
        let read = read(BufReader::new(source), from_line, (most, at_once), emit);
        read.or_else(|why| sender.blocking_send(Err(why)))
    })?;
    Ok((chunks, length))
}

fn read(
    source: impl BufRead,
    from_line: usize,
    (most, at_once): (usize, usize),
    emit: impl Fn(Chunk) -> io::Result<()>,
) -> io::Result<()> {
    let (mut chunk, mut bytes_read) = (Chunk::default(), 0);
    let max_bytes = Limits::default().body_bytes();
    // The recent keys, each with its record number.
    let (mut recent, mut records) = (HashMap::new(), 0);
    for (number, line) in (1..).zip(source.split(b'\n')) {
        let mut line = line?;
        bytes_read += line.len() as u64 + 1;
        if number == 1 {
            line = without_mark(&line)?.to_vec();
        }
        if number < from_line || line.trim_ascii().is_empty() {
            continue;
        }
        line.push(b'\n');
        records += 1;
        if records % at_once == 0 {
            recent.retain(|_, at| records - *at <= at_once);
        }
        let record = serde_json::from_slice::<ExportLine<'_>>(&line);
        let key = record.ok().and_then(|record| record.key.bytes());
        let is_repeated = key.is_some_and(|key| recent.insert(key, records).is_some());
        if chunk.bytes > 0 && (is_repeated || chunk.bytes + line.len() > max_bytes) {
            emit(std::mem::take(&mut chunk))?;
        }
        chunk.repeats_a_key |= is_repeated;
        chunk.bytes += line.len();
        chunk.lines.push((number, line));
        (chunk.lines_read, chunk.bytes_read) = (number, bytes_read);
        if chunk.lines.len() == most {
            emit(std::mem::take(&mut chunk))?;
        }
    }
    if chunk.bytes > 0 {
        emit(chunk)?;
    }
    Ok(())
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
