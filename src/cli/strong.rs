//! `quorate strong`: the key prefixes whose keys behave as on one server.

use std::io;

use serde_json::{Value, json};

use super::admin::AdminArgs;
use super::cache::announce_eviction;
use super::confirm::confirm_reversible;
use super::failure::CliError;
use super::prefix;
use super::rules::{RuleArgs, STRONG_PATH, UNCHANGED, prefix_of, siblings};
use crate::terminal::{Streams, cell, flag, joined, list, number, printable, table, with_head};
use crate::text::{counted, quoted};

const TWO_REPLICAS: &str = "warning: the cluster keeps 2 replicas, so strong keys are unavailable while either voter of the \
   shard is away. With 3 replicas, one may fail";

const QUEUES_END: &str = "Without the rule, blocking commands and streams are refused, which ends most workers, and a \
    failure can lose or double the elements of a list. The data stays";

const EXCEPTION: &str = "this sets an exception, which moves the keys to the ring. There they are always writable, but \
    during a failure two clients can win the same lock or get the same number. Streams, blocking commands, and scripts on \
    several keys are refused";

/// The subcommands of `quorate strong`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// List the strong rules, and what a pending change waits for
    List {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Make the keys of a prefix strong, and wait until all members treat them so
    Set {
        /// Key prefix; the keys of Redis database 0 begin with redis/0/
        prefix: String,
        #[command(flatten)]
        common: RuleArgs,
    },
    /// Remove the rule of a key prefix; the rule of a shorter prefix then applies
    Remove {
        /// Key prefix
        prefix: String,
        #[command(flatten)]
        common: RuleArgs,
    },
}

/// Shows or changes the rules.
pub(super) async fn run(verb: Verb, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let (prefix, is_removal, common) = match verb {
        Verb::List { admin } => return admin.print(STRONG_PATH, show, streams).await,
        Verb::Set { prefix, common } => (prefix, false, common),
        Verb::Remove { prefix, common } => (prefix, true, common),
    };
    let wanted = json!({"prefix": prefix, "remove": is_removal});
    let mut answer = common.try_out(STRONG_PATH, &wanted, streams).await?;
    let is_exception = flag(&answer, "exception");
    if flag(&answer, "changed") && is_removal {
        announce_removal(&prefix, &answer, &common, streams)?;
    } else if flag(&answer, "changed") {
        announce_rule(&prefix, &answer, &common, streams)?;
    }
    if !common.dry_run {
        let is_starting = cell(answer.get("state")) == "starting";
        let needs_rule = !is_removal && answer.get("rule").and_then(Value::as_str) == Some(&prefix);
        let admin = &common.admin;
        answer = (admin.send("POST", STRONG_PATH, Some(&wanted), streams)).await?;
        let listed = common.until_in_force(&answer, streams).await?;
        let own = list(&listed, "rules")
            .iter()
            .find(|it| prefix_of(it) == prefix);
        let is_strong = own.map(|it| cell(it.get("state")) != "ordinary");
        if is_strong.map_or(is_exception && is_removal || needs_rule, |it| {
            it == is_removal
        }) {
            return Err(CliError::Reversed);
        }
        if is_starting {
            writeln!(streams.stderr, "{}", siblings(&listed))?;
            let count = number(&listed, "keys_with_siblings").into();
            (answer.as_object_mut()).map(|it| it.insert("keys_with_siblings".to_owned(), count));
        }
    }
    let show = |answer: &Value, streams: &mut Streams<'_>| {
        writeln!(streams.data, "{}", outcome(&wanted, answer, is_exception))
    };
    Ok(common.admin.output.report(&answer, show, streams)?)
}

/// Says what a user may not expect of a new rule, and asks if the rule is likely to be a mistake.
fn announce_rule(
    prefix: &str,
    trial: &Value,
    common: &RuleArgs,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    if number(trial, "replicas") == 2 {
        writeln!(streams.stderr, "{TWO_REPLICAS}")?;
    }
    // Prefixes of HTTP keys usually end with a slash.
    if !prefix.ends_with('/') && !prefix.starts_with("redis/") && !"redis/".starts_with(prefix) {
        let for_redis = quoted(&printable(&format!("redis/0/{prefix}")));
        writeln!(
            streams.stderr,
            "this rule covers no key of a Redis client; for those of database 0: quorate strong set {for_redis}"
        )?;
    }
    let caches = list(trial, "caches");
    for cache in caches.iter().filter_map(Value::as_str) {
        let effect = if cache == prefix {
            "is replaced by the strong rule, so its keys are no longer evicted"
        } else {
            "has a longer prefix, so its keys stay cached and may be evicted"
        };
        let cache = printable(cache);
        writeln!(streams.stderr, "the cache rule for \"{cache}\" {effect}")?;
    }
    let question = if prefix.is_empty() {
        Some("Make every key of the cluster strong?")
    } else {
        (!caches.is_empty()).then_some("Set the strong rule?")
    };
    match question.filter(|_| common.asks()) {
        Some(question) => confirm_reversible(question, UNCHANGED, streams),
        None => Ok(()),
    }
}

/// Says which rule of a shorter prefix applies after a removal, if any, and asks if job queues are in use.
fn announce_removal(
    prefix: &str,
    trial: &Value,
    common: &RuleArgs,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    let is_exception = flag(trial, "exception");
    if is_exception {
        writeln!(streams.stderr, "{EXCEPTION}")?;
    }
    let queues = number(trial, "busy_queues");
    if queues > 0 {
        writeln!(
            streams.stderr,
            "clients have used {} under this rule in the last minute. {QUEUES_END}",
            counted(queues, "queue")
        )?;
    }
    if is_exception && common.asks() {
        confirm_reversible("Make these keys ordinary?", UNCHANGED, streams)?;
    } else if queues > 0 && common.asks() {
        confirm_reversible("Remove the strong rule?", UNCHANGED, streams)?;
    }
    if let Some(rule) = trial.get("rule").and_then(Value::as_str).map(printable) {
        writeln!(
            streams.stderr,
            "the keys stay strong under the rule for \"{rule}\""
        )?;
    } else if let Some(cache) = trial.get("cache").filter(|it| !it.is_null()) {
        writeln!(
            streams.stderr,
            "the keys become part of a cache, and may then be evicted"
        )?;
        announce_eviction(prefix, cache, common, streams)?;
    }
    Ok(())
}

fn outcome(wanted: &Value, answer: &Value, is_exception: bool) -> String {
    let what = match (
        flag(answer, "changed"),
        flag(wanted, "remove") != is_exception,
        flag(answer, "dry_run"),
    ) {
        (true, false, true) => "would be set",
        (true, false, false) => "was set, and is in force on all members",
        (true, true, true) => "would be removed",
        (true, true, false) => "was removed on all members",
        (false, false, true) => "is unchanged",
        (false, false, false) => "is unchanged, and in force on all members",
        (false, true, _) => "does not exist",
    };
    let prefix = cell(wanted.get("prefix"));
    let kind = if is_exception {
        "exception"
    } else {
        "strong rule"
    };
    format!("the {kind} for the prefix \"{prefix}\" {what}")
}

fn show(answer: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let rules = list(answer, "rules");
    let row = |rule: &Value| {
        let state = match cell(rule.get("state")) {
            state if state == "strong" || state == "ordinary" => state,
            state => format!("pending: {state}"),
        };
        let caches = match list(rule, "caches") {
            [] => "-".to_owned(),
            caches => joined(caches, ", "),
        };
        vec![cell(rule.get("prefix")), state, caches]
    };
    let head = ["PREFIX", "STATE", "CACHES"];
    table(streams.data, &with_head(&head, rules.iter().map(row)))?;
    for warning in rules
        .iter()
        .filter_map(|it| prefix::warning(&prefix_of(it)))
    {
        writeln!(streams.stderr, "warning: {warning}")?;
    }
    if let awaited @ [_, ..] = list(answer, "waiting_for") {
        writeln!(streams.data, "waiting for {}", joined(awaited, ", "))?;
    }
    Ok(())
}
