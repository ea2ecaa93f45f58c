//! The commands between MULTI and EXEC.

use std::sync::Arc;

use bytes::Bytes;

use super::RespSession;
use crate::commands::arguments::{Parsed, database_number, fixed};
use crate::commands::encoder::{RespVersion, encoded_bytes};
use crate::commands::grants::{authorize, prefix_of};
use crate::commands::reply::{RespReply, UNSUPPORTED};
use crate::commands::row::{CommandFlag, CommandRun, RespCommand, SentCommand};
use crate::limits::{REDIS_ARGUMENTS, REDIS_BUFFER_BYTES};
use crate::resp::client::WatchedKeys;
use crate::resp::connection::pipeline::{CommandWork, PlannedReply};
use crate::resp::shard::{RoutedCommand, ShardWork};
use crate::security::tokens::Caller;

const ABORTED: RespReply = fixed("EXECABORT Transaction discarded because of previous errors.");

const TOO_SLOW: RespReply = fixed(
    "EXECABORT Transaction discarded because it stayed open while other transactions waited for \
     its memory: send it without pauses",
);

/// The memory that a queued argument takes beside its bytes, with its share of the lists.
const ARGUMENT_BYTES: usize = 80;

/// An open transaction.
pub(super) enum Transaction {
    Queuing(QueuedCommands),
    /// Nothing is kept, and EXEC will get this error.
    Failed(RespReply),
}

/// The commands of a transaction. Together they have the limits of one command.
#[derive(Default)]
pub(super) struct QueuedCommands {
    commands: Vec<SentCommand>,
    arguments: usize,
    bytes: usize,
    /// The database that a queued SELECT has named.
    selected: Option<u8>,
}

impl Transaction {
    /// Checks the limits and the grant before a command is queued, so that a refusal stops the whole
    /// transaction.
    pub(super) fn check(
        &self,
        command: &RespCommand,
        args: &[Bytes],
        database: u8,
        caller: Option<&Arc<Caller>>,
        most_bytes: usize,
    ) -> Parsed<()> {
        let Self::Queuing(queued) = self else {
            return Ok(());
        };
        if queued.arguments + args.len() > REDIS_ARGUMENTS
            || queued.bytes + bytes(args) > most_bytes
        {
            return Err(RespReply::error(format!(
                "UNSUPPORTED a transaction has at most {REDIS_ARGUMENTS} arguments and \
                 {most_bytes} bytes: split it, or send a pipeline without MULTI"
            )));
        }
        // A script needs only the grants of what it does.
        let grant = command
            .grant
            .filter(|_| !matches!(command.run, CommandRun::Script));
        let (Some(caller), Some(grant)) = (caller, grant) else {
            return Ok(());
        };
        let prefix = prefix_of(queued.selected.unwrap_or(database));
        let mut keys = command.keys_of(args);
        keys.try_for_each(|key| authorize(caller, grant, &[&prefix[..], key].concat()))
    }

    /// Drops the commands after a refusal. If Redis would have made none, EXEC repeats the first cause,
    /// since clients look up the earlier errors only after a plain `EXECABORT`.
    pub(super) fn fail(&mut self, refusal: &RespReply, is_unsupported: bool) {
        if !is_unsupported {
            *self = Self::Failed(ABORTED);
        } else if matches!(self, Self::Queuing(_)) {
            *self = Self::Failed(discarded(&refusal.clone().unsupported_if(true)));
        }
    }

    pub(super) fn push(&mut self, command: &'static RespCommand, args: Vec<Bytes>) {
        let Self::Queuing(queued) = self else { return };
        if let ("select", [_, number]) = (command.name, &*args) {
            queued.selected = database_number(number).ok().or(queued.selected);
        }
        queued.arguments += args.len();
        queued.bytes += bytes(&args);
        queued.commands.push((command, args));
    }
}

/// The error of an EXEC that has this cause.
pub(super) fn discarded(cause: &RespReply) -> RespReply {
    let why = String::from_utf8_lossy(cause.error_text().unwrap_or_default());
    let (code, why) = match why.strip_prefix(UNSUPPORTED) {
        Some(why) => (UNSUPPORTED, why),
        None => ("EXECABORT ", why.strip_prefix("ERR ").unwrap_or(&why)),
    };
    RespReply::error(format!("{code}Transaction discarded because of: {why}"))
}

fn bytes(args: &[Bytes]) -> usize {
    args.iter().map(Bytes::len).sum()
}

impl RespSession {
    /// The memory of the queued commands, if a transaction is open.
    pub(in crate::resp) fn queued_bytes(&self) -> Option<usize> {
        match &self.transaction {
            Some(Transaction::Queuing(queued)) => {
                Some(queued.bytes + queued.arguments * ARGUMENT_BYTES)
            }
            Some(Transaction::Failed(_)) | None => None,
        }
    }

    /// Refuses a command that cannot be a part of one transaction with the watched keys.
    pub(super) fn check_beside_watch(&self, command: &RespCommand) -> Parsed<()> {
        let watched = &self.client.state().watched;
        let is_allowed = watched.is_empty() || command.has(CommandFlag::BesideWatch);
        if !is_allowed && matches!(command.run, CommandRun::Connection) {
            let name = command.name;
            return Err(RespReply::error(format!(
                "{UNSUPPORTED}a transaction after WATCH cannot include '{name}'; send it before MULTI"
            )));
        }
        Ok(())
    }

    /// Drops the queued commands, since other clients need their memory.
    pub(in crate::resp) fn give_up_transaction(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            *transaction = Transaction::Failed(TOO_SLOW);
        }
    }

    /// Ends the open transaction, and returns its work unless it is refused.
    pub(super) fn exec(
        &mut self,
        exec: &'static RespCommand,
        args: &[Bytes],
    ) -> (CommandWork, PlannedReply) {
        let watched = self.client.state().unwatch();
        let queued = match self.transaction.take() {
            Some(Transaction::Queuing(queued)) => queued,
            Some(Transaction::Failed(error)) => {
                self.count(args, &error);
                return (CommandWork::Nothing, PlannedReply::Known(error));
            }
            None => return (CommandWork::Nothing, PlannedReply::Known(ABORTED)),
        };
        match watched {
            Ok(watched) => self.work_of(exec, queued, watched),
            Err(why) => (
                CommandWork::Nothing,
                PlannedReply::Known(self.refuse(args, why)),
            ),
        }
    }

    /// Answers a queued command that needs no key, and adds the size of its answer to `answered`.
    fn answer_queued(
        &mut self,
        command: &RespCommand,
        args: &[Bytes],
        answered: &mut usize,
    ) -> (Option<RespReply>, RespVersion) {
        // The answer will be refused for its size, so descriptions are no longer made.
        let is_skipped = *answered > REDIS_BUFFER_BYTES && command.has(CommandFlag::Describes);
        let reply = if is_skipped {
            RespReply::Null
        } else {
            self.answer(command, args)
        };
        *answered += encoded_bytes(&reply);
        (Some(reply), self.version)
    }

    /// The commands on keys are one request, in any databases. They have the grants of the login before the transaction.
    fn work_of(
        &mut self,
        exec: &'static RespCommand,
        queued: QueuedCommands,
        watched: WatchedKeys,
    ) -> (CommandWork, PlannedReply) {
        self.server.counts.answered(exec.place, false);
        let mut work = ShardWork {
            caller: self.caller().cloned(),
            tracked: None,
            watched: Some(watched),
            refused_under: None,
            commands: Vec::new(),
        };
        let (mut replies, mut answered) = (Vec::new(), 0);
        for (command, args) in queued.commands {
            if matches!(command.run, CommandRun::Connection) {
                replies.push(self.answer_queued(command, &args, &mut answered));
            } else {
                replies.push((None, self.version));
                // A queued command may change the options. All keys are tracked if those of one command are.
                if let Some(mut tracked) = self.tracked() {
                    tracked.are_cached |= work.tracked.as_ref().is_some_and(|it| it.are_cached);
                    work.tracked = Some(tracked);
                }
                (work.commands).push(RoutedCommand::new(
                    command,
                    self.database,
                    self.version,
                    args,
                ));
            }
        }
        (
            CommandWork::OnKeys(work),
            PlannedReply::Transaction(replies),
        )
    }
}
