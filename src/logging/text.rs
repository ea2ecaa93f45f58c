//! The text format. Each record is one line. Control characters are escaped, so they cannot end the
//! line or affect the terminal.

use std::io::{self, Write};

use slog_term::{FullFormat, PlainSyncDecorator};

use crate::clock;

/// Writes each record as a line of text.
pub(super) type Text<W> = FullFormat<PlainSyncDecorator<Lines<W>>>;

/// Escapes control characters. Each write must be one whole record.
pub(super) struct Lines<W>(W);

pub(super) fn text<W: Write + Send + 'static>(out: W) -> Text<W> {
    FullFormat::new(PlainSyncDecorator::new(Lines(out)))
        .use_custom_timestamp(|out| write!(out, "{}", clock::stamp()))
        .use_original_order()
        .build()
}

impl<W: Write> Write for Lines<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let line = record.strip_suffix(b"\n").unwrap_or(record);
        let line = String::from_utf8_lossy(line);
        if line.chars().any(char::is_control) {
            let escaped = line.chars().map(|c| match c {
                c if c.is_control() => c.escape_default().to_string(),
                c => c.to_string(),
            });
            self.0
                .write_all(format!("{}\n", escaped.collect::<String>()).as_bytes())?;
        } else {
            self.0.write_all(record)?;
        }
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}
