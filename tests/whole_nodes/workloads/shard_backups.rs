//! Backups, exports and undos of keys on the shard, with the commands of an operator. A backup follows during the whole
//! run. Again and again, the client writes a ledger, deletes it, and brings it back as it was at some moment.
//!
//! A command may fail during a fault. One that succeeds must bring back exactly that moment.

use std::path::Path;
use std::time::Duration;

use quorate::clock::Stamp;
use quorate_lab::harness::node::admin_beside;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{ANSWER_TIME, FurtherWorkload, REPAIR_TIME, Stage, until_right};
use crate::commands::{RunningCommand, new_path, quorate};
use crate::ledger::{Ledger, Loss};
use crate::scheduler::up_to;

const DATABASE: u8 = 11;

const SECOND: Duration = Duration::from_secs(1);

pub const WORKLOAD: FurtherWorkload = FurtherWorkload {
    name: "backups of the shard",
    prefixes: &["redis/11/"],
    run: |stage| Box::pin(run(stage)),
};

/// A running `quorate backup --follow`.
pub struct FollowingBackup {
    dir: String,
    command: RunningCommand,
}

impl FollowingBackup {
    pub fn start(below: &Path, admins: &str) -> Self {
        let dir = new_path(below, "following");
        let arguments = format!("backup \"{dir}\" --follow --every 1s --admin {admins}");
        let command = RunningCommand::start(&arguments);
        Self { dir, command }
    }

    pub async fn until_complete(&self) {
        let _late = timeout(ANSWER_TIME, self.command.until_said("and following")).await;
    }

    /// The arguments that name the backup at this time, once it has gone beyond.
    pub async fn as_of(&self, time: Stamp) -> Option<String> {
        let dir = &self.dir;
        for _ in 0..10 {
            sleep(SECOND).await;
            assert!(
                !self.command.has_ended(),
                "the backup has stopped following"
            );
            let status = quorate(&format!("backup \"{dir}\" --status -o json")).await;
            let status: Value = serde_json::from_str(&status.ok()?).unwrap();
            if *status["complete_until"].as_str()? > *Stamp(time.0 + 100).to_string() {
                return Some(format!("\"{dir}\" --at {time}"));
            }
        }
        None
    }
}

#[derive(Debug, Clone, Copy)]
enum WayBack {
    Undo,
    ExportOfBackup,
    ExportOfCluster,
}

const WAYS: [WayBack; 3] = [
    WayBack::Undo,
    WayBack::ExportOfBackup,
    WayBack::ExportOfCluster,
];

async fn run(stage: Stage) -> Vec<String> {
    let admins = Vec::from_iter(
        stage
            .endpoints
            .borrow()
            .iter()
            .filter_map(|it| admin_beside(it)),
    );
    let backup = FollowingBackup::start(&stage.dir, &admins.join(","));
    backup.until_complete().await;
    while !stage.is_over() {
        bring_back(&stage, &backup, fastrand::choice(WAYS).unwrap()).await;
        sleep(up_to(2 * SECOND)).await;
    }
    stage.until_settled().await;
    let way = fastrand::choice(WAYS).unwrap();
    let last = async || {
        let ended = bring_back(&stage, &backup, way).await;
        (ended.is_none()).then(|| format!("{way:?} does not succeed"))
    };
    let wrong = until_right(REPAIR_TIME, last).await;
    let stopped = backup.command.interrupt().await;
    wrong.into_iter().chain(stopped.err()).collect()
}

/// `None` if a fault has ended it early. Each trial has its own keys, since a request without an answer may take effect
/// much later.
async fn bring_back(stage: &Stage, backup: &FollowingBackup, way: WayBack) -> Option<()> {
    let ledger = Ledger::new(DATABASE, fastrand::u32(..));
    let mut moments = Vec::new();
    for _ in 0..6 {
        moments.extend(ledger.append(&stage.any_endpoint()).await);
        sleep(up_to(SECOND / 3)).await;
    }
    let (time, moment) = fastrand::choice(moments)?;
    ledger.seal(stage).await?;
    let prefix = ledger.prefix();
    let endpoints = format!("--endpoints {}", stage.endpoints.borrow().join(","));
    let file = new_path(&stage.dir, "keys");
    let import = format!("import \"{file}\" --existing replace");
    let (export, return_by) = match way {
        WayBack::ExportOfCluster => (Some(endpoints.clone()), import),
        WayBack::ExportOfBackup => (
            Some(format!("--backup {}", backup.as_of(time).await?)),
            import,
        ),
        WayBack::Undo => {
            let source = backup.as_of(time).await?;
            (
                None,
                format!("undo {source} --prefix {prefix} --yes --save \"{file}\""),
            )
        }
    };
    if !matches!(way, WayBack::ExportOfCluster) {
        ledger.losses.borrow_mut().push(Loss::now(moment));
    }
    if let Some(source) = export {
        (quorate(&format!("export {prefix} {source} --file \"{file}\"")).await).ok()?;
    }
    // Only an undo also deletes keys that did not exist at its moment.
    if !matches!(way, WayBack::Undo) || fastrand::bool() {
        ledger.delete(stage).await?;
    }
    (quorate(&format!("{return_by} {endpoints}")).await).ok()?;
    ledger.check(&stage.any_endpoint()).await.map(drop)
}
