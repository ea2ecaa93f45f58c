//! EVAL and its forms on an ordinary key.
//!
//! A short script runs at the deciding owner, as one write. One that takes too long for the store's thread runs on the node
//! that has received it, on a copy of the record. Its writes then apply if the key has not changed.

use std::time::Duration;

use crate::commands::failures::not_atomic;
use crate::resp::shard::ORDINARY_KEY;
use bytes::Bytes;
use tokio::time::{Instant, timeout};

use crate::actors::requests::request::Read;
use crate::actors::view::cluster_time::ClusterTime;
use crate::commands::arguments::{Parsed, SYNTAX, TIME_UNKNOWN, fixed, script_parts};
use crate::commands::encoder::RespVersion;
use crate::commands::failures::{UNKNOWN, failure_reply};
use crate::commands::reply::RespReply;
use crate::commands::row::{CommandFlag, RespCommand};
use crate::commands::scripts::host;
use crate::dynamo::command::{CommandError, KeyCommand, LuaCall, Returned, ScriptLimit};
use crate::dynamo::record::State;
use crate::executor::{ExecutorHooks, RecordCopy, version};
use crate::limits::SCRIPT_ALLOWANCE;
use crate::resp::database::Database;

use crate::threads::spawn_blocking;

/// How long a long script waits for a moment in which its key does not change.
const PATIENCE: Duration = Duration::from_secs(5);

/// How long it waits for its turn.
const TURN_TIME: Duration = Duration::from_secs(5);

const CROWDED: RespReply = fixed("TRYAGAIN too many long scripts are running on this node");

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
            seed: Some(fastrand::u64(..)),
            ..call
        }))
    }

    /// Runs commands on a key, some of which are scripts. If a script fails them all, each runs alone.
    pub(in crate::resp) async fn run_scripts(
        &self,
        key: &[u8],
        commands: &[KeyCommand],
    ) -> Parsed<Vec<Returned>> {
        let results = self.run_atomically(key, commands).await?;
        match (declined(&results), commands) {
            (Some(CommandError::OtherKeys), [KeyCommand::Lua(_)]) => {
                Err(not_atomic("script", ORDINARY_KEY))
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
            if !is_long {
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

    /// Returns the results, and the writes behind the condition that the key is still as it was.
    async fn run_on_copy(
        &self,
        key: &[u8],
        commands: Vec<KeyCommand>,
    ) -> Parsed<(Vec<Returned>, Vec<KeyCommand>)> {
        let turn = timeout(TURN_TIME, self.server.long_scripts.clone().acquire_owned()).await;
        let turn = turn.ok().and_then(Result::ok).ok_or(CROWDED)?;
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
