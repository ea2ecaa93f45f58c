//! `quorate status`.

pub(super) mod findings;
mod nodes;
pub(super) mod survey;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use self::survey::JudgedCluster;
use super::admin::AdminArgs;
use super::failure::CliError;
use crate::terminal::{Format, Streams, cell, line, printable, table};
use crate::verdict::Freshness;
use crate::wire::findings::{ClusterVerdict, Finding};

/// The arguments of `status`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Show every fact of the asked node, as in a pipe, instead of one row for each node
    #[arg(long)]
    all: bool,
    /// Exit with 1 unless all is well
    #[arg(long)]
    pub(super) check: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Prints the verdict. On a terminal a row for each node follows, and otherwise the asked node's status.
pub(super) async fn run(
    Args { all, check, admin }: Args,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let judged = survey::judged(&admin, streams).await?;
    let verdict = &judged.verdict;
    match admin.output.for_reports(streams) {
        Format::Json => {
            let status = node_status(&admin, &judged, streams).await?;
            line(streams.data, &as_json(verdict, &status)?)?;
        }
        Format::Table => {
            let is_short = streams.is_terminal && !all;
            let rows = if is_short {
                nodes::rows(&admin, &judged, streams).await
            } else {
                rows(&node_status(&admin, &judged, streams).await?)
            };
            findings::print(verdict, &admin.typed_flags(), streams.data)?;
            writeln!(streams.data)?;
            table(streams.data, &rows)?;
            if is_short {
                let node = printable(&judged.figures.node);
                let command = "quorate status --all".to_owned() + &admin.typed_flags();
                writeln!(streams.data, "\nFor all facts of {node}: {command}")?;
            }
        }
    }
    if check && !verdict.well {
        return Err(CliError::NotWell);
    }
    Ok(())
}

/// The answer of `GET /status`. The command passes on the fields that it does not know.
#[derive(Serialize, Deserialize)]
struct StatusAnswer {
    members: Vec<StatusMember>,
    #[serde(skip_serializing_if = "Option::is_none")]
    survey_failure: Option<String>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
struct StatusMember {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    freshness: Option<Freshness>,
    #[serde(default)]
    troubles: Vec<String>,
    #[serde(flatten)]
    rest: Map<String, Value>,
}

/// The asked node's status, in which each member also has what that member has reported.
async fn node_status(
    admin: &AdminArgs,
    judged: &JudgedCluster,
    streams: &mut Streams<'_>,
) -> Result<Value, CliError> {
    let mut status: StatusAnswer = admin.read("/status", streams).await?;
    status.survey_failure.clone_from(&judged.failure);
    for member in &mut status.members {
        // A member may have joined meanwhile.
        let Some(reported) = judged.figures.member(&member.name) else {
            continue;
        };
        member.freshness.clone_from(&reported.freshness);
        if let Some(figures) = &reported.figures {
            member.troubles.clone_from(&figures.troubles);
            if reported.state == "READY" && figures.state != "READY" {
                member.troubles.push(format!("it is {}", figures.state));
            }
        }
    }
    Ok(serde_json::to_value(status)?)
}

/// The status as JSON, with the summary as its first field.
fn as_json(verdict: &ClusterVerdict, status: &Value) -> serde_json::Result<Vec<u8>> {
    #[derive(Serialize)]
    struct Shown<'a> {
        summary: Vec<String>,
        well: bool,
        findings: &'a [Finding],
        #[serde(flatten)]
        status: &'a Value,
    }
    serde_json::to_vec(&Shown {
        summary: findings::summary(verdict),
        well: verdict.well,
        findings: &verdict.findings,
        status,
    })
}

/// These rows come first. The others follow in order of name.
const FIRST: [&str; 6] = ["node", "state", "waiting_for", "ring.", "members", "level."];

/// One row for each leaf of the JSON, named by its path.
fn rows(status: &Value) -> Vec<Vec<String>> {
    let mut out = Vec::new();
    flatten("", status, &mut out);
    let rank = |row: &Vec<String>| {
        let name = row.first().map_or("", String::as_str);
        let place = FIRST.iter().position(|first| name.starts_with(first));
        place.unwrap_or(FIRST.len())
    };
    out.sort_by_key(rank);
    out
}

fn flatten(path: &str, value: &Value, out: &mut Vec<Vec<String>>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let path = match path {
                    "" => name.clone(),
                    path => format!("{path}.{name}"),
                };
                flatten(&path, value, out);
            }
        }
        Value::Array(items) if path == "members" => {
            out.push(vec![path.to_owned(), items.len().to_string()]);
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            out.push(vec![path.to_owned(), cell(Some(value))]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_status_of_any_shape_is_one_row_a_fact() {
        let status = json!({
            "node": "n1",
            "ring": {"epoch": 3},
            "members": [{"name": "n1"}, {"name": "n2"}],
            "queues": {"store": {"depth": 0}},
        });
        let rows: Vec<String> = rows(&status).iter().map(|r| r.join("=")).collect();
        assert_eq!(
            rows,
            [
                "node=n1",
                "ring.epoch=3",
                "members=2",
                "queues.store.depth=0"
            ]
        );
    }

    #[test]
    fn programs_get_the_verdict_beside_all_that_the_node_says() {
        let verdict =
            json!({"well": true, "headline": "All well", "ready": 0, "nodes": [], "findings": []});
        let verdict = serde_json::from_value(verdict).unwrap();
        let shown = as_json(&verdict, &json!({"node": "n1"})).unwrap();
        assert_eq!(
            shown,
            br#"{"summary":["All well"],"well":true,"findings":[],"node":"n1"}"#
        );
    }
}
