//! Commands that are handed to a database together.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::arguments::is;
use super::collection::ReplyCollection;
use super::table::RespCommand;
use crate::limits::{ENTRIES_BYTES, MAX_REPLY_BYTES, VALUE_BYTES};
use crate::security::tokens::{Caller, Grant};

/// Commands that run in order, in one database and for one caller.
pub(super) struct CommandBatch {
    pub(super) database: u8,
    pub(super) caller: Option<Arc<Caller>>,
    pub(super) commands: Vec<Vec<Bytes>>,
    /// The memory of their answers, if they are on several keys.
    pub(super) collection: Option<Rc<ReplyCollection>>,
    /// The memory that their arguments take.
    bytes: usize,
    /// The most bytes that the store may return to them.
    returned: usize,
}

impl CommandBatch {
    /// A batch of one command.
    pub(super) fn new(
        database: u8,
        caller: Option<Arc<Caller>>,
        command: &RespCommand,
        args: Vec<Bytes>,
    ) -> Self {
        let returned = match command.name {
            "hgetall" | "hkeys" | "hvals" | "hscan" | "hrandfield" | "smembers" | "sscan"
            | "srandmember" => ENTRIES_BYTES,
            "set" if args.iter().skip(3).any(|option| is(option, "get")) => VALUE_BYTES,
            name if command.grant == Some(Grant::Read) || name.starts_with("get") => VALUE_BYTES,
            _ => 0,
        };
        Self {
            database,
            caller,
            bytes: args.iter().map(|arg| size_of::<Bytes>() + arg.len()).sum(),
            returned,
            commands: vec![args],
            collection: None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether both are in one database and for one caller.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.database == other.database && self.caller == other.caller
    }

    /// Whether both fit into one operation on their key, with its arguments and its results.
    pub(super) fn can_join(&self, next: &Self) -> bool {
        self.is_like(next)
            && self.bytes + next.bytes <= VALUE_BYTES
            && self.returned + next.returned.max(VALUE_BYTES) <= MAX_REPLY_BYTES
    }

    pub(super) fn join(&mut self, next: Self) {
        self.commands.extend(next.commands);
        self.bytes += next.bytes;
        self.returned += next.returned;
    }
}
