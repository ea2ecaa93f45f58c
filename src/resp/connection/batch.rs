//! Commands that are handed to a database together.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::order::OrderKinds;
use crate::commands::encoder::RespVersion;
use crate::commands::row::{RespCommand, SentCommand};
use crate::limits::{MAX_REPLY_BYTES, VALUE_BYTES};
use crate::resp::client::TrackedCommands;
use crate::resp::client::{RespClient, WatchedKeys};
use crate::resp::collection::ReplyCollection;

use crate::security::tokens::{Caller, Grant};

/// Commands that run in order, in one database and for one caller.
pub(super) struct CommandBatch {
    pub(super) database: u8,
    pub(super) caller: Option<Arc<Caller>>,
    pub(super) version: RespVersion,
    pub(super) client: Arc<RespClient>,
    /// Set if the commands must run as a transaction: the watched keys, with the versions that they
    /// must still have. The first result of the batch is then the result of that check.
    pub(super) watched: Option<WatchedKeys>,
    pub(super) commands: Vec<SentCommand>,
    /// The indexes in `commands` at which an appended command or MULTI begins. The batch may be split at these indexes,
    /// because the parts need not be atomic with each other.
    pub(super) seams: Vec<usize>,
    pub(super) kinds: OrderKinds,
    /// The memory of their answers, if they are on several keys.
    pub(super) collection: Option<Rc<ReplyCollection>>,
    pub(super) tracked: Option<TrackedCommands>,
    /// The memory that their arguments take.
    bytes: usize,
    /// The most bytes that the store may return to them.
    returned: usize,
    takes_sample: bool,
    may_write: bool,
}

impl CommandBatch {
    /// A batch of one command.
    pub(super) fn new(
        (database, version): (u8, RespVersion),
        (caller, client): (Option<Arc<Caller>>, Arc<RespClient>),
        (command, kinds): (&'static RespCommand, OrderKinds),
        args: Vec<Bytes>,
    ) -> Self {
        Self {
            database,
            caller,
            version,
            client,
            watched: None,
            bytes: args.iter().map(|arg| size_of::<Bytes>() + arg.len()).sum(),
            returned: command.returned_bytes(&args),
            takes_sample: command.takes_sample(),
            may_write: command.grant == Some(Grant::Write),
            commands: vec![(command, args)],
            seams: Vec::new(),
            kinds,
            collection: None,
            tracked: None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether both are in one database, for one caller, and in one version of the protocol.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.database == other.database
            && self.caller == other.caller
            && self.version == other.version
    }

    /// Whether both fit into one operation on their key, with its arguments and its results.
    pub(super) fn can_join(&self, next: &Self) -> bool {
        self.is_like(next)
            && self.tracked.as_ref().map(|it| it.are_cached)
                == next.tracked.as_ref().map(|it| it.are_cached)
            && self.watched.is_none()
            && next.watched.is_none()
            && !((self.takes_sample || next.takes_sample) && (self.may_write || next.may_write))
            && self.bytes + next.bytes <= VALUE_BYTES
            && self.returned + next.returned.max(VALUE_BYTES) <= MAX_REPLY_BYTES
    }

    /// Adds commands that need not be atomic with the earlier ones.
    pub(super) fn append(&mut self, next: Self) {
        self.seams.push(self.commands.len());
        self.join(next);
    }

    pub(super) fn join(&mut self, next: Self) {
        self.commands.extend(next.commands);
        if next.tracked.as_ref().is_some_and(|it| it.are_cached) {
            self.tracked = next.tracked;
        }
        self.kinds = self.kinds.with(next.kinds);
        self.bytes += next.bytes;
        self.returned += next.returned;
        self.takes_sample |= next.takes_sample;
        self.may_write |= next.may_write;
    }
}
