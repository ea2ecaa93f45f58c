//! Runs a command from its start to its end, for an engine that runs requests one after another on one thread.

mod database;
mod keyspace;
mod script;
#[cfg(test)]
mod tests;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use self::database::{AtomicDatabase, run_on_key};
use crate::dynamo::command::{CommandError, KeyCommand, Returned};
use crate::dynamo::record::ValueType;
use crate::encoder::RespVersion;
use crate::reply::RespReply;
use crate::row::{CommandRun, RespCommand};
use crate::security::tokens::Caller;
use crate::table::when_alone;

/// How long a script, or a command on all keys, may take in all.
const REQUEST_TIME: Duration = Duration::from_secs(5);

/// Keys on which each call takes effect at once, with no other request in between.
pub trait AtomicKeys {
    /// The cluster's time in milliseconds, constant during a request. `None` if it is unknown.
    fn now(&self) -> Option<u64>;

    /// The answer to `TIME` in a script.
    fn micros(&self) -> u64;

    /// Runs any command but `Lua` and `IfVersion`.
    /// A refusal that begins with `UNSUPPORTED` ends the request as [`AtomicOutcome::Undone`].
    fn run(&self, database: u8, key: &[u8], command: &KeyCommand) -> Returned;

    /// The string that a key holds. A key of another type has none. Unlike [`Self::run`], it builds no command.
    fn string(&self, database: u8, key: &Bytes) -> Result<Option<Bytes>, CommandError>;

    /// Gives an existing key another name and replaces the target, at a cost that does not depend on its size.
    fn rename(&self, database: u8, from: &[u8], to: &[u8]) -> Result<(), CommandError>;

    /// Announces that the next write to `to` stores something that then leaves `from`, and so may need no space.
    fn expect_move(&self, _database: u8, _from: &[u8], _to: &[u8]) {}

    /// About `count` keys from a cursor on (0 begins), each with its type (`None` is a string), and the next cursor
    /// (0 ends). Cursors are positions below 2^53, so a random one serves `RANDOMKEY`.
    fn scan(
        &self,
        database: u8,
        cursor: u64,
        count: usize,
    ) -> (Vec<(Bytes, Option<ValueType>)>, u64);

    /// Like [`Self::scan`] without the types, for a walk through all keys that has begun in this request.
    fn walk(&self, database: u8, cursor: u64, count: usize) -> (Vec<Bytes>, u64) {
        let (found, next) = self.scan(database, cursor, count);
        (found.into_iter().map(|(key, _)| key).collect(), next)
    }

    /// The number of keys in a database.
    fn count(&self, database: u8) -> usize;

    /// Deletes all keys of a database.
    fn flush(&self, database: u8);

    /// `PUBLISH`, or `SPUBLISH` if the channel is sharded. Returns the number of receivers.
    fn publish(&self, is_sharded: bool, channel: &Bytes, message: &Bytes) -> usize;
}

/// The connection that a command comes from.
#[derive(Clone)]
pub struct CommandOrigin {
    pub database: u8,
    /// The version in which the reply of a script is encoded.
    pub version: RespVersion,
    /// The client, if the node has tokens.
    pub caller: Option<Arc<Caller>>,
    /// Decides what the command draws. Each command needs its own.
    pub seed: u64,
    /// False inside `MULTI`. Only a command that is alone may wait, and only its pops of lists use `ListCommand::Take`.
    pub is_alone: bool,
    /// The memory that a script may take for its values, and for its reply.
    pub script_bytes: usize,
}

/// How a command has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum AtomicOutcome {
    Reply(RespReply),
    /// A blocking command has found nothing. The engine calls [`run_again`] after each write to one of the keys, until
    /// that has another outcome or the timeout ends.
    Waits {
        keys: Vec<Bytes>,
        /// Zero for no timeout.
        timeout: Duration,
        /// The words for the next run. Ids such as `$` are resolved in them.
        words: Vec<Bytes>,
        on_timeout: RespReply,
    },
    /// The request has passed a limit, or needs what only Redis has. The engine undoes all its effects, and answers
    /// this error.
    Undone(RespReply),
}

impl From<RespReply> for AtomicOutcome {
    fn from(reply: RespReply) -> Self {
        if reply.is_unsupported() {
            Self::Undone(reply)
        } else {
            Self::Reply(reply)
        }
    }
}

/// Runs a command that [`find`](crate::table::find) has accepted, and checks the caller's grants for each key.
/// The second word of a script is always its source.
pub fn run_at_once(
    keys: &Rc<dyn AtomicKeys>,
    origin: &CommandOrigin,
    command: &'static RespCommand,
    words: &[Bytes],
) -> AtomicOutcome {
    let command = if origin.is_alone {
        when_alone(command, words)
    } else {
        command
    };
    if let CommandRun::Key(translate) = command.run_for(words) {
        let reply = run_on_key(&**keys, origin, (command, translate), words, origin.seed);
        return reply.unwrap_or_else(|error| error).into();
    }
    AtomicDatabase::new(keys, origin, REQUEST_TIME, None).outcome_of(command, words)
}

/// Runs the words of [`AtomicOutcome::Waits`] after a write to one of its keys. As in Redis, only that key is tried, a
/// pop goes on waiting if it now has another type, and a consumer learns that its stream or its group is gone.
pub fn run_again(
    keys: &Rc<dyn AtomicKeys>,
    origin: &CommandOrigin,
    command: &'static RespCommand,
    words: &[Bytes],
    written_key: &[u8],
) -> AtomicOutcome {
    let written = Some(Bytes::copy_from_slice(written_key));
    let database = AtomicDatabase::new(keys, origin, REQUEST_TIME, written);
    database.outcome_of(when_alone(command, words), words)
}

impl AtomicDatabase {
    fn outcome_of(&self, command: &RespCommand, words: &[Bytes]) -> AtomicOutcome {
        if matches!(command.run, CommandRun::Script) {
            return script::run(self, command, words).unwrap_or_else(AtomicOutcome::from);
        }
        let reply = self.execute(command, words.to_vec());
        self.request.waits.take().unwrap_or_else(|| reply.into())
    }
}
