//! Decodes a file as editors and spreadsheets save text, and names the formats that cannot be
//! imported.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use super::converted::Unreadable;

/// The first bytes of other formats, and what to do with each.
const SIGNATURES: [(&[u8], &str); 10] = [
    (
        b"```",
        "the text is a Markdown block: remove its first and last line",
    ),
    (b"<?xml", "this is XML: convert it to CSV or JSON"),
    (b"---\n", "this is YAML: convert it to JSON"),
    (
        b"PK\x03\x04",
        "this is a spreadsheet or a zip archive: save the sheet as CSV, or unpack the archive",
    ),
    (
        b"\xD0\xCF\x11\xE0",
        "this is an Excel workbook: save the sheet as CSV",
    ),
    (
        b"\x1F\x8B",
        "this is gzip data: use gunzip -c FILE | quorate import -",
    ),
    (
        b"\x28\xB5\x2F\xFD",
        "this is zstd data: use zstd -dc FILE | quorate import -",
    ),
    (
        b"REDIS00",
        "this is a Redis dump: start a Redis on it, and use quorate import --from redis://HOST",
    ),
    (
        b"SQLite format 3\0",
        "this is an SQLite database: export a table with sqlite3 -header -csv",
    ),
    (b"\xFF\xFE\0\0", "the text is in UTF-32: save it as UTF-8"),
];

const BINARY: &str = "this is not a text file. Import takes an export, CSV, TSV, JSON, or the output \
    of consul kv export or etcdctl get -w json, but no snapshot or backup";

/// The text without a byte order mark, and whether its encoding is only assumed to be Windows-1252.
pub(super) fn decoded(bytes: &[u8]) -> Result<(Cow<'_, str>, bool), Unreadable> {
    if let Some((_, advice)) = SIGNATURES
        .iter()
        .find(|(start, _)| bytes.starts_with(start))
    {
        return Err((*advice).to_owned());
    }
    let encoding = match (Encoding::for_bom(bytes), bytes) {
        (Some((marked, _)), _) => marked,
        (None, [1..=255, 0, 1..=255, 0, ..]) => UTF_16LE,
        (None, [0, 1..=255, 0, 1..=255, ..]) => UTF_16BE,
        // Other encodings hardly ever form a valid UTF-8 sequence by chance.
        (None, _) if bytes.utf8_chunks().any(|chunk| !chunk.valid().is_ascii()) => UTF_8,
        (None, _) if bytes.is_ascii() => UTF_8,
        (None, _) => WINDOWS_1252,
    };
    let (text, has_errors) = encoding.decode_with_bom_removal(bytes);
    if text.contains('\0') {
        return Err(BINARY.to_owned());
    }
    if has_errors {
        let line = text
            .lines()
            .position(|line| line.contains(char::REPLACEMENT_CHARACTER));
        let (line, name) = (line.unwrap_or(0) + 1, encoding.name());
        return Err(format!(
            "line {line} is not {name}, as the rest is: save the whole text as UTF-8"
        ));
    }
    Ok((text, encoding == WINDOWS_1252))
}
