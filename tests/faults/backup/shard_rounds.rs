//! Following backups, undos and imports of keys on the shard.

use std::sync::atomic::Ordering::SeqCst;

use quorate::clock::{Stamp, stamp};
use rustix::process::Signal;
use serde_json::Value;

use super::rounds::ask;
use super::shard::{beside_transfers, transferred};
use super::{PATIENCE, destroy};
use crate::support::advice::advised;
use crate::support::eventually;
use crate::support::following::FollowedBackup;
use crate::support::redis::start_cluster;

const EACH_TYPE: &str = "SET text a|INCR id|SET lease 1 EX 9000|HSET hash a 1 b x|SADD set a b|ZADD scores 1.5 a 2 b\
    |RPUSH list a b|EXPIRE list 9000|PFADD seen a b|XADD log 1-1 f v|XADD log 2-1 f w|XGROUP CREATE log g 0\
    |XREADGROUP GROUP g worker COUNT 1 STREAMS log >|SELECT 10|SET other 1";

/// Adds a list, a hash and a stream of 9 MB each, a string of 12 MB, and a hash with such a field.
fn add_huge_keys(address: &str) {
    let text = "x".repeat(300_000);
    for command in ["SET long", "HSET wide field"] {
        ask(address, &format!("{command} {}", text.repeat(40)));
    }
    for n in 1..=30 {
        let lines =
            format!("RPUSH jobs {n}{text}|HSET pages {n} {text}|XADD events {n}-0 f {text}");
        ask(address, &lines);
    }
    ask(
        address,
        "XGROUP CREATE events g 0|XREADGROUP GROUP g worker COUNT 2 STREAMS events >",
    );
}

/// The time of the flush, once the events have it.
fn flush_time(backup: &FollowedBackup) -> Stamp {
    let mut time = None;
    eventually(PATIENCE, "the flush is an event", || {
        let all: Value = serde_json::from_str(&backup.run(0, "events").0).unwrap();
        let mut events = all["events"].as_array().unwrap().iter();
        time = (events.find(|it| it["action"] == "flush")).and_then(|it| it["time_ms"].as_u64());
        time.is_some()
    });
    Stamp(time.unwrap())
}

fn lines(backup: &FollowedBackup, flags: &str) -> String {
    backup.run(0, &format!("export --timeout 60 {flags}")).0
}

#[test]
#[ignore = "make test, busy"]
fn an_undo_of_a_flush_brings_back_every_write_before_it_in_keys_of_any_size() {
    let (cluster, redis) = start_cluster(3, &["--memory", "512MiB"]);
    let backup = FollowedBackup::of(&cluster);
    backup.run(0, "cache set redis/0/page: --size 1MiB --yes");
    add_huge_keys(&redis[0]);
    let _follower = backup.follow("");
    ask(&redis[1], EACH_TYPE);
    ask(&redis[1], "LPOP jobs 2|RPUSH jobs last|SET page:1 cached");
    ask(&redis[1], "SET last early");
    let wanted = lines(&backup, "").replace("early", "late");
    ask(&redis[2], "SET last late|FLUSHALL|SET new 1");
    // The export must wait for the round that has the last writes.
    let at = format!("--at {}", flush_time(&backup));
    assert!(lines(&backup, &format!("--backup DIR {at}")) == wanted);
    let mut status = String::new();
    eventually(PATIENCE, "the backup lists the flush", || {
        status = backup.run(0, "backup DIR --status --max-lag 1h -o table").0;
        status.contains("undo DIR")
    });
    let undo = advised(&status, "undo DIR")[0];
    let (preview, said) = backup.run(0, &format!("{undo} --yes --timeout 60"));
    assert!(
        preview.contains("1 key into the cache \"redis/0/page:\""),
        "{preview}"
    );
    assert!(!said.contains("to go back before it"), "{said}");
    assert!(lines(&backup, "") == wanted);

    // Huge keys that differ only in their last part, that have become small, and that were small or absent.
    ask(
        &redis[0],
        "RPUSH jobs later|COPY pages last REPLACE|RENAME pages new|HSET pages a 1",
    );
    let later = lines(&backup, "");
    let undo = format!("undo DIR {at} --prefix redis/ --yes --timeout 60 --save saved.jsonl");
    let (preview, _) = backup.run(0, &undo);
    assert!(
        preview.contains("changed: redis/0/jobs, redis/0/last, redis/0/pages\n"),
        "{preview}"
    );
    assert!(lines(&backup, "") == wanted);
    backup.run(0, "undo saved.jsonl --yes --timeout 60");
    assert!(lines(&backup, "") == later);
}

/// The nodes save and cut their logs several times between two rounds.
#[test]
#[ignore = "make test, busy"]
fn p13_a_following_backup_has_each_moment_of_the_shard_through_the_loss_of_its_leader() {
    let (mut cluster, redis) = start_cluster(3, &["--memory", "256MiB"]);
    let (backup, leader) = (
        FollowedBackup::of(&cluster),
        cluster.wait_for_three_voters(),
    );
    let address = &redis[(leader + 1) % 3];
    let follower = backup.follow("");
    let moments = beside_transfers(address, |acknowledged| {
        let moment = || {
            let (before, time) = (acknowledged.load(SeqCst), stamp());
            eventually(PATIENCE, "that millisecond ends", || stamp() > time);
            (before, time, acknowledged.load(SeqCst) + 1)
        };
        let first = moment();
        backup.caught_up();
        follower.signal(Signal::STOP);
        for _ in 0..20 {
            ask(address, &format!("SET filler {}", "x".repeat(1 << 20)));
        }
        let second = moment();
        cluster.nodes[leader].kill();
        ask(address, "DEL filler");
        follower.signal(Signal::CONT);
        [first, second, moment()]
    });
    backup.caught_up();
    drop(follower);
    assert_eq!(backup.status()["covered"].as_array().unwrap().len(), 1);
    let exported_at = |time: Stamp| backup.export(&format!("--backup DIR --at {time}")).0;
    for (before, time, after) in moments {
        let [from, to] = transferred(&exported_at(time));
        assert!(
            (before..=after).contains(&to) && from == -to,
            "{before} {to} {from} {after}"
        );
    }
    destroy(&mut cluster.nodes);
    backup.run(0, &format!("restore DIR --to . --at {}", moments[1].1));
    cluster.spawn_all();
    cluster.wait_ready();
    cluster.wait_for_three_voters();
    assert!(backup.export("--timeout 60").0 == exported_at(moments[1].1));
}

#[test]
#[ignore = "make test, busy"]
fn an_import_writes_each_type_to_the_shard_and_respects_existing_keys() {
    let (cluster, redis) = start_cluster(1, &["--memory", "512MiB"]);
    let commands = FollowedBackup::of(&cluster);
    add_huge_keys(&redis[0]);
    ask(&redis[0], EACH_TYPE);
    commands.run(0, "export --file all.jsonl");
    let wanted = lines(&commands, "");
    ask(
        &redis[0],
        "FLUSHALL|SET hash mine|HSET text a 1|SADD set c|RPUSH jobs mine",
    );
    let import = |mode| format!("import all.jsonl --timeout 60 --existing {mode}");
    commands.run(0, &import("keep"));
    let own = "GET hash|HLEN text|SCARD set|LLEN jobs|HLEN pages|INCR id";
    let kept = "$4\r\nmine\r\n:1\r\n:1\r\n:1\r\n:30\r\n:2\r\n";
    assert_eq!(ask(&redis[0], own), kept);
    commands.refuses(1, &import("merge"), "already_exists");
    assert_eq!(ask(&redis[0], "SCARD set|HLEN text"), ":3\r\n:1\r\n");
    commands.run(0, "expiry set redis/0/ --max 1h");
    commands.run(0, &(import("replace") + " --ignore-expiry-rules"));
    assert!(lines(&commands, "") == wanted);
}
