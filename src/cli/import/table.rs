//! Converts CSV and TSV. Every cell stays a string, so leading zeros and long numbers are exact.

use std::collections::BTreeSet;

use csv::{ReaderBuilder, StringRecord};
use serde_json::json;

use super::converted::{Converted, Unreadable, position, quoted};

/// The number of rows in which to look for the header.
const HEAD_ROWS: usize = 20;

const TOTAL: &str = "a row with the key \"Total\" is imported like the others";

/// A text, and the delimiter with which it is read.
#[derive(Clone, Copy)]
struct Sheet<'a> {
    text: &'a str,
    delimiter: u8,
    /// The lines of the file before `text`.
    lines_before: usize,
}

/// The row with the names of the columns.
struct HeaderRow {
    /// The number of rows above it.
    at: usize,
    cells: StringRecord,
    has_key: bool,
}

/// Adds a record for each row. The delimiter is the one of these that fits the header best.
pub(super) fn convert(
    text: &str,
    delimiters: &[u8],
    records: &mut Converted,
) -> Result<(), Unreadable> {
    let (text, declared) = without_declaration(text);
    let lines_before = usize::from(declared.is_some());
    let delimiters = declared.as_ref().map_or(delimiters, std::slice::from_ref);
    let candidates = delimiters.iter().rev().filter_map(|&delimiter| {
        let sheet = Sheet {
            text,
            delimiter,
            lines_before,
        };
        Some((sheet, sheet.header(records.options.key_name())?))
    });
    let Some((sheet, header)) = candidates.max_by_key(|(_, one)| (one.has_key, one.cells.len()))
    else {
        return Ok(());
    };
    let names: Vec<&str> = header.cells.iter().map(str::trim).collect();
    let columns = records.options.choose(&names)?;
    let mut seen = BTreeSet::new();
    let repeated = names
        .iter()
        .find(|name| !name.is_empty() && !seen.insert(**name));
    if let Some(name) = repeated.filter(|_| columns.value.is_none()) {
        return Err(format!(
            "two columns are named {}: rename one",
            quoted(name)
        ));
    }
    if header.at > 0 {
        let line = sheet.line(&header.cells);
        records.note(format!(
            "the header is in line {line}; the rows above it are left out"
        ));
    }
    // People who type a table put a space after each delimiter.
    let is_padded = header.cells.len() > 1
        && header
            .cells
            .iter()
            .skip(1)
            .all(|name| name.starts_with(' '));
    // Files that were joined repeat the header.
    let rows = sheet
        .rows()
        .skip(header.at + 1)
        .filter(|row| *row != header.cells);
    for row in rows {
        let at_line = |why: String| format!("line {} {why}", sheet.line(&row));
        sheet.check(&row, &names).map_err(at_line)?;
        let cells: Vec<&str> = row
            .iter()
            .map(|cell| if is_padded { cell.trim() } else { cell })
            .collect();
        let key = cells.get(columns.key).map_or("", |key| key.trim());
        if key.is_empty() {
            let why = "has no key: fill it in, remove the row, or choose another column with --key";
            return Err(at_line(why.to_owned()));
        }
        if key.eq_ignore_ascii_case("total") && records.notes.iter().all(|note| note != TOTAL) {
            records.note(TOTAL.to_owned());
        }
        let value = match columns.value {
            Some(at) => json!(cells.get(at)).to_string(),
            None => object(&names, &cells),
        };
        records.add(key.as_bytes(), value.as_bytes());
    }
    Ok(())
}

/// Removes a first line such as `sep=;`, with which Excel declares the delimiter.
fn without_declaration(text: &str) -> (&str, Option<u8>) {
    let (first, rest) = text.split_once(['\n', '\r']).unwrap_or((text, ""));
    match first.trim_matches('"').to_ascii_lowercase().as_bytes() {
        [b's', b'e', b'p', b'=', delimiter, padding @ ..]
            if padding.iter().all(|one| one == delimiter) =>
        {
            (rest.strip_prefix('\n').unwrap_or(rest), Some(*delimiter))
        }
        _ => (text, None),
    }
}

/// The row as a JSON object, in the order of the columns. A column without a name gets its number.
fn object(names: &[&str], cells: &[&str]) -> String {
    let field = |(number, (name, cell)): (usize, (&&str, &&str))| match *name {
        "" if cell.is_empty() => None,
        "" => Some(format!("\"column {number}\":{}", json!(cell))),
        name => Some(format!("{}:{}", json!(name), json!(cell))),
    };
    let fields: Vec<String> = (1..)
        .zip(names.iter().zip(cells))
        .filter_map(field)
        .collect();
    format!("{{{}}}", fields.join(","))
}

fn filled(row: &StringRecord) -> usize {
    row.iter().filter(|cell| !cell.trim().is_empty()).count()
}

fn offset(row: &StringRecord) -> usize {
    let byte = row.position().map_or(0, csv::Position::byte);
    usize::try_from(byte).unwrap_or(usize::MAX)
}

impl<'a> Sheet<'a> {
    /// The rows that are not blank. Reading them from a string cannot fail.
    fn rows(self) -> impl Iterator<Item = StringRecord> + 'a {
        let mut builder = ReaderBuilder::new();
        builder
            .delimiter(self.delimiter)
            .has_headers(false)
            .flexible(true);
        let rows = builder.from_reader(self.text.as_bytes()).into_records();
        rows.flatten().filter(|row| filled(row) > 0)
    }

    /// The first row that names the key and is wider than all above it, which are then a title.
    /// Without such a row, the first of the widest ones.
    fn header(self, key: &str) -> Option<HeaderRow> {
        let mut widest: Option<HeaderRow> = None;
        for (at, cells) in self.rows().take(HEAD_ROWS).enumerate() {
            if widest
                .as_ref()
                .is_some_and(|above| filled(&above.cells) >= filled(&cells))
            {
                continue;
            }
            let has_key = position(&cells.iter().collect::<Vec<_>>(), key).is_some();
            widest = Some(HeaderRow { at, cells, has_key });
            if has_key {
                break;
            }
        }
        widest
    }

    /// The text from the start of the row on. The reader counts blank lines as part of the next row.
    fn text_from(self, row: &StringRecord) -> &'a str {
        let rest = self.text.get(offset(row)..).unwrap_or_default();
        rest.trim_start_matches(['\r', '\n'])
    }

    fn line(self, row: &StringRecord) -> usize {
        let before = self.text.get(..self.text.len() - self.text_from(row).len());
        let before = before.unwrap_or_default().replace("\r\n", "\n");
        self.lines_before + before.matches(['\r', '\n']).count() + 1
    }

    /// Refuses a row that does not fit the header. The reader also accepts stray quotes, and would
    /// drop them or join rows, so each cell is compared with its text.
    fn check(self, row: &StringRecord, names: &[&str]) -> Result<(), Unreadable> {
        let mut rest = self.text_from(row);
        for cell in row {
            let after = if rest.starts_with('"') {
                rest.strip_prefix(&format!("\"{}\"", cell.replace('"', "\"\"")))
            } else {
                rest.strip_prefix(cell)
            };
            let why = "has a quote that is not closed where its cell ends: put the whole cell in \
                quotes, and double the quotes within it";
            rest = after.ok_or(why)?.get(1..).unwrap_or_default();
        }
        let needed = names
            .iter()
            .rposition(|name| !name.is_empty())
            .map_or(0, |at| at + 1);
        if row.len() < needed
            || row
                .iter()
                .skip(names.len())
                .any(|cell| !cell.trim().is_empty())
        {
            let (cells, delimiter) = (row.len(), char::from(self.delimiter));
            return Err(format!(
                "has another number of cells ({cells}) than the header ({}): complete or remove the \
                row, or put a cell that contains {delimiter:?} in quotes",
                names.len()
            ));
        }
        Ok(())
    }
}
