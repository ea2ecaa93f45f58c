//! `quorate members`.

use std::iter::once;

use serde_json::{Value, json};

use super::admin::AdminArgs;
use super::failure::CliError;
use crate::terminal::{Streams, cell, list, table};

const COLUMNS: [&str; 10] = [
    "name",
    "state",
    "zone",
    "weight",
    "reachable",
    "preferred",
    "latency_us",
    "client",
    "admin",
    "peer",
];

/// Prints the members as the asked node sees them.
pub(super) async fn run(admin: AdminArgs, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let status = admin.get("/status", streams).await?;
    let members = list(&status, "members");
    let show = |_: &Value, streams: &mut Streams<'_>| table(streams.data, &rows(members));
    Ok(admin.output.report(&json!(members), show, streams)?)
}

fn rows(members: &[Value]) -> Vec<Vec<String>> {
    let row = |member: &Value| COLUMNS.iter().map(|c| cell(member.get(c))).collect();
    let head = COLUMNS.map(str::to_ascii_uppercase).to_vec();
    once(head).chain(members.iter().map(row)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_one_row_each_under_a_head() {
        let rows = rows(&[
            json!({"name": "n1", "state": "READY", "weight": 2, "reachable": true, "preferred": false}),
        ]);
        assert_eq!(rows[0][..3], ["NAME", "STATE", "ZONE"]);
        let row = ["n1", "READY", "-", "2", "true", "false", "-", "-", "-", "-"];
        assert_eq!(rows[1], row);
    }
}
