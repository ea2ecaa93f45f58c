//! A following backup whose own disk is full.

use quorate::clock::stamp;
use serde_json::json;

use super::disk_full::Disk;
use crate::support::following::FollowedBackup;
use crate::support::{Client, Cluster};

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
