//! Backups of strong keys.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;

use serde_json::{Value, json};

use super::{PATIENCE, destroy, started_from};
use crate::support::following::FollowedBackup;
use crate::support::load::Stop;
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::{Client, Cluster, eventually};

/// Adds one to the counter, and returns what a read of the strong key shows then.
fn next_id(cluster: &Cluster) -> u64 {
    let (client, url) = (Client::new(), cluster.nodes[1].url("id:next?mode=strong"));
    eventually(PATIENCE, "the key has a majority", || {
        [200, 404].contains(&client.get(&url).status)
    });
    let added = client.patch(&url, &json!({"add": 1}));
    assert!(added.status < 300, "{added:?}");
    client.get(&url).values()[0].as_u64().unwrap()
}

#[test]
#[ignore = "make test"]
fn p13_strong_keys_go_on_after_a_restore_and_are_in_the_exports() {
    let mut cluster = Cluster::start(3);
    let commands = FollowedBackup::of(&cluster);
    let exported = |from: &str| commands.export(from).0["id:next"]["value"].clone();
    cluster.nodes[0].make_strong("id:");
    assert_eq!(next_id(&cluster), 1);
    commands.run(0, "backup taken --timeout 60");
    let follower = commands.follow("");
    assert_eq!(next_id(&cluster), 2);
    commands.caught_up();
    drop(follower);
    assert_eq!(exported("--backup taken"), json!([1]));
    assert_eq!(exported("--backup DIR"), json!([2]));

    destroy(&mut cluster.nodes[..1]);
    commands.run(0, "restore taken --node n1 --to .");
    cluster.spawn_dead();
    cluster.wait_ready();
    assert_eq!(next_id(&cluster), 3);

    commands.run(0, "restore taken --to copy --separate copy");
    let separate = started_from(&cluster.dir.path().join("copy"), 3);
    assert_eq!(next_id(&separate), 2);
    drop(separate);

    destroy(&mut cluster.nodes);
    commands.run(0, "restore taken --to .");
    cluster.spawn_all();
    cluster.wait_ready();
    assert_eq!(next_id(&cluster), 2);
}

const ACCOUNTS: usize = 48;

/// Pays random amounts from one account into three others, without a pause, so that each backup meets running transactions.
fn keep_transferring(address: &str, stop: &AtomicBool, done: &AtomicUsize) {
    const PAY: &str = "for at = 2, 4 do redis.call('INCRBY', KEYS[at], ARGV[1]) end \
        return redis.call('DECRBY', KEYS[1], 3 * ARGV[1])";
    let mut client = RedisConnection::to(address);
    while !stop.load(Ordering::Relaxed) {
        let mut words = ["EVAL", PAY, "4"].map(str::to_owned).to_vec();
        let accounts = fastrand::choose_multiple(0..ACCOUNTS, 4);
        words.extend(accounts.iter().map(|it| format!("bank:{it}")));
        words.push(fastrand::u32(1..1_000_000).to_string());
        let reply = client.ask(&words);
        done.fetch_add(reply.integer().map_or(0, |_| 1), Ordering::Relaxed);
    }
}

/// The balances in these responses or lines of an export must add up to 0.
#[track_caller]
fn assert_balanced(accounts: impl Iterator<Item = Value>, what: &str) {
    let balances: Vec<i64> = accounts.filter_map(|it| it["value"][0].as_i64()).collect();
    assert!(balances.len() > ACCOUNTS / 2, "{what}: {balances:?}");
    assert_eq!(balances.iter().sum::<i64>(), 0, "{what}: {balances:?}");
}

#[test]
#[ignore = "make test-full, busy"]
fn p21_a_backup_during_transfers_is_restored_and_exported_with_the_right_sum() {
    let (cluster, addresses) = start_cluster(4, &[]);
    let commands = FollowedBackup::of(&cluster);
    let backups = ["first", "second", "third"];
    let (stop, done) = (AtomicBool::new(false), AtomicUsize::new(0));
    thread::scope(|scope| {
        let _stop = Stop(&stop);
        for address in addresses.iter().cycle().take(12) {
            scope.spawn(|| keep_transferring(address, &stop, &done));
        }
        for backup in backups {
            let goal = done.load(Ordering::Relaxed) + 100;
            eventually(PATIENCE, "the transfers go on", || {
                done.load(Ordering::Relaxed) > goal
            });
            commands.run(0, &format!("backup {backup} --timeout 60"));
        }
    });
    for backup in backups {
        let (lines, _) = commands.export(&format!("--backup {backup}"));
        assert_balanced(lines.into_values(), &format!("the export of {backup}"));
        commands.run(
            0,
            &format!("restore {backup} --to {backup}-copy --separate copy"),
        );
        let restored = started_from(&cluster.dir.path().join(format!("{backup}-copy")), 4);
        let client = Client::new();
        let accounts = (0..ACCOUNTS).map(|number| {
            let url = restored.nodes[1].url(&format!("redis%2F0%2Fbank:{number}?mode=strong"));
            eventually(PATIENCE, "the account has a majority", || {
                [200, 404].contains(&client.get(&url).status)
            });
            client.get(&url).json()
        });
        assert_balanced(accounts, &format!("the restored {backup}"));
    }
}

#[test]
#[ignore = "make test"]
fn p22_lists_and_streams_outlast_a_restore_and_an_import_of_their_export() {
    let (mut cluster, redis) = start_cluster(1, &[]);
    let commands = FollowedBackup::of(&cluster);
    let ask = |all: &str| {
        let mut client = RedisConnection::to(&redis[0]);
        let one = |it: &str| client.ask(&it.split(' ').collect::<Vec<_>>()).text();
        all.split('|').map(one).collect::<String>()
    };
    let shown =
        || ask("LRANGE long 0 -1|LRANGE short 0 -1|XRANGE s - +|XINFO GROUPS s|XPENDING s g");
    let filled = ask(&format!(
        "RPUSH long{}|LPUSH short b a|XADD s 1 n 1|XADD s 2 n 2|XGROUP CREATE s g 0|XREADGROUP GROUP g c COUNT 1 STREAMS s >",
        " a b".repeat(500)
    ));
    assert!(!filled.contains("\n-"), "{filled}");
    let before = shown();
    commands.run(0, "backup taken --timeout 60");
    std::fs::write(
        cluster.dir.path().join("lines"),
        commands.run(0, "export").0,
    )
    .unwrap();
    assert_eq!(ask("DEL long short s"), ":3\r\n");
    commands.run(0, "import lines");
    assert_eq!(shown(), before);

    destroy(&mut cluster.nodes);
    commands.run(0, "restore taken --to .");
    cluster.spawn_all();
    cluster.wait_ready();
    assert_eq!(shown(), before);
}
