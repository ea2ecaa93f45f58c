//! Full disks under ordinary keys.

use std::time::Duration;

use tokio::time::sleep;

use super::{start_ordinary, talk};
use crate::seeds::for_seeds;

#[test]
fn p13_a_refused_command_fails_no_other_of_its_pipeline() {
    for_seeds(1..=1, |world| async move {
        let cluster = start_ordinary(&world, 1, "").await;
        let node = &cluster.all_nodes()[0];
        assert_eq!(talk(node, "MSET k old m old").await, "+OK|");
        world.hosts.of("n1").disk.state().left = Some(24 << 20);
        sleep(Duration::from_secs(2)).await;
        let (long, oom) = (
            "v".repeat(100),
            "-OOM the disks of too many replicas are full",
        );
        let shortened = |replies: String| {
            let shorten = |it| if str::starts_with(it, oom) { "OOM" } else { it };
            replies
                .split('|')
                .map(shorten)
                .collect::<Vec<_>>()
                .join("|")
        };
        let pipeline = format!("GET k|GET k|SET k {long}|GET k|DEL k|SET k {long}|EXISTS k");
        assert_eq!(
            shortened(talk(node, &pipeline).await),
            "$3|old|$3|old|OOM|$3|old|:1|OOM|:0|"
        );
        // The writes of a MULTI on one key must fail together. Otherwise this DEL would apply without the SET, and
        // lose the value.
        let multi = format!("GET m|MULTI|DEL m|SET m {long}|GET m|EXEC|GETDEL m");
        assert_eq!(
            shortened(talk(node, &multi).await),
            "$3|old|+OK|+QUEUED|+QUEUED|+QUEUED|*3|OOM|OOM|OOM|$3|old|"
        );
    });
}
