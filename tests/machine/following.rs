//! A following backup whose own disk is full or on a file server, or whose clock is wrong.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate::clock::{Stamp, stamp};
use serde_json::{Value, json};

use super::clocks::{libfaketime, with_a_wrong_clock};
use super::disk_full::Disk;
use super::slow::preloaded;
use crate::support::following::FollowedBackup;
use crate::support::{Client, Cluster, eventually};

const PATIENCE: Duration = Duration::from_mins(2);

/// Returns a copy of `backup` whose commands run with a clock offset, and a function that changes the offset.
fn with_clock(backup: &FollowedBackup, offset: &str) -> (FollowedBackup, impl Fn(&str) + use<>) {
    let file = backup.dir.with_file_name("follower-offset");
    let mut wrong = backup.clone();
    wrong.variables.extend([
        ("LD_PRELOAD", libfaketime()),
        ("FAKETIME_TIMESTAMP_FILE", file.display().to_string()),
        ("FAKETIME_NO_CACHE", "1".to_owned()),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
    ]);
    let set = move |offset: &str| {
        fs::write(file.with_extension("new"), offset).unwrap();
        fs::rename(file.with_extension("new"), &file).unwrap();
    };
    set(offset);
    (wrong, set)
}

/// Returns a backup whose commands run with `file_server.c` preloaded, and the path of the file named `switch`. The
/// library imitates the corresponding behaviour of a file server while that file exists.
fn on_a_file_server(cluster: &Cluster, switch: &str) -> (FollowedBackup, PathBuf) {
    let (mut backup, dir) = (FollowedBackup::of(cluster), cluster.dir.path());
    backup.variables.extend([
        ("LD_PRELOAD", preloaded("file_server", dir)),
        ("FILE_SERVER", dir.display().to_string()),
    ]);
    (backup, dir.join(switch))
}

fn time(text: &Value) -> Stamp {
    text.as_str().unwrap().parse().unwrap()
}

fn base(backup: &FollowedBackup) -> String {
    backup.status()["base"].as_str().unwrap().to_owned()
}

/// Deletes all keys, and checks that an undo to the time of that flush brings them back.
#[track_caller]
fn undoes_a_flush(backup: &FollowedBackup) {
    backup.run(0, &format!("create k{} 1", stamp().0));
    backup.caught_up();
    let (before, _) = backup.export("");
    let flush = stamp();
    backup.run(0, "delete --all -y");
    backup.caught_up();
    backup.run(0, &format!("undo DIR --all --at {flush} -y"));
    assert_eq!(backup.export("").0, before);
}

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
fn a_follower_with_one_base_on_a_full_disk_removes_the_rounds_that_are_too_old_and_catches_up() {
    let (cluster, disk) = (Cluster::start(1), Disk::new("1m"));
    let mut backup = FollowedBackup::of(&cluster);
    backup.dir = disk.data();
    let follower = backup.follow("");
    let write = |n: u8| {
        let value = json!(n.to_string().repeat(100_000));
        let put = Client::new().put(&cluster.nodes[0].url("k"), &value, "latest");
        assert_eq!(put.status, 200);
    };
    for n in 0..3 {
        write(n);
        backup.caught_up();
    }
    let (first, covered) = (base(&backup), time(&backup.status()["complete_until"]));
    drop(follower);
    disk.leave(0);
    write(3);
    let follower = backup.follow("--keep 4s");
    let said = follower.said();
    assert!(
        said.contains(&format!("removed {first}.states: the disk is full")),
        "{said}"
    );
    assert!(time(&backup.status()["covered"][0]["from"]).0 >= covered.0 + 4000);
    assert!(
        !said.contains(&format!("removed {first}: the disk is full")),
        "{said}"
    );
    assert!(backup.export("--backup DIR").0 == backup.export("").0);
}

#[test]
#[ignore = "make test"]
fn a_clock_that_is_an_hour_ahead_is_named_and_ends_no_lifetime() {
    let cluster = Cluster::start(1);
    let (backup, _) = with_clock(&FollowedBackup::of(&cluster), "+3630");
    let mut follower = backup.follow("");
    follower.has_said("60 min ahead of the cluster's", 1);
    backup.run(0, "create flushed 1 --ttl 30m");
    backup.run(0, "create stays 1 --ttl 30m");
    let (before, _) = backup.export("");
    backup.caught_up();
    drop(follower);
    backup.run(0, "backup DIR --status");
    FollowedBackup::of(&cluster).run(0, "backup DIR --status");
    assert_eq!(backup.export("--backup DIR --at now").0, before);
    backup.run(0, "delete flushed");
    backup.refuses(0, "undo DIR --at now --all -y", "60 min ahead");
    assert_eq!(backup.export("").0, before);
    let plain: Value = serde_json::from_str(&backup.run(0, "backup plain").0).unwrap();
    assert!(time(&plain["started"]) <= stamp());
}

#[test]
#[ignore = "make test"]
fn the_logged_time_undoes_a_flush_although_the_follower_is_behind_and_the_node_is_ahead() {
    let (cluster, _) = with_a_wrong_clock("+3600");
    cluster.wait_in_contact();
    let mut backup = FollowedBackup::of(&cluster);
    let _follower = with_clock(&backup, "-3").0.follow("");
    backup
        .variables
        .push(("QUORATE_ENDPOINTS", cluster.nodes[0].client.clone()));
    backup.run(0, "create flushed 1");
    backup.caught_up();
    backup.caught_up();
    let (before, _) = backup.export("");
    backup.run(0, "delete --all -y");
    backup.caught_up();
    let mut logged = None;
    eventually(PATIENCE, "the log line", || {
        let text = cluster.nodes[0].log_text();
        let line = text.lines().find(|line| line.contains("a flush begins"));
        logged = line.and_then(|line| serde_json::from_str::<Value>(line).ok());
        logged.is_some()
    });
    let flush = time(&logged.unwrap()["quorate.flush.time"]);
    backup.run(0, &format!("undo DIR --all --at {flush} -y"));
    assert_eq!(backup.export("").0, before);
}

#[test]
#[ignore = "make test"]
fn a_clock_that_jumps_ahead_and_back_has_no_effect() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let (wrong, set_clock) = with_clock(&backup, "+0");
    let follower = wrong.follow("");
    for offset in ["+3600", "+8d", "+0"] {
        set_clock(offset);
        backup.caught_up();
        backup.caught_up();
    }
    undoes_a_flush(&backup);
    let said = follower.said();
    assert!(
        said.matches("taking the base").count() == 1 && !said.contains("removed"),
        "{said}"
    );
    assert!(backup.status()["covered"][1].is_null());
}

#[test]
#[ignore = "make test-full"]
fn a_sync_that_takes_35_seconds_leaves_no_gap() {
    let cluster = Cluster::start(1);
    let (backup, restarting) = on_a_file_server(&cluster, "restarting");
    let follower = backup.follow("");
    fs::write(&restarting, "").unwrap();
    eventually(PATIENCE, "the backup is behind", || {
        backup.status()["lag_seconds"].as_f64() > Some(37.0)
    });
    backup.run(0, "create meanwhile 1");
    fs::remove_file(&restarting).unwrap();
    backup.caught_up();
    assert_eq!(follower.said().matches("taking the base").count(), 1);
    assert_eq!(backup.export("--backup DIR").0.len(), 1);
}

#[test]
#[ignore = "make test"]
fn an_old_base_that_cannot_be_removed_is_a_warning_also_after_a_restart() {
    let cluster = Cluster::start(1);
    let (backup, open) = on_a_file_server(&cluster, "open");
    fs::write(&open, "").unwrap();
    let mut follower = backup.follow("--keep 3s");
    let first = base(&backup);
    let warning = format!("warning: cannot remove {first} yet");
    follower.has_said(&warning, 1);
    backup.caught_up();
    backup.caught_up();
    assert_eq!(follower.said().matches(&warning).count(), 1);
    drop(follower);
    let mut follower = backup.follow("--keep 3s");
    follower.has_said(&warning, 1);
    fs::remove_file(&open).unwrap();
    follower.has_said(&format!("removed {first}:"), 1);
}

#[test]
#[ignore = "make test"]
fn it_follows_where_locks_are_mandatory_or_missing_and_a_failed_read_leaves_no_gap() {
    let cluster = Cluster::start(1);
    let (backup, mandatory) = on_a_file_server(&cluster, "mandatory");
    fs::write(&mandatory, "").unwrap();
    let follower = backup.follow("");
    backup.refuses(1, "backup DIR --follow", "another quorate backup --follow");
    undoes_a_flush(&backup);
    drop(follower);
    let [no_locks, stale] = ["no-locks", "stale"].map(|name| mandatory.with_file_name(name));
    fs::write(no_locks, "").unwrap();
    fs::write(&stale, "").unwrap();
    let mut follower = backup.follow("");
    follower.has_said("warning: cannot lock", 1);
    follower.has_said("since a file cannot be read", 1);
    fs::remove_file(stale).unwrap();
    follower.has_said("is complete", 1);
    backup.caught_up();
    assert!(backup.status()["covered"][1].is_null());
}
