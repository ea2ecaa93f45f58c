//! `quorate cluster`: who is a member, and how that changes.

mod args;
mod show;

use std::io;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::admin::AdminArgs;
use super::failure::CliError;
use crate::dynamo::node_id::NodeId;
use crate::node::NodeError;
use crate::storage::DataDirectory;
use crate::storage::directory::Separation;
use crate::terminal::{Format, OutputArgs, Streams, line, list};

use args::Limited;
pub(super) use args::{Common, Verb};

/// Between two looks at a change that is waited for.
const LOOK_EVERY: Duration = Duration::from_millis(500);

const HOW_TO_JOIN: &str = "\
A node joins when it is started with the peer addresses of members:

  quorate server --name NAME --data-dir DIR --seeds HOST:PORT,…

Its join is then staged, and this command's verbs `plan` and `commit` go on from there; with \
--auto-commit true it becomes a member at once.";

/// Does what was asked for.
pub(super) async fn run(verb: Verb, streams: &mut Streams<'_>) -> Result<(), CliError> {
    match verb {
        Verb::Plan { admin } => {
            let plan = admin.get("/cluster/plan", streams).await?;
            Ok(admin.output.report(&plan, show::plan, streams)?)
        }
        Verb::Commit {
            epoch,
            without,
            common,
        } => commit(epoch, without, &common, streams).await,
        Verb::Revert { node, common } => {
            let plan = change(&common, "revert", json!({"node": node}), streams).await?;
            conclude(&common, &plan, show::plan, streams).await
        }
        Verb::Join => Ok(line(streams.data, HOW_TO_JOIN.as_bytes())?),
        Verb::Leave { node, common } => {
            stage(&common, json!({"change": "leave", "node": node}), streams).await
        }
        Verb::Replace { old, new, common } => {
            let wanted = json!({"change": "replace", "old": old, "new": new});
            stage(&common, wanted, streams).await
        }
        Verb::Weight { node, to, common } => {
            let wanted = json!({"change": "weight", "node": node, "weight": to});
            stage(&common, wanted, streams).await
        }
        Verb::Zone { node, to, common } => {
            let wanted = json!({"change": "zone", "node": node, "zone": to});
            stage(&common, wanted, streams).await
        }
        Verb::Forget {
            node,
            accept_data_loss,
            common,
        } => forget(&node, accept_data_loss, &common, streams).await,
        Verb::Down { node, common } => act(&common, "down", json!({"node": node}), streams).await,
        Verb::Up { node, common } => act(&common, "up", json!({"node": node}), streams).await,
        Verb::Cancel { force, common } => {
            act(&common, "cancel", json!({"force": force}), streams).await
        }
        Verb::Transfers { wait: true, admin } => until_at_rest(&admin, streams).await,
        Verb::Transfers { wait: false, admin } => {
            let shown = admin.get("/cluster/transfers", streams).await?;
            Ok(admin.output.report(&shown, show::transfers, streams)?)
        }
        Verb::Limit {
            what: Limited::Transfers,
            at_once,
            bytes_s,
            common,
        } => {
            let limits = json!({"at_once": at_once, "bytes_s": bytes_s.0});
            let told = change(&common, "transfers", limits, streams).await?;
            conclude(&common, &told, show::limited, streams).await
        }
        Verb::Rejoin {
            data_dir,
            dry_run,
            output,
        } => rejoin(&data_dir, dry_run, output, streams),
        Verb::Separate {
            name,
            data_dir,
            output,
        } => separate(&data_dir, &name, output, streams),
    }
}

/// Stages a change and shows the plan with it; or only shows it.
async fn stage(common: &Common, wanted: Value, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let path = if common.dry_run {
        "/cluster/plan"
    } else {
        "/cluster/stage"
    };
    let plan = common
        .admin
        .send("POST", path, Some(&wanted), streams)
        .await?;
    conclude(common, &plan, show::plan, streams).await
}

/// Who has not said that they accept a loss is told what there is to accept, if there is anything.
async fn forget(
    node: &str,
    accepts: bool,
    common: &Common,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let wanted = |loss: bool| json!({"change": "forget", "node": node, "accept_data_loss": loss});
    let staged = stage(common, wanted(accepts || common.dry_run), streams).await;
    if refused_with(&staged, &["data_loss_not_accepted"]) {
        let wanted = wanted(true);
        let plan = common
            .admin
            .send("POST", "/cluster/plan", Some(&wanted), streams);
        // The refusal is told even where the plan cannot be had.
        if let Ok(plan) = plan.await {
            show::partitions_told(&plan, streams.chatter)?;
        }
    }
    staged
}

fn refused_with<T>(answer: &Result<T, CliError>, codes: &[&str]) -> bool {
    matches!(answer, Err(CliError::Refused { code, .. }) if codes.contains(&code.as_str()))
}

/// Makes what is staged, as it was shown: by the epoch that is given, or by the plan that is
/// printed first.
async fn commit(
    epoch: Option<u64>,
    without: Option<Vec<String>>,
    common: &Common,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let (admin, dry_run) = (&common.admin, common.dry_run);
    let without = without.map(|nodes| nodes.into_iter().filter(|node| node != "none"));
    let without = without.map(|nodes| json!(nodes.collect::<Vec<_>>()));
    let shown = if let Some(epoch) = epoch {
        json!({"epoch": epoch, "without": without})
    } else {
        let plan = admin.get("/cluster/plan", streams).await?;
        if !dry_run {
            show_aside(&plan, streams)?;
        }
        let without = without.or_else(|| plan.get("spared").cloned());
        json!({"epoch": plan.get("epoch"), "without": without})
    };
    let answer = change(common, "commit", shown, streams).await;
    // The refusal is told even where the plan cannot be had.
    if refused_with(&answer, &["ring_changed", "plan_changed"])
        && let Ok(plan) = admin.get("/cluster/plan", streams).await
    {
        show_aside(&plan, streams)?;
    }
    let show = if dry_run { show::plan } else { show::made };
    conclude(common, &answer?, show, streams).await
}

/// A plan that is not what was asked for, but what an operator has to see.
fn show_aside(plan: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let mut aside = Streams {
        data: &mut *streams.chatter,
        chatter: &mut io::sink(),
        is_terminal: streams.is_terminal,
    };
    show::plan(plan, &mut aside)
}

/// Does something that moves nothing, or less.
pub(super) async fn act(
    common: &Common,
    what: &str,
    body: Value,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let made = change(common, what, body, streams).await?;
    conclude(common, &made, show::made, streams).await
}

/// Asks for a change of the cluster, or for what it would do.
async fn change(
    common: &Common,
    what: &str,
    mut body: Value,
    streams: &mut Streams<'_>,
) -> Result<Value, CliError> {
    let path = format!("/cluster/{what}");
    if let (Some(fields), true) = (body.as_object_mut(), common.dry_run) {
        fields.insert("dry_run".to_owned(), Value::Bool(true));
    }
    // The limits of transfers are replaced; everything else is an act.
    let method = if what == "transfers" { "PUT" } else { "POST" };
    common.admin.send(method, &path, Some(&body), streams).await
}

/// Shows what has been done. With `--wait`, a program gets one answer: what came of it.
async fn conclude(
    common: &Common,
    done: &Value,
    show: fn(&Value, &mut Streams<'_>) -> io::Result<()>,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let (admin, waits) = (&common.admin, common.wait && !common.dry_run);
    if !waits || admin.output.for_reports(streams) == Format::Table {
        admin.output.report(done, show, streams)?;
    }
    // What follows goes another way, and must not come first.
    streams.data.flush()?;
    if common.dry_run {
        writeln!(streams.chatter, "nothing was changed")?;
    }
    if waits {
        if done.get("staged").is_some() {
            until_committed(admin, streams).await?;
        }
        until_at_rest(admin, streams).await?;
    }
    Ok(())
}

/// Until nothing is staged.
async fn until_committed(admin: &AdminArgs, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let mut told = false;
    while !list(&admin.get("/cluster/plan", streams).await?, "staged").is_empty() {
        if !std::mem::replace(&mut told, true) {
            writeln!(streams.chatter, "waiting for somebody to commit it")?;
        }
        sleep(LOOK_EVERY).await;
    }
    Ok(())
}

/// Until nothing moves, and whoever has left has ended.
async fn until_at_rest(admin: &AdminArgs, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let mut last = String::new();
    loop {
        let shown = admin.get("/cluster/transfers", streams).await?;
        if list(&shown, "parting").is_empty() && shown.get("moving") == Some(&json!(0)) {
            return Ok(admin.output.report(&shown, show::at_rest, streams)?);
        }
        let now = show::progress(&shown);
        if now != last {
            writeln!(streams.chatter, "{now}")?;
            last = now;
        }
        sleep(LOOK_EVERY).await;
    }
}

fn rejoin(
    path: &Path,
    dry_run: bool,
    output: OutputArgs,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let readmission = DataDirectory::readmission(path, std::process::id());
    let readmission = readmission.map_err(NodeError::from)?;
    if !dry_run {
        readmission.carry_out().map_err(NodeError::from)?;
    }
    let (name, kept) = (&readmission.name, &readmission.kept);
    let done = json!({"node": name, "data_dir": path, "kept": kept, "dry_run": dry_run});
    let (goes, can) = if dry_run {
        ("would be kept", "could then")
    } else {
        ("is kept", "can")
    };
    let show = |_: &Value, streams: &mut Streams<'_>| {
        if let Some(kept) = kept {
            writeln!(streams.data, "what it held {goes} in {}", kept.display())?;
        }
        let path = path.display();
        writeln!(streams.data, "{path} {can} be started as a new node {name}")
    };
    Ok(output.report(&done, show, streams)?)
}

fn separate(
    path: &Path,
    name: &NodeId,
    output: OutputArgs,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let Separation { before, now } = DataDirectory::separate(path, name, std::process::id())?;
    let (before, now) = (before.to_string(), now.to_string());
    let done = json!({"data_dir": path, "cluster": now, "was": before, "name": name.as_str()});
    let show = |_: &Value, streams: &mut Streams<'_>| {
        let path = path.display();
        writeln!(streams.data, "{path} belongs to cluster {now} ({name})")
    };
    Ok(output.report(&done, show, streams)?)
}
