//! Decodes a text file, and names the formats that cannot be imported.

use std::borrow::Cow;

use encoding_rs::UTF_8;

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

const BINARY: &str = "this is not a text file, or it is UTF-16 without a byte order mark. Import \
    takes an export, CSV, TSV, JSON, or the output of consul kv export or etcdctl get -w json, but \
    no snapshot or backup";

/// Decodes UTF-8, or UTF-16 with a byte order mark, and removes the mark.
pub(super) fn decoded(bytes: &[u8]) -> Result<Cow<'_, str>, Unreadable> {
    if let Some((_, advice)) = SIGNATURES
        .iter()
        .find(|(start, _)| bytes.starts_with(start))
    {
        return Err((*advice).to_owned());
    }
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    if text.contains('\0') {
        return Err(BINARY.to_owned());
    }
    if has_errors {
        let line = text
            .lines()
            .position(|line| line.contains(char::REPLACEMENT_CHARACTER));
        let (line, name) = (line.unwrap_or(0) + 1, encoding.name());
        return Err(format!(
            "line {line} is not {name}: save the file as UTF-8 (\"CSV UTF-8\" in Excel), or convert \
            it from its encoding, as in iconv -f WINDOWS-1252 -t UTF-8 FILE | quorate import -"
        ));
    }
    Ok(text)
}
