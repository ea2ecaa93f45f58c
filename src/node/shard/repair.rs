//! Lets the other replicas rebuild one whose files are damaged.

use std::sync::Arc;

use slog::{Logger, error, warn};

use crate::actors::shard::handle::{OnFatal, ShardHandle};
use crate::config::Config;
use crate::node::{Machine, NodeError, fatal_exit};
use crate::shard::{ShardRoster, TOTALS};
use crate::storage::{EngineError, ShardDisk, ShardFolder};
use crate::threads::spawn_blocking;

/// Damaged files give way to a blank replica, if the other voters of the `saved` roster are a majority.
pub(super) fn open_or_replace(
    machine: &dyn Machine,
    config: &Config,
    saved: Option<&[u8]>,
    log: &Logger,
) -> Result<ShardDisk, NodeError> {
    let is_spare = |roster: ShardRoster| {
        let others = roster.voters.values().filter(|it| it.node != config.name);
        others.count() >= roster.majority()
    };
    let roster = saved.and_then(|it| rmp_serde::from_slice(it).ok());
    let folder = machine.shard_folder(config);
    let Some(folder) = folder.filter(|_| roster.is_some_and(is_spare)) else {
        return machine.open_shard(config);
    };
    let open = || {
        let disk = machine.open_shard(config)?;
        folder.check(&disk)?;
        // A start reads this row before a failed read can mark the replica as suspect.
        disk.rows.get(TOTALS)?;
        Ok(disk)
    };
    let opened = open();
    let Err(NodeError::Engine(EngineError::Damaged(why))) = opened else {
        return opened;
    };
    folder.set_aside()?;
    error!(log, "this node's replica of the shard is damaged, so the others rebuild it; check the disk";
        "event.action" => "replica-damaged", "error.message" => %why);
    open()
}

/// Ends the node, and has its next start check the replica's files.
pub(super) fn suspecting_exit(folder: Option<ShardFolder>, log: &Logger) -> OnFatal {
    let exit = fatal_exit(log);
    Arc::new(move |why: &str| {
        // Without the mark, the node only ends again when it next reads the damage.
        drop(folder.as_ref().map(ShardFolder::suspect));
        exit(why);
    })
}

/// Once the shard has a leader without a damaged replica, nothing needs that one's files.
pub(super) async fn remove_damaged(folder: ShardFolder, shard: ShardHandle, log: Logger) {
    if shard.leadership().wait_for(Option::is_some).await.is_ok()
        && let Ok(Err(why)) = spawn_blocking(move || folder.remove_damaged()).await
    {
        warn!(log, "cannot remove the files of a damaged replica"; "error.message" => %why);
    }
}
