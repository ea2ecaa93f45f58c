//! `quorate top`.

use std::io;

use serde_json::Value;

use crate::terminal::{Streams, cell, joined, list, number, table, with_head};

const KEYS: [&str; 4] = ["READS", "WRITES", "HASH", "KEY"];
const SLOWEST: [&str; 8] = [
    "TOOK",
    "AGO",
    "NODE",
    "PROTOCOL",
    "OPERATION",
    "OUTCOME",
    "HASH",
    "KEY",
];

/// Prints the hottest keys and the slowest requests.
pub(super) fn show(top: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let (keys, slowest) = (list(top, "keys"), list(top, "slowest"));
    let sections = [
        (
            "Hottest keys of the last minute, estimated",
            &KEYS[..],
            keys,
        ),
        ("\nSlowest requests of the last minute", &SLOWEST, slowest),
    ];
    for (title, head, entries) in sections {
        if entries.is_empty() {
            writeln!(streams.data, "{title}: none")?;
            continue;
        }
        writeln!(streams.data, "{title}:")?;
        let row = |entry| head.iter().map(|title| column(entry, title)).collect();
        table(streams.data, &with_head(head, entries.iter().map(row)))?;
    }
    let silent = list(top, "silent");
    if !silent.is_empty() {
        writeln!(streams.data, "\nno answer from {}", joined(silent, ", "))?;
    }
    let is_hidden = |entry: &Value| entry.get("key").is_none_or(Value::is_null);
    if keys.iter().chain(slowest).any(is_hidden) {
        streams.data.flush()?;
        writeln!(
            streams.stderr,
            "A key is shown only if the nodes run with --log-keys yes (quorate dev -- --log-keys yes) \
             and the token may read it. \
             `quorate ring KEY` prints the hash of a key."
        )?;
    }
    Ok(())
}

fn column(entry: &Value, title: &str) -> String {
    match title {
        "TOOK" => {
            let micros = number(entry, "took_us");
            format!("{}.{} ms", micros / 1000, micros % 1000 / 100)
        }
        "AGO" => format!("{} s", number(entry, "age_ms") / 1000),
        "KEY" => cell(entry.pointer("/key/encoded").or(entry.get("key"))),
        _ => cell(entry.get(title.to_ascii_lowercase())),
    }
}
