//! `quorate top`.

use std::io;
use std::time::Duration;

use serde_json::Value;

use crate::terminal::{Streams, cell, joined, list, number, span, table, with_head};

const KEYS: [&str; 4] = ["READS", "WRITES", "HASH", "KEY"];
const QUEUES: [&str; 6] = ["COMMANDS", "LENGTH", "OLDEST", "WAITING", "HASH", "KEY"];
const SLOWEST: [&str; 9] = [
    "TOOK",
    "AGO",
    "NODE",
    "PROTOCOL",
    "OPERATION",
    "OUTCOME",
    "WAITED FOR",
    "HASH",
    "KEY",
];

/// Prints the hottest keys, the slowest requests, and the busiest queues if there are any.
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
    let queues = list(top, "queues");
    let of_queues = ("\nBusiest queues of the last minute", &QUEUES[..], queues);
    for (title, head, entries) in sections
        .into_iter()
        .chain((!queues.is_empty()).then_some(of_queues))
    {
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
    if keys.iter().chain(slowest).chain(queues).any(is_hidden) {
        streams.data.flush()?;
        writeln!(
            streams.stderr,
            "A key is shown only if the token may read it. With such a token, `quorate ring KEY` prints its hash."
        )?;
    }
    Ok(())
}

fn column(entry: &Value, title: &str) -> String {
    match title {
        "TOOK" => millis(number(entry, "took_us")),
        "WAITED FOR" => waits(entry),
        "AGO" => format!("{} s", number(entry, "age_ms") / 1000),
        "OLDEST" => (entry.get("oldest_ms").and_then(Value::as_u64))
            .map_or_else(|| cell(None), |age| span(Duration::from_millis(age))),
        "KEY" => cell(entry.pointer("/key/encoded").or(entry.get("key"))),
        _ => cell(entry.get(title.to_ascii_lowercase())),
    }
}

fn millis(micros: u64) -> String {
    format!("{}.{} ms", micros / 1000, micros % 1000 / 100)
}

/// Formats each wait that took at least a tenth of the request's time, followed by the slowest node.
fn waits(entry: &Value) -> String {
    let Some(waits) = entry.get("waits").filter(|it| it.is_object()) else {
        return cell(None);
    };
    let parts = ["admission", "deciding_owner", "replicas"].into_iter();
    let parts = parts.map(|part| (part, number(waits, &format!("{part}_us"))));
    let long = parts.filter(|(_, micros)| 10 * micros >= number(entry, "took_us"));
    let long = long.map(|(part, micros)| format!("{} {}", part.replace('_', " "), millis(micros)));
    let node = waits.get("slowest_node").filter(|it| it.is_string());
    let node = node.map(|it| format!("slowest {}", cell(Some(it))));
    long.chain(node).collect::<Vec<_>>().join(", ")
}
