//! Starts the node's part in the shard: its disk, its executor and its replica.

use std::sync::Arc;

use actix::{Actor, Context, Handler, Recipient};
use futures_util::FutureExt;
use slog::crit;

use super::shared::{Shared, named, random_u64};
use super::{EXIT_FATAL, Machine, NodeError};
use crate::actors::shard::handle::{ExecutorEnds, META_SHARD, ShardHandle, ShardParts};
use crate::actors::shard::links::Dial;
use crate::actors::shard::messages::{CallerEvent, ShardEvent, ToReplica};
use crate::config::Config;
use crate::platform;
use crate::storage::{Engine, EngineError, ShardRows};
use crate::threads::ActorThread;

/// The latest entries of the log take this part of the node's memory.
const RECENT_SHARE: u64 = 64;

/// Returns `None` unless the settings ask for a shard.
pub(super) fn start(
    machine: &dyn Machine,
    config: &Config,
    engine: &dyn Engine,
    shared: &Shared,
) -> Result<Option<ShardHandle>, NodeError> {
    if !config.redis_shard {
        return Ok(None);
    }
    let disk = machine.open_shard(config)?;
    let fatal = shared.log.clone();
    let parts = ShardParts {
        log: disk.log,
        saved: engine.meta(META_SHARD)?,
        store: shared.store.clone().recipient(),
        fresh_id: random_u64(),
        recent_bytes: usize::try_from(config.memory.total / RECENT_SHARE).unwrap_or(usize::MAX),
        view: shared.view.clone(),
        dial: dial(shared.clone()),
        replica_thread: ActorThread::spawn(),
        log_thread: ActorThread::spawn(),
        on_fatal: Arc::new(move |reason| {
            crit!(fatal, "the node is exiting"; "error.message" => reason);
            platform::exit(EXIT_FATAL);
        }),
        logger: named(&shared.log, "shard"),
    };
    let handle = ShardHandle::start(parts, |replica| start_executor(disk.rows, replica))?;
    Ok(Some(handle))
}

fn dial(shared: Shared) -> Dial {
    Arc::new(move |node, purpose| {
        let peers = shared.peers();
        let view = shared.view.clone();
        async move { purpose.open(&peers, &view, &node).await }.boxed_local()
    })
}

#[expect(clippy::unnecessary_wraps, reason = "an executor reads its checkpoint")]
fn start_executor(
    _rows: Arc<dyn ShardRows>,
    _replica: Recipient<ToReplica>,
) -> Result<ExecutorEnds, EngineError> {
    let executor = ActorThread::spawn().start(|| IdleExecutor);
    Ok(ExecutorEnds {
        checkpoint: None,
        events: executor.clone().recipient(),
        callers: executor.recipient(),
    })
}

/// An executor that drops every event.
struct IdleExecutor;

impl Actor for IdleExecutor {
    type Context = Context<Self>;
}

impl Handler<ShardEvent> for IdleExecutor {
    type Result = ();

    fn handle(&mut self, _: ShardEvent, _: &mut Context<Self>) {}
}

impl Handler<CallerEvent> for IdleExecutor {
    type Result = ();

    fn handle(&mut self, _: CallerEvent, _: &mut Context<Self>) {}
}
