//! `quorate log-level`.

use serde_json::{Value, json};

use super::admin::AdminArgs;
use super::failure::CliError;
use crate::terminal::{Streams, cell, line};

/// The arguments of `log-level`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// New log level, in effect until the node restarts; omit it to show the current level
    #[arg(value_parser = ["error", "warn", "info", "debug", "trace"])]
    level: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

/// Shows or sets how much a node logs.
pub(super) async fn run(args: Args, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let wanted = args.level.map(|level| json!({"level": level}));
    let method = if wanted.is_some() { "PUT" } else { "GET" };
    let answer = args
        .admin
        .send(method, "/log-level", wanted.as_ref(), streams);
    let show = |answer: &Value, streams: &mut Streams<'_>| {
        line(streams.data, cell(answer.get("level")).as_bytes())
    };
    Ok(args.admin.output.report(&answer.await?, show, streams)?)
}
