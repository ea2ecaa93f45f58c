//! What the programs of a Redis would miss in Quorate, judged by a survey of that Redis.

use super::Finding;
use crate::cli::import::redis_source::RedisSurvey;
use crate::resp::subcommands::has_command;
use crate::terminal::printable;
use crate::text::counted;

/// Operators, their tools and replicas send these, so no program depends on them.
const OF_OPERATORS: &str = "acl bgrewriteaof bgsave cluster command config debug failover lastsave latency lolwut \
    memory module monitor psync replconf replicaof role save shutdown slaveof slowlog sync";

/// Commands, and how they differ.
const DIFFERENCES: [(&str, &str); 9] = [
    (
        "eval evalsha eval_ro evalsha_ro",
        "a script is atomic if it declares one key and touches no other, and is refused if it declares several; MONITOR shows their number after the script",
    ),
    (
        "exec",
        "a transaction is atomic for each key, not across keys",
    ),
    (
        "watch",
        "WATCH may name one key, and its transaction may touch no other",
    ),
    (
        "setnx hsetnx getdel spop",
        "during a failure two clients can both win, so a lock or a one-time token is not safe then",
    ),
    (
        "rename renamenx smove msetnx copy bitop sinterstore sunionstore sdiffstore",
        "the keys do not change at one moment",
    ),
    (
        "incrbyfloat hincrbyfloat setbit bitfield append setrange",
        "of concurrent changes during a failure only the latest is shown",
    ),
    (
        "keys dbsize flushdb flushall",
        "the time grows with the number of keys",
    ),
    (
        "spop srandmember hrandfield zrandmember",
        "the time grows with the size of the value",
    ),
    (
        "subscribe psubscribe",
        "subscribers are disconnected when a node stops, and must reconnect",
    ),
];

const UNSEEN: &str = "this check cannot see the options of commands, the keys of scripts, or commands that were not sent \
    since the server's start or its last CONFIG RESETSTAT";
const EVENTS: &str =
    "the server publishes keyspace events, and Quorate has none: watch the keys over HTTP instead";
const EVICTION: &str =
    "Quorate evicts nothing: give every key of a cache a lifetime, or set an expiry rule";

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
pub(super) fn judge(survey: &RedisSurvey) -> (Vec<String>, Vec<Finding>) {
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

    let mut findings = vec![match used.len() {
        0 => Err(
            "the server has no statistics of its commands: compare your programs with the manual"
                .to_owned(),
        ),
        had => Ok(format!(
            "Quorate has {} that the server has run",
            counted(had, "command")
        )),
    }];
    findings.extend(
        missing
            .iter()
            .map(|(name, calls)| Err(format!("Quorate lacks {} (calls: {calls})", shown(name)))),
    );
    findings.extend(survey.has_events.then(|| Err(EVENTS.to_owned())));
    let has = |line: &str| survey.info.lines().any(|one| one == line);
    if survey.info.contains("\nevicted_keys:") && !has("evicted_keys:0") {
        findings.push(Err(format!("the server has evicted keys. {EVICTION}")));
    } else if survey.info.contains("\nmaxmemory:")
        && !has("maxmemory:0")
        && !has("maxmemory_policy:noeviction")
    {
        notes.push(format!("the server may evict keys. {EVICTION}"));
    }
    let (seen, all) = survey.keys;
    findings.push(Ok(format!("keys looked at: {seen} of {all}")));
    findings.extend(
        survey
            .skipped
            .iter()
            .map(|(keys, why)| Err(format!("an import would skip at least {keys}: {why}"))),
    );
    notes.extend(
        survey
            .notes
            .iter()
            .chain([&UNSEEN])
            .map(|note| (*note).to_owned()),
    );
    (notes, findings)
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
