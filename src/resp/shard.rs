//! Runs a connection's commands on the shard. The node resolves scripts and answers what needs no key.

mod homes;
mod ordinary;
mod record;

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::oneshot;

use self::homes::{HomeSearch, at_home, site_reply};
pub(super) use self::ordinary::{ORDINARY_KEY, UPGRADING};
use super::client::{TrackedCommands, WatchedKeys};
use super::database::Database;
use crate::actors::shard::forwarder::{Forward, Forwarded, ForwardedReplies};
use crate::clock::monotonic;
use crate::commands::arguments::{Parsed, SYNTAX, fixed, is, script_parts};
use crate::commands::encoder::RespVersion;
use crate::commands::failures::MOVED;
use crate::commands::grants::record_of;
use crate::commands::reply::RespReply;
use crate::commands::row::{CommandFlag, CommandRun, RespCommand};
use crate::dynamo::command::{KeyCommand, Returned};
use crate::dynamo::key::Key;
use crate::dynamo::ring::{KeyEngineKind, shares_shard_keys};
use crate::dynamo::sites::{KeyUse, Linking, SiteName, SiteRefusal};
use crate::security::tokens::{Caller, Grant};
use crate::shard::refusing_table;
use crate::shard::{ShardBatch, ShardCommand, ShardKeyName, ShardRequest};

/// A batch takes no further command once its words have this size.
const BATCH_BYTES: usize = 1 << 20;

/// One command, or one transaction.
pub(super) struct ShardWork {
    pub(super) caller: Option<Arc<Caller>>,
    pub(super) tracked: Option<TrackedCommands>,
    /// Present for a transaction, whose first result is `OK` if its commands have run.
    pub(super) watched: Option<WatchedKeys>,
    pub(super) commands: Vec<RoutedCommand>,
    /// The epoch of the table under which the leader has refused it, since it does not serve one of its keys.
    pub(super) refused_under: Option<u64>,
}

#[derive(Clone)]
pub(super) struct RoutedCommand {
    row: &'static RespCommand,
    sent: Arc<ShardCommand>,
    route: CommandRoute,
}

#[derive(Clone)]
enum CommandRoute {
    Shard,
    /// It names a script that this node has not checked yet.
    Unresolved,
    /// It runs at this node, after the transaction that it is a part of.
    Node,
    Refused(RespReply),
}

impl RoutedCommand {
    pub(super) fn new(
        row: &'static RespCommand,
        database: u8,
        version: RespVersion,
        words: Vec<Bytes>,
    ) -> Self {
        let route = if matches!(row.run, CommandRun::Script) {
            CommandRoute::Unresolved
        } else if row.runs_at_once() {
            CommandRoute::Shard
        } else {
            CommandRoute::Node
        };
        let sent = Arc::new(ShardCommand {
            database,
            is_resp3: version == RespVersion::Three,
            words,
        });
        Self { row, sent, route }
    }

    fn is_sent(&self) -> bool {
        matches!(self.route, CommandRoute::Shard)
    }
}

impl ShardWork {
    /// The memory that its arguments take.
    pub(super) fn bytes(&self) -> usize {
        let words = self.commands.iter().flat_map(|it| &it.sent.words);
        words.map(|word| size_of::<Bytes>() + word.len()).sum()
    }

    pub(super) fn may_wait(&self) -> bool {
        self.commands.first().is_some_and(|it| it.row.may_wait())
    }

    fn tracking_number(&self) -> Option<u64> {
        self.tracked.as_ref().map(|it| it.tracking.number)
    }

    fn is_sent(&self) -> bool {
        self.watched.is_some() || self.commands.iter().any(RoutedCommand::is_sent)
    }

    /// The other site that runs it, and a record that this one decides.
    fn home(&self, linking: &Linking) -> Parsed<Option<(SiteName, Bytes)>> {
        let mut search = HomeSearch::new(linking);
        for (database, key) in self.watched.iter().flat_map(WatchedKeys::keys) {
            search.add(record_of(*database, key), KeyUse::FreshRead)?;
        }
        for command in self.commands.iter().filter(|it| it.row.runs_at_once()) {
            search.add_command(command.row, &command.sent)?;
        }
        Ok(search.home())
    }

    /// `None` for a command that this node has refused.
    fn request(&self, home: Option<&SiteName>) -> Option<ShardRequest> {
        let sent = self.commands.iter().filter(|it| it.is_sent());
        let mut sent = sent.map(|it| it.sent.clone());
        let Some(watched) = &self.watched else {
            return sent.next().map(ShardRequest::Command);
        };
        let watched = watched.iter().map(|((database, key), version)| {
            let (database, key) = (*database, key.clone());
            (ShardKeyName { database, key }, at_home(*version, home))
        });
        Some(ShardRequest::Transaction(watched.collect(), sent.collect()))
    }
}

/// How many of these works go into the next batch.
fn batch_length(works: &VecDeque<ShardWork>) -> usize {
    let Some(first) = works.front().filter(|it| !it.may_wait()) else {
        return works.len().min(1);
    };
    let mut bytes = 0;
    let joins = |work: &&ShardWork| {
        let has_room = bytes < BATCH_BYTES;
        bytes += work.bytes();
        has_room
            && !work.may_wait()
            && work.caller == first.caller
            && work.tracking_number() == first.tracking_number()
    };
    works.iter().take_while(joins).count()
}

impl Database {
    /// Runs up to `most` of the first works as one batch. Removes those that have ended, and returns their results. If the
    /// connection must close, no later work may run, since the client has sent them in an order.
    async fn run_on_shard(
        &mut self,
        works: &mut VecDeque<ShardWork>,
        most: usize,
    ) -> Parsed<Vec<RespReply>> {
        let (began, mut count) = (monotonic(), batch_length(works).min(most));
        let home = self.with_linking(|linking| {
            let first = works.front().map_or(Ok(None), |it| it.home(linking));
            let site = |home: Parsed<Option<(SiteName, _)>>| home.map(|it| it.map(|it| it.0));
            let joins = |work: &&ShardWork| site(work.home(linking)) == site(first.clone());
            count = count.min(1 + works.range(..count).skip(1).take_while(joins).count());
            first
        });
        let may_wait = works.front().is_some_and(ShardWork::may_wait);
        self.caller = works.front().and_then(|it| it.caller.clone());
        for command in works.range_mut(..count).flat_map(|it| &mut it.commands) {
            if command.row.is_alone && self.server.pops.is_stopping() {
                return Err(RespReply::HangUp);
            } else if !matches!(command.route, CommandRoute::Shard) {
                Box::pin(self.resolve(command)).await;
            }
        }
        let replies = match home {
            Ok(home) => self.forward_works((works, count), home).await,
            Err(refusal) => Err(refusal),
        };
        let flushed_at = replies.as_ref().ok().and_then(|it| it.flushed_at);
        let mut batch = self.answered_batch(began, flushed_at);
        let mut replies = match replies {
            Ok(answer) => Ok(answer.replies.into_iter()),
            Err(RespReply::HangUp) => {
                for work in works.range(..count) {
                    self.record(work, &[RespReply::HangUp], &mut batch);
                }
                return Err(RespReply::HangUp);
            }
            Err(refusal) => Err(refusal),
        };
        let mut results = Vec::with_capacity(count);
        for place in 0..count {
            let Some(work) = works.front_mut() else { break };
            let mut refused_under = None;
            let mut next = || match &mut replies {
                Ok(replies) => replies.next().filter(|it| {
                    refused_under = table_that_refused(it);
                    refused_under.is_none()
                }),
                Err(refusal) => Some(refusal.clone()),
            };
            let earlier = results.len();
            if !self.finish(work, &mut next, &mut results).await {
                work.refused_under = refused_under;
                break;
            }
            self.record(work, results.get(earlier..).unwrap_or_default(), &mut batch);
            if let Some(first) = work.commands.first().filter(|_| place == 0 && !may_wait) {
                let sender = (self.caller.as_ref(), &*self.client);
                (self.server.slowlog).note(&first.sent.words, batch.took, sender);
            }
            works.pop_front();
        }
        Ok(results)
    }

    /// Finds a home, if the sites share keys of the shard.
    fn with_linking<T>(
        &self,
        find: impl FnOnce(&Linking) -> Parsed<Option<T>>,
    ) -> Parsed<Option<T>> {
        let view = self.server.view.load();
        let linking = view.linking().filter(|it| shares_shard_keys(it));
        linking.map_or(Ok(None), find)
    }

    /// Forwards so many of the first works.
    async fn forward_works(
        &self,
        (works, count): (&VecDeque<ShardWork>, usize),
        home: Option<(SiteName, Bytes)>,
    ) -> Parsed<ForwardedReplies> {
        let (first, site) = (works.front(), home.as_ref().map(|it| &it.0));
        let may_wait = first.is_some_and(ShardWork::may_wait);
        let requests = Vec::from_iter(works.range(..count).filter_map(|it| it.request(site)));
        if let Some(command) = first
            .and_then(|it| it.commands.first())
            .filter(|_| may_wait)
        {
            self.client.state().awaited = command.records().collect();
        }
        let replies = match first.and_then(|it| it.tracked.as_ref()) {
            None => self.forward_as((site, None), requests, may_wait).await,
            Some(first) => {
                Box::pin(self.forward_tracked((site, first), requests, may_wait, works)).await
            }
        };
        if may_wait {
            self.client.state().awaited = Vec::new();
        }
        let replies = replies?;
        let mut commands = works.range(..count).flat_map(|it| &it.commands);
        if let Some((site, record)) = home.filter(|_| commands.any(|it| !it.row.only_reads()))
            && let Ok(key) = Key::new(record)
        {
            self.client
                .state()
                .homes
                .insert((site, KeyEngineKind::Shard), (key, 0));
        }
        Ok(replies)
    }

    /// Gives a script its source. One that an earlier command of its transaction loads is known by then.
    async fn resolve(&self, command: &mut RoutedCommand) {
        match (&command.route, &command.sent.words[..]) {
            (CommandRoute::Node, [name, word, source])
                if is(name, "script") && is(word, "load") =>
            {
                drop(self.server.scripts.remember(source));
            }
            (CommandRoute::Unresolved, _) => {
                let words = &mut Arc::make_mut(&mut command.sent).words;
                let resolved = self.insert_source(command.row, words).await;
                command.route =
                    resolved.map_or_else(CommandRoute::Refused, |()| CommandRoute::Shard);
            }
            _ => {}
        }
    }

    async fn insert_source(&self, row: &RespCommand, words: &mut [Bytes]) -> Parsed<()> {
        script_parts(words)?;
        let [name, script, ..] = words else {
            return Err(SYNTAX);
        };
        if !row.has(CommandFlag::ByHash) {
            return self.server.scripts.remember(script).map(drop);
        }
        let source = self.find_script(script).await?;
        *script = source.ok_or(fixed("NOSCRIPT No matching script. Please use EVAL."))?;
        *name = Bytes::from(if row.grant == Some(Grant::Read) {
            "eval_ro"
        } else {
            "eval"
        });
        Ok(())
    }

    /// Adds the results of a work. Returns false if the shard has not run it.
    async fn finish(
        &self,
        work: &ShardWork,
        next_reply: &mut impl FnMut() -> Option<RespReply>,
        results: &mut Vec<RespReply>,
    ) -> bool {
        if work.watched.is_some() {
            let Some(verdict) = next_reply() else {
                return false;
            };
            let has_run = matches!(&verdict, RespReply::Encoded(it) if it == "+OK\r\n");
            let has_changed = matches!(&verdict, RespReply::Encoded(it) if it == "*-1\r\n");
            if !has_run {
                results.push(if has_changed {
                    RespReply::NullArray
                } else {
                    verdict
                });
                return true;
            }
            results.push(RespReply::OK);
        }
        for RoutedCommand { row, sent, route } in &work.commands {
            let reply = match route {
                CommandRoute::Refused(refusal) => Some(refusal.clone()),
                CommandRoute::Node => {
                    let database = Self {
                        number: sent.database,
                        ..self.clone()
                    };
                    Some(Box::pin(database.run_on_several(row, &sent.words)).await)
                }
                CommandRoute::Shard | CommandRoute::Unresolved => next_reply(),
            };
            let Some(reply) = reply else { return false };
            let sender = (self.caller.as_ref(), &*self.client);
            (self.server).note_answer((Some(row), &sent.words), &reply, sender);
            results.push(reply);
        }
        true
    }

    /// Forwards the requests of the first works, and notes their keys for the client's cache.
    async fn forward_tracked(
        &self,
        (home, first): (Option<&SiteName>, &TrackedCommands),
        requests: Vec<ShardRequest>,
        may_wait: bool,
        works: &VecDeque<ShardWork>,
    ) -> Parsed<ForwardedReplies> {
        let tracker = &self.server.tracker;
        tracker.begin(&first.tracking).await;
        let (clears, moment) = (tracker.clears(), home.map(|_| tracker.last_notice()));
        let author = tracker.author_of(&first.tracking);
        let mut answer = self
            .forward_as((home, Some(author)), requests, may_wait)
            .await?;
        let sent = works.iter().filter(|it| it.is_sent());
        for (mut report, tracked) in answer
            .reports
            .drain(..)
            .zip(sent.flat_map(|it| &it.tracked))
        {
            report.moment = moment.unwrap_or(report.moment);
            tracker.note_report(report, tracked, clears);
        }
        Ok(answer)
    }

    /// The error is [`RespReply::HangUp`] if the requests may have run.
    pub(super) async fn forward(
        &self,
        requests: Vec<ShardRequest>,
        may_wait: bool,
    ) -> Parsed<Vec<RespReply>> {
        Ok(self
            .forward_as((None, None), requests, may_wait)
            .await?
            .replies)
    }

    async fn forward_as(
        &self,
        (home, author): (Option<&SiteName>, Option<u64>),
        requests: Vec<ShardRequest>,
        may_wait: bool,
    ) -> Parsed<ForwardedReplies> {
        self.check_token()?;
        if requests.is_empty() {
            return Ok(ForwardedReplies::default());
        }
        let ways = self.shard.as_ref().ok_or(RespReply::HangUp)?;
        let other = home
            .map(|it| ways.homes.forwarder(it).map_err(site_reply))
            .transpose()?;
        let shard = other.as_ref().unwrap_or(&ways.own);
        let grants = self.caller.clone();
        let (done, outcome) = oneshot::channel();
        let (waiting, waits_until) = may_wait.then(oneshot::channel).unzip();
        shard.do_send(Forward {
            batch: ShardBatch {
                grants,
                requests,
                author,
            }
            .into(),
            done,
            waits_until,
        });
        let (mut outcome, mut interruption) = (pin!(outcome), RespReply::HangUp);
        let outcome = if may_wait {
            let _counted = self.count_blocked();
            tokio::select! {
                biased;
                outcome = &mut outcome => outcome,
                why = self.interruption() => {
                    interruption = why;
                    drop(waiting);
                    outcome.await
                }
            }
        } else {
            outcome.await
        };
        match outcome {
            Ok(Forwarded::Replies(answer)) if !answer.replies.is_empty() => Ok(answer),
            Ok(Forwarded::NoLeader(silent)) => Err(home.map_or_else(
                || no_leader(&silent),
                |it| site_reply(SiteRefusal::HomeAway(it.clone())),
            )),
            Ok(Forwarded::Replies(..)) => Err(interruption),
            Ok(Forwarded::Unknown) | Err(_) => Err(RespReply::HangUp),
        }
    }

    /// Runs a command whose grant has been checked.
    async fn run_one_on_shard(&self, key: &[u8], command: &KeyCommand) -> Parsed<Returned> {
        let name = ShardKeyName {
            database: self.number,
            key: Bytes::copy_from_slice(key),
        };
        let home = self.with_linking(|it| {
            it.route(&name.record(), KeyUse::FreshRead)
                .map(Option::<&_>::cloned)
                .map_err(site_reply)
        })?;
        let request = ShardRequest::OnKey(name, command.clone().into());
        let answer = self
            .forward_as((home.as_ref(), None), vec![request], false)
            .await?;
        let [RespReply::Encoded(reply)] = &answer.replies[..] else {
            return Err(RespReply::HangUp);
        };
        if refusing_table(reply).is_some() {
            return Err(MOVED);
        }
        Ok(
            match (
                command,
                rmp_serde::from_slice(reply).or(Err(RespReply::HangUp))?,
            ) {
                (KeyCommand::Version, Returned::Number(it)) => {
                    Returned::Number(at_home(it, home.as_ref()))
                }
                (_, returned) => returned,
            },
        )
    }
}

fn table_that_refused(reply: &RespReply) -> Option<u64> {
    let RespReply::Encoded(bytes) = reply else {
        return None;
    };
    refusing_table(bytes)
}

/// Clients wait for a server that answers `LOADING`, and send their commands again.
fn no_leader(silent: &[impl ToString]) -> RespReply {
    let names = Vec::from_iter(silent.iter().map(ToString::to_string));
    RespReply::error(format!(
        "LOADING the shard has had no leader for 10 s, and nothing was applied; it needs a majority of its voters, and these are silent or have lost their replicas: {}",
        if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        }
    ))
}
