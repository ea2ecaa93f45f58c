//! `quorate verify` on a shard, where each kill of a node is a power failure of its disk.

use std::process::Command;

use super::slow::preloaded;
use crate::support::tools::this_build;
use crate::support::verify::run_as;

/// Slow syncs make it likely that a failure finds unsynced writes. The mounts end with their namespace.
fn verify_with_power_failures(words: &str) {
    let dir = tempfile::tempdir().unwrap();
    let libraries = ["power_failure", "network_disk"].map(|it| preloaded(it, dir.path()));
    let mut verify = Command::new("unshare");
    verify.arg("--mount").arg(this_build());
    verify.env("LD_PRELOAD", libraries.join(" "));
    let words = format!("{words} --nodes 3 --settle 0.1");
    run_as(verify, &words, &dir.path().join("run"));
    assert!(dir.path().join("run/n1.img").exists());
}

#[test]
#[ignore = "make test, busy"]
fn p20_p21_a_shard_keeps_what_it_has_acknowledged_when_all_nodes_lose_power() {
    verify_with_power_failures("--strong --sessions 4 --nemesis blackout --seconds 10 --seed 5");
}

/// The run is long enough for checkpoints and cuts of the log. With a restart storm, it promises no deadline.
#[test]
#[ignore = "make test-full, busy"]
fn p20_p21_p22_hold_on_a_shard_while_one_node_or_all_lose_power() {
    verify_with_power_failures(
        "--strong --queues --sessions 6 --seconds 75 --seed 11 \
            --nemesis blackout,kill,restart-storm,partition",
    );
}
