//! What `quorate cache` and `quorate strong` share: their flags, the trial of a change, and the wait for its second epoch.

use std::time::Duration;

use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::admin::AdminArgs;
use super::endpoints::seconds;
use super::failure::CliError;
use crate::terminal::{Streams, flag, joined, list, number};
use crate::text::counted;

pub(super) const STRONG_PATH: &str = "/cluster/strong";
pub(super) const UNCHANGED: &str = "the rules were not changed";

const POLL_EVERY: Duration = Duration::from_millis(100);
/// A wait that ends within this time prints no progress.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// The flags of the subcommands that change a rule.
#[derive(Debug, clap::Args)]
pub(super) struct RuleArgs {
    /// Show the result without changing anything
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask. Without a terminal, this is required for the empty prefix, for a cache of redis/1, for a cache
    /// within a strong prefix, for an exception, and to remove the rule of a queue that is in use
    #[arg(long)]
    yes: bool,
    /// How long to wait until keys have become strong or ordinary on all members; then exit with 1
    #[arg(long, value_name = "SECONDS", value_parser = seconds, default_value = "60")]
    wait: Duration,
    #[command(flatten)]
    pub(super) admin: AdminArgs,
}

impl RuleArgs {
    /// Whether the command asks its questions.
    pub(super) fn asks(&self) -> bool {
        !self.dry_run && !self.yes
    }

    /// Sends a change as a dry run.
    pub(super) async fn try_out(
        &self,
        path: &str,
        wanted: &Value,
        streams: &mut Streams<'_>,
    ) -> Result<Value, CliError> {
        let mut trial = wanted.clone();
        (trial.as_object_mut()).map(|fields| fields.insert("dry_run".to_owned(), true.into()));
        self.admin.send("POST", path, Some(&trial), streams).await
    }

    /// Waits until the strong rules are in force on all members, and returns their list. `made` is the answer to the change.
    pub(super) async fn until_in_force(
        &self,
        made: &Value,
        streams: &mut Streams<'_>,
    ) -> Result<Value, CliError> {
        let began = Instant::now();
        let mut reported = String::new();
        loop {
            let listed = self.admin.get(STRONG_PATH, streams).await?;
            let awaited = if flag(&listed, "pending") {
                joined(list(&listed, "waiting_for"), ", ")
            } else if number(&listed, "epoch") < number(made, "epoch") {
                "the asked node to get the new ring".to_owned()
            } else {
                return Ok(listed);
            };
            if began.elapsed() >= self.wait {
                return Err(CliError::StillPending(awaited));
            } else if began.elapsed() >= QUIET_TIME && awaited != reported {
                writeln!(streams.stderr, "waiting for {awaited}")?;
                reported = awaited;
            }
            sleep(POLL_EVERY).await;
        }
    }
}

pub(super) fn prefix_of(rule: &Value) -> String {
    rule.get("prefix")
        .and_then(Value::as_str)
        .unwrap_or_default()
        .to_owned()
}

/// Says how many of the keys that have just become strong have siblings.
pub(super) fn siblings(listed: &Value) -> String {
    match number(listed, "keys_with_siblings") {
        0 => "no key with siblings was found".to_owned(),
        count => format!(
            "found {} with siblings, which stay until a write replaces them",
            counted(count, "key")
        ),
    }
}
