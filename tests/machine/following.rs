//! A following backup whose own disk is full, or whose clock is wrong.

use std::time::Duration;

use quorate::clock::stamp;
use serde_json::json;

use super::clocks::libfaketime;
use super::disk_full::Disk;
use crate::support::following::FollowedBackup;
use crate::support::{Client, Cluster, eventually};

#[test]
#[ignore = "make test"]
fn a_follower_with_a_full_disk_says_so_claims_nothing_and_then_catches_up() {
    let (cluster, disk) = (Cluster::start(1), Disk::new("1m"));
    let mut backup = FollowedBackup::of(&cluster);
    backup.dir = disk.data();
    let mut follower = backup.follow("");
    for n in 0..20 {
        let value = json!(n.to_string().repeat(60_000));
        let url = cluster.nodes[0].url(&format!("k{n}"));
        assert_eq!(Client::new().post(&url, &value).status, 201);
    }
    let written = stamp().to_string();
    follower.has_said("No space left on device", 1);
    assert!(*backup.status()["complete_until"].as_str().unwrap() < *written);
    assert!(backup.export("--backup DIR").0.len() < 20);
    backup.run(0, "delete k0");
    disk.resize("16m");
    follower.has_said("and following", 2);
    backup.caught_up();
    assert!(backup.export("--backup DIR").0 == backup.export("").0);
    assert_eq!(follower.said().matches("taking the base").count(), 1);
}

#[test]
#[ignore = "make test"]
fn a_clock_that_is_an_hour_ahead_is_named_and_ends_no_lifetime() {
    let cluster = Cluster::start(1);
    let mut backup = FollowedBackup::of(&cluster);
    backup.variables.extend([
        ("LD_PRELOAD", libfaketime()),
        ("FAKETIME", "+3630".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]);
    let mut follower = backup.follow("");
    follower.has_said("60 min ahead of the cluster's", 1);
    backup.run(0, "create flushed 1 --ttl 30m");
    backup.run(0, "create stays 1 --ttl 30m");
    let (before, _) = backup.export("");
    eventually(Duration::from_mins(1), "the backup has the keys", || {
        backup.export("--backup DIR").0 == before
    });
    drop(follower);
    backup.run(0, "delete flushed");
    backup.refuses(0, "undo DIR --at now --all -y", "60 min ahead");
    assert_eq!(backup.export("").0, before);
}
