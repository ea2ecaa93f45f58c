//! `quorate export`: writes one JSON line for each key, with all its values.

use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::{Path, PathBuf};

use super::failure::CliError;
use super::pages::RangeArgs;
use super::records::one_line;
use crate::terminal::{Progress, Streams, line};
use crate::wire::export::{ExportLine, KeyName};

/// The most keys in a page. A node sends fewer if the values are large.
const PAGE_KEYS: usize = 5_000;

/// The arguments of `export`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    range: RangeArgs,
    /// Write to this file, which must be new or empty [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Continue an interrupted export after the file's last complete line
    #[arg(long, requires = "file")]
    resume: bool,
}

/// Exports every record that exists during the whole export.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let (mut after, mut file) = (None, None);
    if let Some(path) = &args.file {
        let (last_key, opened) = open(path, args.resume).map_err(CliError::file(path))?;
        (after, file) = (last_key, Some(BufWriter::new(opened)));
    }
    let (mut records, mut progress) = (0_usize, Progress::new());
    let mut pages = args.range.pages(PAGE_KEYS, true, after)?;
    while let Some(answer) = pages.next().await? {
        for record in pages.entries::<ExportLine<'_>>(&answer)? {
            let record = ExportLine::new(record.key.clone(), record.values());
            let text = one_line(&serde_json::to_string(&record)?);
            let out: &mut dyn Write = match &mut file {
                Some(file) => file,
                None => streams.data,
            };
            line(out, text.as_bytes())?;
            records += 1;
        }
        let done = format!("{records} records");
        progress.update(&done, pages.percent(), streams.stderr)?;
    }
    if let Some(file) = file {
        file.into_inner().map_err(io::Error::from)?.sync_all()?;
    }
    progress.end(streams.stderr)?;
    Ok(writeln!(streams.stderr, "{records} records exported")?)
}

/// Opens the file, and returns its last key. An incomplete last line is removed.
fn open(path: &Path, resume: bool) -> io::Result<(Option<KeyName>, File)> {
    let mut options = OpenOptions::new();
    let file = options.read(true).append(true).create(true).open(path)?;
    if !resume {
        if file.metadata()?.len() > 0 {
            let why = "the file is not empty: use --resume to continue an interrupted export";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        return Ok((None, file));
    }
    let (mut reader, mut whole, mut last) = (BufReader::new(&file), 0, Vec::new());
    let incomplete = loop {
        let mut text = Vec::new();
        let length = reader.read_until(b'\n', &mut text)?;
        if text.last() != Some(&b'\n') {
            break text;
        }
        whole += length as u64;
        last = text;
    };
    drop(reader);
    let key = serde_json::from_slice(&last)
        .ok()
        .map(|ExportLine { key, .. }| key);
    let begins_a_line = incomplete.iter().zip(br#"{"key":"#).all(|(a, b)| a == b);
    if !begins_a_line || (key.is_none() && !last.is_empty()) {
        let why = "the file is not an export, so --resume cannot continue it: name another file";
        return Err(io::Error::new(io::ErrorKind::InvalidData, why));
    }
    file.set_len(whole)?;
    Ok((key, file))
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
            let refused = open(file.path(), true).unwrap_err();
            assert!(refused.to_string().contains("not an export"), "{refused}");
            assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
        }
    }

    #[test]
    fn a_file_goes_on_behind_its_last_whole_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("export");
        assert_eq!(open(&path, false).unwrap().0, None);
        let whole =
            "{\"key\":\"a\",\"value\":[1]}\n{\"key\":{\"encoded\":\"%FF\"},\"value\":[1,2]}\n";
        std::fs::write(&path, format!("{whole}{{\"key\":\"b\",\"val")).unwrap();
        let refused = open(&path, false).unwrap_err();
        assert!(refused.to_string().contains("--resume"), "{refused}");
        let (key, mut file) = open(&path, true).unwrap();
        let encoded = "%FF".to_owned();
        assert_eq!(key, Some(KeyName::Bytes { encoded }));
        file.write_all(b"next").unwrap();
        assert_eq!(
            std::fs::read_to_string(&path).unwrap(),
            format!("{whole}next")
        );
    }
}
