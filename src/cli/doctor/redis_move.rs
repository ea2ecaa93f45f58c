//! What the programs of a Redis would miss in Quorate, judged by a survey of that Redis.

use std::time::Duration;

use super::CheckResult;
use super::live_commands::{LiveCommands, is_event_channel};
use crate::cli::import::redis_health::{FIELD_LIFETIMES, figure};
use crate::cli::import::redis_source::RedisSurvey;
use crate::commands::subcommands::has_command;
use crate::terminal::{printable, span};
use crate::text::counted;

/// Operators, their tools and replicas send these, so no program depends on them.
const OF_OPERATORS: &str = "acl bgrewriteaof bgsave cluster command config debug failover lastsave latency lolwut \
    memory module monitor psync replconf replicaof role save shutdown slaveof slowlog sync";

/// The doctor, an import and monitoring send these too, so they do not show that a program has run.
const OF_TOOLS: &str = "auth client dbsize get hello hlen hpttl hscan info llen lrange pexpiretime ping pttl pubsub \
    quit scan scard select sscan strlen time type xinfo xlen xpending xrange zcard zscan";

/// Commands, and how they differ.
const DIFFERENCES: [(&str, &str); 4] = [
    (
        "eval evalsha eval_ro evalsha_ro",
        "a script that computes for over 1 s, or takes over 5 s in all, is refused without effect",
    ),
    (
        "lpop rpop lmpop blpop brpop blmpop",
        "an element can be popped a second time if the node of its client fails",
    ),
    ("keys", "the time grows with the number of keys"),
    (
        "subscribe psubscribe ssubscribe",
        "subscribers are disconnected when a node fails, and must reconnect",
    ),
];

const NO_EVENTS: &str = "keyspace events, and Quorate has none: watch the keys over HTTP instead";
const EVENTS_UNSEEN: &str = "not seen: whether the subscribers use keyspace events. Allow the user +config|get. If \
    CONFIG is off, allow +pubsub, and restart the subscribers during --watch 60";
const REPLICA: &str = "not seen: the programs' commands, because this server is a replica. Run the doctor on its primary";
const SHARD: &str = "not seen: the other shards of this cluster. Run the doctor on each primary, and turn off \
    the cluster mode of the clients for Quorate";
const NO_PROGRAM: &str = "not seen: the programs' commands, because the server's statistics have none. Run the \
    doctor again when the programs have used this server, or compare them with the manual";

const EVICTS_BY_RULE: &str = "Quorate evicts only under a cache rule";
const CACHE_COMMAND: &str = "quorate cache set redis/ --size";

/// Each command that the server has run, with its number of calls.
fn calls(info: &str) -> Vec<(String, u64)> {
    let all = info.lines().filter_map(|line| {
        let (name, rest) = line.strip_prefix("cmdstat_")?.split_once(":calls=")?;
        Some((
            printable(name).to_lowercase(),
            rest.split(',').next()?.parse().ok()?,
        ))
    });
    let mut all: Vec<_> = all.filter(|(_, calls)| *calls > 0).collect();
    all.sort();
    all
}

fn is_among(name: &str, names: &str) -> bool {
    names
        .split(' ')
        .any(|one| name.split('|').next() == Some(one))
}

fn shown(name: &str) -> String {
    name.replace('|', " ").to_uppercase()
}

/// The notes, and the findings.
pub(super) fn judge(
    survey: &RedisSurvey,
    live: Option<&LiveCommands>,
) -> (Vec<String>, Vec<CheckResult>) {
    let (used, mut missing): (Vec<_>, Vec<_>) = calls(&survey.info)
        .into_iter()
        .partition(|(name, _)| has_command(name));
    let named = |commands: &[(String, u64)], among| {
        let names = commands.iter().filter(|(name, _)| is_among(name, among));
        let names: Vec<_> = names.map(|(name, _)| shown(name)).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    let differences = DIFFERENCES.iter();
    let mut notes: Vec<_> = differences
        .filter_map(|(names, how)| Some(format!("{}: {how}", named(&used, names)?)))
        .collect();
    notes.extend(
        named(&missing, OF_OPERATORS)
            .map(|names| format!("{names}: Quorate has its own commands for operators")),
    );
    missing.retain(|(name, _)| !is_among(name, OF_OPERATORS));

    let mut sent = used.iter().chain(&missing).map(|(name, _)| name);
    let mut findings = vec![if survey.info.contains("\nmaster_link_status:") {
        Err(REPLICA.to_owned())
    } else if sent.all(|name| is_among(name, OF_TOOLS) || is_among(name, OF_OPERATORS)) {
        Err(NO_PROGRAM.to_owned())
    } else {
        Ok(format!(
            "Quorate has {} that the server has run",
            counted(used.len(), "command")
        ))
    }];
    findings.extend(missing.iter().map(|(name, calls)| {
        let hint = if name == "hpttl" {
            "; quorate import --follow sends it too"
        } else {
            ""
        };
        Err(format!(
            "Quorate lacks {} (calls: {calls}){hint}",
            shown(name)
        ))
    }));
    findings.extend((figure(&survey.info, "cluster_enabled:") > 0).then(|| Err(SHARD.to_owned())));
    findings.extend(events(survey, live).map(Err));
    judge_keys(survey, &mut notes, &mut findings);
    match live {
        Some(live) => live.judge(&mut notes, &mut findings),
        None => notes.push(
            "not seen: the options of commands, and what scripts do. Add --watch 60".to_owned(),
        ),
    }
    note_unseen(survey, &mut notes);
    (notes, findings)
}

/// Notes the commands that the server's statistics lack.
fn note_unseen(survey: &RedisSurvey, notes: &mut Vec<String>) {
    if figure(&survey.info, "connected_slaves:") > 0 {
        notes.push(
            "not seen: what programs read from the replicas. Run the doctor there too".to_owned(),
        );
    }
    notes.push(format!(
        "not seen: commands before the server's start {} ago, or before its last CONFIG RESETSTAT",
        span(Duration::from_secs(figure(
            &survey.info,
            "uptime_in_seconds:"
        )))
    ));
}

/// The problem with keyspace events, unless it is known that no program uses them.
fn events(survey: &RedisSurvey, live: Option<&LiveCommands>) -> Option<String> {
    if let Some(has_events) = survey.has_events {
        return has_events.then(|| format!("the server publishes {NO_EVENTS}"));
    }
    if survey.channels.iter().any(|name| is_event_channel(name))
        || live.is_some_and(|live| live.has_events)
    {
        return Some(format!("clients subscribe to {NO_EVENTS}"));
    }
    // A subscriber that is away at the moment counts too. Redis does not list patterns.
    let in_use = |now, calls| figure(&survey.info, now).max(figure(&survey.info, calls).min(1));
    let patterns = live.map_or(0, |live| live.patterns.len() as u64);
    let is_unseen = patterns < in_use("pubsub_patterns:", "cmdstat_psubscribe:calls=")
        || survey.channels.is_empty() && in_use("pubsub_channels:", "cmdstat_subscribe:calls=") > 0;
    is_unseen.then(|| EVENTS_UNSEEN.to_owned())
}

/// The cache rule that stands for the server's `maxmemory` and its policy, if the server may evict.
fn cache_advice(info: &str) -> Option<String> {
    let policy = info
        .lines()
        .find_map(|line| line.strip_prefix("maxmemory_policy:"));
    let policy = printable(policy.filter(|it| *it != "noeviction")?);
    let size = Some(figure(info, "maxmemory:")).filter(|size| *size > 0)?;
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units
        .into_iter()
        .find(|(bits, _)| size.trailing_zeros() >= *bits);
    let (bits, unit) = unit.unwrap_or((0, ""));
    let only = if policy.starts_with("volatile") {
        " --only-expiring"
    } else {
        ""
    };
    let order = if policy.ends_with("lru") {
        String::new()
    } else {
        format!(", and then the least recently used keys, unlike {policy}")
    };
    Some(format!(
        "{EVICTS_BY_RULE}{order}: {CACHE_COMMAND} {}{unit}{only}",
        size >> bits
    ))
}

fn judge_keys(survey: &RedisSurvey, notes: &mut Vec<String>, findings: &mut Vec<CheckResult>) {
    let advice = cache_advice(&survey.info);
    let has_evicted = figure(&survey.info, "evicted_keys:") > 0;
    if has_evicted {
        let advice = advice.unwrap_or_else(|| format!("{EVICTS_BY_RULE}: {CACHE_COMMAND} SIZE"));
        findings.push(Err(format!("the server has evicted keys. {advice}")));
    } else if let Some(advice) = advice {
        notes.push(format!("the server may evict keys. {advice}"));
    }
    let (seen, all) = survey.keys;
    findings.push(Ok(format!("keys looked at: {seen} of {all}")));
    findings.extend(
        survey
            .skipped
            .iter()
            .map(|(keys, why)| Err(format!("an import would skip at least {keys}: {why}"))),
    );
    notes.extend(survey.near_limits.iter().map(|(keys, limit)| {
        let keys = counted(*keys, "key");
        format!("warning: at least {keys} at half of a limit or more, beyond which Quorate refuses writes: {limit}")
    }));
    if survey.is_sample {
        notes.push("not seen: the types and sizes of the other keys. Add --all-keys".to_owned());
    }
    for &note in &survey.notes {
        if note == FIELD_LIFETIMES {
            findings.push(Err(note.to_owned()));
        } else {
            notes.push(note.to_owned());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_difference_is_of_a_command_that_quorate_has() {
        for name in DIFFERENCES.iter().flat_map(|(names, _)| names.split(' ')) {
            assert!(has_command(name), "{name}");
        }
    }

    #[test]
    fn the_statistics_of_any_version_are_read_and_stay_text() {
        let info = "cmdstat_config:calls=2,usec=1\r\ncmdstat_JSON.SET:calls=3\r\ncmdstat_lpop:calls=0,usec=0\r\n\
            cmdstat_\x1b[2J:calls=1\r\ncmdstat_get:calls=x\r\n";
        let found = calls(info);
        assert_eq!(found.len(), 3);
        assert!(
            found.contains(&("json.set".to_owned(), 3))
                && found.contains(&("config".to_owned(), 2))
        );
        assert!(found.iter().all(|(name, _)| !name.contains('\x1b')));
    }
}
