//! Splits CSV and TSV into rows and cells. A stray quote is reported, and never dropped.

use std::borrow::Cow;

/// A text, and how it is split.
#[derive(Clone, Copy)]
pub(super) struct Sheet<'a> {
    pub(super) text: &'a str,
    pub(super) delimiter: char,
    /// The number of the text's first line in the file.
    pub(super) first_line: usize,
    /// Whether quotes enclose cells. Otherwise they are text.
    pub(super) has_quoting: bool,
    /// Whether the white space around a cell without quotes is removed.
    pub(super) is_padded: bool,
}

/// One row of a sheet.
pub(super) struct SheetRow<'a> {
    /// The line in which it begins.
    pub(super) line: usize,
    pub(super) cells: Vec<Cow<'a, str>>,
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

impl SheetRow<'_> {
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
    pub(super) fn rows(mut self) -> impl Iterator<Item = SheetRow<'a>> {
        let rows = std::iter::from_fn(move || (!self.text.is_empty()).then(|| self.take_row()));
        rows.filter(|row| row.filled() > 0)
    }

    fn take_row(&mut self) -> SheetRow<'a> {
        let (line, mut cells) = (self.first_line, Vec::new());
        let (mut quoting, mut spaces) = (Quoting::Absent, 0);
        loop {
            let (cell, its_quoting) = self.take_cell();
            cells.push(cell);
            quoting = quoting.max(its_quoting);
            let Some(rest) = self.text.strip_prefix(self.delimiter) else {
                break;
            };
            spaces += usize::from(rest.starts_with(' '));
            self.text = rest;
        }
        let rest = self.text.strip_prefix('\r').unwrap_or(self.text);
        self.text = rest.strip_prefix('\n').unwrap_or(rest);
        self.first_line += 1;
        SheetRow {
            line,
            is_padded: spaces > 0 && spaces + 1 == cells.len(),
            cells,
            quoting,
        }
    }

    fn take_cell(&mut self) -> (Cow<'a, str>, Quoting) {
        if let Some((inner, rest)) = self.quoted_cell() {
            let breaks = inner.matches(['\r', '\n']).count() - inner.matches("\r\n").count();
            (self.text, self.first_line) = (rest, self.first_line + breaks);
            let quoting = match breaks {
                0 => Quoting::Closed,
                _ => Quoting::SpansLines,
            };
            return (inner.replace("\"\"", "\"").into(), quoting);
        }
        let end = self.text.find([self.delimiter, '\r', '\n']);
        let (cell, rest) = self.text.split_at(end.unwrap_or(self.text.len()));
        self.text = rest;
        // After a space, a pair of quotes may be text, as in `1, "Hi" there`.
        let is_unclosed = cell.starts_with('"')
            || self.unpadded(cell).starts_with('"') && cell.matches('"').count() == 1;
        let quoting = if self.has_quoting && is_unclosed {
            Quoting::Unclosed
        } else {
            Quoting::Absent
        };
        let cell = if self.is_padded { cell.trim() } else { cell };
        (cell.into(), quoting)
    }

    /// If the next cell is in quotes, the text between them and the text after the cell.
    fn quoted_cell(&self) -> Option<(&'a str, &'a str)> {
        let text = self.unpadded(self.text).strip_prefix('"');
        let text = text.filter(|_| self.has_quoting)?;
        let mut rest = text.split_once('"')?.1;
        while let Some(after_pair) = rest.strip_prefix('"') {
            rest = after_pair.split_once('"')?.1;
        }
        let inner = text.get(..text.len() - rest.len() - 1)?;
        let rest = self.unpadded(rest);
        (rest.is_empty() || rest.starts_with([self.delimiter, '\r', '\n'])).then_some((inner, rest))
    }

    /// Skips the spaces that may stand beside the quotes of a cell. TSV has none.
    fn unpadded(&self, text: &'a str) -> &'a str {
        text.trim_start_matches(|one| one == ' ' && !self.delimiter.is_whitespace())
    }
}
