//! The output of commands: data, notices, progress and tables.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use clap::ValueEnum;
use serde_json::Value;
use tokio::time::Instant;

/// A command's output streams.
pub(crate) struct Streams<'a> {
    /// The command's output.
    pub(crate) data: &'a mut dyn Write,
    /// Progress and notices.
    pub(crate) stderr: &'a mut dyn Write,
    /// Whether a person reads the data.
    pub(crate) is_terminal: bool,
}

/// How data is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// For people
    Table,
    /// For programs
    Json,
}

/// `-o`.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct OutputArgs {
    /// How the data is written
    #[arg(short, long, value_enum)]
    pub(crate) output: Option<Format>,
}

impl OutputArgs {
    /// The requested format. The default is a table on a terminal and JSON in a pipe.
    pub(crate) fn for_reports(self, streams: &Streams<'_>) -> Format {
        let usual = if streams.is_terminal {
            Format::Table
        } else {
            Format::Json
        };
        self.output.unwrap_or(usual)
    }

    /// Writes a report as JSON, or as text with `show`.
    pub(crate) fn report(
        self,
        report: &Value,
        show: impl FnOnce(&Value, &mut Streams<'_>) -> io::Result<()>,
        streams: &mut Streams<'_>,
    ) -> io::Result<()> {
        match self.for_reports(streams) {
            Format::Json => line(streams.data, report.to_string().as_bytes()),
            Format::Table => show(report, streams),
        }
    }

    /// Whether JSON was asked for.
    pub(crate) fn is_json(self) -> bool {
        self.output == Some(Format::Json)
    }
}

/// Shows progress periodically: on one line of a terminal, or as separate lines in a pipe.
pub(crate) struct Progress {
    is_terminal: bool,
    last_shown: Instant,
}

impl Progress {
    /// Begins now.
    pub(crate) fn new() -> Self {
        Self {
            is_terminal: io::stderr().is_terminal(),
            last_shown: Instant::now(),
        }
    }

    /// Shows the progress, with the fraction done if it is known.
    pub(crate) fn update(
        &mut self,
        done: &str,
        percent: Option<u64>,
        stderr: &mut dyn Write,
    ) -> io::Result<()> {
        let every = Duration::from_secs(if self.is_terminal { 1 } else { 10 });
        if self.last_shown.elapsed() < every {
            return Ok(());
        }
        self.last_shown = Instant::now();
        let share = percent.map(|percent| format!(" ({percent} %)"));
        let share = share.unwrap_or_default();
        if !self.is_terminal {
            return writeln!(stderr, "{done} so far{share}");
        }
        let full = |percent| "=".repeat(usize::try_from(percent / 5).unwrap_or(0));
        let bar = percent.map(|percent| format!("[{:20}] ", full(percent)));
        write!(stderr, "\r{}{done}{share}\x1b[K", bar.unwrap_or_default())?;
        stderr.flush()
    }

    /// Clears the progress line on a terminal.
    pub(crate) fn end(&self, stderr: &mut dyn Write) -> io::Result<()> {
        if self.is_terminal {
            write!(stderr, "\r\x1b[K")?;
        }
        Ok(())
    }
}

/// Writes a line of bytes as they are.
pub(crate) fn line(out: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    out.write_all(bytes)?;
    out.write_all(b"\n")
}

/// Writes rows with their columns aligned; the first row is the head.
pub(crate) fn table(out: &mut dyn Write, rows: &[Vec<String>]) -> io::Result<()> {
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    for row in rows {
        let cells = row.iter().zip(&widths);
        let text: Vec<String> = cells.map(|(cell, &w)| format!("{cell:<w$}")).collect();
        writeln!(out, "{}", text.join("  ").trim_end())?;
    }
    Ok(())
}

/// Rows below the titles of their columns.
pub(crate) fn with_head(
    head: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
) -> Vec<Vec<String>> {
    let head = head.iter().map(ToString::to_string).collect();
    std::iter::once(head).chain(rows).collect()
}

/// Escapes control characters, so that foreign text cannot control the terminal.
pub(crate) fn printable(text: &str) -> String {
    let escaped = text.escape_debug().to_string();
    escaped.replace(r"\'", "'").replace(r#"\""#, "\"")
}

/// A JSON value as a table's cell.
pub(crate) fn cell(value: Option<&Value>) -> String {
    match value {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => printable(text),
        Some(other) => other.to_string(),
    }
}

/// A JSON array as a table's cell.
pub(crate) fn joined(items: &[Value], separator: &str) -> String {
    let items: Vec<String> = items.iter().map(|item| cell(Some(item))).collect();
    items.join(separator)
}

/// An array in an answer; empty if it is not there.
pub(crate) fn list<'a>(of: &'a Value, field: &str) -> &'a [Value] {
    let items = of.get(field).and_then(Value::as_array);
    items.map_or(&[][..], Vec::as_slice)
}

/// A number in an answer; 0 if it is not there.
pub(crate) fn number(of: &Value, field: &str) -> u64 {
    of.get(field).and_then(Value::as_u64).unwrap_or(0)
}

/// Whether a field of an answer is `true`.
pub(crate) fn flag(of: &Value, field: &str) -> bool {
    of.get(field) == Some(&Value::Bool(true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let row = |cells: &[&str]| cells.iter().map(ToString::to_string).collect();
        let rows = [
            row(&["NAME", "STATE"]),
            row(&["n1", "READY"]),
            row(&["läng", ""]),
        ];
        let mut out = Vec::new();
        table(&mut out, &rows).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text, "NAME  STATE\nn1    READY\nläng\n");
    }

    #[test]
    fn cells_show_absence_and_no_control_characters() {
        let rows = [
            (json!(null), "-"),
            (json!("a\u{1b}[31m"), "a\\u{1b}[31m"),
            (json!(r#"n1's "x" \'"#), r#"n1's "x" \\'"#),
            (json!(7), "7"),
            (json!(true), "true"),
        ];
        for (value, want) in rows {
            assert_eq!(cell(Some(&value)), want);
        }
        assert_eq!(cell(None), "-");
    }
}
