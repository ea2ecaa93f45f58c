//! `quorate ring`.

use std::collections::BTreeMap;

use serde_json::Value;

use super::admin::{AdminArgs, Show};
use super::failure::CliError;
use crate::client::connection::segment;
use crate::terminal::{Streams, cell, joined, list, table, with_head};

/// The arguments of `ring`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Show the owners of this key [default: show each member's share]
    key: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Prints each member's share of the ring, or the owners of one key.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let (path, show): (_, Show) = match &args.key {
        Some(key) => (format!("/ring/{}", segment(key)), |answer, streams| {
            table(streams.data, &placement(answer))
        }),
        None => ("/ring".to_owned(), |ring, streams| {
            let (epoch, hash) = (cell(ring.get("epoch")), cell(ring.get("hash")));
            writeln!(streams.data, "epoch {epoch}, hash {hash}")?;
            table(streams.data, &shares(list(ring, "partitions")))
        }),
    };
    args.admin.print(&path, show, streams).await
}

/// One row for each member: its partitions, those of which it is the first owner, and its share.
fn shares(partitions: &[Value]) -> Vec<Vec<String>> {
    let mut held: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    for owners in partitions.iter().filter_map(Value::as_array) {
        for (place, owner) in owners.iter().enumerate() {
            let (all, first) = held.entry(cell(Some(owner))).or_default();
            *all += 1;
            *first += usize::from(place == 0);
        }
    }
    let rows = held.into_iter().map(|(name, (all, first))| {
        let percent = format!("{} %", all * 100 / partitions.len().max(1));
        vec![name, all.to_string(), first.to_string(), percent]
    });
    with_head(&["NAME", "PARTITIONS", "FIRST OWNER", "HOLDS"], rows)
}

fn placement(answer: &Value) -> Vec<Vec<String>> {
    let fact = |name: &str| {
        let value = match answer.get(name) {
            Some(Value::Array(names)) => joined(names, ", "),
            value => cell(value),
        };
        vec![name.to_owned(), value]
    };
    let names = [
        "partition",
        "shard",
        "hash",
        "owners",
        "fallbacks",
        "leader",
        "strength",
        "holder",
    ];
    let known = names.into_iter().filter(|name| answer.get(name).is_some());
    known.map(fact).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn shares_count_partitions_held_and_led() {
        let partitions = [json!(["a", "b"]), json!(["b", "a"]), json!(["a", "c"])];
        let rows = shares(&partitions);
        assert_eq!(rows[1], ["a", "3", "2", "100 %"]);
        assert_eq!(rows[2], ["b", "2", "1", "66 %"]);
        assert_eq!(rows[3], ["c", "1", "0", "33 %"]);
        assert_eq!(shares(&[]).len(), 1);
    }

    #[test]
    fn a_keys_home_is_four_facts() {
        let answer = json!({"partition": 7, "hash": "00ff", "owners": ["a", "b"], "fallbacks": []});
        let rows: Vec<String> = placement(&answer).iter().map(|r| r.join(": ")).collect();
        assert_eq!(
            rows,
            ["partition: 7", "hash: 00ff", "owners: a, b", "fallbacks: "]
        );
    }
}
