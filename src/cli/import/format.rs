//! Recognises the format of a file, and converts it to the lines of an export. An export itself is
//! streamed. Any other file is checked whole first, so that a mistake in it imports nothing.

use std::io::{self, BufRead, Cursor, Read};

use clap::ValueEnum;
use serde::de::IgnoredAny;

use super::converted::{Converted, RecordOptions, Unreadable};
use super::decoding::decoded;
use super::{json, stores, table};
use crate::text::without_mark;
use crate::wire::export::ExportLine;

/// The number of lines in which to look for one of an export.
const HEAD_LINES: usize = 100;
/// The largest file that is converted in memory.
const MAX_FILE_BYTES: u64 = 1 << 30;

/// The format of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum FileFormat {
    /// The lines of quorate export
    Export,
    /// A table with a header row, separated by commas, semicolons, tabs or bars
    Csv,
    /// A table with a header row, separated by tabs
    Tsv,
    /// An object with a field for each key, an array of objects, or one object a line
    Json,
    /// The output of consul kv export
    Consul,
    /// The output of etcdctl get -w json
    Etcd,
}

/// A file whose format is known.
pub(super) enum Recognised {
    /// It has only white space.
    Empty,
    Export(Box<dyn BufRead + Send>),
    Other(FileFormat, Box<Converted>),
}

impl FileFormat {
    /// Its name in messages.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Export => "an export",
            Self::Csv => "CSV",
            Self::Tsv => "TSV",
            Self::Json => "JSON",
            Self::Consul => "a Consul export",
            Self::Etcd => "the output of etcdctl",
        }
    }
}

/// Reads as much of the file as its format needs.
pub(super) fn recognise(
    mut file: Box<dyn BufRead + Send>,
    given: Option<FileFormat>,
    options: &RecordOptions,
) -> io::Result<Recognised> {
    let (mut bytes, mut limited) = (Vec::new(), file.by_ref().take(MAX_FILE_BYTES));
    let may_be_export = given.map_or(!options.names_fields(), |one| one == FileFormat::Export);
    if may_be_export && begins_as_export(&mut limited, &mut bytes)? {
        return export(Box::new(Cursor::new(bytes).chain(file)), options);
    }
    limited.read_to_end(&mut bytes)?;
    if limited.limit() == 0 {
        let why = "only an export may be larger than 1 GiB: split the file";
        return Err(io::Error::other(why));
    }
    let text = decoded(&bytes).map_err(io::Error::other)?;
    if text.trim().is_empty() {
        return Ok(Recognised::Empty);
    }
    let format = given.unwrap_or_else(|| guess(&text, options));
    let unreadable =
        |why: Unreadable| io::Error::other(format!("read as {}: {why}", format.name()));
    let mut records = Converted::new(options);
    let converted = match format {
        FileFormat::Export if is_export(&text) => {
            return export(Box::new(Cursor::new(text.into_owned())), options);
        }
        FileFormat::Export => Err(r#"no line has the form {"key":"…","value":[…]}. Leave out --format to have the format recognised"#.to_owned()),
        FileFormat::Csv => table::convert(&text, b",;\t|", &mut records),
        FileFormat::Tsv => table::convert(&text, b"\t", &mut records),
        FileFormat::Json => json::convert(&text, given.is_none(), &mut records),
        FileFormat::Consul => stores::convert_consul(&text, &mut records),
        FileFormat::Etcd => stores::convert_etcd(&text, &mut records),
    };
    converted
        .and_then(|()| records.check_duplicates())
        .map_err(unreadable)?;
    Ok(Recognised::Other(format, records.into()))
}

fn export(lines: Box<dyn BufRead + Send>, options: &RecordOptions) -> io::Result<Recognised> {
    if options.names_fields() || !options.prefix.is_empty() {
        let why = "an export is imported as it is: leave out --key, --value and --prefix";
        return Err(io::Error::other(why));
    }
    Ok(Recognised::Export(lines))
}

/// Reads lines into `head` until one is a line of an export, so that a slow pipe is not waited for.
fn begins_as_export(file: &mut impl BufRead, head: &mut Vec<u8>) -> io::Result<bool> {
    for _ in 0..HEAD_LINES {
        let start = head.len();
        if file.read_until(b'\n', head)? == 0 {
            break;
        }
        let (before, line) = head.split_at(start);
        let Ok((before, line)) = without_mark(before).and_then(|b| Ok((b, without_mark(line)?)))
        else {
            break;
        };
        if is_export_line(line) && !is_open_json(before) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn is_export_line(line: &[u8]) -> bool {
    let is_object = line.trim_ascii_start().starts_with(b"{");
    // A value in another encoding is refused later, by the number of its line.
    is_object && serde_json::from_str::<ExportLine<'_>>(&String::from_utf8_lossy(line)).is_ok()
}

/// Whether the text begins a JSON document that goes on in the following lines.
fn is_open_json(text: &[u8]) -> bool {
    let is_open = serde_json::from_slice::<IgnoredAny>(text).is_err_and(|error| error.is_eof());
    is_open && !text.trim_ascii().is_empty()
}

/// Whether a whole file is an export.
fn is_export(text: &str) -> bool {
    let is_one_document = || serde_json::from_str::<IgnoredAny>(text).is_ok();
    let has_line = || text.lines().any(|line| is_export_line(line.as_bytes()));
    let is_array = text.trim_start().starts_with('[');
    is_export_line(text.trim().as_bytes()) && !text.trim().contains('\n')
        || !is_array && !is_one_document() && has_line()
}

fn guess(text: &str, options: &RecordOptions) -> FileFormat {
    let starts = ["{", "[", "//", "/*"];
    let is_json = starts
        .iter()
        .any(|start| text.trim_start().starts_with(start));
    if options.names_fields() && is_json {
        FileFormat::Json
    } else if !options.names_fields() && is_export(text) {
        FileFormat::Export
    } else if is_json && stores::is_consul(text) {
        FileFormat::Consul
    } else if is_json && stores::is_etcd(text) {
        FileFormat::Etcd
    } else if is_json {
        FileFormat::Json
    } else {
        FileFormat::Csv
    }
}

#[cfg(test)]
mod tests;
