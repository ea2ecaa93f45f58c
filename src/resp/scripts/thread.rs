//! Runs a script at the node that has received it. Its commands run on the worker, as a client's do. The script
//! gets a thread of its own if it is long, or must wait for a reply.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use slog::warn;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::actors::requests::key_locks::machine_for;
use crate::commands::arguments::{Parsed, seeds_of};
use crate::commands::failures::UNKNOWN;
use crate::commands::lua::{CommandSender, Ran, sha1_hex};
use crate::commands::reply::RespReply;
use crate::commands::scripts::host::{run_apart, run_briefly, run_locked};
use crate::commands::table::find;
use crate::dynamo::command::{CommandError, LuaCall, ScriptLimit};
use crate::dynamo::transaction::{MANY_KEYS_TIME, RunStop};
use crate::limits::{SCRIPT_TIMEOUT, TRANSACTION_TIMEOUT};
use crate::resp::database::{CommandScope, Database};
use crate::resp::workspace::Workspace;
use crate::security::tokens::Grant;
use crate::threads::{spawn_blocking, wait_for};

type ScriptRunner = fn(&LuaCall, u64, &mut CommandSender<'_>) -> Ran<Bytes>;

impl Database {
    /// Runs a script within a transaction. If it cannot end, it stops the whole run.
    pub(in crate::resp) async fn run_script_in(
        &self,
        workspace: &Workspace,
        call: &LuaCall,
    ) -> RespReply {
        // Each reply is gone before the next one comes.
        let database = Self {
            collection: None,
            seeds: Some(Rc::new(seeds_of(call).into())),
            ..self.clone()
        };
        let micros = (self.node.time()).next_script_time(workspace.time().unwrap_or(0));
        let has_thread = workspace.notes().has_thread;
        let reply = if has_thread {
            Box::pin(database.run_on_thread(call, run_locked, (micros, TRANSACTION_TIMEOUT))).await
        } else {
            let ran = run_briefly(call, micros, &mut |args| {
                let reply = database.run_for_script(args).now_or_never();
                reply
                    .filter(|_| !workspace.is_stopped())
                    .ok_or(CommandError::OtherKeys)
            });
            ran.map_err(|why| {
                if let CommandError::Unsupported(_) = why {
                    why.into()
                } else {
                    workspace.stop(RunStop::NeedsThread)
                }
            })
        };
        reply.map_or_else(
            |error| workspace.stop(RunStop::Failed(error)),
            RespReply::Encoded,
        )
    }

    /// Runs a script command by command. The key that it declares stays locked meanwhile.
    pub(super) async fn run_apart(&self, call: &LuaCall, why: &'static str) -> Parsed<RespReply> {
        let script = sha1_hex(&call.source);
        if self.server.counts.ran_script_apart(&script) {
            warn!(self.server.log, "a script is not atomic, and runs command by command";
                "quorate.redis.script" => script, "error.message" => why);
        }
        let _turn = self.turn_for_long_script().await?;
        let key = call.keys.first().and_then(|key| self.granted_key(key).ok());
        let key = key.filter(|key| self.obstacle_to_locks([key]).is_none());
        let (keys, deadline) = (
            BTreeSet::from_iter(key.clone()),
            Instant::now() + TRANSACTION_TIMEOUT,
        );
        let locks = self.locks_of(machine_for(&self.node, keys, deadline));
        let running = async {
            locks.advance(|_| {}).await.transpose()?;
            let scope = CommandScope::Apart(key.zip(Some(locks.machine().holder())));
            let database = Self {
                collection: None,
                seeds: Some(Rc::new(seeds_of(call).into())),
                scope: Some(Rc::new(scope)),
                ..self.clone()
            };
            let times = (self.node.time().next_script_time(0), SCRIPT_TIMEOUT);
            database.run_on_thread(call, run_apart, times).await
        };
        let reply = locks.renewed_during(running).await;
        locks.release().await;
        reply.map(RespReply::Encoded)
    }

    /// The caller holds the turn of a long script.
    async fn run_on_thread(
        &self,
        call: &LuaCall,
        run: ScriptRunner,
        (micros, time): (u64, Duration),
    ) -> Parsed<Bytes> {
        let (sender, mut commands) = mpsc::channel::<(Vec<Bytes>, oneshot::Sender<RespReply>)>(1);
        let (call, until) = (call.clone(), Instant::now() + time);
        let running = spawn_blocking(move || {
            run(&call, micros, &mut |args| {
                let (reply, replied) = oneshot::channel();
                let replied = wait_for(async {
                    sender.send((args, reply)).await.ok()?;
                    replied.await.ok()
                });
                replied.ok_or(CommandError::ScriptLimit(ScriptLimit::Time))
            })
        });
        let mut database = self.clone();
        let has_many_keys = || {
            self.workspace()
                .is_some_and(|it| it.notes().has_many_keys())
        };
        while let Some((args, reply)) = commands.recv().await
            && Instant::now() < until + MANY_KEYS_TIME * has_many_keys().into()
        {
            // Without its channel the script stops, whatever errors it catches.
            self.check_client()?;
            let writes = find(&args).is_ok_and(|it| it.grant == Some(Grant::Write));
            let answer = database.run_for_script(args).await;
            // Outside a transaction, a script cannot undo its first write. As in Redis, its later
            // writes are therefore not refused for lack of space.
            database.has_allowance |= writes && !answer.is_error() && self.workspace().is_none();
            if self.workspace().is_some_and(Workspace::is_stopped) {
                break;
            }
            drop(reply.send(answer));
        }
        drop(commands);
        Ok(running.await.or(Err(UNKNOWN))??)
    }

    pub(in crate::resp) async fn run_for_script(&self, args: Vec<Bytes>) -> RespReply {
        match find(&args) {
            Ok(command) => Box::pin(self.execute(&[(command, args)]))
                .await
                .pop()
                .unwrap_or(UNKNOWN),
            Err(refusal) => refusal,
        }
    }
}
