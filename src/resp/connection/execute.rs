//! Runs a list of commands: one alone, those of a transaction, or those of a pipeline that wait for
//! the same key.

use std::cell::Cell;
use std::rc::Rc;
use std::slice::from_ref;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use tokio::task::yield_now;

use super::order::{KeyStages, OrderKinds};
use crate::actors::requests::request::Applied;
use crate::actors::view::off_worker::{are_many, off_worker};
use crate::commands::arguments::{
    KeyArguments, Parsed, TIME_UNKNOWN, Translated, fixed, script_parts,
};
use crate::commands::encoder::encoded_bytes;
use crate::commands::engine::KEYS_AT_ONCE;
use crate::commands::failures::{UNKNOWN, is_huge_key};
use crate::commands::reply::RespReply;
use crate::commands::row::{CommandFlag, CommandRun, RespCommand, SentCommand};
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::record::LONG_REQUEST_STEPS;
use crate::dynamo::transaction::RunStop;
use crate::limits::{REDIS_BUFFER_BYTES, UNCOUNTED_BYTES, VALUE_BYTES};
use crate::resp::client::{WatchedKeys, only_watched};
use crate::resp::commands::run_on_node;
use crate::resp::database::Database;
use crate::resp::space;

use crate::resp::transaction::{ON_STRONG_KEYS, TransactionBody, not_atomic, nothing_applied};
use crate::resp::workspace::Workspace;
use crate::security::tokens::Grant;

/// The commands that wait for each key, with their places among the answers.
type KeyQueues = KeyStages<(usize, Translated)>;

/// The commands that wait for one key.
type KeyQueue = Vec<(usize, Translated)>;

/// The results of commands that ran together, and those commands.
type QueueOutcome = (Parsed<Vec<Returned>>, KeyQueue);

/// Lets the worker's other connections run now and then, in a loop over the commands of a transaction.
pub(super) async fn give_way(commands_done: usize) {
    if commands_done > 0 && commands_done.is_multiple_of(LONG_REQUEST_STEPS) {
        yield_now().await;
    }
}

impl Database {
    /// Runs commands that are not about the connection, in order, and checks their grants. Those on one
    /// key commit together, unless a command on several keys or their order separates them.
    pub(in crate::resp) async fn execute(&self, commands: &[SentCommand]) -> Vec<RespReply> {
        self.execute_joined(commands, &[]).await
    }

    /// Like `execute`, for the joined commands of a pipeline. `seams` are the indexes at which the
    /// commands may be split into separate commits.
    pub(super) async fn execute_joined(
        &self,
        commands: &[SentCommand],
        seams: &[usize],
    ) -> Vec<RespReply> {
        self.node.await_start().await;
        if let ([(command, args)], None) = (commands, &self.collection)
            && let CommandRun::Key(translate) = command.run_for(args)
        {
            let reply = async {
                let (key, translated) = self.translate(command, translate, args).await?;
                let returned = self.run(&key, from_ref(&translated.command)).await?.pop();
                self.bounded_answer(&key, translated, returned.ok_or(UNKNOWN)?, &Cell::new(0))
                    .await
            };
            return vec![reply.await.unwrap_or_else(|error| error)];
        }
        Box::pin(self.execute_in_stages(commands, seams, None)).await
    }

    /// Runs the commands of a MULTI as a transaction, if no watched key has changed. The first reply is the result of
    /// that check. If no key is watched or strong, and the commands cannot be atomic or get no locks, they run one by one.
    pub(super) async fn execute_isolated(
        &self,
        commands: &[SentCommand],
        watched: &WatchedKeys,
    ) -> Vec<RespReply> {
        let keys = commands
            .iter()
            .map(|(command, args)| command.only_key(args));
        let only = only_watched(watched, self.number, keys);
        // Commands on one key need no lock, since they are one write.
        let has_script = (commands.iter()).any(|it| matches!(it.0.run, CommandRun::Script));
        if only.is_none() || has_script {
            let body = TransactionBody::Commands(commands.to_vec(), watched.clone());
            let outcome = self.transact(body).await;
            let may_fall_back =
                watched.is_empty() && self.server.may_fall_back(self.keys_named_by(commands));
            // The strict order needs the locks, and so does a script that may have failed at an undeclared strong key.
            let needs_locks = self.server.has_strict_order
                || has_script && self.server.has_strong_keys(self.number);
            match outcome {
                Ok(Ok(replies)) => return [RespReply::OK].into_iter().chain(replies).collect(),
                Ok(Err(error)) if !may_fall_back || needs_locks || !error.is_try_again() => {
                    return vec![error];
                }
                Ok(Err(_)) | Err(_) if may_fall_back => {
                    self.server.counts.multis_apart.fetch_add(1, Relaxed);
                    return [RespReply::OK]
                        .into_iter()
                        .chain(self.execute(commands).await)
                        .collect();
                }
                Err(why) if watched.is_empty() => return vec![not_atomic(ON_STRONG_KEYS, why)],
                Err(why) if only.is_none() => {
                    return vec![not_atomic("transaction after WATCH", why)];
                }
                Ok(Err(_)) | Err(_) => {}
            }
        }
        self.execute_in_stages(commands, &[], only).await
    }

    /// The version of a `watched` key is a condition for the commands on it, and gets the first answer.
    pub(in crate::resp) async fn execute_in_stages(
        &self,
        commands: &[SentCommand],
        seams: &[usize],
        watched: Option<(Bytes, i64)>,
    ) -> Vec<RespReply> {
        let (mut replies, mut queues) = (Vec::with_capacity(commands.len()), KeyQueues::new());
        let own = Cell::new(0);
        let answered = self.collection.as_ref().map_or(&own, |all| &all.answered);
        let is_watched = watched.is_some();
        if let Some((key, version)) = watched {
            let condition = Translated::ok(KeyCommand::IfVersion(version));
            queues.push(key, OrderKinds::PLAIN, (0, condition));
            replies.push(RespReply::Null);
        }
        let mut rest = commands;
        while let Some(&(command, ref args)) = rest.first() {
            let alike = rest.split_off(..self.count_alike(rest)).unwrap_or_default();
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
                CommandRun::Script if command.only_key(args).is_some() && self.scope.is_none() => {
                    let key = command.only_key(args).cloned().unwrap_or_default();
                    let call = Box::pin(self.script_call(command, args)).await;
                    call.map(|call| queue((key, Translated::plain(KeyCommand::Lua(call)))))
                }
                CommandRun::Keys(_) | CommandRun::Node(_) | CommandRun::Script => {
                    Box::pin(self.drain(&mut queues, seams, &mut replies, answered)).await;
                    for mut reply in Box::pin(self.run_on_several(alike)).await {
                        if answered.get() > REDIS_BUFFER_BYTES {
                            reply = RespReply::too_large();
                        }
                        answered.set(answered.get() + encoded_bytes(&reply));
                        replies.push(reply);
                    }
                    continue;
                }
                CommandRun::Connection => {
                    Err(fixed("ERR this command applies only to a connection"))
                }
            };
            match reply {
                Err(refusal) if is_watched && refusal.is_unsupported() => {
                    return vec![nothing_applied(&refusal)];
                }
                Ok(reply) | Err(reply) => replies.push(reply),
            }
        }
        self.drain(&mut queues, seams, &mut replies, answered).await;
        replies
    }

    /// How many of these commands start together: one, or the scripts of a pipeline that keep to the same
    /// several keys. Those then share their locks.
    fn count_alike(&self, commands: &[SentCommand]) -> usize {
        fn several_keys((command, args): &SentCommand) -> Option<&[Bytes]> {
            let is_script =
                matches!(command.run, CommandRun::Script) && command.only_key(args).is_none();
            is_script.then(|| script_parts(args).ok())?.map(|it| it.0)
        }
        let first = commands
            .first()
            .and_then(several_keys)
            .filter(|_| self.collection.is_none());
        let is_alike = |it: &&SentCommand| first.is_some() && several_keys(it) == first;
        commands.iter().take_while(is_alike).count().max(1)
    }

    /// Runs one command on several keys, or scripts that are alike.
    async fn run_on_several(&self, commands: &[SentCommand]) -> Vec<RespReply> {
        if let Err(revoked) = self.check_token() {
            return vec![revoked; commands.len()];
        }
        let [(command, args)] = commands else {
            return self.run_scripts_on_keys(commands).await;
        };
        let run = match command.run {
            CommandRun::Keys(run) => run,
            CommandRun::Node(handler) => {
                let reply = Box::pin(run_on_node(handler, self.clone(), args.clone())).await;
                return vec![reply.unwrap_or_else(|error| error)];
            }
            CommandRun::Key(_) | CommandRun::Script | CommandRun::Connection => {
                return self.run_scripts_on_keys(commands).await;
            }
        };
        if command.has(CommandFlag::Atomic) && self.scope.is_none() {
            let body = TransactionBody::Commands(commands.to_vec(), WatchedKeys::new());
            if let Ok(replies) = self.transact(body).await {
                return replies.unwrap_or_else(|error| vec![error]);
            }
        }
        vec![run(Rc::new(self.clone()), args.clone()).await]
    }

    async fn translate(
        &self,
        command: &RespCommand,
        translate: fn(KeyArguments<'_>) -> Parsed<Translated>,
        args: &[Bytes],
    ) -> Parsed<(Bytes, Translated)> {
        let (key, rest) = command.key_and_rest(args)?;
        self.check(key, command.grant.unwrap_or(Grant::Read))?;
        let (name, time, seed) = (command.name, self.node.time(), self.next_seed());
        let mut translated = translate(KeyArguments {
            name,
            words: args,
            rest,
            now: &|| self.workspace().map_or_else(|| time.now(), Workspace::time),
            seed,
        });
        if translated
            .as_ref()
            .is_err_and(|error| *error == TIME_UNKNOWN)
        {
            if let Some(workspace) = self.workspace() {
                return Err(workspace.stop(RunStop::Failed(TIME_UNKNOWN)));
            }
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
        queues: &mut KeyQueues,
        seams: &[usize],
        replies: &mut [RespReply],
        answered: &Cell<usize>,
    ) {
        let run =
            async |(key, queue): (Bytes, KeyQueue)| (self.run_queue(&key, queue, seams).await, key);
        for mut stage in queues.take() {
            // Nearly every call has one key, and then needs no set of futures.
            if stage.len() > 1 {
                let mut running = stream::iter(stage).map(&run).buffer_unordered(KEYS_AT_ONCE);
                while let Some((parts, key)) = running.next().await {
                    for done in parts {
                        self.fill(&key, done, replies, answered).await;
                    }
                }
            } else if let Some(only) = stage.pop() {
                let (parts, key) = run(only).await;
                for done in parts {
                    self.fill(&key, done, replies, answered).await;
                }
            }
        }
    }

    /// Runs the commands on a key together. If the disks are known to be full, or the combined write is refused for
    /// lack of space or as too much for a huge key, splits the commands at `seams` and runs each part separately.
    async fn run_queue(
        &self,
        key: &[u8],
        mut queue: KeyQueue,
        seams: &[usize],
    ) -> Vec<QueueOutcome> {
        if seams.is_empty() || !self.are_disks_full() {
            let outcome = self.run_together(key, &queue).await;
            let error = outcome.as_ref().err().filter(|_| !seams.is_empty());
            if outcome.is_ok() {
                return vec![(outcome, queue)];
            } else if !error.is_some_and(|it| space::is_refusal(it, Applied::No) || is_huge_key(it))
            {
                return Box::pin(self.repeat_reads(key, (outcome, queue))).await;
            }
        }
        let mut done = Vec::new();
        for end in seams.iter().chain([&usize::MAX]) {
            let length = queue.partition_point(|(place, _)| place < end);
            let part: KeyQueue = queue.drain(..length).collect();
            if !part.is_empty() {
                let outcome = Box::pin(self.run_together(key, &part)).await;
                done.extend(Box::pin(self.repeat_reads(key, (outcome, part))).await);
            }
        }
        done
    }

    /// If a group of commands was refused for lack of space, runs its reads again. A read is not
    /// repeated if it could see a write that comes after it in the group. The writes are not repeated
    /// one by one, because the writes of a MULTI must fail together.
    async fn repeat_reads(
        &self,
        key: &[u8],
        (outcome, mut all): QueueOutcome,
    ) -> Vec<QueueOutcome> {
        let last_write = all.iter().rposition(|(_, one)| !one.command.is_read());
        let from = match (&outcome, last_write) {
            (Err(error), Some(_)) if space::is_refusal(error, Applied::No) => 0,
            (Err(error), Some(last)) if space::is_refusal(error, Applied::Unknown) => last,
            _ => all.len(),
        };
        let reads = all.extract_if(from.., |(_, one)| one.command.is_read());
        let reads: KeyQueue = reads.collect();
        let mut done = vec![(outcome, all)];
        if !reads.is_empty() {
            done.push((self.run_together(key, &reads).await, reads));
        }
        done
    }

    async fn run_together(&self, key: &[u8], queue: &KeyQueue) -> Parsed<Vec<Returned>> {
        let commands: Vec<_> = queue.iter().map(|(_, one)| one.command.clone()).collect();
        if commands.iter().any(|one| matches!(one, KeyCommand::Lua(_))) {
            Box::pin(self.run_scripts(key, &commands)).await
        } else {
            self.run(key, &commands).await
        }
    }

    async fn fill(
        &self,
        key: &[u8],
        (outcome, queue): QueueOutcome,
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
                let answer = async {
                    self.bounded_answer(key, translated, returned?, answered)
                        .await
                };
                *reply = answer.await.unwrap_or_else(|error| error);
            }
        }
    }

    /// Makes the answer to a result, and adds its size to `answered`. Once that has passed the limit of one
    /// answer, values are left out.
    async fn bounded_answer(
        &self,
        key: &[u8],
        translated: Translated,
        returned: Returned,
        answered: &Cell<usize>,
    ) -> Parsed<RespReply> {
        if matches!(returned, Returned::Taken(_)) {
            return self.holding(key, returned, translated.answer);
        } else if answered.get() > REDIS_BUFFER_BYTES
            && matches!(returned, Returned::Content(Some(_)))
        {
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
