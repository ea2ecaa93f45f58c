//! Runs commands on the ring: one on several keys, or those of a transaction on one key.

use std::cell::Cell;
use std::mem::take;
use std::rc::Rc;

use bytes::Bytes;
use tokio::task::yield_now;

use crate::actors::view::off_worker::{are_many, off_worker};
use crate::commands::arguments::{KeyArguments, Parsed, TIME_UNKNOWN, Translated};
use crate::commands::encoder::encoded_bytes;
use crate::commands::failures::UNKNOWN;
use crate::commands::reply::RespReply;
use crate::commands::row::{CommandRun, RespCommand, SentCommand};
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::record::LONG_REQUEST_STEPS;
use crate::limits::{REDIS_BUFFER_BYTES, UNCOUNTED_BYTES, VALUE_BYTES};
use crate::resp::commands::run_on_node;
use crate::resp::database::Database;

use crate::security::tokens::Grant;

/// The commands that wait for a key, with their places among the answers.
type KeyQueue = Vec<(usize, Translated)>;

/// Lets the worker's other connections run now and then, in a loop over the commands of a transaction.
async fn give_way(commands_done: usize) {
    if commands_done > 0 && commands_done.is_multiple_of(LONG_REQUEST_STEPS) {
        yield_now().await;
    }
}

impl Database {
    /// Runs commands in order, and checks their grants. Unless there is only one, all are on the same key, and commit
    /// together. The version of a `watched` key is a condition for them, and gets the first answer.
    pub(in crate::resp) async fn execute(
        &self,
        commands: &[SentCommand],
        watched: Option<(Bytes, i64)>,
    ) -> Vec<RespReply> {
        self.node.await_start().await;
        let (mut replies, mut queue, mut key) = (Vec::new(), KeyQueue::new(), Bytes::new());
        let (is_watched, answered) = (watched.is_some(), Cell::new(0));
        if let Some((watched, version)) = watched {
            key = watched;
            queue.push((0, Translated::ok(KeyCommand::IfVersion(version))));
            replies.push(RespReply::Null);
        }
        for (command, args) in commands {
            give_way(replies.len()).await;
            let translated = match (command.run_for(args), command.only_key(args)) {
                (CommandRun::Key(translate), _) => self.translate(command, translate, args).await,
                (CommandRun::Script, Some(key)) => {
                    let call = Box::pin(self.script_call(command, args)).await;
                    call.map(|call| (key.clone(), Translated::plain(KeyCommand::Lua(call))))
                }
                _ => {
                    self.drain(&key, take(&mut queue), &mut replies, &answered)
                        .await;
                    Err(Box::pin(self.run_on_several(command, args)).await)
                }
            };
            match translated {
                Ok((named, translated)) => {
                    key = named;
                    queue.push((replies.len(), translated));
                    replies.push(RespReply::Null);
                }
                Err(refusal) if is_watched && refusal.is_unsupported() => {
                    let why = String::from_utf8_lossy(refusal.error_text().unwrap_or_default());
                    return vec![RespReply::error(format!("{why} (nothing was applied)"))];
                }
                Err(reply) => replies.push(reply),
            }
        }
        self.drain(&key, queue, &mut replies, &answered).await;
        replies
    }

    /// Runs a command on several keys, or one for the node.
    pub(in crate::resp) async fn run_on_several(
        &self,
        command: &RespCommand,
        args: &[Bytes],
    ) -> RespReply {
        if let Err(revoked) = self.check_token() {
            return revoked;
        }
        match command.run {
            CommandRun::Keys(run) => run(Rc::new(self.clone()), args.to_vec()).await,
            CommandRun::Node(handler) => {
                let reply = Box::pin(run_on_node(handler, self.clone(), args.to_vec())).await;
                reply.unwrap_or_else(|error| error)
            }
            CommandRun::Key(_) | CommandRun::Script | CommandRun::Connection => UNKNOWN,
        }
    }

    async fn translate(
        &self,
        command: &RespCommand,
        translate: fn(KeyArguments<'_>) -> Parsed<Translated>,
        args: &[Bytes],
    ) -> Parsed<(Bytes, Translated)> {
        let (key, rest) = command.key_and_rest(args)?;
        self.check(key, command.grant.unwrap_or(Grant::Read))?;
        let (name, time, seed) = (command.name, self.node.time(), fastrand::u64(..));
        let mut translated = translate(KeyArguments {
            name,
            words: args,
            rest,
            now: &|| time.now(),
            seed,
        });
        if translated
            .as_ref()
            .is_err_and(|error| *error == TIME_UNKNOWN)
        {
            let now = time.wait().await;
            translated = translate(KeyArguments {
                name,
                words: args,
                rest,
                now: &|| now,
                seed,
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
        key: &[u8],
        queue: KeyQueue,
        replies: &mut [RespReply],
        answered: &Cell<usize>,
    ) {
        let commands: Vec<_> = queue.iter().map(|(_, one)| one.command.clone()).collect();
        let outcome = if commands.iter().any(|one| matches!(one, KeyCommand::Lua(_))) {
            Box::pin(self.run_scripts(key, &commands)).await
        } else if commands.is_empty() {
            return;
        } else {
            self.run(key, &commands).await
        };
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
