//! Restores of a following backup, which apply its rounds.

use super::{destroy, started_from};
use crate::support::Cluster;
use crate::support::following::{Exported, FollowedBackup};
use crate::support::redis::{RedisConnection, start_cluster};

fn typed(backup: &FollowedBackup, commands: &str) {
    for words in commands.split('|') {
        backup.run(0, &format!("{words} --timeout 60"));
    }
}

pub(super) fn ask(address: &str, commands: &str) -> String {
    let mut client = RedisConnection::to(address);
    let one = |it: &str| client.ask(&it.split(' ').collect::<Vec<_>>()).text();
    let replies: String = commands.split('|').map(one).collect();
    assert!(!replies.lines().any(|it| it.starts_with('-')), "{replies}");
    replies
}

fn keys(cluster: &Cluster) -> Exported {
    cluster.wait_in_contact();
    FollowedBackup::of(cluster).export("--timeout 60").0
}

#[test]
#[ignore = "make test, busy"]
fn p7_each_kind_of_restore_gives_the_keys_of_the_last_round() {
    let (mut cluster, redis) = start_cluster(4, &[]);
    cluster.wait_in_contact();
    let backup = FollowedBackup::of(&cluster);
    cluster.nodes[0].make_ordinary("redis/0/o:");
    for kind in ["s", "o"] {
        let old = "SET @:same 1|SET @:gone 1|SET @:lease 1|INCR @:id|HSET @:hash a 1 b 1";
        ask(&redis[0], &old.replace('@', kind));
    }
    ask(&redis[0], "RPUSH s:jobs a b");
    let follower = backup.follow("");
    // The later writes are then made under a ring that the base does not know.
    typed(&backup, "cluster down n4|cluster up n4|add visits 5");
    for kind in ["s", "o"] {
        let new = "SET @:new 2|DEL @:gone|EXPIRE @:lease 9000|INCRBY @:id 6|HDEL @:hash a";
        ask(&redis[0], &new.replace('@', kind));
    }
    ask(&redis[0], "LREM s:jobs 1 a|RPUSH s:jobs c");
    backup.caught_up();
    drop(follower);
    let wanted = keys(&cluster);

    destroy(&mut cluster.nodes[..1]);
    backup.run(0, "restore DIR --node n1 --to .");
    cluster.spawn_dead();
    cluster.wait_ready();
    assert_eq!(keys(&cluster), wanted);

    destroy(&mut cluster.nodes);
    backup.run(0, "restore DIR --to copy --separate copy");
    let separate = started_from(&cluster.dir.path().join("copy"), 4);
    assert_eq!(keys(&separate), wanted);
    drop(separate);

    for node in ["n1", "n2", "n3", "n4"] {
        backup.run(0, &format!("restore DIR --node {node} --data-dir {node}"));
    }
    cluster.spawn_all();
    cluster.wait_ready();
    assert_eq!(keys(&cluster), wanted);
    let later = "INCR s:id|INCR o:id|RPUSH s:jobs d|LINDEX s:jobs 0|SETNX s:gone 3|SETNX s:new 3";
    assert_eq!(
        ask(&redis[1], later),
        ":8\r\n:8\r\n:3\r\n$1\r\nb\r\n:1\r\n:0\r\n"
    );
    // No owner prefers its restored state to these writes.
    for address in &redis {
        assert_eq!(ask(address, "GET s:id|LLEN s:jobs"), "$1\r\n8\r\n:3\r\n");
    }
}

/// Checks that each command which reads the rounds fails with this text. Returns the keys that were restored anyway.
#[track_caller]
fn restored_despite(cluster: &Cluster, backup: &FollowedBackup, text: &str) -> Exported {
    for words in [
        "restore DIR --to copy --separate copy",
        "restore DIR --check",
        "export --backup DIR",
    ] {
        backup.refuses(1, words, text);
    }
    let copy = cluster.dir.path().join("copy");
    let found = keys(&started_from(&copy, 1));
    std::fs::remove_dir_all(copy).unwrap();
    found
}

#[test]
#[ignore = "make test"]
fn a_restore_fails_if_later_rounds_are_lost_until_it_is_given_a_time() {
    let mut cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let follower = backup.follow("");
    typed(&backup, "create early 1");
    backup.caught_up();
    backup.caught_up();
    drop(follower);
    let (early, lost) = (keys(&cluster), "the backup lacks all changes after");
    let base = || backup.status()["base"].as_str().unwrap().to_owned();
    let path = backup.dir.join(base() + ".rounds");
    let intact = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("{}!\n", intact.trim_end())).unwrap();
    assert_eq!(restored_despite(&cluster, &backup, lost), early);
    // A crash of the follower leaves an unfinished line, which has claimed nothing.
    std::fs::write(&path, intact + "0123").unwrap();
    backup.run(0, "restore DIR --check");

    typed(&backup, "create late 1");
    cluster.kill_all();
    cluster.spawn_all();
    cluster.wait_ready();
    drop(backup.follow(""));
    std::fs::remove_file(backup.dir.join(base()).join("SHA256SUMS")).unwrap();
    assert_eq!(restored_despite(&cluster, &backup, lost), early);
    let (_, said) = backup.run(1, "restore DIR --check");
    let advice = said.split_once("give ").unwrap().1.split(')').next();
    backup.run(0, &format!("restore DIR --to then {}", advice.unwrap()));
}

#[test]
#[ignore = "make test-full, busy"]
fn a_restore_names_the_large_keys_whose_last_changes_it_lacks() {
    let (cluster, redis) = start_cluster(1, &[]);
    let backup = FollowedBackup::of(&cluster);
    cluster.nodes[0].make_ordinary("redis/0/");
    let text = "x".repeat(300_000);
    ask(&redis[0], &format!("RPUSH gone {text}"));
    let follower = backup.follow("");
    ask(&redis[0], &format!("DEL gone|RPUSH large {text}"));
    backup.caught_up();
    backup.run(0, "restore DIR --check");
    let wanted = keys(&cluster);
    ask(&redis[0], "RPUSH large more");
    backup.caught_up();
    drop(follower);
    backup.refuses(1, "restore DIR --check", "1 key (redis/0/large)");
    assert!(restored_despite(&cluster, &backup, "the last changes of") == wanted);
    let (other, _) = backup.export("--backup DIR redis/0/gone");
    assert!(other.is_empty());
}

#[test]
#[ignore = "make test"]
fn a_restore_has_the_rules_that_were_set_while_the_backup_followed() {
    let mut cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let mut follower = backup.follow("");
    for (bases, rule) in [(2, "strong set id:"), (3, "expiry set login: --max 1h")] {
        typed(&backup, rule);
        follower.has_said("is complete", bases);
    }
    backup.caught_up();
    drop(follower);
    destroy(&mut cluster.nodes);
    backup.run(0, "restore DIR --to .");
    cluster.spawn_all();
    cluster.wait_ready();
    assert!(backup.run(0, "strong list").0.contains("id:"));
    assert!(backup.run(0, "expiry list").0.contains("login:"));

    let latest = backup.status()["base"].as_str().unwrap().to_owned();
    std::fs::remove_dir_all(backup.dir.join(latest)).unwrap();
    backup.refuses(1, "restore DIR --check", "a change of the rules");
}
