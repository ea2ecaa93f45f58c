//! All commands. A file of handlers has their rows. Those of scripts and of the connection stand here, since
//! their handlers look up commands themselves.

use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;

use super::hyperloglogs;
use super::row::CommandFlag::{
    self, BeforeAuth, BesideWatch, ByHash, Describes, Immediate, Queued, WhileSubscribed,
};
use super::row::{CommandRun, NO_PLACES, RespCommand, row, with_keys};
use super::{
    bits, channels, client_list, groups, hashes, info, keys, keyspace, lists, moves, pops, ranges,
    script_store, sets, several, sorted_sets, stream_reads, streams, strings, wait, watch,
};
use crate::resp::protocol::arguments::{is, shown, wrong_arity};
use crate::resp::protocol::reply::RespReply;
use crate::resp::tracking::await_tracking;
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
pub(super) const ON_KEY_SUBCOMMANDS: [(&str, &str); 2] =
    [("memory", "usage"), ("object", "encoding")];

/// Every command, the most frequent ones early. A name is looked up once, and its row is carried along.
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
        wait::ROWS,
        watch::ROWS,
        channels::ROWS,
        script_store::ROWS,
        info::ROWS,
    ]
    .concat();
    for (place, command) in all.iter_mut().enumerate() {
        command.place = place;
    }
    all
});

/// The row of a command that is in no transaction and no script.
pub(in crate::resp) fn when_alone(
    command: &'static RespCommand,
    args: &[Bytes],
) -> &'static RespCommand {
    static WAITING: [OnceLock<RespCommand>; 2] = [const { OnceLock::new() }; 2];
    static ALONE: LazyLock<Vec<RespCommand>> =
        LazyLock::new(|| COMMANDS.iter().map(|it| it.when_alone()).collect());
    if let ("client", Some(word)) = (command.name, args.get(1)) {
        let runs = [
            ("list", with_keys!(client_list::list_clients)),
            ("tracking", with_keys!(await_tracking)),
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
    let Some(command) = COMMANDS.iter().find(|command| is(name, command.name)) else {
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
pub(in crate::resp) fn unknown_command(name: &[u8]) -> RespReply {
    RespReply::error(format!(
        "ERR unknown command '{}', Quorate has only the common commands on strings, hashes, lists, sets, sorted sets and streams",
        shown(name)
    ))
}
