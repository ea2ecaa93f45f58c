//! `quorate shards`: the replicas of the shard, and its recovery after the loss of a majority.

use std::io;

use serde_json::{Value, json};

use super::admin::AdminArgs;
use super::confirm::confirm;
use super::failure::CliError;
use crate::terminal::{Streams, cell, flag, joined, list, number, table, with_head};
use crate::text::{bytes, counted};

const ONLY_A_RESCUE: &str = "half of the members or more do not answer, and a recovery does not change that: no member can be added or replaced, \
    and a node that is alone closes each Redis connection after a few seconds";

const RESCUE_STEPS: &str = "Stop the clients, since it takes writes again. Then copy the keys into a new cluster with \
    `quorate export --quorum 1` and `quorate import`";

const WITHOUT_LEADER: &str =
    "Start the voters that are away. If their disks are lost: quorate shards recover";

const RECOVERY_PATH: &str = "/shards/recover";

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    pub(super) verb: Option<Verb>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// Continue the shard from the most advanced replica that is left, after the permanent loss of a majority
    Recover {
        /// Show the result without changing anything
        #[arg(long)]
        dry_run: bool,
        /// Do not ask
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let Some(Verb::Recover {
        dry_run,
        yes,
        admin,
    }) = args.verb
    else {
        return args.admin.print("/shards", show, streams).await;
    };
    let mut answer = (admin.send("POST", RECOVERY_PATH, Some(&json!({})), streams)).await?;
    writeln!(streams.stderr, "{}", warning(&answer))?;
    if flag(&answer, "ring_lacks_majority") {
        writeln!(streams.stderr, "{ONLY_A_RESCUE}")?;
    }
    if !dry_run {
        if !yes {
            confirm(
                "Continue the shard from that replica?",
                "the shard was not changed",
                streams,
            )?;
        }
        let wanted = json!({"from": answer.get("from")});
        answer = (admin.send("POST", RECOVERY_PATH, Some(&wanted), streams)).await?;
    }
    admin.output.report(&answer, show_recovery, streams)?;
    if flag(&answer, "ring_lacks_majority") && flag(&answer, "has_leader") {
        streams.data.flush()?;
        writeln!(streams.stderr, "{RESCUE_STEPS}")?;
    }
    Ok(())
}

/// What a recovery would keep and lose.
fn warning(answer: &Value) -> String {
    let from = cell(answer.get("from"));
    let keys = counted(number(answer, "keys"), "key");
    if flag(answer, "from_backup") {
        return format!(
            "{from} has a backup with {keys}, and no member that answers has a replica. \
             If another member returns with one, it deletes that, and all writes since the backup are lost"
        );
    }
    format!(
        "the replica on {from} is the most advanced one. It has {keys} so far, and will apply the rest of its log. Acknowledged writes that only {} had are lost. \
         If those nodes return, they delete their replicas, so start them instead if their disks are intact",
        joined(list(answer, "lost"), " and "),
    )
}

fn show_recovery(answer: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let from = cell(answer.get("from"));
    match (flag(answer, "dry_run"), flag(answer, "has_leader")) {
        (true, _) => writeln!(streams.data, "the shard would continue from {from}"),
        (false, true) if flag(answer, "ring_lacks_majority") => {
            writeln!(streams.data, "{from} leads the shard")
        }
        (false, true) => writeln!(
            streams.data,
            "{from} leads the shard, and rebuilds replicas on the members that run; see quorate status"
        ),
        (false, false) => writeln!(
            streams.data,
            "{from} does not lead the shard yet; see quorate shards, and its log"
        ),
    }
}

fn row(shard: &Value, member: &Value) -> Vec<String> {
    let name = member.get("name");
    let is_among = |field| list(shard, field).iter().any(|it| Some(it) == name);
    let Some(replica) = member.get("replica").filter(|it| !it.is_null()) else {
        let role = [("voters", "voter"), ("learners", "learner")]
            .into_iter()
            .find(|it| is_among(it.0));
        return vec![
            cell(name),
            role.map_or("-", |it| it.1).to_owned(),
            "away".to_owned(),
        ];
    };
    let role = cell(replica.get("role"));
    if role == "none" {
        let state = if flag(replica, "has_backup") {
            "has a backup, and waits for all members"
        } else if is_among("voters") {
            "has lost its replica"
        } else {
            "forwards"
        };
        return vec![cell(name), "-".to_owned(), state.to_owned()];
    }
    let state = match replica.get("copied_bytes").and_then(Value::as_u64) {
        Some(copied) => format!("has copied {}", bytes(copied)),
        None if number(replica, "stall_ms") >= 1000 => "stalled".to_owned(),
        None => "runs".to_owned(),
    };
    let [behind, keys] = ["entries_behind", "keys"].map(|it| number(replica, it).to_string());
    let [size, log] = ["bytes", "log_bytes"].map(|it| bytes(number(replica, it)));
    vec![cell(name), role, state, behind, keys, size, log]
}

fn show(answer: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    if list(answer, "shards").is_empty() {
        writeln!(streams.data, "this cluster has no shard")?;
    }
    for shard in list(answer, "shards") {
        let voters = list(shard, "voters").len();
        let answering = voters.saturating_sub(list(shard, "silent").len());
        let leader = match shard.get("leader").filter(|it| !it.is_null()) {
            Some(leader) => format!(
                "{} leads in term {}",
                cell(Some(leader)),
                number(shard, "term")
            ),
            None => "no node leads".to_owned(),
        };
        let majority = voters / 2 + 1;
        writeln!(
            streams.data,
            "{leader}; voters that answer: {answering} of {voters}; a majority is {majority}"
        )?;
        let head = [
            "NODE",
            "ROLE",
            "STATE",
            "ENTRIES BEHIND",
            "KEYS",
            "SIZE",
            "LOG",
        ];
        let rows = list(shard, "members").iter().map(|member| {
            let mut cells = row(shard, member);
            cells.resize(head.len(), "-".to_owned());
            cells
        });
        table(streams.data, &with_head(&head, rows))?;
        if voters > 0 && answering < majority && shard.get("leader").is_none_or(Value::is_null) {
            writeln!(streams.data, "{WITHOUT_LEADER}")?;
        }
    }
    Ok(())
}
