//! COMMAND: describes the rows of the table.

use bytes::Bytes;

use crate::arguments::{Parsed, SYNTAX, fixed};
use crate::reply::RespReply;
use crate::row::{CommandRun, RespCommand};
use crate::security::tokens::Grant;
use crate::table::{COMMANDS, find, named};

/// Answers COMMAND, whose subcommand has been checked.
pub fn command(args: &[Bytes]) -> Parsed<RespReply> {
    let all =
        |each: fn(&RespCommand) -> RespReply| RespReply::Array(COMMANDS.iter().map(each).collect());
    let [asked, rest @ ..] = args else {
        return Ok(all(description));
    };
    match (&*asked.to_ascii_lowercase(), rest) {
        (b"count", _) => Ok(RespReply::Integer(COMMANDS.len().try_into().unwrap_or(0))),
        (b"list", []) => Ok(all(|command| RespReply::word(command.name))),
        (b"info", []) => Ok(all(description)),
        (b"info", names) => {
            let described = |name: &Bytes| named(name).map_or(RespReply::Null, description);
            Ok(RespReply::Array(names.iter().map(described).collect()))
        }
        (b"getkeys", _) => keys(rest),
        // With an error, redis-cli uses its own help texts; with an empty answer it has none.
        (b"docs", _) => Err(fixed(
            "ERR Quorate has no help texts: docs/redis.md lists its commands",
        )),
        _ => Err(SYNTAX),
    }
}

fn description(command: &RespCommand) -> RespReply {
    let (flag, category) = match command.grant {
        Some(Grant::Read) => ("readonly", "@read"),
        Some(_) => ("write", "@write"),
        None => ("fast", "@connection"),
    };
    let number = |number: i32| RespReply::Integer(number.into());
    let (first, last, step) = match command.name {
        // Redis names the key of a subcommand in a row of its own.
        "memory" | "object" | "xgroup" | "xinfo" => (0, 0, 0),
        // It shows the places of shard channels, although they are not keys.
        "spublish" => (1, 1, 1),
        "ssubscribe" | "sunsubscribe" => (1, -1, 1),
        _ => command.keys,
    };
    let mut fields = vec![
        RespReply::word(command.name),
        number(command.arity),
        RespReply::Set(vec![RespReply::Simple(flag)]),
        number(first),
        number(last),
        number(step),
        RespReply::Set(vec![RespReply::Simple(category)]),
    ];
    fields.resize(10, RespReply::Set(Vec::new()));
    RespReply::Array(fields)
}

fn keys(args: &[Bytes]) -> Parsed<RespReply> {
    let command = args.first().and_then(|name| named(name));
    let command = command.ok_or(fixed("ERR Invalid command specified"))?;
    if command.keys.0 == 0
        && !matches!(command.run, CommandRun::Script)
        && command.all_keys_of(args).next().is_none()
    {
        return Err(fixed("ERR The command has no key arguments"));
    }
    find(args).or(Err(fixed(
        "ERR Invalid number of arguments specified for command",
    )))?;
    let keys = command.all_keys_of(args).cloned().map(RespReply::Bulk);
    Ok(RespReply::Array(keys.collect()))
}
