//! EVAL and its forms.
//!
//! | the script | runs |
//! |---|---|
//! | declares one key | at the deciding owner, as one write |
//! | is too long for the store's thread there | here on a copy of the record. Its writes are sent on, and apply if the key has not changed |
//! | declares no key, or touches another | here, command by command |

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use super::arguments::{Parsed, SEVERAL_KEYS, SYNTAX, TIME_UNKNOWN, fixed, script_parts};
use super::database::{Database, UNKNOWN, failure_reply};
use super::encoder::RespVersion;
use super::reply::RespReply;
use super::row::{CommandFlag, RespCommand};
use super::script_host;
use super::table::find;
use crate::actors::requests::request::Read;
use crate::dynamo::command::{CommandError, KeyCommand, LuaCall, Returned, ScriptLimit};
use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::{State, TimeAndLimits};
use crate::dynamo::version::{RequestId, WriterId};
use crate::executor::{CommandExecutor, ExecutorHooks, version};
use crate::limits::{ENTRIES_BYTES, ENTRIES_MAX, SCRIPT_ALLOWANCE, SCRIPT_TIMEOUT};
use crate::security::tokens::Grant;

/// How long a script waits for a thread, and for a moment in which its key does not change.
const PATIENCE: Duration = Duration::from_secs(5);

/// The workers of job queues repeat a refused script at once, and would keep a core busy.
const REFUSAL_TIME: Duration = Duration::from_millis(250);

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
    pub(super) async fn script_call(
        &self,
        command: &RespCommand,
        words: &[Bytes],
    ) -> Parsed<Box<LuaCall>> {
        let ((keys, args), named) = (script_parts(words)?, words.get(1).ok_or(SYNTAX)?);
        let source = if command.has(CommandFlag::ByHash) {
            self.find_script(named)
                .await?
                .ok_or(fixed("NOSCRIPT No matching script. Please use EVAL."))?
        } else {
            self.server.scripts.remember(named).map(|_| named.clone())?
        };
        let is_read_only = command.grant == Some(Grant::Read);
        let [read, write] = [Grant::Read, Grant::Write]
            .map(|grant| keys.first().map_or(Ok(()), |key| self.check(key, grant)));
        let (may_read, may_write) = (read.is_ok(), write.is_ok());
        if !may_read {
            if is_read_only { read } else { write }?;
        }
        Ok(Box::new(LuaCall {
            source,
            keys: keys.to_vec(),
            args: args.to_vec(),
            may_read,
            may_write,
            is_read_only,
            is_resp3: self.version == RespVersion::Three,
        }))
    }

    pub(super) async fn run_keyless(
        &self,
        command: &RespCommand,
        args: &[Bytes],
    ) -> Parsed<RespReply> {
        let call = self.script_call(command, args).await;
        if matches!(&call, Err(refusal) if *refusal == SEVERAL_KEYS) {
            sleep(REFUSAL_TIME).await;
        }
        self.run_apart(*call?).await.map(RespReply::Encoded)
    }

    /// Runs commands on a key, some of which are scripts. If a script fails them all, each runs alone.
    pub(super) async fn run_scripts(
        &self,
        key: &[u8],
        commands: &[KeyCommand],
    ) -> Parsed<Vec<Returned>> {
        let results = self.run_atomically(key, commands).await?;
        match (declined(&results), commands) {
            (Some(CommandError::OtherKeys), [KeyCommand::Lua(call)]) => {
                Ok(vec![Returned::Encoded(
                    self.run_apart((**call).clone()).await?,
                )])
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
            if !matches!(
                declined(&results),
                Some(CommandError::ScriptLimit(
                    ScriptLimit::Time | ScriptLimit::Memory
                ))
            ) {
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

    async fn turn_for_long_script(&self) -> Parsed<OwnedSemaphorePermit> {
        let turn = timeout(PATIENCE, self.server.long_scripts.clone().acquire_owned()).await;
        turn.ok().and_then(Result::ok).ok_or(CROWDED)
    }

    /// Returns the results, and the writes behind the condition that the key is still as it was.
    async fn run_on_copy(
        &self,
        key: &[u8],
        commands: Vec<KeyCommand>,
    ) -> Parsed<(Vec<Returned>, Vec<KeyCommand>)> {
        let turn = self.turn_for_long_script().await?;
        let key = self
            .key(key, Grant::Write)
            .or_else(|_| self.key(key, Grant::Read))?;
        let found = self.node.read(Read::whole(key, self.options())).await;
        let state = found.map_err(|failure| failure_reply(&failure))?.state;
        let now = self.node.time().wait().await.ok_or(TIME_UNKNOWN)?;
        let running = spawn_blocking(move || (turn, rehearse(state, now, &commands)).1);
        running.await.or(Err(UNKNOWN))
    }

    /// Runs a script on a thread of its own, and each of its commands as a client's.
    async fn run_apart(&self, call: LuaCall) -> Parsed<Bytes> {
        self.server.counts.ran_script_apart();
        let turn = self.turn_for_long_script().await?;
        let (sender, mut commands) = mpsc::channel::<(Vec<Bytes>, oneshot::Sender<RespReply>)>(1);
        let (now, until) = (self.node.time().estimate(), Instant::now() + SCRIPT_TIMEOUT);
        let running = spawn_blocking(move || {
            let _turn = turn;
            script_host::run_apart(&call, now, &mut |args| {
                let (reply, replied) = oneshot::channel();
                let sent = sender.blocking_send((args, reply)).ok();
                let replied = sent.and_then(|()| replied.blocking_recv().ok());
                replied.ok_or(CommandError::ScriptLimit(ScriptLimit::Time))
            })
        });
        // Each reply is gone before the next one comes.
        let database = Self {
            collection: None,
            ..self.clone()
        };
        while let Some((args, reply)) = commands.recv().await
            && Instant::now() < until
        {
            // Without its channel the script stops, whatever errors it catches.
            self.check_client()?;
            let mut replies = match find(&args) {
                Ok(command) => Box::pin(database.execute(&[(command, args)], None)).await,
                Err(refusal) => vec![refusal],
            };
            drop(reply.send(replies.pop().unwrap_or(UNKNOWN)));
        }
        drop(commands);
        Ok(running.await.or(Err(UNKNOWN))??)
    }
}

fn rehearse(state: State, now: u64, commands: &[KeyCommand]) -> (Vec<Returned>, Vec<KeyCommand>) {
    let (condition, mut left) = (KeyCommand::IfVersion(version(&state)), SCRIPT_ALLOWANCE.0);
    let mut around = ExecutorHooks {
        interpreter: Some(&mut |call, now, host| {
            script_host::run_at_length(call, (now, &mut left), host)
        }),
        effects: Some(vec![condition]),
        ..ExecutorHooks::default()
    };
    let mut executor = CommandExecutor {
        state,
        own_writer: None,
        // No node has this one, and the state is discarded.
        new_writer: &mut || WriterId {
            incarnation: Incarnation(0),
            ordinal: u64::MAX,
        },
        bounds: TimeAndLimits {
            now,
            written: now,
            entries: ENTRIES_MAX,
            entry_bytes: ENTRIES_BYTES,
            ..TimeAndLimits::NONE
        },
        rule: &|wanted| wanted,
        request: RequestId::default(),
    };
    (
        executor.run_in(commands, &mut around),
        around.effects.unwrap_or_default(),
    )
}
