//! The second words of the commands that have any.

use bytes::Bytes;

use crate::arguments::{Parsed, is, shown, wrong_arity};
use crate::reply::RespReply;
use crate::row::RespCommand;
use crate::table::{COMMANDS, ON_KEY_SUBCOMMANDS};

/// Each subcommand with its command, and the least and the most arguments after its name.
const SUBCOMMANDS: &[(&str, &str, usize, usize)] = &[
    ("client", "id", 0, 0),
    ("client", "getname", 0, 0),
    ("client", "setname", 1, 1),
    ("client", "setinfo", 2, 2),
    ("client", "info", 0, 0),
    ("client", "list", 0, usize::MAX),
    ("client", "kill", 1, 12),
    ("client", "tracking", 1, usize::MAX),
    ("client", "trackinginfo", 0, 0),
    ("client", "caching", 1, 1),
    ("client", "getredir", 0, 0),
    ("slowlog", "get", 0, 1),
    ("slowlog", "len", 0, 0),
    ("slowlog", "reset", 0, 0),
    ("script", "load", 1, 1),
    ("script", "exists", 1, usize::MAX),
    ("script", "flush", 0, usize::MAX),
    ("script", "kill", 0, 0),
    ("pubsub", "channels", 0, 1),
    ("pubsub", "numsub", 0, usize::MAX),
    ("pubsub", "numpat", 0, 0),
    ("pubsub", "shardchannels", 0, 1),
    ("pubsub", "shardnumsub", 0, usize::MAX),
    ("sentinel", "masters", 0, 0),
    ("sentinel", "master", 1, 1),
    ("sentinel", "get-master-addr-by-name", 1, 1),
    ("sentinel", "sentinels", 1, 1),
    ("sentinel", "replicas", 1, 1),
    ("sentinel", "slaves", 1, 1),
    ("config", "get", 1, usize::MAX),
    ("xgroup", "create", 3, usize::MAX),
    ("xgroup", "setid", 3, usize::MAX),
    ("xgroup", "destroy", 2, 2),
    ("xgroup", "createconsumer", 3, 3),
    ("xgroup", "delconsumer", 3, 3),
    ("xinfo", "stream", 1, usize::MAX),
    ("xinfo", "groups", 1, 1),
    ("xinfo", "consumers", 2, 2),
    ("command", "count", 0, 0),
    ("command", "list", 0, usize::MAX),
    ("command", "info", 0, usize::MAX),
    ("command", "docs", 0, usize::MAX),
    ("command", "getkeys", 2, usize::MAX),
];

/// Checks the name and the number of arguments of a subcommand, if the command has any.
pub fn check_subcommand(command: &RespCommand, args: &[Bytes]) -> Parsed<()> {
    // Most commands have a key in its place, and need no search.
    if command.keys.0 == 1 {
        return Ok(());
    }
    let own = SUBCOMMANDS.iter().filter(|row| row.0 == command.name);
    let ([_, asked, rest @ ..], Some(_)) = (args, own.clone().next()) else {
        return Ok(());
    };
    match own.clone().find(|row| is(asked, row.1)) {
        Some((_, _, least, most)) if (least..=most).contains(&&rest.len()) => Ok(()),
        Some((command, name, ..)) => Err(wrong_arity(&format!("{command}|{name}"))),
        None => {
            let names: Vec<_> = own.map(|row| row.1).collect();
            let known = format!("{} {}", command.name, names.join(", ")).to_uppercase();
            Err(RespReply::error(format!(
                "ERR unknown subcommand '{}'. Quorate has only {known}",
                shown(asked)
            )))
        }
    }
}

/// Whether Quorate has a command, named as in the statistics of Redis: `get`, or `client|list`.
pub fn has_command(name: &str) -> bool {
    match name.split_once('|') {
        None => COMMANDS.iter().any(|command| command.name == name),
        Some(words) => {
            ON_KEY_SUBCOMMANDS.contains(&words)
                || SUBCOMMANDS.iter().any(|row| (row.0, row.1) == words)
        }
    }
}
