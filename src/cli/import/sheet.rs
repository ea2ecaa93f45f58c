//! Splits CSV and TSV into rows and cells. A stray quote is reported, and never dropped.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

/// A text, and how it is split.
#[derive(Clone, Copy)]
pub(super) struct Sheet<'a> {
    pub(super) text: &'a str,
    pub(super) delimiter: u8,
    /// The number of the text's first line in the file.
    pub(super) first_line: usize,
    /// Whether quotes enclose cells. Otherwise they are text.
    pub(super) has_quoting: bool,
    /// Whether the white space around a cell without quotes is removed.
    pub(super) is_padded: bool,
}

/// One row of a sheet.
pub(super) struct SheetRow {
    /// The length of the text from the start of the row on.
    remaining: usize,
    pub(super) cells: Vec<String>,
    /// The highest of its cells.
    pub(super) quoting: Quoting,
    /// Whether a space follows each delimiter, as in a table that was typed.
    pub(super) is_padded: bool,
}

/// The quotes around a cell.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Quoting {
    Absent,
    Closed,
    /// They enclose a line break.
    SpansLines,
    /// The cell begins with a quote, and does not end with the closing one.
    Unclosed,
}

impl SheetRow {
    pub(super) fn trimmed(&self) -> impl Iterator<Item = &str> {
        self.cells.iter().map(|cell| cell.trim())
    }

    /// The number of cells that are not blank.
    pub(super) fn filled(&self) -> usize {
        self.trimmed().filter(|cell| !cell.is_empty()).count()
    }
}

impl<'a> Sheet<'a> {
    /// The rows that are not blank.
    pub(super) fn rows(mut self) -> impl Iterator<Item = SheetRow> + use<'a> {
        let mut parser = ReaderBuilder::new()
            .delimiter(self.delimiter)
            .quoting(self.has_quoting)
            .build();
        // Any cell fits, so the parser returns each in one call.
        let mut buffer = vec![0; self.text.len() + 1];
        let next = move || (!self.text.is_empty()).then(|| self.take_row(&mut parser, &mut buffer));
        std::iter::from_fn(next).filter(|row| row.filled() > 0)
    }

    /// The line of the file in which a row begins.
    pub(super) fn line(&self, row: &SheetRow) -> usize {
        let (above, _) = self.text.split_at(self.text.len() - row.remaining);
        self.first_line + above.matches(['\r', '\n']).count() - above.matches("\r\n").count()
    }

    fn take_row(&mut self, parser: &mut Reader, buffer: &mut [u8]) -> SheetRow {
        self.text = self.text.trim_start_matches(['\r', '\n']);
        let mut row = SheetRow {
            remaining: self.text.len(),
            cells: Vec::new(),
            quoting: Quoting::Absent,
            is_padded: true,
        };
        loop {
            // The parser takes a quote after a space for text, so it starts at the quote.
            let unpadded = self.text.trim_start_matches(self.padding());
            let is_quoted = self.has_quoting && unpadded.starts_with('"');
            let input = if is_quoted { unpadded } else { self.text };
            let (result, read, written) = parser.read_field(input.as_bytes(), buffer);
            let (source, rest) = input.split_at(read);
            let cell = String::from_utf8_lossy(buffer.split_at(written).0);
            let (cell, quoting) = match (is_quoted, self.is_padded) {
                (true, _) => self.checked(&cell, source),
                (false, true) => (cell.trim(), Quoting::Absent),
                (false, false) => (&*cell, Quoting::Absent),
            };
            row.cells.push(cell.to_owned());
            row.quoting = row.quoting.max(quoting);
            self.text = rest;
            if result != (ReadFieldResult::Field { record_end: false }) {
                row.is_padded &= row.cells.len() > 1;
                return row;
            }
            row.is_padded &= rest.starts_with(' ');
        }
    }

    /// Compares a quoted cell with its source, since the parser drops stray quotes. Also removes
    /// the spaces after the closing quote, which the parser adds to the cell.
    fn checked<'c>(&self, cell: &'c str, source: &str) -> (&'c str, Quoting) {
        let ends = [char::from(self.delimiter), '\r', '\n'];
        let padded = source.strip_suffix(ends).unwrap_or(source);
        let source = padded.trim_end_matches(self.padding());
        let spaces = padded.split_at(source.len()).1;
        let cell = cell.strip_suffix(spaces).unwrap_or(cell);
        let quoting = if source != format!("\"{}\"", cell.replace('"', "\"\"")) {
            Quoting::Unclosed
        } else if cell.contains(['\r', '\n']) {
            Quoting::SpansLines
        } else {
            Quoting::Closed
        };
        (cell, quoting)
    }

    /// The characters that may stand beside the quotes of a cell. TSV has none.
    fn padding(&self) -> &'static [char] {
        if self.delimiter.is_ascii_whitespace() {
            &[]
        } else {
            &[' ']
        }
    }
}
