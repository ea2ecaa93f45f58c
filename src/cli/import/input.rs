//! The input of an import, a file or a Redis, cut into the lines of one request each.

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};

use super::converted::{RecordOptions, quoted};
use super::format::{FileFormat, Recognised, recognise};
use super::oddities::Oddities;
use super::parts::Numbered;
use super::redis_access::RedisAccess;
use super::redis_source::{RedisSource, RedisTally};
use super::redis_url::is_encrypted;
use super::repeats::Repeat;
use crate::cli::endpoints::{EndpointArgs, RetryingClient};
use crate::cli::failure::CliError;
use crate::limits::{Limits, SIBLINGS_MAX};
use crate::terminal::Progress;
use crate::text::{counted, without_mark};
use crate::threads::{spawn_thread, wait_for};
use crate::wire::export::ExportLine;

const EMPTY_PIPE: &str = "the input is empty, so nothing was imported: check the command that \
    writes it, or add --allow-empty";

/// Lines for one request, or a single line that needs several.
#[derive(Default)]
pub(super) struct Chunk {
    pub(super) lines: Vec<Numbered>,
    bytes: usize,
    /// Whether the chunk's only line is too long for a request, or has too many values to write within
    /// a request's deadline.
    pub(super) needs_parts: bool,
    /// If its only line is a part of a huge key: that line's `from`.
    pub(super) part: Option<u32>,
    /// How many lines up to its end were parts after a first one.
    later_parts: usize,
    /// Whether it has a key of a chunk that may still be in flight. It is then sent alone.
    pub(super) repeats_a_key: bool,
    /// The number of input lines up to the end of the chunk.
    pub(super) lines_read: usize,
    /// The number of input bytes up to the end of the chunk.
    bytes_read: u64,
    /// The numbers of its lines with a map whose fields have concurrent values.
    pub(super) field_conflicts: Vec<usize>,
    /// Warnings about its lines.
    pub(super) warnings: Vec<String>,
    /// In a dry run, the lines that repeat a key.
    pub(super) repeats: BTreeMap<usize, Repeat>,
}

/// How the input is cut.
#[derive(Clone, Copy)]
pub(super) struct Cutting {
    /// The first line that is imported.
    pub(super) from_line: usize,
    /// The most lines of a chunk.
    pub(super) most: usize,
    /// The most lines in flight.
    pub(super) at_once: usize,
}

/// The chunks of a file or a Redis. A thread reads them, so that a slow input does not delay the
/// requests in flight.
pub(super) struct ImportInput {
    chunks: mpsc::Receiver<io::Result<Chunk>>,
    origin: InputOrigin,
}

enum InputOrigin {
    /// The length is 0 if it is unknown.
    File { path: PathBuf, length: u64 },
    /// A file in another format than an export. Its records count as its lines.
    Converted { records: usize },
    Redis {
        address: String,
        tally: watch::Receiver<RedisTally>,
    },
}

impl ImportInput {
    /// Reads a file, or standard input for `-`. Tells `stderr` how another format is converted.
    pub(super) fn of_file(
        path: &Path,
        (format, options): (Option<FileFormat>, &RecordOptions),
        cutting: Cutting,
        stderr: &mut dyn Write,
    ) -> Result<Self, CliError> {
        if is_encrypted(&path.to_string_lossy()).is_some() {
            return Err(CliError::Usage(
                "to import from Redis, put --from before the URL",
            ));
        }
        // A pipe has no length.
        let (source, length): (Box<dyn Read + Send>, _) = if path.as_os_str() == "-" {
            (Box::new(io::stdin()), None)
        } else {
            let file = File::open(path).map_err(CliError::file(path))?;
            let about = file.metadata().map_err(CliError::file(path))?;
            let is_pipe = about.file_type().is_fifo();
            (Box::new(file), (!is_pipe).then_some(about.len()))
        };
        let file = recognise(Box::new(BufReader::new(source)), format, options);
        match file.map_err(CliError::file(path))? {
            Recognised::Empty if length.is_none() && !options.allow_empty => {
                Err(io::Error::other(EMPTY_PIPE).into())
            }
            Recognised::Empty => {
                writeln!(stderr, "warning: the input is empty")?;
                let origin = InputOrigin::Converted { records: 0 };
                Self::start(origin, cutting, || Ok(std::iter::empty()))
            }
            Recognised::Export(text) => {
                let origin = InputOrigin::File {
                    path: path.to_owned(),
                    length: length.unwrap_or(0),
                };
                Self::start(origin, cutting, || Ok(text.split(b'\n')))
            }
            Recognised::Other(format, converted) => {
                let (records, lines) = (converted.lines.len(), converted.lines);
                writeln!(stderr, "read as {}; records: {records}", format.name())?;
                for note in converted.notes {
                    writeln!(stderr, "{note}")?;
                }
                let origin = InputOrigin::Converted { records };
                Self::start(origin, cutting, || Ok(lines.into_iter().map(Ok)))
            }
        }
    }

    /// An input that reads the keys of a Redis server.
    pub(super) fn of_redis(
        access: RedisAccess,
        at: &EndpointArgs,
        cutting: Cutting,
    ) -> Result<Self, CliError> {
        let mut cluster = RetryingClient::new(at, 0, Progress::begin().retry_notice())?;
        let address = access.url.address.clone();
        let (counting, tally) = watch::channel(RedisTally::default());
        Self::start(InputOrigin::Redis { address, tally }, cutting, move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let source = RedisSource::open(&access, counting);
            let mut source = runtime.block_on(source)?;
            let batches = std::iter::from_fn(move || {
                runtime
                    .block_on(source.next_lines(&mut cluster))
                    .transpose()
            });
            Ok(batches.flat_map(|batch| match batch {
                Ok(lines) => lines.into_iter().map(Ok).collect(),
                Err(why) => vec![Err(why)],
            }))
        })
    }

    fn start<L: Iterator<Item = io::Result<Vec<u8>>>>(
        origin: InputOrigin,
        cutting: Cutting,
        lines: impl FnOnce() -> io::Result<L> + Send + 'static,
    ) -> Result<Self, CliError> {
        let (sender, chunks) = mpsc::channel(1);
        let oddities = matches!(origin, InputOrigin::File { .. }).then(Oddities::default);
        spawn_thread("input", move || {
            let emit = |chunk| wait_for(sender.send(Ok(chunk))).map_err(io::Error::other);
            let read = lines().and_then(|lines| read(lines, cutting, oddities, emit));
            if let Err(why) = read {
                // The import may have ended already.
                drop(wait_for(sender.send(Err(why))));
            }
        })?;
        Ok(Self { chunks, origin })
    }

    /// The next chunk; `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Chunk>, CliError> {
        let chunk = self.chunks.recv().await.transpose();
        chunk.map_err(|source| match &self.origin {
            InputOrigin::File { path, .. } => CliError::file(path)(source),
            InputOrigin::Converted { .. } => source.into(),
            InputOrigin::Redis { address, .. } => CliError::Redis {
                address: address.clone(),
                source,
            },
        })
    }

    /// How much is done after this chunk, in words and in percent.
    pub(super) fn progress(&self, chunk: &Chunk) -> (String, Option<u64>) {
        let (unit, done, all) = match &self.origin {
            InputOrigin::File { length, .. } => ("line", chunk.bytes_read, *length),
            InputOrigin::Converted { records } => {
                ("record", chunk.lines_read as u64, *records as u64)
            }
            InputOrigin::Redis { tally, .. } => {
                let tally = tally.borrow();
                ("key", tally.seen.min(tally.total), tally.total)
            }
        };
        let whole = chunk.lines_read - if unit == "key" { chunk.later_parts } else { 0 };
        let part = chunk
            .part
            .map(|entries| format!(", and {entries} entries of a large key"));
        (
            counted(whole, unit) + &part.unwrap_or_default(),
            (done * 100).checked_div(all),
        )
    }

    /// How the user finds a line of this chunk: by its number in an export, and else by its key.
    pub(super) fn name_of(&self, chunk: &Chunk, number: usize) -> String {
        let line = chunk.lines.iter().find(|(its, _)| *its == number);
        let record = line.and_then(|(_, line)| serde_json::from_slice::<ExportLine<'_>>(line).ok());
        match (&self.origin, record.and_then(|record| record.key.bytes())) {
            (InputOrigin::Redis { .. }, Some(key)) => format!("key \"{}\"", key.escape_ascii()),
            (InputOrigin::Converted { .. }, Some(key)) => {
                format!("key {}", quoted(&String::from_utf8_lossy(&key)))
            }
            _ => format!("line {number}"),
        }
    }

    /// Writes what the input has left out or changed, and returns the number of those keys.
    pub(super) fn report(&self, out: &mut dyn Write) -> io::Result<u64> {
        match &self.origin {
            InputOrigin::File { .. } | InputOrigin::Converted { .. } => Ok(0),
            InputOrigin::Redis { tally, .. } => tally.borrow().report(out),
        }
    }

    /// The error of an import that has ended before `next_line`.
    pub(super) fn stopped(&self, why: String, next_line: usize) -> CliError {
        match self.origin {
            InputOrigin::File { .. } | InputOrigin::Converted { .. } => {
                CliError::ImportStopped { why, next_line }
            }
            InputOrigin::Redis { .. } => CliError::CopyStopped(why),
        }
    }
}

fn read(
    lines: impl Iterator<Item = io::Result<Vec<u8>>>,
    Cutting {
        from_line,
        most,
        at_once,
    }: Cutting,
    mut oddities: Option<Oddities>,
    emit: impl Fn(Chunk) -> io::Result<()>,
) -> io::Result<()> {
    let (mut chunk, mut bytes_read) = (Chunk::default(), 0);
    let max_bytes = Limits::default().body_bytes();
    // The recent keys, each with its record number.
    let (mut recent, mut records, mut later_parts) = (HashMap::new(), 0, 0);
    for (number, line) in (1..).zip(lines) {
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
        let record = serde_json::from_slice::<ExportLine<'_>>(&line).ok();
        let checked = oddities.as_mut().zip(record.as_ref());
        let warnings = checked.map(|(oddities, record)| oddities.check(number, record));
        let is_crowded = |record: &ExportLine<'_>| record.values().len() > SIBLINGS_MAX;
        let part = record.as_ref().and_then(|it| it.from);
        later_parts += usize::from(part > Some(0));
        let needs_parts =
            line.len() > max_bytes || part.is_some() || record.as_ref().is_some_and(is_crowded);
        let has_conflicts = record.as_ref().is_some_and(|it| it.conflicts.is_some());
        let key = record.and_then(|record| record.key.bytes());
        let is_repeated = key.is_some_and(|key| recent.insert(key, records).is_some());
        if chunk.bytes > 0 && (is_repeated || needs_parts || chunk.bytes + line.len() > max_bytes) {
            emit(std::mem::take(&mut chunk))?;
        }
        chunk.warnings.extend(warnings.into_iter().flatten());
        chunk
            .field_conflicts
            .extend(has_conflicts.then_some(number));
        chunk.repeats_a_key |= is_repeated;
        (chunk.needs_parts, chunk.part, chunk.later_parts) = (needs_parts, part, later_parts);
        chunk.bytes += line.len();
        chunk.lines.push((number, line));
        (chunk.lines_read, chunk.bytes_read) = (number, bytes_read);
        if needs_parts || chunk.lines.len() == most {
            emit(std::mem::take(&mut chunk))?;
        }
    }
    if chunk.bytes > 0 {
        emit(chunk)?;
    }
    Ok(())
}
