//! EVAL and its forms.
//!
//! A script runs in one of the following ways. The local node is the node that received the command.
//!
//! - A short script that declares one key and uses no other key runs at the deciding owner, as one write. If the key's
//!   cache refuses writes, or the script's recent calls have used other keys, the script runs as a transaction on the
//!   local node instead.
//! - Any other script runs as a transaction on the local node.
//!
//! There are two fallbacks for a script that cannot run as a transaction:
//!
//! - If its only obstacle is that it takes too long for the store's thread, the script runs on the local node, on a
//!   copy of the record. Its writes apply if the key has not changed.
//! - Otherwise, if it declares at most one key, the script runs on the local node, command by command.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::actors::requests::request::Read;
use crate::actors::view::cluster_time::ClusterTime;
use crate::commands::arguments::{Parsed, SYNTAX, TIME_UNKNOWN, fixed, script_parts};
use crate::commands::encoder::RespVersion;
use crate::commands::failures::{UNKNOWN, failure_reply};
use crate::commands::lua::sha1_hex;
use crate::commands::reply::RespReply;
use crate::commands::row::{CommandFlag, RespCommand, SentCommand};
use crate::commands::scripts::host;
use crate::dynamo::command::{CommandError, KeyCommand, LuaCall, Returned, ScriptLimit};
use crate::dynamo::record::State;
use crate::executor::{ExecutorHooks, RecordCopy, version};
use crate::limits::SCRIPT_ALLOWANCE;
use crate::resp::database::Database;

use crate::resp::transaction::{TransactionBody, TransactionOutcome, not_atomic};
use crate::threads::spawn_blocking;

/// How long a script without a lock waits for a moment in which its key does not change.
const PATIENCE: Duration = Duration::from_secs(5);

/// The workers of job queues repeat a refused script at once, and would keep a core busy.
const REFUSAL_TIME: Duration = Duration::from_millis(250);

const CONTENDED: RespReply =
    fixed("TRYAGAIN the key changes faster than this long script runs, and nothing was applied");

fn declined(results: &[Returned]) -> Option<&CommandError> {
    let Some(Returned::Refused(why)) = results.first() else {
        return None;
    };
    why.declines_write().then_some(why)
}

impl Database {
    /// Finds the script, and checks what the client may do with its key.
    pub(in crate::resp) async fn script_call(
        &self,
        command: &RespCommand,
        words: &[Bytes],
    ) -> Parsed<Box<LuaCall>> {
        let (parts, named) = (script_parts(words)?, words.get(1).ok_or(SYNTAX)?);
        let source = if command.has(CommandFlag::ByHash) {
            self.find_script(named)
                .await?
                .ok_or(fixed("NOSCRIPT No matching script. Please use EVAL."))?
        } else {
            self.server.scripts.remember(named).map(|_| named.clone())?
        };
        let call = host::call_of(command, source, parts, |key, grant| self.check(key, grant))?;
        Ok(Box::new(LuaCall {
            is_resp3: self.version == RespVersion::Three,
            seed: Some(self.next_seed()),
            ..call
        }))
    }

    /// Runs scripts that declare the same keys, in this order.
    pub(in crate::resp) async fn run_scripts_on_keys(
        &self,
        commands: &[SentCommand],
    ) -> Vec<RespReply> {
        let mut running = Vec::new();
        for (command, words) in commands {
            let call = self.script_call(command, words).await;
            if let (Ok(call), Some(workspace)) = (&call, self.workspace()) {
                return vec![self.run_script_in(workspace, call).await];
            }
            let started =
                call.map(|call| (self.transact(TransactionBody::Script(call.clone())), call));
            running.push(async {
                let (outcome, call) = started?;
                self.end_script(&call, outcome.await).await
            });
        }
        let replies = join_all(running).await.into_iter();
        replies
            .map(|reply| reply.unwrap_or_else(|error| error))
            .collect()
    }

    /// The reply of a script that was started as a transaction.
    async fn end_script(&self, call: &LuaCall, outcome: TransactionOutcome) -> Parsed<RespReply> {
        let has_several = call.keys.iter().any(|key| Some(key) != call.keys.first());
        let reply = match outcome {
            Ok(replies) => replies.and_then(|mut it| it.pop().ok_or(UNKNOWN)),

            Err(why) if has_several => Err(not_atomic("script on several keys", why)),
            Err(why) if self.server.has_shard => Err(not_atomic("script", why)),
            Err(why) => Box::pin(self.run_apart(call, why)).await,
        };
        if has_several && reply.as_ref().is_err_and(RespReply::is_unsupported) {
            sleep(REFUSAL_TIME).await;
        }
        reply
    }

    /// Runs commands on a key, some of which are scripts. If a script fails them all, each runs alone.
    pub(in crate::resp) async fn run_scripts(
        &self,
        key: &[u8],
        commands: &[KeyCommand],
    ) -> Parsed<Vec<Returned>> {
        let results = if self.must_judge_scripts(key, commands) {
            vec![Returned::Refused(CommandError::OtherKeys)]
        } else if let [KeyCommand::Lua(call)] = commands {
            self.try_at_owner(key, &call.source, commands).await?
        } else {
            self.run_atomically(key, commands).await?
        };
        match (declined(&results), commands) {
            (Some(why), [KeyCommand::Lua(call)])
                if *why == CommandError::OtherKeys || self.can_lock(key) =>
            {
                let outcome = self.transact(TransactionBody::Script(call.clone())).await;
                let reply = self.end_script(call, outcome).await?;
                Ok(vec![Returned::Encoded(self.version.encoded(reply))])
            }
            (None, _) | (_, [_] | [KeyCommand::IfVersion(_), ..]) => Ok(results),
            (Some(_), _) => {
                let mut results = Vec::new();
                for command in commands.chunks(1) {
                    let alone = Box::pin(self.run_scripts(key, command)).await;
                    results.extend(alone.unwrap_or_else(|error| {
                        vec![Returned::Encoded(self.version.encoded(error))]
                    }));
                }
                Ok(results)
            }
        }
    }

    /// Runs the one script in `commands` at its key's owner, unless owners have lately declined it.
    async fn try_at_owner(
        &self,
        key: &[u8],
        source: &[u8],
        commands: &[KeyCommand],
    ) -> Parsed<Vec<Returned>> {
        let (scripts, hash) = (&self.server.scripts, sha1_hex(source));
        if scripts.skips_owner(hash.as_bytes()) && self.can_lock(key) {
            return Ok(vec![Returned::Refused(CommandError::OtherKeys)]);
        }
        let results = self.run_atomically(key, commands).await?;
        let uses_other_keys = declined(&results) == Some(&CommandError::OtherKeys);
        scripts.note_owner(hash.as_bytes(), uses_other_keys);
        Ok(results)
    }

    /// Whether a full cache would refuse these commands only because their scripts may write. Each script then runs as
    /// a transaction, so that the cache can accept or refuse it by what it has actually written.
    fn must_judge_scripts(&self, key: &[u8], commands: &[KeyCommand]) -> bool {
        let needs_no_space = |it: &KeyCommand| {
            matches!(it, KeyCommand::Lua(_))
                || !it.may_grow() && !matches!(it, KeyCommand::IfVersion(_))
        };
        self.node.caches().has_refusal()
            && commands.iter().any(KeyCommand::may_grow)
            && commands.iter().all(needs_no_space)
            && (self.granted_key(key)).is_ok_and(|key| self.cache_refusal(&key).is_some())
    }

    async fn run_atomically(&self, key: &[u8], commands: &[KeyCommand]) -> Parsed<Vec<Returned>> {
        let until = Instant::now() + PATIENCE;
        while Instant::now() < until {
            let results = self.run(key, commands).await?;
            let is_long = matches!(
                declined(&results),
                Some(CommandError::ScriptLimit(
                    ScriptLimit::Time | ScriptLimit::Memory
                ))
            );
            if !is_long || self.can_lock(key) {
                return Ok(results);
            }
            let (results, writes) = self.run_on_copy(key, commands.to_vec()).await?;
            if declined(&results).is_some()
                || writes.len() < 2
                || declined(&self.run(key, &writes).await?).is_none()
            {
                return Ok(results);
            }
        }
        Err(CONTENDED)
    }

    fn can_lock(&self, key: &[u8]) -> bool {
        let key = self.granted_key(key);
        self.obstacle_to_locks(&key).is_none()
    }

    /// Returns the results, and the writes behind the condition that the key is still as it was.
    async fn run_on_copy(
        &self,
        key: &[u8],
        commands: Vec<KeyCommand>,
    ) -> Parsed<(Vec<Returned>, Vec<KeyCommand>)> {
        let turn = self.turn_for_long_script().await?;
        let key = self.granted_key(key)?;
        let found = self.node.read(Read::whole(key, self.options())).await;
        let state = found.map_err(|failure| failure_reply(&failure))?.state;
        let now = self.node.time().wait().await.ok_or(TIME_UNKNOWN)?;
        let time = self.node.time().clone();
        let running = spawn_blocking(move || (turn, rehearse(state, (&time, now), &commands)).1);
        running.await.or(Err(UNKNOWN))
    }
}

fn rehearse(
    state: State,
    (time, now): (&ClusterTime, u64),
    commands: &[KeyCommand],
) -> (Vec<Returned>, Vec<KeyCommand>) {
    let (condition, mut left) = (KeyCommand::IfVersion(version(&state)), SCRIPT_ALLOWANCE.0);
    let mut around = ExecutorHooks {
        interpreter: Some(&mut |call, now, commands| {
            host::run_at_length(call, (time.start_script(now), &mut left), commands)
        }),
        effects: Some(vec![condition]),
        ..ExecutorHooks::default()
    };
    let results = RecordCopy::new(state, now).run(commands, &|wanted| wanted, &mut around);
    (results, around.effects.unwrap_or_default())
}
