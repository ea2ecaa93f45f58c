//! The table of commands, each with its arity, its grant and its translation.

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::arguments::{
    KeyArguments, Parsed, SYNTAX, Translated, is, script_parts, shown, wrong_arity,
};
use super::database::Database;
use super::reply::RespReply;
use super::{
    bits, channels, hashes, info, keys, keyspace, moves, ranges, script_store, sets, several,
    sorted_sets, strings, wait, watch,
};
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
    /// It runs a script, on the key that it declares.
    Script,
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

const fn script(name: &'static str, grant: Grant) -> RespCommand {
    RespCommand {
        grant: Some(grant),
        run: CommandRun::Script,
        ..on_connection(name, -3)
    }
}

/// The row for an `async fn(Database, Vec<Bytes>) -> Parsed<RespReply>`.
macro_rules! on_keys {
    ($name:literal, $arity:literal, $grant:expr, $keys:expr, $run:path) => {
        RespCommand {
            grant: Some($grant),
            keys: $keys,
            ..on_keys!($name, $arity, $run)
        }
    };
    ($name:literal, $arity:literal, $run:path) => {
        RespCommand {
            run: CommandRun::Keys(|db, args| {
                Box::pin(async { $run(db, args).await.unwrap_or_else(|error| error) })
            }),
            ..on_connection($name, $arity)
        }
    };
}

/// Stands for the commands of an empty transaction.
pub(super) const NOTHING: RespCommand = on_connection("exec", 1);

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
    on_key("substr", 4, Read, strings::getrange),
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
    on_key("spop", -2, Write, sets::spop),
    on_key("zadd", -4, Write, sorted_sets::add),
    on_key("zincrby", 4, Write, sorted_sets::add),
    on_key("zrem", -3, Write, hashes::each_name),
    on_key("zscore", 3, Read, sorted_sets::get),
    on_key("zmscore", -3, Read, sorted_sets::get),
    on_key("zcard", 2, Read, sorted_sets::get),
    on_key("zscan", -3, Read, sorted_sets::zscan),
    on_key("zrandmember", -2, Read, sorted_sets::zrandmember),
    on_key("zcount", 4, Read, ranges::count_span),
    on_key("zlexcount", 4, Read, ranges::count_span),
    on_key("zrank", 3, Read, ranges::rank),
    on_key("zrevrank", 3, Read, ranges::rank),
    on_key("zrange", -4, Read, ranges::range),
    on_key("zrevrange", -4, Read, ranges::range),
    on_key("zrangebyscore", -4, Read, ranges::range),
    on_key("zrevrangebyscore", -4, Read, ranges::range),
    on_key("zrangebylex", -4, Read, ranges::range),
    on_key("zrevrangebylex", -4, Read, ranges::range),
    on_key("zremrangebyrank", 4, Write, ranges::remove),
    on_key("zremrangebyscore", 4, Write, ranges::remove),
    on_key("zremrangebylex", 4, Write, ranges::remove),
    on_key("getbit", 3, Read, bits::bit),
    on_key("setbit", 4, Write, bits::bit),
    on_key("bitcount", -2, Read, bits::bitcount),
    on_key("bitpos", -3, Read, bits::bitpos),
    on_key("bitfield", -2, Write, bits::bitfield),
    on_key("bitfield_ro", -2, Read, bits::bitfield),
    script("eval", Write),
    script("evalsha", Write),
    script("eval_ro", Read),
    script("evalsha_ro", Read),
    on_keys!("mget", -2, Read, ALL, several::mget),
    on_keys!("exists", -2, Read, ALL, several::exists),
    on_keys!("touch", -2, Read, ALL, several::exists),
    on_keys!("mset", -3, Write, PAIRS, several::mset),
    on_keys!("del", -2, Write, ALL, several::del),
    on_keys!("unlink", -2, Write, ALL, several::del),
    on_keys!("msetnx", -3, Write, PAIRS, several::mset),
    on_keys!("rename", 3, Write, (1, 2, 1), moves::rename),
    on_keys!("renamenx", 3, Write, (1, 2, 1), moves::rename),
    on_keys!("copy", -3, Write, (1, 2, 1), moves::copy),
    on_keys!("smove", 4, Write, (1, 2, 1), moves::smove),
    on_keys!("sinterstore", -3, Write, ALL, moves::store),
    on_keys!("sunionstore", -3, Write, ALL, moves::store),
    on_keys!("sdiffstore", -3, Write, ALL, moves::store),
    on_keys!("bitop", -4, Write, (2, -1, 1), bits::bitop),
    on_keys!("zunion", -3, Read, NONE, sorted_sets::combine),
    on_keys!("zinter", -3, Read, NONE, sorted_sets::combine),
    on_keys!("zdiff", -3, Read, NONE, sorted_sets::combine),
    on_keys!("randomkey", 1, Read, NONE, keyspace::randomkey),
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
    on_keys!("wait", 3, wait::wait),
    on_keys!("watch", -2, Read, (1, -1, 1), watch::watch),
    on_keys!("publish", 3, Write, NONE, channels::publish),
    on_keys!("pubsub", -2, Read, NONE, channels::pubsub),
    on_keys!("subscribe", -2, Read, NONE, channels::subscribe),
    on_keys!("psubscribe", -2, Read, NONE, channels::subscribe),
    on_keys!("unsubscribe", -1, channels::unsubscribe),
    on_keys!("punsubscribe", -1, channels::unsubscribe),
    on_keys!("script", -2, script_store::script),
    on_keys!("info", -1, info::info),
    on_connection("unwatch", 1),
    on_connection("slowlog", -2),
    on_connection("hello", -1),
    on_connection("auth", -2),
    on_connection("ping", -1),
    on_connection("echo", 2),
    on_connection("quit", -1),
    on_connection("reset", 1),
    on_connection("select", 2),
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
            "ERR unknown command '{}', Quorate has only the common commands on strings, hashes, sets and sorted sets, and no lists, streams or queues",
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
        let declares = matches!(self.run, CommandRun::Script) && self.only_key(args).is_some();
        let (first, last, step) = if declares { (3, 3, 1) } else { self.keys };
        let place = |number: i32| usize::try_from(number).ok();
        let places =
            place(first).unwrap_or(0)..=place(last).unwrap_or(args.len().saturating_sub(1));
        let keys = args.get(places).filter(|_| first > 0).unwrap_or_default();
        keys.iter().step_by(place(step).unwrap_or(1).max(1))
    }

    /// The first key, and the arguments after it.
    pub(super) fn key_and_rest<'a>(&self, args: &'a [Bytes]) -> Parsed<(&'a Bytes, &'a [Bytes])> {
        let from_key = args.get(usize::try_from(self.keys.0).unwrap_or(0)..);
        from_key.and_then(<[_]>::split_first).ok_or(SYNTAX)
    }

    /// The key of a command that is on exactly one.
    #[must_use]
    pub fn only_key<'a>(&self, args: &'a [Bytes]) -> Option<&'a Bytes> {
        match self.run_for(args) {
            CommandRun::Key(_) => args.get(usize::try_from(self.keys.0).ok()?),
            CommandRun::Script => script_parts(args).ok()?.0.first(),
            CommandRun::Keys(_) | CommandRun::Connection => None,
        }
    }

    /// A command for several keys that names only one commits with the other commands on that key.
    pub(super) fn run_for(&self, args: &[Bytes]) -> CommandRun {
        match (self.keys, args.len()) {
            (ALL, 2) | (PAIRS, 3) if self.name != "watch" => CommandRun::Key(several::on_one_key),
            _ => self.run,
        }
    }
}
