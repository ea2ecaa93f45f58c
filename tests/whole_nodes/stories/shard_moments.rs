//! The moment that `--at` selects in a following backup of the shard.

use std::time::Duration;

use quorate::clock::Stamp;
use tokio::time::sleep;

use super::shard::lines_with;
use super::start;
use crate::commands::quorate;
use crate::ledger::Ledger;
use crate::seeds::for_seeds;
use crate::workloads::shard_backups::FollowingBackup;

const PAUSE: Duration = Duration::from_millis(50);

/// After a jump of its clock, the leader gives its entries no time until it has compared the clocks again.
#[test]
fn p13_a_moment_has_the_writes_that_were_made_while_the_leader_did_not_know_the_time() {
    for_seeds(1..=1, |world| async move {
        let cluster = start(&world, 3, "").await;
        sleep(20 * PAUSE).await;
        let backup = FollowingBackup::start(&world.dir, &cluster.admin(0));
        backup.until_complete().await;
        let leader = &cluster.all_nodes()[lines_with(&world, "this node leads the shard")[0].1];
        for trial in 1..=6 {
            let (ledger, mut time) = (Ledger::new(0, trial), Stamp(0));
            let error = 3600 * i64::from(trial % 2);
            world.hosts.of(&leader.name).set_clock_error(error);
            for _ in 0..8 {
                (time, _) = ledger.append(&leader.client()).await.unwrap();
                sleep(PAUSE).await;
            }
            ledger.append(&leader.client()).await.unwrap();
            let source = backup.as_of(Stamp(time.0 + 20)).await.unwrap();
            let export = format!("export {}count --backup {source}", ledger.prefix());
            let keys = quorate(&export).await.unwrap();
            assert!(keys.contains("\"value\":[8]"), "trial {trial}: {keys}");
        }
    });
}
