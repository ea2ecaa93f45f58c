//! All commands. A file of handlers has their rows. Those of scripts, of the connection and of the node stand here.

use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;

use crate::arguments::{is, shown, wrong_arity};
use crate::data::{
    bits, groups, hashes, hyperloglogs, keys, keyspace, lists, moves, pops, ranges, sets, several,
    sorted_sets, stream_reads, streams, strings,
};
use crate::reply::RespReply;
use crate::row::CommandFlag::{
    self, BeforeAuth, BesideWatch, ByHash, Describes, Immediate, InScripts, Queued, WhileSubscribed,
};
use crate::row::NodeCommand::{self, Publish, Subscribe, Unsubscribe};
use crate::row::{ALL, CommandRun, NO_PLACES, ON_DATA, RespCommand, row};
use crate::security::tokens::Grant;

const fn on_connection(
    name: &'static str,
    arity: i32,
    flags: &'static [CommandFlag],
) -> RespCommand {
    row(name, arity, None, NO_PLACES, flags, CommandRun::Connection)
}

const fn script(name: &'static str, grant: Grant, flags: &'static [CommandFlag]) -> RespCommand {
    row(name, -3, Some(grant), NO_PLACES, flags, CommandRun::Script)
}

const fn on_node(
    name: &'static str,
    arity: i32,
    grant: Option<Grant>,
    flags: &'static [CommandFlag],
    handler: NodeCommand,
) -> RespCommand {
    row(
        name,
        arity,
        grant,
        NO_PLACES,
        flags,
        CommandRun::Node(handler),
    )
}

#[rustfmt::skip]
const NODE_ROWS: &[RespCommand] = &[
    on_node("wait", 3, None, &[], NodeCommand::Wait),
    row("watch", -2, Some(Grant::Read), ALL, &[Immediate], CommandRun::Node(NodeCommand::Watch)),
    on_node("publish", 3, Some(Grant::Write), ON_DATA, Publish),
    on_node("pubsub", -2, Some(Grant::Read), &[Queued], NodeCommand::Pubsub),
    on_node("subscribe", -2, Some(Grant::Read), &[WhileSubscribed], Subscribe),
    on_node("psubscribe", -2, Some(Grant::Read), &[WhileSubscribed], Subscribe),
    on_node("unsubscribe", -1, None, &[WhileSubscribed], Unsubscribe),
    on_node("punsubscribe", -1, None, &[WhileSubscribed], Unsubscribe),
    on_node("spublish", 3, Some(Grant::Write), ON_DATA, Publish),
    on_node("ssubscribe", -2, Some(Grant::Read), &[WhileSubscribed], Subscribe),
    on_node("sunsubscribe", -1, None, &[WhileSubscribed], Unsubscribe),
    on_node("script", -2, None, &[Queued], NodeCommand::Script),
    on_node("info", -1, None, &[InScripts, Queued], NodeCommand::Info),
];

const ROWS: &[RespCommand] = &[
    script("eval", Grant::Write, &[Queued]),
    script("evalsha", Grant::Write, &[Queued, ByHash]),
    script("eval_ro", Grant::Read, &[Queued]),
    script("evalsha_ro", Grant::Read, &[Queued, ByHash]),
    on_connection("unwatch", 1, &[Queued, BesideWatch]),
    on_connection("slowlog", -2, &[Queued, BesideWatch, Describes]),
    on_connection("hello", -1, &[Queued, BeforeAuth]),
    on_connection("auth", -2, &[Queued, BeforeAuth]),
    on_connection("ping", -1, &[Queued, BesideWatch, WhileSubscribed]),
    on_connection("echo", 2, &[Queued, BesideWatch]),
    on_connection("quit", -1, &[Immediate, BeforeAuth, WhileSubscribed]),
    on_connection("reset", 1, &[Immediate, BeforeAuth, WhileSubscribed]),
    on_connection("select", 2, &[Queued]),
    on_connection("time", 1, &[Queued, BesideWatch]),
    on_connection("command", -1, &[Queued, BesideWatch, Describes]),
    on_connection("config", -2, &[Queued, BesideWatch, Describes]),
    on_connection("client", -2, &[Queued, BesideWatch, Describes]),
    on_connection("role", 1, &[Queued, BesideWatch]),
    on_connection("sentinel", -2, &[]),
    on_connection("multi", 1, &[Immediate]),
    on_connection("discard", 1, &[Immediate]),
    on_connection("exec", 1, &[Immediate]),
];

/// The commands whose key follows a subcommand, each paired with the only such subcommand that Quorate supports.
pub(crate) const ON_KEY_SUBCOMMANDS: [(&str, &str); 2] =
    [("memory", "usage"), ("object", "encoding")];

/// Every command. A name is looked up once, and its row is carried along.
pub static COMMANDS: LazyLock<Vec<RespCommand>> = LazyLock::new(|| {
    let mut all = [
        strings::ROWS,
        keys::ROWS,
        hashes::ROWS,
        several::ROWS,
        ROWS,
        sets::ROWS,
        lists::ROWS,
        pops::ROWS,
        sorted_sets::ROWS,
        ranges::ROWS,
        streams::ROWS,
        stream_reads::ROWS,
        groups::ROWS,
        bits::ROWS,
        hyperloglogs::ROWS,
        moves::ROWS,
        keyspace::ROWS,
        NODE_ROWS,
    ]
    .concat();
    for (place, command) in all.iter_mut().enumerate() {
        command.place = place;
    }
    all
});

/// So many bytes of a name decide its bucket.
const NAME_BYTES: usize = 32;

/// The buckets of the index of names. There are about five for each command.
const BUCKETS: usize = 1024;

/// The bucket of a name, which is the same in upper and in lower case.
fn bucket_of(name: &[u8]) -> usize {
    let step = |hash: usize, byte: &u8| hash.wrapping_mul(31).wrapping_add((byte | 0x20).into());
    name.iter().take(NAME_BYTES).fold(0, step) % BUCKETS
}

/// The command with this name, in any case.
pub fn named(name: &[u8]) -> Option<&'static RespCommand> {
    static INDEX: LazyLock<Vec<Vec<&RespCommand>>> = LazyLock::new(|| {
        let mut index = vec![Vec::new(); BUCKETS];
        for command in &*COMMANDS {
            if let Some(bucket) = index.get_mut(bucket_of(command.name.as_bytes())) {
                bucket.push(command);
            }
        }
        index
    });
    let bucket = INDEX.get(bucket_of(name))?;
    bucket.iter().copied().find(|it| is(name, it.name))
}

/// The row of a command that is in no transaction and no script.
pub fn when_alone(command: &'static RespCommand, args: &[Bytes]) -> &'static RespCommand {
    static WAITING: [OnceLock<RespCommand>; 2] = [const { OnceLock::new() }; 2];
    static ALONE: LazyLock<Vec<RespCommand>> =
        LazyLock::new(|| COMMANDS.iter().map(|it| it.when_alone()).collect());
    if let ("client", Some(word)) = (command.name, args.get(1)) {
        let runs = [
            ("list", CommandRun::Node(NodeCommand::ClientList)),
            ("tracking", CommandRun::Node(NodeCommand::ClientTracking)),
        ];
        if let Some(((_, run), row)) = runs.into_iter().zip(&WAITING).find(|it| is(word, it.0.0)) {
            return row.get_or_init(|| {
                let mut row = *command;
                row.run = run;
                row
            });
        }
    }
    let other = command
        .runs_otherwise_alone()
        .then(|| ALONE.get(command.place));
    other.flatten().unwrap_or(command)
}

/// The command that these words ask for.
///
/// # Errors
/// The answer to an unknown command, or to a wrong number of words.
pub fn find(args: &[Bytes]) -> Result<&'static RespCommand, RespReply> {
    let name = args.first().map_or(&[][..], |name| name);
    let Some(command) = named(name) else {
        return Err(unknown_command(name));
    };
    let words = i32::try_from(args.len()).unwrap_or(i32::MAX);
    if words != command.arity && (command.arity > 0 || words < -command.arity) {
        return Err(wrong_arity(command.name));
    }
    let Some((name, only)) = ON_KEY_SUBCOMMANDS.iter().find(|it| it.0 == command.name) else {
        return Ok(command);
    };
    match args {
        [_, word, ..] if !is(word, only) => Err(RespReply::error(format!(
            "ERR unknown subcommand '{}'. Quorate has only {}",
            shown(word),
            format!("{name} {only}").to_uppercase()
        ))),
        [_, _] => Err(wrong_arity(&format!("{name}|{only}"))),
        _ => Ok(command),
    }
}

/// Clients match on its first words.
pub fn unknown_command(name: &[u8]) -> RespReply {
    RespReply::error(format!(
        "ERR unknown command '{}', Quorate has only the common commands on strings, hashes, lists, sets, sorted sets and streams",
        shown(name)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_found_by_its_name_in_any_case_and_by_no_other_word() {
        for command in &*COMMANDS {
            for name in [command.name.to_owned(), command.name.to_uppercase()] {
                assert_eq!(named(name.as_bytes()).unwrap().place, command.place);
            }
        }
        for word in ["", "gets", "eval\x7fro"] {
            assert!(named(word.as_bytes()).is_none(), "{word}");
        }
    }
}
