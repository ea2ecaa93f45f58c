//! `quorate export`: writes one JSON line for each key, with all its values, or copies keys to a Redis.

mod from_backup;
mod sorted_runs;

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use serde_json::json;

use super::backup::shortfall::BackupShortfall;
use super::backup::source::BackupSource;
use super::endpoints::{EndpointArgs, RetryingClient};
use super::failure::CliError;
use super::import::mirror::{self, MirrorPlan, MoveDirection};
use super::import::redis_access::{RedisAccess, RedisCertificateArgs};
use super::key_parts::{KeyParts, ListedRecord};
use super::pages::{PAGE_RECORDS, RangeArgs, shown};
use super::past_time::PastTime;
use super::records::{QuorumArgs, one_line};
use crate::terminal::{Progress, Streams, line, printable};
use crate::text::counted;
use crate::wire::export::{ExportLine, KeyName, PartCounter};

pub(super) use sorted_runs::nameless_file;

/// The keys that are copied to Redis concurrently.
const COPIED_AT_ONCE: usize = 256;

/// The arguments that apply only to an export as lines.
const OF_LINES: [&str; 6] = ["prefix", "exact", "backup", "time", "file", "resume"];

const RESCUE: &str = "Even with --quorum 1, each key needs one of its owners, and a strong key a majority of them. \
    If `quorate status` advises `quorate shards recover`, run that and repeat the export. \
    Otherwise rescue what is left: run `quorate backup DIR --without NAMES` with the names of the lost nodes, and then `quorate export --backup DIR`";

/// The arguments of `export`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    range: RangeArgs,
    /// Only the key that equals the prefix
    #[arg(long, requires = "prefix")]
    exact: bool,
    /// Read this directory of quorate backup instead of a running cluster
    #[arg(long, value_name = "DIR", conflicts_with_all = ["quorum", "mode"])]
    backup: Option<PathBuf>,
    /// The keys as they were at this time, from a backup that follows: 10m, 14:05 or 2027-01-02T03:04:05Z
    #[arg(long = "at", value_name = "TIME", value_parser = PastTime::parse, requires = "backup")]
    time: Option<PastTime>,
    /// Write to this file, which must be new or empty [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Continue an interrupted export after the file's last complete line
    #[arg(long, requires = "file")]
    resume: bool,
    #[command(flatten)]
    redis: RedisTargetArgs,
}

/// The arguments of an export to Redis.
#[derive(Debug, clap::Args)]
struct RedisTargetArgs {
    /// Copy the keys of Redis clients to this Redis instead; a URL as for import
    #[arg(long, value_name = "URL", conflicts_with_all = OF_LINES)]
    to: Option<String>,
    /// Keep up with the changes in Quorate. Stop its programs, and then finish with Ctrl-C or SIGTERM
    #[arg(long, requires = "to", conflicts_with_all = OF_LINES)]
    follow: bool,
    /// Copy although Redis has keys: replace them, and delete those that Quorate lacks
    #[arg(long, requires = "to", conflicts_with_all = OF_LINES)]
    overwrite: bool,
    #[command(flatten)]
    certificate: RedisCertificateArgs,
}

/// The destination of the lines.
struct ExportOutput<'a, 'b> {
    /// `None` for standard output.
    file: Option<BufWriter<File>>,
    streams: &'a mut Streams<'b>,
    progress: Progress,
    records: usize,
    /// Whether a map had concurrent values of a field.
    has_field_conflict: bool,
    /// Present for an undo; see [`backed_up`].
    later_parts: Option<BufWriter<File>>,
}

/// Exports every record that exists during the whole export, or every record of a backup.
pub(super) async fn run(mut args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    if let Some(url) = &args.redis.to {
        let plan = MirrorPlan {
            direction: MoveDirection::ToRedis,
            follows: args.redis.follow,
            overwrites: args.redis.overwrite,
            at_once: COPIED_AT_ONCE,
        };
        let at = &args.range.at;
        let redis = RedisAccess::new(url, &args.redis.certificate, &at.authority, at.timeout)?;
        return mirror::run(plan, redis, at, args.range.quorum, streams.stderr).await;
    }
    let time = args.time.as_ref();
    time.map_or(Ok(()), |time| time.explain(streams.stderr))?;
    let backup = (args.backup.as_deref()).map(|dir| BackupSource::open(dir, time, None));
    let backup = backup.transpose()?;
    let (mut after, mut file) = (None, None);
    if let Some(path) = &args.file {
        let (last_key, opened) =
            open(path, args.resume, &args.range.prefix).map_err(CliError::file(path))?;
        (after, file) = (last_key, Some(opened));
    }
    let mut out = ExportOutput::new(file, streams);
    let Some(backup) = backup else {
        // Fallbacks would answer for absent owners, without their keys.
        args.range.quorum.default_to_strict();
        let exported = from_cluster(&args.range, args.exact, after, &mut out).await;
        if let Err(CliError::Refused { code, .. }) = &exported
            && code == "quorum_not_met"
            && args.range.quorum.is_one()
        {
            out.warn(RESCUE)?;
        }
        exported?;
        return out.finish();
    };
    let after = after.and_then(|key| key.bytes()).unwrap_or_default();
    backup.describe(&args.range.prefix, out.streams.stderr)?;
    let is_wanted = |key: &[u8]| args.wants(key) && *key > *after;
    let losses = from_backup::export(&backup, &args.range.prefix, is_wanted, &mut out)?;
    out.finish()?;
    losses.check()?;
    let nodes = &backup.base.manifest.nodes;
    BackupShortfall::of(&backup, nodes, |key| args.wants(key))?.check("All else was exported")
}

/// Exports a prefix of a backup for an undo. A huge key of the ring is only named. One of the shard has its first part in
/// `lines`, and the others in `later_parts`. Fails if the backup lacks any of its keys.
pub(super) fn backed_up(
    backup: &BackupSource,
    prefix: &str,
    [lines, later_parts]: [File; 2],
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let mut out = ExportOutput::new(Some(lines), streams);
    out.later_parts = Some(BufWriter::new(later_parts));
    backup.describe(prefix, out.streams.stderr)?;
    let losses = from_backup::export(backup, prefix, |_| true, &mut out)?;
    out.sync()?;
    out.progress.end(out.streams.stderr)?;
    losses.check()
}

/// Exports the records under these prefixes to a file, syncs it, and returns their number.
pub(super) async fn prefixes(
    prefixes: &[String],
    quorum: &QuorumArgs,
    at: &EndpointArgs,
    file: File,
    streams: &mut Streams<'_>,
) -> Result<usize, CliError> {
    let mut out = ExportOutput::new(Some(file), streams);
    for prefix in prefixes {
        let range = RangeArgs {
            prefix: prefix.clone(),
            quorum: quorum.clone(),
            at: at.clone(),
        };
        from_cluster(&range, false, None, &mut out).await?;
    }
    out.sync()?;
    out.progress.end(out.streams.stderr)?;
    Ok(out.records)
}

async fn from_cluster(
    range: &RangeArgs,
    exact: bool,
    after: Option<KeyName>,
    out: &mut ExportOutput<'_, '_>,
) -> Result<(), CliError> {
    // A key sorts before all others that begin with it.
    let keys = if exact { 1 } else { PAGE_RECORDS };
    let mut pages = range.pages(keys, true, after, &out.progress)?;
    while let Some(answer) = pages.next().await? {
        let records = ListedRecord::all(&pages.entries(&answer)?)?;
        let is_wanted = |it: &&ListedRecord<'_>| {
            !exact || it.key().bytes().as_deref() == Some(range.prefix.as_bytes())
        };
        for record in records.iter().filter(is_wanted) {
            let ListedRecord::Whole(record) = record else {
                in_parts(range, record.key(), out).await?;
                continue;
            };
            out.write(&sorted(record))?;
        }
        if exact && !records.is_empty() {
            break;
        }
        out.show_progress(pages.percent())?;
    }
    if pages.was_time_unknown {
        out.warn(
            "the node does not know the cluster time, so the export may include values that have \
             expired; an import leaves them out",
        )?;
    }
    let restriction = pages.restriction.filter(|_| !exact);
    restriction.map_or(Ok(()), |why| {
        out.sync()?;
        out.progress.end(out.streams.stderr)?;
        Err(CliError::Restricted(why, "Those keys were exported"))
    })
}

/// The line for a record as a node has sent it.
pub(super) fn sorted<'a>(record: &ExportLine<'a>) -> ExportLine<'a> {
    let mut line = ExportLine::new(record.key.clone(), record.values());
    line.conflicts = record.conflicts;
    line
}

/// The line for the next part of a huge key, unless that is empty. A key that has only one part gets an ordinary line.
pub(super) fn numbered_part<'a>(
    mut part: ExportLine<'a>,
    counter: &mut PartCounter,
    is_last: bool,
) -> Option<ExportLine<'a>> {
    let json = Some(part.values().first()?.json.get()).filter(|it| !["[]", "{}"].contains(it))?;
    part.from = Some(counter.count(json)).filter(|from| *from > 0 || !is_last);
    Some(part)
}

async fn in_parts(
    range: &RangeArgs,
    key: &KeyName,
    out: &mut ExportOutput<'_, '_>,
) -> Result<(), CliError> {
    let mut client = RetryingClient::new(&range.at, 0, out.progress.retry_notice())?;
    let (mut parts, mut counter) = (KeyParts::of(key, &range.quorum), PartCounter::default());
    while let Some(answer) = parts.next(&mut client).await? {
        let part = sorted(&serde_json::from_slice(&answer.body)?);
        out.write_part(part, &mut counter, parts.is_over())?;
        if parts.is_over() {
            return Ok(());
        }
    }
    if counter.entries() > 0 {
        return Err(CliError::Move(format!(
            "{} was deleted or emptied during the export, which ends with only its first {} entries: \
             export again, or continue a --file with --resume, which removes them",
            shown(key),
            counter.entries()
        )));
    }
    Ok(())
}

impl Args {
    fn wants(&self, key: &[u8]) -> bool {
        let rest = key.strip_prefix(self.range.prefix.as_bytes());
        rest.is_some_and(|rest| !self.exact || rest.is_empty())
    }
}

impl<'a, 'b> ExportOutput<'a, 'b> {
    fn new(file: Option<File>, streams: &'a mut Streams<'b>) -> Self {
        Self {
            file: file.map(BufWriter::new),
            streams,
            progress: Progress::begin(),
            records: 0,
            has_field_conflict: false,
            later_parts: None,
        }
    }

    fn write(&mut self, record: &ExportLine<'_>) -> Result<(), CliError> {
        let mut text = serde_json::to_string(record)?;
        if let Some(conflicts) = record.conflicts {
            text.insert_str(text.len() - 1, &format!(r#","conflicts":{conflicts}"#));
            self.warn_of_field_conflict(&record.key)?;
        }
        let text = one_line(&text);
        let apart = self.later_parts.as_mut().filter(|_| record.from > Some(0));
        let out: &mut dyn Write = match apart.or(self.file.as_mut()) {
            Some(file) => file,
            None => self.streams.data,
        };
        self.records += usize::from(record.from.is_none_or(|it| it == 0));
        Ok(line(out, text.as_bytes())?)
    }

    fn write_part(
        &mut self,
        part: ExportLine<'_>,
        counter: &mut PartCounter,
        is_last: bool,
    ) -> Result<(), CliError> {
        let Some(part) = numbered_part(part, counter, is_last) else {
            return Ok(());
        };
        self.write(&part)?;
        let done = format!(
            "{}, and {} entries of {}",
            counted(self.records - 1, "record"),
            counter.entries(),
            shown(&part.key)
        );
        Ok(self.progress.update(&done, None, self.streams.stderr)?)
    }

    fn name_huge_key(&mut self, key: &KeyName) -> io::Result<()> {
        self.file
            .iter_mut()
            .try_for_each(|file| writeln!(file, "{}", json!({"key": key, "huge": true})))
    }

    fn show_progress(&mut self, percent: Option<u64>) -> io::Result<()> {
        let done = counted(self.records, "record");
        self.progress.update(&done, percent, self.streams.stderr)
    }

    fn warn(&mut self, text: &str) -> io::Result<()> {
        self.progress.end(self.streams.stderr)?;
        writeln!(self.streams.stderr, "{text}")
    }

    /// Warns that an import cannot bring back the concurrent values of a field. Only the first affected key gets a warning.
    fn warn_of_field_conflict(&mut self, key: &KeyName) -> io::Result<()> {
        if std::mem::replace(&mut self.has_field_conflict, true) {
            return Ok(());
        }
        self.warn(&format!(
            "warning: {}, and maybe later keys: a field of the map has concurrent values. Its line \
             has them all, but only the latest can be written back",
            shown(key)
        ))
    }

    fn sync(&mut self) -> io::Result<()> {
        self.later_parts.iter_mut().try_for_each(Write::flush)?;
        let file = self.file.take();
        file.map_or(Ok(()), |file| file.into_inner()?.sync_all())
    }

    fn finish(mut self) -> Result<(), CliError> {
        self.sync()?;
        Ok(self.warn(&format!("{} exported", counted(self.records, "record")))?)
    }
}

/// Opens the file, and returns its last key. An incomplete last line is removed, and so are the parts of a huge key at its end.
fn open(path: &Path, resume: bool, prefix: &str) -> io::Result<(Option<KeyName>, File)> {
    let mut options = OpenOptions::new();
    let file = options.read(true).append(true).create(true).open(path)?;
    if !resume {
        if file.metadata()?.len() > 0 {
            let why = "the file is not empty: use --resume to continue an interrupted export";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        return Ok((None, file));
    }
    let (mut reader, mut whole) = (BufReader::new(&file), 0);
    let (mut first, mut last) = (None, Vec::new());
    // The length of the file and its last line, before the first part of the last huge key.
    let mut before_parts = None;
    let incomplete = loop {
        let mut text = Vec::new();
        let length = reader.read_until(b'\n', &mut text)?;
        if text.last() != Some(&b'\n') {
            break text;
        }
        match serde_json::from_slice::<ExportLine<'_>>(&text).map(|it| it.from) {
            Ok(Some(0)) => before_parts = Some((whole, std::mem::take(&mut last))),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => before_parts = None,
        }
        whole += length as u64;
        first.get_or_insert_with(|| key_of(&text));
        last = text;
    };
    drop(reader);
    let (whole, last) = before_parts.unwrap_or((whole, last));
    let key = key_of(&last);
    let begins_a_line = incomplete.iter().zip(br#"{"key":"#).all(|(a, b)| a == b);
    if !begins_a_line || (key.is_none() && !last.is_empty()) {
        let why = "the file is not an export, so --resume cannot continue it: name another file";
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    // The keys are sorted, so the first and the last one stand for all.
    let first = first.flatten();
    let is_outside = |key: &&KeyName| {
        !key.bytes()
            .is_some_and(|key| key.starts_with(prefix.as_bytes()))
    };
    if let Some(key) = first.iter().chain(&key).find(is_outside) {
        return Err(io::Error::other(format!(
            "the file has the key {}, so it is not an export of the prefix \"{}\": give --resume \
             the same prefix as before, or name another file",
            shown(key),
            printable(prefix)
        )));
    }
    file.set_len(whole)?;
    Ok((key, file))
}

fn key_of(line: &[u8]) -> Option<KeyName> {
    let record = serde_json::from_slice::<ExportLine<'_>>(line);
    record.ok().map(|record| record.key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_no_export_is_left_as_it_is() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in [
            "my notes",
            "my\nnotes",
            "notes\n{\"k",
            "{\"key\":\"a\",\"value\":[1]}\nnote",
        ] {
            std::fs::write(&file, text).unwrap();
            let refused = open(file.path(), true, "").unwrap_err();
            assert!(refused.to_string().contains("not an export"), "{refused}");
            assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
        }
    }

    #[test]
    fn an_export_of_another_prefix_is_left_as_it_is() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "{\"key\":\"c/a\",\"value\":[1]}\n{\"key\":\"c/b\",\"value\":[1]}\n{\"k";
        std::fs::write(&file, text).unwrap();
        for (prefix, key) in [("o/", "c/a"), ("c/a", "c/b"), ("c/b", "c/a")] {
            let refused = open(file.path(), true, prefix).unwrap_err().to_string();
            assert!(refused.contains(&format!("the key {key},")), "{refused}");
            assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
        }
        open(file.path(), true, "c/").unwrap();
    }

    #[test]
    fn a_file_goes_on_behind_its_last_whole_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("export");
        assert_eq!(open(&path, false, "").unwrap().0, None);
        let whole =
            "{\"key\":\"a\",\"value\":[1]}\n{\"key\":{\"encoded\":\"%FF\"},\"value\":[1,2]}\n";
        std::fs::write(&path, format!("{whole}{{\"key\":\"b\",\"val")).unwrap();
        let refused = open(&path, false, "").unwrap_err();
        assert!(refused.to_string().contains("--resume"), "{refused}");
        let (key, mut file) = open(&path, true, "").unwrap();
        let encoded = "%FF".to_owned();
        assert_eq!(key, Some(KeyName::Bytes { encoded }));
        file.write_all(b"next").unwrap();
        assert_eq!(
            std::fs::read_to_string(&path).unwrap(),
            format!("{whole}next")
        );
    }
}
