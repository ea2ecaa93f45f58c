//! What a connection remembers between commands: its caller, its database, its version of the
//! protocol and its open transaction. A command is judged here when it arrives, so it runs with the
//! state that the commands before it have left.

mod caching;
mod commands;
mod login;
mod transaction;

use std::sync::Arc;

use bytes::Bytes;

use self::login::RespLogin;
use self::transaction::{Transaction, discarded};
use super::pipeline::{CommandWork, LoneCommand, PlannedReply};
use crate::actors::channels::ChannelTopic;
use crate::clock::monotonic;
use crate::commands::arguments::{Parsed, fixed, is};
use crate::commands::encoder::RespVersion;
use crate::commands::missing::{is_missing_write, works_in_redis};
use crate::commands::reply::RespReply;
use crate::commands::row::{CommandFlag, CommandRun, RespCommand};
use crate::commands::subcommands::check_subcommand;
use crate::commands::table::{find, unknown_command, when_alone};
use crate::resp::client::ClientState;
use crate::resp::client::RespClient;
use crate::resp::commands::channels::check_topic;
use crate::resp::server::RespServer;
use crate::resp::shard::{RoutedCommand, ShardWork};

/// The state that a Redis connection keeps between commands, such as its caller, its database and its open transaction.
pub(super) struct RespSession {
    server: Arc<RespServer>,
    pub(super) client: Arc<RespClient>,
    version: RespVersion,
    database: u8,
    login: Option<RespLogin>,
    transaction: Option<Transaction>,
    /// Its latest command.
    latest: Option<&'static RespCommand>,
    has_quit: bool,
    /// Whether `CLIENT CACHING` applies to the next command, or to the open transaction.
    has_opted: bool,
}

impl RespSession {
    pub(super) fn new(server: Arc<RespServer>, client: RespClient) -> Self {
        let client = Arc::new(client);
        server.clients.lock().insert(client.id, client.clone());
        Self {
            server,
            client,
            version: RespVersion::default(),
            database: 0,
            login: None,
            transaction: None,
            latest: None,
            has_quit: false,
            has_opted: false,
        }
    }

    /// Returns to the state of a new connection.
    fn reset(&mut self) {
        self.end_tracking();
        let mailbox = &self.client.mailbox;
        if self.client.is_subscriber() {
            self.server
                .channels
                .unsubscribe((self.client.id, mailbox), &mailbox.topics());
        }
        *self.client.state() = ClientState::default();
        (self.version, self.database) = Default::default();
        (self.login, self.transaction) = (None, None);
    }

    /// Whether it has subscribed in RESP2, where replies cannot be told from messages.
    fn is_only_subscriber(&self) -> bool {
        self.version == RespVersion::Two && self.client.is_subscriber()
    }

    /// Whether a message of this channel may be shown. A token may have lost its grant.
    pub(super) fn may_receive(&mut self, channel: &ChannelTopic) -> bool {
        self.authenticate_again() && check_topic(self.caller(), channel).is_ok()
    }

    /// Whether the token still grants all of its subscriptions.
    pub(super) fn may_stay_subscribed(&mut self) -> bool {
        let is_authenticated = self.authenticate_again();
        let is_granted = |topic| is_authenticated && check_topic(self.caller(), topic).is_ok();
        self.client.mailbox.topics().iter().all(is_granted)
    }

    /// Shows other connections what this one does.
    pub(super) fn show(&self) {
        let mut state = self.client.state();
        (state.database, state.version) = (self.database, self.version);
        state.user = self.caller().map(|caller| caller.name.clone());
        state.latest = self.latest.map(|it| (it.name, monotonic()));
    }

    pub(super) fn server(&self) -> &RespServer {
        &self.server
    }

    pub(super) fn version(&self) -> RespVersion {
        self.version
    }

    /// Whether its latest command is a pop outside a transaction.
    pub(super) fn has_popped(&self) -> bool {
        self.latest.is_some_and(|it| it.is_alone)
    }

    /// Whether its latest command may block.
    pub(super) fn may_wait(&self) -> bool {
        self.latest.is_some_and(RespCommand::may_wait)
    }

    pub(super) fn has_quit(&self) -> bool {
        self.has_quit
    }

    /// The client has all its answers, so it knows of a refused WATCH. A pool may now lend the
    /// connection to another part of the program.
    pub(super) fn rests(&self) {
        if self.transaction.is_none() {
            self.client.state().refused_watch = None;
        }
    }

    /// Decides what becomes of the next command.
    pub(super) fn accept(&mut self, args: Vec<Bytes>) -> (CommandWork, PlannedReply) {
        let known = |reply| (CommandWork::Nothing, PlannedReply::Known(reply));
        let command = match self.admit(&args) {
            Ok(command) => command,
            Err(refusal) => return known(self.refuse(&args, refusal)),
        };
        let command = if self.transaction.is_none() {
            when_alone(command, &args)
        } else {
            command
        };
        self.latest = Some(command);
        if command.name == "client" {
            self.show();
            // The options apply to the next command, and the row then waits until they are in force.
            if let ([_, word, rest @ ..], None) = (&args[..], &self.transaction)
                && is(word, "tracking")
                && let Err(refusal) = self.set_tracking(rest)
            {
                self.count(&args, &refusal);
                return known(refusal);
            }
        }
        let planned = match &mut self.transaction {
            Some(_) if command.name == "watch" => {
                known(fixed("ERR WATCH inside MULTI is not allowed"))
            }
            Some(transaction) if command.has(CommandFlag::Queued) => {
                transaction.push(command, args);
                known(RespReply::Simple("QUEUED"))
            }
            Some(_) if command.name == "exec" => self.exec(command, &args),
            _ if matches!(command.run, CommandRun::Connection) => {
                known(self.answer(command, &args))
            }
            _ if !matches!(command.run, CommandRun::Node(_)) => {
                let work = ShardWork {
                    caller: self.caller().cloned(),
                    tracked: self.tracked(),
                    watched: None,
                    refused_under: None,
                    commands: vec![RoutedCommand::new(
                        command,
                        self.database,
                        self.version,
                        args,
                    )],
                };
                (CommandWork::OnKeys(work), PlannedReply::Result)
            }
            _ => {
                let command = LoneCommand {
                    sent: (command, args),
                    database: self.database,
                    caller: self.caller().cloned(),
                    version: self.version,
                };
                (CommandWork::Alone(command), PlannedReply::Result)
            }
        };
        self.has_opted = self.has_opted && (self.transaction.is_some() || command.name == "client");
        planned
    }

    /// The checks before a command runs or is queued, in the order of Redis.
    fn admit(&self, args: &[Bytes]) -> Parsed<&'static RespCommand> {
        // Some clients send it to find out whether a server is a Sentinel.
        if let [name, ..] = args
            && is(name, "sentinel")
            && self.server.sentinel.is_none()
        {
            return Err(unknown_command(name));
        }
        let command =
            find(args).and_then(|command| check_subcommand(command, args).map(|()| command));
        // phpredis raises an error for a command of a transaction, but none for its EXEC.
        let is_queuing = matches!(self.transaction, Some(Transaction::Queuing(_)));
        let is_lost = || is_missing_write(args) || is_queuing && works_in_redis(args);
        let command =
            command.map_err(|why| why.unsupported_if(self.is_authenticated() && is_lost()))?;
        if !self.is_authenticated() && !command.has(CommandFlag::BeforeAuth) {
            return Err(fixed("NOAUTH Authentication required."));
        }
        if self.is_only_subscriber() && !command.has(CommandFlag::WhileSubscribed) {
            return Err(RespReply::error(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context",
                command.name
            )));
        }
        if let Some(transaction) = &self.transaction
            && !command.has(CommandFlag::Immediate)
        {
            if !command.has(CommandFlag::Queued) {
                return Err(fixed("ERR Command not allowed inside a transaction"));
            }
            let most_bytes = self.server.command_bytes;
            transaction.check(command, args, self.database, self.caller(), most_bytes)?;
            self.check_beside_watch(command)?;
        }
        Ok(command)
    }

    /// A refused command fails the open transaction, and a refused EXEC ends it.
    fn refuse(&mut self, args: &[Bytes], mut refusal: RespReply) -> RespReply {
        if args.first().is_some_and(|name| is(name, "exec")) {
            refusal = discarded(&refusal);
            self.transaction = None;
            drop(self.client.state().unwatch());
        }
        if let Some(transaction) = &mut self.transaction {
            transaction.fail(&refusal, refusal.is_unsupported() || works_in_redis(args));
        }
        self.count(args, &refusal);
        refusal
    }

    /// Answers a command that needs no key.
    fn answer(&mut self, command: &RespCommand, args: &[Bytes]) -> RespReply {
        let reply = self.run(command.name, args.get(1..).unwrap_or_default());
        let reply = reply.unwrap_or_else(|error| error);
        let sender = (self.caller(), &*self.client);
        self.server
            .note_answer((Some(command), args), &reply, sender);
        reply
    }

    /// Counts the answer to a command that has not run.
    pub(super) fn count(&self, args: &[Bytes], reply: &RespReply) {
        (self.server).note_answer((None, args), reply, (self.caller(), &self.client));
    }
}

impl Drop for RespSession {
    fn drop(&mut self) {
        self.reset();
        self.server.clients.lock().remove(&self.client.id);
    }
}
