//! Runs a list of commands: one alone, those of a transaction, or those of a pipeline that wait for
//! the same key.

use std::cell::Cell;
use std::slice::from_ref;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use tokio::task::yield_now;

use super::arguments::{KeyArguments, Parsed, TIME_UNKNOWN, Translated, fixed};
use super::batch::SentCommand;
use super::database::{Database, KEYS_AT_ONCE, UNKNOWN};
use super::encoder::encoded_bytes;
use super::order::{KeyStages, OrderKinds};
use super::reply::RespReply;
use super::row::{CommandRun, RespCommand};
use crate::actors::view::off_worker::{are_many, off_worker};
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::record::LONG_REQUEST_STEPS;
use crate::limits::{REDIS_BUFFER_BYTES, UNCOUNTED_BYTES, VALUE_BYTES};
use crate::security::tokens::Grant;

/// The commands that wait for each key, with their places among the answers.
type KeyQueues = KeyStages<(usize, Translated)>;

/// Lets the worker's other connections run now and then, in a loop over the commands of a transaction.
pub(super) async fn give_way(commands_done: usize) {
    if commands_done > 0 && commands_done.is_multiple_of(LONG_REQUEST_STEPS) {
        yield_now().await;
    }
}

impl Database {
    /// Runs commands that are not about the connection, in order, and checks their grants. Those on one
    /// key commit together, unless a command on several keys or their order separates them. The version of a
    /// `watched` key is a condition for those on it, and gets the first answer.
    pub(super) async fn execute(
        &self,
        commands: &[SentCommand],
        watched: Option<(Bytes, i64)>,
    ) -> Vec<RespReply> {
        self.node.await_start().await;
        if let ([(command, args)], None, None) = (commands, &watched, &self.collection)
            && let CommandRun::Key(translate) = command.run_for(args)
        {
            let reply = async {
                let (key, translated) = self.translate(command, translate, args).await?;
                let returned = self.run(&key, from_ref(&translated.command)).await?.pop();
                self.bounded_answer(translated, returned.ok_or(UNKNOWN)?, &Cell::new(0))
                    .await
            };
            return vec![reply.await.unwrap_or_else(|error| error)];
        }
        Box::pin(self.execute_in_stages(commands, watched)).await
    }

    async fn execute_in_stages(
        &self,
        commands: &[SentCommand],
        watched: Option<(Bytes, i64)>,
    ) -> Vec<RespReply> {
        let (mut replies, mut queues) = (Vec::with_capacity(commands.len()), KeyQueues::new());
        let own = Cell::new(0);
        let answered = self.collection.as_ref().map_or(&own, |all| &all.answered);
        if let Some((key, version)) = watched {
            let condition = Translated::ok(KeyCommand::IfVersion(version));
            queues.push(key, OrderKinds::PLAIN, (0, condition));
            replies.push(RespReply::Null);
        }
        for &(command, ref args) in commands {
            let place = replies.len();
            give_way(place).await;
            let mut queue = |(key, translated)| {
                // Without a collection all commands are on one key.
                let kind = (self.collection.as_ref()).map(|_| self.server.order_of(command, args));
                queues.push(key, kind.unwrap_or(OrderKinds::PLAIN), (place, translated));
                RespReply::Null
            };
            let reply = match command.run_for(args) {
                CommandRun::Key(translate) => {
                    let translated = self.translate(command, translate, args).await;
                    translated.map(&mut queue)
                }
                CommandRun::Script if command.only_key(args).is_some() => {
                    let key = command.only_key(args).cloned().unwrap_or_default();
                    let call = Box::pin(self.script_call(command, args)).await;
                    call.map(|call| queue((key, Translated::plain(KeyCommand::Lua(call)))))
                }
                run @ (CommandRun::Keys(_) | CommandRun::Script) => {
                    Box::pin(self.drain(&mut queues, &mut replies, answered)).await;
                    let mut reply = if let Err(revoked) = self.check_token() {
                        revoked
                    } else if let CommandRun::Keys(run) = run {
                        run(self.clone(), args.clone()).await
                    } else {
                        Box::pin(self.run_keyless(command, args))
                            .await
                            .unwrap_or_else(|error| error)
                    };
                    if answered.get() > REDIS_BUFFER_BYTES {
                        reply = RespReply::too_large();
                    }
                    answered.set(answered.get() + encoded_bytes(&reply));
                    Ok(reply)
                }
                CommandRun::Connection => {
                    Err(fixed("ERR this command applies only to a connection"))
                }
            };
            replies.push(reply.unwrap_or_else(|error| error));
        }
        self.drain(&mut queues, &mut replies, answered).await;
        replies
    }

    async fn translate(
        &self,
        command: &RespCommand,
        translate: fn(KeyArguments<'_>) -> Parsed<Translated>,
        args: &[Bytes],
    ) -> Parsed<(Bytes, Translated)> {
        let (key, rest) = command.key_and_rest(args)?;
        self.check(key, command.grant.unwrap_or(Grant::Read))?;
        let (name, time) = (command.name, self.node.time());
        let mut translated = translate(KeyArguments {
            name,
            rest,
            now: time.now(),
        });
        if translated
            .as_ref()
            .is_err_and(|error| *error == TIME_UNKNOWN)
        {
            translated = translate(KeyArguments {
                name,
                rest,
                now: time.wait().await,
            });
        }
        let translated = translated?;
        if translated.command.reveals() {
            self.check(key, Grant::Read)?;
        }
        Ok((key.clone(), translated))
    }

    /// Runs the commands that wait, and puts their answers into their places.
    async fn drain(
        &self,
        queues: &mut KeyQueues,
        replies: &mut [RespReply],
        answered: &Cell<usize>,
    ) {
        let run = async |(key, queue): (Bytes, Vec<(usize, Translated)>)| {
            let commands: Vec<_> = queue.iter().map(|(_, one)| one.command.clone()).collect();
            let outcome = if commands.iter().any(|one| matches!(one, KeyCommand::Lua(_))) {
                Box::pin(self.run_scripts(&key, &commands)).await
            } else {
                self.run(&key, &commands).await
            };
            (outcome, queue)
        };
        for mut stage in queues.take() {
            // Nearly every call has one key, and then needs no set of futures.
            if stage.len() > 1 {
                let mut running = stream::iter(stage).map(&run).buffer_unordered(KEYS_AT_ONCE);
                while let Some(done) = running.next().await {
                    self.fill(done, replies, answered).await;
                }
            } else if let Some(only) = stage.pop() {
                let done = run(only).await;
                self.fill(done, replies, answered).await;
            }
        }
    }

    async fn fill(
        &self,
        (outcome, queue): (Parsed<Vec<Returned>>, Vec<(usize, Translated)>),
        replies: &mut [RespReply],
        answered: &Cell<usize>,
    ) {
        let mut results = outcome.map(Vec::into_iter);
        for (place, translated) in queue {
            give_way(place).await;
            let returned = match &mut results {
                Ok(results) => results.next().ok_or(UNKNOWN),
                Err(error) => Err(error.clone()),
            };
            if let Some(reply) = replies.get_mut(place) {
                let answer = async { self.bounded_answer(translated, returned?, answered).await };
                *reply = answer.await.unwrap_or_else(|error| error);
            }
        }
    }

    /// Makes the answer to a result, and adds its size to `answered`. Once that has passed the limit of one
    /// answer, values are left out.
    async fn bounded_answer(
        &self,
        translated: Translated,
        returned: Returned,
        answered: &Cell<usize>,
    ) -> Parsed<RespReply> {
        if answered.get() > REDIS_BUFFER_BYTES && matches!(returned, Returned::Content(Some(_))) {
            return Err(RespReply::too_large());
        }
        // Unlike a read, a write cannot be repeated.
        if translated.command.is_read() {
            self.check_memory(answered.get())?;
        }
        // Some entries keep the buffer of their whole record.
        let is_part = matches!(&returned, Returned::Content(Some(it)) if it.omitted.is_some());
        let record = if is_part {
            VALUE_BYTES
        } else {
            returned.size()
        };
        let is_long = are_many(returned.entries());
        let mut reply = off_worker(is_long, || (translated.answer)(returned)).await?;
        let bytes = encoded_bytes(&reply);
        if record >= UNCOUNTED_BYTES && bytes < record / 2 {
            reply.detach();
        }
        answered.set(answered.get() + bytes);
        Ok(reply)
    }
}
