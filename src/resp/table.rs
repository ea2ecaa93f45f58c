//! The table of commands, each with its arity, its grant and its translation.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::arguments::{KeyArguments, Parsed, Translated, is, shown, wrong_arity};
use super::database::Database;
use super::reply::RespReply;
use super::{hashes, keys, keyspace, sets, several, strings};
use crate::security::tokens::Grant::{self, Read, Write};

/// A command that the listener answers.
#[derive(Clone, Copy)]
pub struct RespCommand {
    /// In lower case.
    pub name: &'static str,
    /// The number of its words; if negative, the least number.
    pub arity: i32,
    /// What a token needs for its keys. A write whose answer tells the value needs `read` too.
    pub grant: Option<Grant>,
    /// The places of its first and its last key, and the step between keys.
    pub keys: (i32, i32, i32),
    pub(super) run: CommandRun,
}

/// How a command runs.
#[derive(Clone, Copy)]
pub(super) enum CommandRun {
    /// It becomes a command for the store on one key.
    Key(fn(KeyArguments<'_>) -> Parsed<Translated>),
    /// It runs operations of its own on several keys.
    Keys(fn(Database, Vec<Bytes>) -> LocalBoxFuture<'static, RespReply>),
    /// The connection answers it.
    Connection,
}

const NONE: (i32, i32, i32) = (0, 0, 0);
const ALL: (i32, i32, i32) = (1, -1, 1);
const PAIRS: (i32, i32, i32) = (1, -1, 2);

const fn on_key(
    name: &'static str,
    arity: i32,
    grant: Grant,
    translate: fn(KeyArguments<'_>) -> Parsed<Translated>,
) -> RespCommand {
    RespCommand {
        grant: Some(grant),
        keys: (1, 1, 1),
        run: CommandRun::Key(translate),
        ..on_connection(name, arity)
    }
}

const fn on_connection(name: &'static str, arity: i32) -> RespCommand {
    RespCommand {
        name,
        arity,
        grant: None,
        keys: NONE,
        run: CommandRun::Connection,
    }
}

/// The row for an `async fn(Database, Vec<Bytes>) -> Parsed<RespReply>`.
macro_rules! on_keys {
    ($name:literal, $arity:literal, $grant:expr, $keys:expr, $run:path) => {
        RespCommand {
            grant: Some($grant),
            keys: $keys,
            run: CommandRun::Keys(|db, args| {
                Box::pin(async { $run(db, args).await.unwrap_or_else(|error| error) })
            }),
            ..on_connection($name, $arity)
        }
    };
}

/// Every command.
pub const COMMANDS: &[RespCommand] = &[
    on_key("get", 2, Read, strings::get),
    on_key("strlen", 2, Read, strings::get),
    on_key("getdel", 2, Write, strings::get),
    on_key("set", -3, Write, strings::set),
    on_key("setex", 4, Write, strings::set),
    on_key("psetex", 4, Write, strings::set),
    on_key("setnx", 3, Write, strings::set),
    on_key("getset", 3, Write, strings::set),
    on_key("getex", -2, Write, strings::getex),
    on_key("getrange", 4, Read, strings::getrange),
    on_key("append", 3, Write, strings::splice),
    on_key("setrange", 4, Write, strings::splice),
    on_key("incr", 2, Write, strings::add),
    on_key("decr", 2, Write, strings::add),
    on_key("incrby", 3, Write, strings::add),
    on_key("decrby", 3, Write, strings::add),
    on_key("incrbyfloat", 3, Write, strings::incrbyfloat),
    on_key("expire", -3, Write, keys::expire),
    on_key("pexpire", -3, Write, keys::expire),
    on_key("expireat", -3, Write, keys::expire),
    on_key("pexpireat", -3, Write, keys::expire),
    on_key("persist", 2, Write, keys::expire),
    on_key("ttl", 2, Read, keys::ttl),
    on_key("pttl", 2, Read, keys::ttl),
    on_key("expiretime", 2, Read, keys::ttl),
    on_key("pexpiretime", 2, Read, keys::ttl),
    on_key("type", 2, Read, keys::type_of),
    on_key("hget", 3, Read, hashes::get),
    on_key("hmget", -3, Read, hashes::get),
    on_key("hexists", 3, Read, hashes::get),
    on_key("hstrlen", 3, Read, hashes::get),
    on_key("hlen", 2, Read, hashes::get),
    on_key("hkeys", 2, Read, hashes::get),
    on_key("hvals", 2, Read, hashes::get),
    on_key("hgetall", 2, Read, hashes::get),
    on_key("hset", -4, Write, hashes::set),
    on_key("hmset", -4, Write, hashes::set),
    on_key("hsetnx", 4, Write, hashes::set),
    on_key("hdel", -3, Write, hashes::each_name),
    on_key("sadd", -3, Write, hashes::each_name),
    on_key("srem", -3, Write, hashes::each_name),
    on_key("hincrby", 4, Write, hashes::hincrby),
    on_key("hincrbyfloat", 4, Write, hashes::hincrbyfloat),
    on_key("hscan", -3, Read, hashes::hscan),
    on_key("hrandfield", -2, Read, hashes::hrandfield),
    on_key("sismember", 3, Read, sets::get),
    on_key("smismember", -3, Read, sets::get),
    on_key("scard", 2, Read, sets::get),
    on_key("smembers", 2, Read, sets::get),
    on_key("sscan", -3, Read, sets::sscan),
    on_key("srandmember", -2, Read, sets::srandmember),
    on_keys!("mget", -2, Read, ALL, several::mget),
    on_keys!("exists", -2, Read, ALL, several::exists),
    on_keys!("touch", -2, Read, ALL, several::exists),
    on_keys!("mset", -3, Write, PAIRS, several::mset),
    on_keys!("del", -2, Write, ALL, several::del),
    on_keys!("unlink", -2, Write, ALL, several::del),
    on_keys!("rename", 3, Write, (1, 2, 1), several::rename),
    on_keys!("sinter", -2, Read, ALL, several::combine),
    on_keys!("sunion", -2, Read, ALL, several::combine),
    on_keys!("sdiff", -2, Read, ALL, several::combine),
    on_keys!("sintercard", -3, Read, NONE, several::sintercard),
    on_keys!("scan", -2, Read, NONE, keyspace::scan),
    on_keys!("keys", 2, Read, NONE, keyspace::keys),
    on_keys!("dbsize", 1, Read, NONE, keyspace::dbsize),
    on_keys!("flushdb", -1, Write, NONE, keyspace::flushdb),
    on_keys!("flushall", -1, Write, NONE, keyspace::flushall),
    RespCommand {
        keys: (2, 2, 1),
        ..on_key("memory", -2, Read, keys::memory_usage)
    },
    on_connection("hello", -1),
    on_connection("auth", -2),
    on_connection("ping", -1),
    on_connection("echo", 2),
    on_connection("quit", -1),
    on_connection("reset", 1),
    on_connection("select", 2),
    on_connection("info", -1),
    on_connection("time", 1),
    on_connection("command", -1),
    on_connection("config", -2),
    on_connection("client", -2),
    on_connection("multi", 1),
    on_connection("exec", 1),
    on_connection("discard", 1),
];

/// The command that these words ask for.
///
/// # Errors
/// The answer to an unknown command, or to a wrong number of words.
pub fn find(args: &[Bytes]) -> Result<&'static RespCommand, RespReply> {
    let name = args.first().map_or(&[][..], |name| name);
    let Some(command) = COMMANDS.iter().find(|command| is(name, command.name)) else {
        // Clients match on the first words.
        return Err(RespReply::error(format!(
            "ERR unknown command '{}', Quorate has only the common commands on strings, hashes and sets, and no queues or scripts",
            shown(name)
        )));
    };
    let words = i32::try_from(args.len()).unwrap_or(i32::MAX);
    if words != command.arity && (command.arity > 0 || words < -command.arity) {
        return Err(wrong_arity(command.name));
    }
    match args {
        [_, word, ..] if command.name == "memory" && !is(word, "usage") => {
            Err(RespReply::error(format!(
                "ERR unknown subcommand '{}'. Quorate has only MEMORY USAGE",
                shown(word)
            )))
        }
        [_, _] if command.name == "memory" => Err(wrong_arity("memory|usage")),
        _ => Ok(command),
    }
}

impl RespCommand {
    /// The keys at the places that the table names.
    pub(super) fn keys_of<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        let (first, last, step) = self.keys;
        let place = |number: i32| usize::try_from(number).ok();
        let places =
            place(first).unwrap_or(0)..=place(last).unwrap_or(args.len().saturating_sub(1));
        let keys = args.get(places).filter(|_| first > 0).unwrap_or_default();
        keys.iter().step_by(place(step).unwrap_or(1).max(1))
    }

    /// The key of a command that is on exactly one.
    #[must_use]
    pub fn only_key<'a>(&self, args: &'a [Bytes]) -> Option<&'a Bytes> {
        match self.run_for(args) {
            CommandRun::Key(_) => args.get(usize::try_from(self.keys.0).ok()?),
            CommandRun::Keys(_) | CommandRun::Connection => None,
        }
    }

    /// A command for several keys that names only one commits with the other commands on that key.
    pub(super) fn run_for(&self, args: &[Bytes]) -> CommandRun {
        match (self.keys, args.len()) {
            (ALL, 2) | (PAIRS, 3) => CommandRun::Key(several::on_one_key),
            _ => self.run,
        }
    }
}
