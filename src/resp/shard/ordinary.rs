//! Sends each command to the engine that has its keys, in a cluster whose rules make some Redis keys ordinary.
//!
//! A command or a transaction on one ordinary key is one write of the ring. One on several keys, of which any is ordinary,
//! runs key by key, and each key in its own engine. A script or a `WATCH` on such keys is refused (P18).

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use super::{RoutedCommand, ShardWork};
use crate::actors::requests::shard_coordinator::MOVE_PAUSE;
use crate::clock::monotonic;
use crate::commands::arguments::{Parsed, fixed};
use crate::commands::encoder::{RespVersion, encoded_bytes};
use crate::commands::failures::{MOVED, not_atomic};
use crate::commands::grants::{prefix_of, record_of};
use crate::commands::reply::RespReply;
use crate::commands::row::{CommandFlag, CommandRun};
use crate::commands::table::find;
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::{DEFAULT_PREFIX, KeyEngineKind, KeyTable, MoveStage};
use crate::limits::REDIS_KEYS_AT_ONCE;
use crate::limits::REDIS_REPLY_BYTES;
use crate::resp::client::{WatchedKeys, only_watched};
use crate::resp::collection::ReplyCollection;
use crate::resp::database::{Database, PATIENCE};
use crate::security::tokens::Grant;

pub(in crate::resp) const UPGRADING: RespReply = fixed(
    "LOADING this request waits until the upgrade has moved its keys to the shard, and nothing was applied; see `quorate strong list`",
);

/// Why a script or a `WATCH` is refused.
pub(in crate::resp) const ORDINARY_KEY: &str = "it uses an ordinary key without declaring it, or beside other keys or a command without a key; `quorate strong list` shows the exceptions";

impl RoutedCommand {
    pub(super) fn records(&self) -> impl Iterator<Item = Bytes> {
        let keys = self.row.all_keys_of(&self.sent.words);
        keys.map(|key| record_of(self.sent.database, key))
    }

    /// Whether it lists, counts or flushes keys.
    fn walks(&self) -> bool {
        matches!(self.row.run, CommandRun::Keys(_)) && self.records().next().is_none()
    }

    fn is_script(&self) -> bool {
        matches!(self.row.run, CommandRun::Script)
    }

    /// A script, a removal or a push may release a lock or a job, so it must not overtake commands of another kind.
    fn kind(&self) -> [bool; 3] {
        [
            self.is_script(),
            (self.row.removes)(&self.sent.words),
            self.row.has(CommandFlag::Pushes),
        ]
    }

    fn only_key(&self) -> Option<(u8, &Bytes)> {
        Some((self.sent.database, self.row.only_key(&self.sent.words)?))
    }
}

impl ShardWork {
    /// The shard if that may serve all its keys, and `None` while it must wait for a move. Only the leader finds out which
    /// keys a request uses without naming them.
    fn engine(&self, view: &View) -> Option<KeyEngineKind> {
        let table = view.key_table();
        let watched = self.watched.iter().flat_map(WatchedKeys::keys);
        let watched = watched.map(|(database, key)| record_of(*database, key));
        let mut is_ordinary = view.awaits_shard();
        for command in self.commands.iter().filter(|it| it.walks()) {
            let prefix = prefix_of(command.sent.database);
            let reached = if command.row.name == "flushall" {
                DEFAULT_PREFIX.as_bytes()
            } else {
                &prefix
            };
            // A flush of the ring would miss the former strong keys.
            if table.upgrade.is_running() && view.has_closed_keys(reached) {
                return None;
            }
            is_ordinary |= !table.overlaps_shard(&prefix);
        }
        for record in watched.chain(self.commands.iter().flat_map(RoutedCommand::records)) {
            is_ordinary |= view.engine_of(&record)? == KeyEngineKind::Ring;
        }
        if is_ordinary {
            Some(KeyEngineKind::Ring)
        } else if self.refused_under == Some(table.changed) {
            (table.stage != MoveStage::Closed).then_some(KeyEngineKind::Ring)
        } else {
            Some(KeyEngineKind::Shard)
        }
    }

    /// One command of a transaction, as a transaction of its own. So it never blocks.
    fn of(&self, command: &RoutedCommand) -> Self {
        Self {
            caller: self.caller.clone(),
            tracked: self.tracked.clone(),
            watched: Some(WatchedKeys::new()),
            commands: vec![command.clone()],
            refused_under: None,
        }
    }
}

impl Database {
    /// Runs some of the first works. Removes those that have ended, and returns their results. If the connection must close,
    /// no later work may run.
    pub(in crate::resp) async fn run_works(
        &mut self,
        works: &mut VecDeque<ShardWork>,
    ) -> Parsed<Vec<RespReply>> {
        let view = self.server.view.load();
        let has_exceptions = view.key_table().has_redis_exceptions();
        let is_strong = |it: &&ShardWork| {
            it.refused_under.is_none()
                && (!has_exceptions || it.engine(&view) == Some(KeyEngineKind::Shard))
        };
        if let strong @ 1.. = works.iter().take_while(is_strong).count() {
            drop(view);
            return self.run_on_shard(works, strong).await;
        }
        let together = works.drain(..Self::count_unrelated(works, &view));
        let results =
            Box::pin(try_join_all(together.map(|it| self.clone().run_to_end(it)))).await?;
        Ok(results.into_iter().flatten().collect())
    }

    /// How many of the first works may run at once. They are commands of one kind on different ordinary keys.
    fn count_unrelated(works: &VecDeque<ShardWork>, view: &View) -> usize {
        let (mut keys, mut first) = (Vec::new(), None);
        for work in works.iter().take(REDIS_KEYS_AT_ONCE) {
            let (None, [command]) = (&work.watched, &work.commands[..]) else {
                break;
            };
            let key = command.only_key().filter(|it| !keys.contains(it));
            let is_alike = *first.get_or_insert(command.kind()) == command.kind();
            if key.is_none() || !is_alike || work.engine(view) != Some(KeyEngineKind::Ring) {
                break;
            }
            keys.extend(key);
        }
        keys.len().max(1).min(works.len())
    }

    /// Runs a work, and again whenever it has met a move.
    async fn run_to_end(mut self, work: ShardWork) -> Parsed<Vec<RespReply>> {
        let (until, mut works) = (Instant::now() + PATIENCE, VecDeque::from([work]));
        while let Some(work) = works.front().filter(|_| Instant::now() < until) {
            let view = self.server.view.load();
            let results = match work.engine(&view) {
                Some(KeyEngineKind::Ring) => self.run_ordinary(work, view.key_table()).await?,
                Some(KeyEngineKind::Shard) => {
                    let results = self.run_on_shard(&mut works, 1).await?;
                    works.is_empty().then_some(results)
                }
                None => None,
            };
            if let Some(results) = results {
                return Ok(results);
            }
            sleep(MOVE_PAUSE).await;
        }
        let is_upgrading = self.server.view.load().key_table().upgrade.is_running();
        Ok(vec![if is_upgrading { UPGRADING } else { MOVED }])
    }

    /// Runs a work that has an ordinary key. `None` if it has met a move, and has had no effect.
    async fn run_ordinary(
        &self,
        work: &ShardWork,
        table: &KeyTable,
    ) -> Parsed<Option<Vec<RespReply>>> {
        let mut keys = work.commands.iter().map(RoutedCommand::only_key);
        let is_ordinary = |(database, key): (u8, &Bytes)| {
            table.holder_of(&record_of(database, key)) == KeyEngineKind::Ring
        };
        let is_on_one_key = (keys.next())
            .is_none_or(|first| first.is_some_and(is_ordinary) && keys.all(|it| it == first));
        let watched = work.watched.as_ref().filter(|it| !it.is_empty());
        let database = self.for_work(work, is_on_one_key);
        let names = work.commands.iter().map(|it| it.only_key().map(|it| it.1));
        let condition =
            watched.map(|it| only_watched(it, database.number, names).filter(|_| is_on_one_key));
        let refusal = match (condition.as_ref(), work.commands.len()) {
            (Some(None), _) => "transaction after WATCH",
            (None, 2..) if !is_on_one_key => return self.run_key_by_key(work).await.map(Some),
            (None, _) if !is_on_one_key && work.commands.iter().any(RoutedCommand::is_script) => {
                "script"
            }
            _ => {
                return Ok(database
                    .run_together_on_ring(work, condition.flatten())
                    .await);
            }
        };
        // The upgrade is about to make its keys strong.
        if table.upgrade.is_running() {
            return Ok(None);
        }
        let refusal = not_atomic(refusal, ORDINARY_KEY);
        let sender = (work.caller.as_ref(), &*self.client);
        match (&work.watched, work.commands.first()) {
            (None, Some(it)) => {
                self.server
                    .note_answer((Some(it.row), &it.sent.words), &refusal, sender);
            }
            _ => self
                .server
                .note_answer((None, &[Bytes::from("exec")]), &refusal, sender),
        }
        Ok(Some(vec![refusal]))
    }

    /// A request on one key goes to the ring alone, so that all of it runs in one engine.
    fn for_work(&self, work: &ShardWork, is_on_one_key: bool) -> Self {
        let first = work.commands.first().map(|it| &it.sent);
        let watched = work.watched.iter().flat_map(WatchedKeys::keys).next();
        let pool = || self.server.connections.traffic().replies.clone();
        let is_several = !is_on_one_key || work.commands.len() > 1;
        Self {
            shard: self.shard.clone().filter(|_| !is_on_one_key),
            number: first
                .map(|it| it.database)
                .or(watched.map(|it| it.0))
                .unwrap_or(0),
            version: if first.is_some_and(|it| it.is_resp3) {
                RespVersion::Three
            } else {
                RespVersion::Two
            },
            caller: work.caller.clone(),
            collection: is_several.then(|| Rc::new(ReplyCollection::new(pool()))),
            ..self.clone()
        }
    }

    async fn run_together_on_ring(
        &self,
        work: &ShardWork,
        condition: Option<(Bytes, i64)>,
    ) -> Option<Vec<RespReply>> {
        // A script may have its source in the place of its hash by now.
        let command = |it: &RoutedCommand| {
            let resolved = find(&it.sent.words).ok().filter(|_| it.is_script());
            (resolved.unwrap_or(it.row), it.sent.words.clone())
        };
        let (commands, began) = (
            Vec::from_iter(work.commands.iter().map(command)),
            monotonic(),
        );
        let needs_verdict = work.watched.is_some() && condition.is_none();
        let mut replies = self.execute(&commands, condition).await;
        if self.shard.is_none() && replies.contains(&MOVED) {
            return None;
        }
        let sender = (self.caller.as_ref(), &*self.client);
        for (command, reply) in work.commands.iter().rev().zip(replies.iter().rev()) {
            (self.server).note_answer((Some(command.row), &command.sent.words), reply, sender);
            if let Some(tracked) = &work.tracked {
                (command.records()).for_each(|it| self.server.tracker.note_ordinary(it, tracked));
            }
        }
        if let Some((_, words)) = commands.first() {
            (self.server.slowlog).note(words, monotonic().duration_since(began), sender);
        }
        if needs_verdict {
            replies.insert(0, RespReply::OK);
        } else if work.watched.is_some() && replies.first() != Some(&RespReply::OK) {
            replies.truncate(1);
        }
        Some(replies)
    }

    async fn run_key_by_key(&self, transaction: &ShardWork) -> Parsed<Vec<RespReply>> {
        self.server.counts.multis_apart.fetch_add(1, Relaxed);
        let mut results = vec![RespReply::OK];
        let mut bytes = 0;
        for command in &transaction.commands {
            // The last result is the command's reply, or the refusal of its transaction.
            let mut replies = Box::pin(self.clone().run_to_end(transaction.of(command))).await?;
            let reply = replies.pop().ok_or(RespReply::HangUp)?;
            bytes += encoded_bytes(&reply);
            results.push(if bytes <= REDIS_REPLY_BYTES {
                reply
            } else {
                RespReply::too_large()
            });
        }
        Ok(results)
    }

    /// Runs commands on a key in the engine that has it. On the shard each is a request of its own, and a pop is final.
    pub(in crate::resp) async fn run_in_any_engine(
        &self,
        key: &[u8],
        commands: &[KeyCommand],
    ) -> Parsed<Vec<Returned>> {
        let writes = commands.iter().any(KeyCommand::writes);
        let record = self.key(key, if writes { Grant::Write } else { Grant::Read })?;
        let (mut results, until) = (Vec::new(), Instant::now() + PATIENCE);
        while let Some(rest @ [next, ..]) = commands.get(results.len()..) {
            let engine = self.server.view.load().engine_of(record.as_bytes());
            let outcome = match engine {
                Some(KeyEngineKind::Ring) => {
                    let on_ring = Self {
                        shard: None,
                        ..self.clone()
                    };
                    Box::pin(on_ring.run(key, rest)).await
                }
                Some(KeyEngineKind::Shard) => {
                    let mut command = next.clone();
                    command.make_final();
                    self.run_one_on_shard(key, &command)
                        .await
                        .map(|it| vec![it])
                }
                None => Err(MOVED),
            };
            match outcome {
                Err(why) if why == MOVED && Instant::now() < until => sleep(MOVE_PAUSE).await,
                // The ring has fewer results if it declines the commands.
                Ok(last) if engine == Some(KeyEngineKind::Ring) => {
                    return Ok([results, last].concat());
                }
                outcome => results.extend(outcome?),
            }
        }
        Ok(results)
    }
}
