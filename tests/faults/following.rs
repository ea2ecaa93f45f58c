//! `quorate backup --follow` under load and faults, against the history that its clients have recorded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use quorate::clock::{Stamp, stamp};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::distance::{RelayLink, relay_over};
use crate::support::following::{Exported, FollowedBackup};
use crate::support::load::{Stop, paced};
use crate::support::redis::{RedisConnection, start_behind, start_cluster};
use crate::support::{Client, Cluster, eventually};

const PATIENCE: Duration = Duration::from_mins(2);
const WRITERS: u64 = 4;
/// The number of keys per writer. Writing them all takes some seconds, so a write that the backup has missed is not
/// overwritten before it can be detected.
const KEYS: u64 = 300;

/// A write to a key, as recorded by the only client that writes that key.
#[derive(Debug)]
struct RecordedWrite {
    began: Stamp,
    /// `None` if its outcome is unknown.
    acknowledged: Option<Stamp>,
    /// The value as an export shows it; `None` for a delete.
    value: Option<Value>,
}

type KeyHistories = BTreeMap<String, Vec<RecordedWrite>>;

/// Sets and deletes strings and hashes until it is stopped.
fn write(address: &str, writer: u64, stop: &AtomicBool) -> KeyHistories {
    let (mut client, mut all) = (RedisConnection::to(address), KeyHistories::new());
    let mut random = fastrand::Rng::with_seed(writer);
    for step in paced(stop) {
        let number = random.u64(..KEYS);
        let (key, text) = (format!("{writer}:{number}"), format!("v{step}"));
        let (command, value) = match (random.u8(..4), number % 2) {
            (0, _) => (vec!["DEL", &key], None),
            (_, 0) => (vec!["SET", &key, &text], Some(json!(text))),
            (_, _) => (vec!["HSET", &key, "f", &text], Some(json!({"f": text}))),
        };
        let began = stamp();
        let acknowledged = (!client.ask(&command).is_error()).then(stamp);
        let write = RecordedWrite {
            began,
            acknowledged,
            value,
        };
        all.entry(format!("redis/0/{key}")).or_default().push(write);
    }
    all
}

/// Exports the backup at `time` and checks it. Each key must have the last write that was acknowledged by the time that
/// the export reports, or a later write that had begun by `time`. A write with an unknown outcome may take effect at
/// any later time.
fn check(backup: &FollowedBackup, histories: &KeyHistories, time: Stamp) -> Exported {
    let (keys, said) = backup.export(&format!("--backup DIR --at {time}"));
    // The last time is that of the ring.
    let (_, claimed) = said.rsplit_once(" as of ").unwrap();
    let claimed: Stamp = claimed.split(',').next().unwrap().parse().unwrap();
    assert!(claimed < time, "{said}");
    for (key, writes) in histories {
        let last = writes
            .iter()
            .rposition(|it| it.acknowledged.is_some_and(|at| at < claimed));
        let is_possible = |(place, write): &(usize, &RecordedWrite)| {
            write.began <= time && (Some(*place) >= last || write.acknowledged.is_none())
        };
        let possible = writes.iter().enumerate().filter(is_possible);
        let mut possible: Vec<_> = possible.map(|(_, write)| write.value.as_ref()).collect();
        possible.extend(last.is_none().then_some(None));
        let found = keys.get(key).map(|line| line["value"].as_array().unwrap());
        let is_right = found.map_or(possible.contains(&None), |values| {
            values.iter().all(|value| possible.contains(&Some(value)))
        });
        assert!(
            is_right,
            "{key} at {time}, as of {claimed}: {found:?} is not in {possible:?}"
        );
    }
    let is_known = |key: &&String| histories.contains_key(*key) || key.starts_with("redis/0/old");
    assert_eq!(keys.keys().find(|key| !is_known(key)), None);
    keys
}

/// Kills and restarts the follower's own node, and then another node. After each node, it also kills and restarts the
/// follower. Returns timestamps from between those steps, and the running follower.
fn faults(cluster: &mut Cluster, backup: &FollowedBackup) -> (Vec<Stamp>, impl Sized + use<>) {
    let mut follower = backup.follow("");
    let mut times = vec![backup.caught_up()];
    for node in 0..2 {
        cluster.nodes[node].kill();
        times.extend([stamp(), backup.caught_up(), backup.caught_up()]);
        cluster.nodes[node].spawn();
        cluster.wait_ready();
        cluster.wait_in_contact();
        times.extend([stamp(), backup.caught_up(), backup.caught_up()]);
        drop(follower);
        follower = backup.follow("");
        times.extend([stamp(), backup.caught_up()]);
    }
    (times, follower)
}

#[test]
#[ignore = "make test, busy"]
fn a_flush_under_load_is_undone_after_faults_and_every_key_fits_the_history() {
    let (mut cluster, redis) = start_cluster(3, &[]);
    cluster.wait_in_contact();
    cluster.nodes[0].make_ordinary("redis/0/");
    let (backup, mut client) = (FollowedBackup::of(&cluster), RedisConnection::to(&redis[2]));
    for n in 0..1500 {
        client.send(&["SET", &format!("old{n}"), "before the base"]);
    }
    assert!((0..1500).all(|_| !client.receive().is_error()));
    let stop = AtomicBool::new(false);
    let (histories, times, _follower) = thread::scope(|scope| {
        let (stopping, stop, address) = (Stop(&stop), &stop, &redis[2]);
        let writers = (0..WRITERS).map(|n| scope.spawn(move || write(address, n, stop)));
        let writers: Vec<_> = writers.collect();
        let (mut times, follower) = faults(&mut cluster, &backup);
        times.push(stamp());
        eventually(PATIENCE, "the flush", || {
            !client.ask(&["FLUSHALL"]).is_error()
        });
        backup.caught_up();
        drop(stopping);
        let histories = writers.into_iter().flat_map(|it| it.join().unwrap());
        (histories.collect::<KeyHistories>(), times, follower)
    });
    let checked: Vec<_> = times
        .iter()
        .map(|it| check(&backup, &histories, *it))
        .collect();
    let (flush, wanted) = (times.last().unwrap(), checked.last().unwrap());
    assert!(wanted.len() > 1500 + 200, "{}", wanted.len());
    assert_eq!(backup.status()["covered"].as_array().unwrap().len(), 1);

    backup.caught_up();
    let (flushed, _) = backup.export("");
    assert!(flushed.keys().all(|key| !key.contains("old")));
    assert_eq!(backup.export("--backup DIR").0, flushed);
    backup.run(
        0,
        &format!("undo DIR --at {flush} --prefix redis/ --save saved -y"),
    );
    assert_eq!(backup.export("").0, *wanted);
    backup.run(0, "undo saved --save again -y");
    assert_eq!(backup.export("").0, flushed);
}

#[test]
#[ignore = "make test-full, busy"]
fn every_key_fits_the_history_over_slow_links_while_nodes_are_cut_off() {
    let mut cluster = Cluster::prepare(3, &[]);
    let links = [(); 3].map(|()| Arc::<RelayLink>::default());
    let peers =
        cluster.nodes.iter().zip(&links).map(|(node, link)| {
            relay_over(node.peer.clone(), Duration::from_millis(20), link.clone())
        });
    let peers: Vec<_> = peers.collect();
    let redis = start_behind(&mut cluster, &peers);
    cluster.wait_in_contact();
    cluster.nodes[0].make_ordinary("redis/0/");
    let (backup, stop) = (FollowedBackup::of(&cluster), AtomicBool::new(false));
    let _follower = backup.follow("");
    let (histories, times) = thread::scope(|scope| {
        let (stopping, stop, address) = (Stop(&stop), &stop, &redis[2]);
        let writers = (0..WRITERS).map(|n| scope.spawn(move || write(address, n, stop)));
        let (writers, mut times): (Vec<_>, _) = (writers.collect(), Vec::new());
        // In the second cut, the follower's own node reaches no other.
        for cut_off in [&links[..1], &links[1..]] {
            let frozen: Vec<_> = cut_off.iter().map(|link| link.freeze()).collect();
            times.extend([stamp(), backup.caught_up(), backup.caught_up()]);
            drop(frozen);
            cluster.wait_in_contact();
            times.extend([stamp(), backup.caught_up(), backup.caught_up()]);
        }
        drop(stopping);
        let histories = writers.into_iter().flat_map(|it| it.join().unwrap());
        (histories.collect::<KeyHistories>(), times)
    });
    let checked = times.iter().map(|it| check(&backup, &histories, *it).len());
    assert!(checked.max() > Some(100));
    assert_eq!(backup.status()["covered"].as_array().unwrap().len(), 1);
}

#[test]
#[ignore = "make test"]
fn a_follower_that_has_missed_changes_claims_no_time_until_it_has_a_new_base() {
    let mut cluster = Cluster::start(1);
    let (backup, client) = (FollowedBackup::of(&cluster), Client::new());
    backup.refuses(
        1,
        "backup . --status",
        "not a directory of quorate backup --follow",
    );
    backup.refuses(1, "backup . --follow", "is not empty");
    backup.run(0, "create lost 1");
    let mut follower = backup.follow("");
    backup.refuses(1, "backup DIR --follow", "another quorate backup --follow");
    let before = backup.caught_up();
    backup.caught_up();

    follower.signal(Signal::STOP);
    assert_eq!(client.delete(&cluster.nodes[0].url("lost")).status, 200);
    cluster.nodes[0].kill();
    cluster.nodes[0].spawn();
    cluster.wait_ready();
    eventually(PATIENCE, "the backup is behind", || {
        backup.status()["lag_seconds"].as_f64() > Some(1.0)
    });
    backup.refuses(1, "backup DIR --status --max-lag 1s", "behind");
    let missed = stamp();
    follower.signal(Signal::CONT);
    follower.has_said("changes were missed", 1);
    let after = backup.caught_up();

    let keys = |time: Stamp| backup.export(&format!("--backup DIR --at {time}")).0.len();
    assert_eq!([before, after].map(keys), [1, 0]);
    backup.refuses(
        1,
        &format!("export --backup DIR --at {missed}"),
        "it has a gap from",
    );
    backup.refuses(1, "undo DIR --all --at 1h", "it begins at");
    let (table, _) = backup.run(0, "backup DIR --status -o table");
    let rows = table
        .lines()
        .map(|line| line.split_whitespace().next().unwrap());
    assert_eq!(
        rows.collect::<Vec<_>>(),
        ["complete", "covered", "gap", "covered"]
    );
    follower.signal(Signal::TERM);
    follower.ends(0, &["stopped; the backup is complete up to"]);

    backup.refuses(0, "restore DIR --to restored", "the keys as of");
    let stranger = Cluster::start(1);
    let admin = &stranger.nodes[0].admin;
    backup.refuses(
        1,
        &format!("backup DIR --follow --admin {admin}"),
        "another cluster",
    );
}

#[test]
#[ignore = "make test"]
fn a_key_stays_deleted_although_its_tombstone_was_gone_before_the_round() {
    let cluster = Cluster::start_with(1, &["--tombstone-grace", "1"]);
    let backup = FollowedBackup::of(&cluster);
    backup.run(0, "create gone 1");
    let follower = backup.follow("");
    follower.signal(Signal::STOP);
    backup.run(0, "delete gone");
    let replica = format!("http://{}/replica/gone", cluster.nodes[0].admin);
    eventually(PATIENCE, "the tombstone is gone", || {
        Client::new().get(&replica).json()["siblings"] == json!([])
    });
    follower.signal(Signal::CONT);
    backup.caught_up();
    assert_eq!(backup.export("--backup DIR").0, Exported::new());
}

#[test]
#[ignore = "make test"]
fn old_bases_go_while_the_kept_time_stays_covered() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let mut follower = backup.follow("--keep 3s");
    let first = backup.status()["base"].as_str().unwrap().to_owned();
    let mut bases = 1;
    while bases < 5 {
        backup.run(0, &format!("create k{bases} 1"));
        bases += 1;
        follower.has_said("is complete", bases);
    }
    let time = backup.caught_up();
    follower.signal(Signal::TERM);
    follower.ends(
        0,
        &[&format!(
            "removed {first}: it is older than the 3 s of --keep"
        )],
    );
    let names = backup
        .dir
        .read_dir()
        .unwrap()
        .map(|it| it.unwrap().file_name().into_string().unwrap());
    let names: Vec<_> = names.collect();
    assert!(
        names.iter().all(|name| !name.starts_with(&first)),
        "{names:?}"
    );
    let covered = &backup.status()["covered"];
    let [from, to] =
        ["from", "to"].map(|it| covered[0][it].as_str().unwrap().parse::<Stamp>().unwrap());
    assert!(covered[1].is_null() && to.0 - from.0 >= 2900, "{covered}");
    assert_eq!(
        backup.export(&format!("--backup DIR --at {time}")).0.len(),
        4
    );
    assert!(
        !backup
            .export(&format!("--backup DIR --at {from}"))
            .0
            .is_empty()
    );
    backup.run(0, "restore DIR --check");
}

#[test]
#[ignore = "make test"]
fn rounds_go_on_without_a_gap_while_a_node_joins_and_while_one_is_stopped() {
    let mut cluster = Cluster::start(3);
    cluster.wait_in_contact();
    let backup = FollowedBackup::of(&cluster);
    let _follower = backup.follow("");
    let (stop, client) = (AtomicBool::new(false), Client::new());
    let url = cluster.nodes[2].url("");
    let create = |n: &usize| client.post(&format!("{url}k{n}"), &json!(n)).status == 201;
    let written = thread::scope(|scope| {
        let stopping = Stop(&stop);
        let writer = scope.spawn(|| paced(&stop).filter(create).count());
        cluster.add_staged();
        backup.run(0, "cluster commit --wait");
        backup.caught_up();
        backup.caught_up();
        cluster.nodes[1].signal(Signal::STOP);
        backup.caught_up();
        drop(stopping);
        writer.join().unwrap()
    });
    cluster.nodes[1].signal(Signal::CONT);
    eventually(PATIENCE, "the backup has all keys", || {
        let (keys, _) = backup.export("--backup DIR");
        keys.len() >= written && keys == backup.export("").0
    });
    assert_eq!(backup.status()["covered"].as_array().unwrap().len(), 1);
}

#[test]
#[ignore = "make test"]
fn a_missing_file_fails_the_status_and_the_export_and_makes_the_follower_take_a_new_base() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    for n in 0..3 {
        let _follower = backup.follow("");
        backup.run(0, &format!("create k{n} 1"));
        backup.caught_up();
    }
    let base = backup.status()["base"].as_str().unwrap().to_owned();
    let names = backup
        .dir
        .read_dir()
        .unwrap()
        .map(|it| it.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names
        .filter(|name| *name != base && name != "following.lock")
        .chain([format!("{base}/n1.backup")])
        .collect();
    names.sort();
    assert_eq!(names.len(), 8, "{names:?}");
    // Skip the file with the last rounds: without it, the backup is still valid and only ends earlier.
    names.remove(5);
    let aside = cluster.dir.path().join("aside");
    for name in &names {
        std::fs::rename(backup.dir.join(name), &aside).unwrap();
        let said = if name.contains("rounds") {
            "lacks the rounds"
        } else {
            name
        };
        for words in [
            "backup DIR --status --max-lag 1h",
            "export --backup DIR",
            "restore DIR --check",
        ] {
            backup.refuses(1, words, said);
        }
        std::fs::rename(&aside, backup.dir.join(name)).unwrap();
    }
    std::fs::remove_file(backup.dir.join(&names[1])).unwrap();
    assert!(backup.follow("").said().contains("taking the base"));
    assert_eq!(backup.export("--backup DIR").0.len(), 3);
}

#[test]
#[ignore = "make test"]
fn the_status_lists_a_flush_through_any_node_once_and_its_time_undoes_it() {
    let (cluster, redis) = start_cluster(3, &[]);
    cluster.wait_in_contact();
    let backup = FollowedBackup::of(&cluster);
    let mut client = RedisConnection::to(&redis[1]);
    assert!(!client.ask(&["FLUSHALL"]).is_error());
    let follower = backup.follow("");
    assert!(!client.ask(&["SET", "cart", "full"]).is_error());
    backup.run(0, "create user/1 1");
    backup.caught_up();
    let (before, _) = backup.export("");
    assert!(!client.ask(&["FLUSHDB"]).is_error());
    backup.run(0, "delete --prefix user/ -y");
    backup.caught_up();
    drop(follower);
    let _follower = backup.follow("");

    let flushes = backup.status()["flushes"].as_array().unwrap().clone();
    let named = flushes.iter().map(|it| [&it["command"], &it["prefix"]]);
    let wanted = [
        ["FLUSHDB of database 0", "redis/0/"],
        ["delete --prefix", "user/"],
    ];
    assert_eq!(named.collect::<Vec<_>>(), wanted);
    let time = flushes[0]["at"].as_str().unwrap();
    let logged = format!(r#""quorate.flush.time":"{time}""#);
    eventually(PATIENCE, "the log line", || {
        cluster.nodes[1].log_text().contains(&logged)
    });
    let (table, _) = backup.run(0, "backup DIR --status -o table");
    assert!(
        table.contains(&format!("{time}  FLUSHDB of database 0, prefix redis/0/")),
        "{table}"
    );
    backup.run(0, &format!("undo DIR --at {time} --all -y"));
    assert_eq!(backup.export("").0, before);
    let changes = Client::new().try_post(&cluster.nodes[0].url("?many=changes"), &json!({}));
    let changes = changes.unwrap();
    assert!(changes.status == 200 && changes.json()["flushes"].is_null());
}
