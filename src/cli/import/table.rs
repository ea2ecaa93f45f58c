//! Converts CSV and TSV. Every cell stays a string, so leading zeros and long numbers are exact.

use std::collections::BTreeSet;

use serde_json::json;

use super::converted::{ChosenColumns, Converted, RecordOptions, Unreadable, position, quoted};
use super::sheet::{Quoting, Sheet, SheetRow};

/// The number of rows in which to look for the header.
const HEAD_ROWS: usize = 20;

const TOTAL: &str = "a row with the key \"Total\" is imported like the others";
const REPEATED_HEADER: &str = "rows that repeat the header are left out";
const LITERAL_QUOTES: &str = "quotes are kept as text, since they do not enclose single cells";
const REMOVED_QUOTES: &str = "the quotes around cells are removed, as in CSV";

/// A sheet whose header is known.
struct HeadedSheet<'a> {
    sheet: Sheet<'a>,
    /// The row with the names of the columns.
    header: SheetRow,
    /// The number of rows above it.
    at: usize,
    has_key: bool,
}

/// Adds a record for each row. The delimiter is the one of these that fits the header best.
pub(super) fn convert(
    text: &str,
    delimiters: &[u8],
    records: &mut Converted,
) -> Result<(), Unreadable> {
    let (text, declared) = without_declaration(text);
    let delimiters = declared.as_ref().map_or(delimiters, std::slice::from_ref);
    let candidates = delimiters.iter().rev().filter_map(|&delimiter| {
        let sheet = Sheet {
            text,
            delimiter,
            first_line: 1 + usize::from(declared.is_some()),
            has_quoting: true,
            is_padded: false,
        };
        HeadedSheet::best(sheet, records.options.key_name())
    });
    let Some(table) = candidates.max_by_key(|one| (one.has_key, one.header.cells.len())) else {
        return Ok(());
    };
    table.check(&table.header)?;
    let names: Vec<&str> = table.header.trimmed().collect();
    let columns = table.choose(&records.options)?;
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
    table.note_assumptions(records);
    for row in table.rows() {
        // Files that were joined repeat the header.
        if row.trimmed().eq(table.header.trimmed()) {
            records.note(REPEATED_HEADER);
            continue;
        }
        table.check(&row)?;
        let cells: Vec<&str> = row.cells.iter().map(|cell| &**cell).collect();
        let key = cells.get(columns.key).map_or("", |key| key.trim());
        if key.is_empty() {
            let why = "has no key: fill it in, remove the row, or choose another column with --key";
            return Err(table.refusal(&row, why));
        }
        if key.eq_ignore_ascii_case("total") {
            records.note(TOTAL);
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
        "" if cell.trim().is_empty() => None,
        "" => Some(format!("\"column {number}\":{}", json!(cell))),
        name => Some(format!("{}:{}", json!(name), json!(cell))),
    };
    let fields: Vec<String> = (1..)
        .zip(names.iter().zip(cells))
        .filter_map(field)
        .collect();
    format!("{{{}}}", fields.join(","))
}

impl<'a> HeadedSheet<'a> {
    /// Spreadsheets quote TSV like CSV, and databases do not quote it. It is read without quoting if
    /// every line is then a whole row, and quoting would fail or join lines.
    fn best(sheet: Sheet<'a>, key: &str) -> Option<Self> {
        let with_quoting = Self::of(sheet, key);
        if sheet.delimiter != b'\t' || with_quoting.as_ref().is_some_and(Self::has_a_row_per_line) {
            return with_quoting;
        }
        let has_quoting = false;
        let literal = Self::of(
            Sheet {
                has_quoting,
                ..sheet
            },
            key,
        );
        literal.filter(Self::has_a_row_per_line).or(with_quoting)
    }

    /// The header is the first row that names the key and is wider than all above it, which are
    /// then a title. Without such a row, it is the first of the widest ones.
    fn of(sheet: Sheet<'a>, key: &str) -> Option<Self> {
        let mut widest: Option<Self> = None;
        for (at, header) in sheet.rows().take(HEAD_ROWS).enumerate() {
            if (widest.as_ref()).is_some_and(|above| above.header.filled() >= header.filled()) {
                continue;
            }
            let names: Vec<&str> = header.cells.iter().map(|cell| &**cell).collect();
            let (has_key, is_padded) = (position(&names, key).is_some(), header.is_padded);
            widest = Some(Self {
                sheet: Sheet { is_padded, ..sheet },
                header,
                at,
                has_key,
            });
            if has_key {
                break;
            }
        }
        widest
    }

    /// The rows below the header.
    fn rows(&self) -> impl Iterator<Item = SheetRow> + use<'a> {
        self.sheet.rows().skip(self.at + 1)
    }

    /// Finds the columns of the key and the value. A column without a name and without content does
    /// not count, since a delimiter at the end of each line makes one.
    fn choose(&self, options: &RecordOptions) -> Result<ChosenColumns, Unreadable> {
        let mut is_used: Vec<bool> = self.header.trimmed().map(|name| !name.is_empty()).collect();
        if is_used.contains(&false) {
            for row in self.rows() {
                for (is_used, cell) in is_used.iter_mut().zip(row.trimmed()) {
                    *is_used |= !cell.is_empty();
                }
            }
        }
        let columns = self.header.trimmed().enumerate().zip(is_used);
        let used = columns.filter_map(|(column, is_used)| is_used.then_some(column));
        let (places, names): (Vec<usize>, Vec<&str>) = used.unzip();
        let chosen = options.choose(&names)?;
        let place = |at: usize| places.get(at).copied().unwrap_or(at);
        Ok(ChosenColumns {
            key: place(chosen.key),
            value: chosen.value.map(place),
        })
    }

    fn has_a_row_per_line(&self) -> bool {
        let mut rows = self.sheet.rows().skip(self.at);
        self.has_key
            && rows.all(|row| row.quoting < Quoting::SpansLines && self.check(&row).is_ok())
    }

    /// Refuses a row that does not fit the header.
    fn check(&self, row: &SheetRow) -> Result<(), Unreadable> {
        if row.quoting == Quoting::Unclosed {
            let why = "has a quote that is not closed where its cell ends: put the whole cell in \
                quotes, and double the quotes within it";
            return Err(self.refusal(row, why));
        }
        let (cells, names) = (row.cells.len(), self.header.cells.len());
        let is_filled = |cell: &str| !cell.is_empty();
        if self.header.trimmed().skip(cells).any(is_filled)
            || row.trimmed().skip(names).any(is_filled)
        {
            let why = format!(
                "has another number of cells ({cells}) than the header ({names}): complete or \
                remove the row, or put a cell that contains {:?} in quotes",
                char::from(self.sheet.delimiter)
            );
            return Err(self.refusal(row, &why));
        }
        Ok(())
    }

    fn refusal(&self, row: &SheetRow, why: &str) -> Unreadable {
        format!("line {} {why}", self.sheet.line(row))
    }

    /// Notes where the file could have been read in another way.
    fn note_assumptions(&self, records: &mut Converted) {
        if self.at > 0 {
            let line = self.sheet.line(&self.header);
            records.note(&format!(
                "the header is in line {line}; the rows above it are left out"
            ));
        }
        let mut rows = self.sheet.rows();
        if !self.sheet.has_quoting {
            records.note(LITERAL_QUOTES);
        } else if self.sheet.delimiter == b'\t' && rows.any(|row| row.quoting > Quoting::Absent) {
            records.note(REMOVED_QUOTES);
        }
        // Two stray quotes look like one cell, and hide the rows between them.
        let mut joined = (self.sheet.rows()).filter(|row| row.quoting == Quoting::SpansLines);
        if let Some(first) = joined.next() {
            records.note(&format!(
                "rows with a quoted cell that spans several lines: {}, the first in line {}",
                1 + joined.count(),
                self.sheet.line(&first)
            ));
        }
    }
}
