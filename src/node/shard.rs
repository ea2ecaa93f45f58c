//! Starts the node's part in the shard: its disk, its executor and its replica.

mod repair;

use std::sync::{Arc, OnceLock};

use actix::{Addr, Recipient};
use futures_util::FutureExt;
use tokio::sync::mpsc;

use super::shared::{Shared, named, random_u64};
use super::surroundings::{NodeSurroundings, dismiss_at_elections, publish_all};
use super::{Machine, NodeError};
use crate::actors::requests::flush_log::FlushLog;
use crate::actors::requests::shard_coordinator::ShardAccess;
use crate::actors::shard::executor::{ExecutorOutlets, ShardExecutor};
use crate::actors::shard::handle::{ExecutorEnds, ShardHandle, ShardParts};
use crate::actors::shard::job_runner::ShardJobRunner;
use crate::actors::shard::links::Dial;
use crate::actors::shard::messages::ToReplica;
use crate::actors::shard::saver::{ShardSaver, StoredRows};
use crate::clock::monotonic;
use crate::config::Config;
use crate::limits::REDIS_BUFFER_BYTES;
use crate::shard::{ShardMachine, ShardMemory};
use crate::storage::{Engine, META_SHARD};
use crate::threads::ActorThread;

/// The part of the node's memory for one request, whose effects must also fit into one entry of the log.
const REQUEST_SHARE: u64 = 8;
const MOST_REQUEST_BYTES: usize = 66 << 20;

/// The part for one command. On its way into the log, a leader holds about six copies of it.
const COMMAND_SHARE: u64 = 16;

pub(super) fn start(
    machine: &dyn Machine,
    config: &Config,
    engine: &dyn Engine,
    shared: &Shared,
) -> Result<ShardHandle, NodeError> {
    let roster = engine.meta(META_SHARD)?;
    shared.boards.note_shard();
    let (log, folder) = (named(&shared.log, "shard"), machine.shard_folder(config));
    let disk = repair::open_or_replace(machine, config, roster.as_deref(), &log)?;
    shared.boards.shard().post_rows(Arc::downgrade(&disk.rows));
    let on_fatal = repair::suspecting_exit(folder.clone(), &shared.log);
    let stored = StoredRows::new(disk.rows.clone(), on_fatal.clone());
    let own = shared.boards.health().of(&config.name);
    let saver = ShardSaver::new(stored.clone(), move || own.is_full());
    let saver = ActorThread::spawn().start(|| saver);
    let sentinel = shared.sentinel.clone();
    let parts = ShardParts {
        log: disk.log,
        rows: disk.rows,
        saver: saver.clone(),
        saved: roster,
        store: shared.store.clone().recipient(),
        fresh_id: random_u64,
        master_term: Box::new(move || sentinel.as_ref()?.own_term()),
        recent_bytes: in_memory(config.memory.shard_parts().recent),
        view: shared.view.clone(),
        dial: dial(shared.clone()),
        replica_thread: ActorThread::spawn(),
        log_thread: ActorThread::spawn(),
        on_fatal,
        logger: log.clone(),
    };
    let started = Arc::new(OnceLock::new());
    let handle = ShardHandle::start(parts, |replica| {
        start_executor(stored, saver, replica, started.clone(), config, shared)
    })?;
    actix::spawn(dismiss_at_elections(
        shared.channels.clone(),
        handle.clone(),
    ));
    if let Some(folder) = folder {
        actix::spawn(repair::remove_damaged(folder, handle.clone(), log));
    }
    Ok(started.get_or_init(|| handle).clone())
}

impl Shared {
    #[expect(
        clippy::expect_used,
        reason = "the shard starts before every actor that uses it"
    )]
    pub(super) fn shard(&self) -> ShardHandle {
        self.shard.clone().expect("the node's shard")
    }

    /// A way to the shard's keys for the calling thread.
    pub(super) fn shard_access(&self) -> Option<ShardAccess> {
        Some(ShardAccess::new(self.shard.clone()?, self.peers()))
    }
}

fn dial(shared: Shared) -> Dial {
    Arc::new(move |node, former, purpose| {
        let peers = shared.peers();
        let view = shared.view.clone();
        async move { purpose.open(&peers, &view, &node, former).await }.boxed_local()
    })
}

/// The executor has a thread of its own, since it may be busy for seconds.
fn start_executor(
    stored: StoredRows,
    saver: Addr<ShardSaver>,
    replica: Recipient<ToReplica>,
    handle: Arc<OnceLock<ShardHandle>>,
    config: &Config,
    shared: &Shared,
) -> ExecutorEnds {
    let parts = config.memory.shard_parts();
    let memory = ShardMemory {
        cache: in_memory(parts.cache),
        request: in_memory(config.memory.total / REQUEST_SHARE).min(MOST_REQUEST_BYTES),
    };
    let unsaved_bytes = in_memory(parts.unsaved);
    let around = NodeSurroundings {
        view: shared.view.clone(),
        boards: shared.boards.clone(),
        channels: shared.channels.clone(),
        log: named(&shared.log, "shard"),
        flushes: FlushLog(named(&shared.log, "coordinator"), shared.keys),
        started: monotonic(),
        shard: handle,
    };
    let thread = ActorThread::spawn();
    let executor = thread.start(move || {
        let (messages, published) = mpsc::unbounded_channel();
        actix::spawn(publish_all(around.channels.clone(), published));
        let jobs = ShardJobRunner::new(stored.clone(), around.clone());
        let machine = ShardMachine::open(Box::new(stored), Box::new(around), memory, random_u64());
        let outlets = ExecutorOutlets {
            replica,
            saver,
            jobs,
            messages,
        };
        ShardExecutor::new(machine, outlets, unsaved_bytes)
    });
    ExecutorEnds {
        events: executor.clone().recipient(),
        callers: executor.recipient(),
        thread,
    }
}

/// The limit on the size of a Redis command, or of a transaction.
pub(super) fn command_bytes(config: &Config) -> usize {
    in_memory(config.memory.total / COMMAND_SHARE).min(MOST_REQUEST_BYTES)
}

/// The limit on the length of a Redis key's string.
pub(super) fn string_bytes(config: &Config) -> usize {
    command_bytes(config).min(REDIS_BUFFER_BYTES)
}

fn in_memory(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}
