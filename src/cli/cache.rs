//! `quorate cache`: the cache rules for key prefixes.

use std::io::{self, IsTerminal};

use serde_json::{Value, json};

use super::admin::AdminArgs;
use super::confirm::{confirm, confirm_reversible};
use super::failure::CliError;
use super::prefix;
use super::rules::{RuleArgs, UNCHANGED, prefix_of, siblings};
use super::usage::PREFIX_HINT;
use crate::config::ByteSize;
use crate::dynamo::key::further_databases;
use crate::dynamo::usage::CacheRefusal;
use crate::terminal::{Streams, cell, flag, list, number, table, with_head};
use crate::text::{bytes, counted};

const PATH: &str = "/cluster/cache";

/// The subcommands of `quorate cache`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Verb {
    /// List the cache rules, and what each cache holds
    List {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Set the size of a key prefix; says first how much will be evicted
    Set {
        /// Key prefix; the keys of Redis database 1 begin with redis/1/
        prefix: String,
        /// Most bytes of keys and values, such as 2GiB, in units of 1024; none exempts the prefix from the rule of a
        /// shorter one
        #[arg(long, value_parser = size)]
        size: CacheSize,
        /// Evict only keys that have a lifetime, like volatile-lru in Redis
        #[arg(long)]
        only_expiring: bool,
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

/// The size of a cache in bytes. `None` exempts the prefix from the rule of a shorter prefix.
#[derive(Debug, Clone, Copy)]
pub(super) struct CacheSize(Option<u64>);

fn size(text: &str) -> Result<CacheSize, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(CacheSize(None));
    }
    match text.parse() {
        Ok(ByteSize(0)) => Err("for no limit, write none, or use quorate cache remove".to_owned()),
        parsed => parsed.map(|ByteSize(bytes)| CacheSize(Some(bytes))),
    }
}

/// Shows or changes the rules.
pub(super) async fn run(verb: Verb, streams: &mut Streams<'_>) -> Result<(), CliError> {
    let (wanted, common) = match verb {
        Verb::List { admin } => return admin.print(PATH, show, streams).await,
        Verb::Set {
            size: CacheSize(None),
            only_expiring: true,
            ..
        } => {
            return Err(CliError::Usage(
                "--only-expiring requires a size other than none",
            ));
        }
        Verb::Set {
            prefix,
            size: CacheSize(size),
            only_expiring,
            common,
        } => {
            let rule = json!({"prefix": prefix, "size": size, "exempt": size.is_none(), "only_expiring": only_expiring});
            (rule, common)
        }
        Verb::Remove { prefix, common } => (json!({"prefix": prefix, "remove": true}), common),
    };
    let prefix = prefix_of(&wanted);
    let admin = &common.admin;
    let mut answer = common.try_out(PATH, &wanted, streams).await?;
    let strong = answer.get("strong").cloned();
    if let Some(strong) = strong.as_ref().filter(|_| flag(&answer, "changed")) {
        announce_strength(strong, &common, streams)?;
    }
    let cache = answer
        .get("cache")
        .filter(|it| !it.is_null() && flag(&answer, "changed"));
    if let Some(cache) = cache {
        announce_eviction(&prefix, cache, &common, streams)?;
        if number(cache, "keys") == 0 {
            writeln!(streams.stderr, "{PREFIX_HINT}")?;
        }
    } else if flag(&wanted, "exempt") && strong.is_none() {
        let rules = admin.get(PATH, streams).await?;
        let covers = |rule: &Value| {
            number(rule, "size") > 0
                && prefix.starts_with(&prefix_of(rule))
                && prefix != prefix_of(rule)
        };
        if !list(&rules, "rules").iter().any(covers) {
            writeln!(
                streams.stderr,
                "no rule covers this prefix, so the exception has no effect yet. {PREFIX_HINT}"
            )?;
        }
    }
    if !common.dry_run {
        answer = admin.send("POST", PATH, Some(&wanted), streams).await?;
        if let Some(strong) = strong {
            let listed = common.until_in_force(&answer, streams).await?;
            if cell(strong.get("state")) == "starting" {
                writeln!(streams.stderr, "{}", siblings(&listed))?;
            }
        }
    }
    let show = |answer: &Value, streams: &mut Streams<'_>| {
        writeln!(streams.data, "{}", outcome(&wanted, answer))
    };
    Ok(admin.output.report(&answer, show, streams)?)
}

/// Says that a change of a cache rule makes keys strong or ordinary, and asks before they become ordinary.
fn announce_strength(
    strong: &Value,
    common: &RuleArgs,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    if cell(strong.get("state")) == "starting" {
        let news = "the keys of a cache are strong, so these move to the shard, and then need a majority of its voters";
        return Ok(writeln!(streams.stderr, "{news}")?);
    }
    writeln!(
        streams.stderr,
        "without the cache these keys become ordinary, and move to the ring"
    )?;
    if common.asks() {
        confirm_reversible("Make these keys ordinary?", UNCHANGED, streams)?;
    }
    Ok(())
}

/// Prints the forecast for a cache, and asks if need be. `prefix` is the prefix whose rule changes.
pub(super) fn announce_eviction(
    prefix: &str,
    cache: &Value,

    common: &RuleArgs,
    streams: &mut Streams<'_>,
) -> Result<(), CliError> {
    writeln!(streams.stderr, "{}", forecast(cache))?;
    match question(prefix, cache).filter(|_| common.asks()) {
        Some(question) => confirm(&question, UNCHANGED, streams),
        None => Ok(()),
    }
}

/// The question that the user must confirm before the rule of `prefix` is changed, if any. A script needs `--yes` only
/// for a prefix that is probably a mistake, such as the empty prefix from an unset variable.
fn question(prefix: &str, cache: &Value) -> Option<String> {
    // A sample may miss the keys of the databases 10 to 15.
    let further_keys = Some(number(cache, "keys_of_further_databases"))
        .filter(|count| *count > 0 || !flag(cache, "estimated"));
    if prefix.is_empty() {
        Some("Let every key of the cluster be evicted?".to_owned())
    } else if further_databases(prefix).next().is_some() && further_keys != Some(0) {
        let keys = further_keys.map_or_else(|| "keys".to_owned(), |it| counted(it, "key"));
        Some(format!(
            "Let the rule also cover the {keys} of the databases 10 to 15?"
        ))
    } else if !io::stdin().is_terminal() {
        None
    } else if number(cache, "excess_bytes") > 0 {
        Some("Evict them?".to_owned())
    } else {
        flag(cache, "would_refuse").then(|| "Let the cache refuse writes?".to_owned())
    }
}

/// Says what a rule covers, and how much of that it evicts at once.
fn forecast(cache: &Value) -> String {
    let (prefix, held) = (cell(cache.get("prefix")), number(cache, "bytes"));
    let doubt = if flag(cache, "estimated") {
        ". These figures are estimates"
    } else {
        ""
    };
    let keys = counted(number(cache, "keys"), "key");
    let evicted = match (number(cache, "excess_bytes"), flag(cache, "only_expiring")) {
        (0, _) => "nothing will be evicted now".to_owned(),
        (excess, true) => format!(
            "at least {} of keys with a lifetime will be evicted",
            bytes(excess)
        ),
        (excess, false) => format!("at least {} will be evicted", bytes(excess)),
    };
    let reason = if flag(cache, "would_refuse") {
        ". Its permanent keys alone fill its size, so it will refuse writes"
    } else {
        ""
    };
    format!(
        "the cache \"{prefix}\" covers {keys} with {}: {evicted}{reason}{doubt}",
        bytes(held)
    )
}

fn outcome(wanted: &Value, answer: &Value) -> String {
    let subject = format!(
        "the cache rule for the prefix \"{}\"",
        cell(wanted.get("prefix"))
    );
    let was = if flag(answer, "dry_run") {
        "would be"
    } else {
        "was"
    };
    let rule = match wanted.get("size").and_then(Value::as_u64) {
        Some(size) => format!("{}, evicts {}", bytes(size), evicts(wanted)),
        None => "evicts nothing".to_owned(),
    };
    match (flag(answer, "changed"), flag(wanted, "remove")) {
        (true, false) => format!("{subject} {was} set: {rule}"),
        (true, true) => format!("{subject} {was} removed"),
        (false, false) => format!("{subject} is unchanged: {rule}"),
        (false, true) => format!("{subject} does not exist"),
    }
}

fn evicts(rule: &Value) -> &'static str {
    if flag(rule, "shared") {
        "nothing: sites share it"
    } else if rule.get("size").is_none_or(Value::is_null) {
        "nothing"
    } else if flag(rule, "only_expiring") {
        "keys with a lifetime"
    } else {
        "any key"
    }
}

fn show(answer: &Value, streams: &mut Streams<'_>) -> io::Result<()> {
    let row = |rule: &Value| {
        let about = if flag(rule, "estimated") { "~" } else { "" };
        let figure = |name| rule.get(name).and_then(Value::as_u64);
        let held = |name, shown: fn(u64) -> String| {
            figure(name).map_or_else(|| "-".to_owned(), |it| about.to_owned() + &shown(it))
        };
        vec![
            cell(rule.get("prefix")),
            figure("size").map_or_else(|| "none".to_owned(), bytes),
            held("bytes", bytes),
            held("keys", |keys| keys.to_string()),
            evicts(rule).to_owned(),
        ]
    };
    let (rules, head) = (
        list(answer, "rules"),
        ["PREFIX", "SIZE", "USED", "KEYS", "EVICTS"],
    );
    table(streams.data, &with_head(&head, rules.iter().map(row)))?;
    for rule in rules {
        if let Some(warning) = prefix::warning(&prefix_of(rule)) {
            writeln!(streams.stderr, "warning: {warning}")?;
        }
        for refusing in list(rule, "refusing") {
            let why = refusing.get("reason").cloned().unwrap_or_default();
            let why = serde_json::from_value::<CacheRefusal>(why)
                .map_or_else(|_| "it is full".to_owned(), |it| it.to_string());
            let (node, prefix) = (cell(refusing.get("node")), cell(rule.get("prefix")));
            writeln!(streams.data, "{node} refuses writes to \"{prefix}\": {why}")?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_exact_count_shows_that_the_databases_10_to_15_are_empty() {
        let asks = |keys: Value, estimated: bool| {
            let cache = json!({"keys_of_further_databases": keys, "estimated": estimated});
            question("redis/1", &cache).is_some()
        };
        assert!(!asks(json!(0), false));
        assert!(asks(json!(0), true) && asks(json!(1), false));
    }
}
