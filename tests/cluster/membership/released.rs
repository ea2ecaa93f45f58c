//! Every build must read all data that a release wrote. Each archive, made by `tests/golden/cluster.sh`, holds the data
//! directories of three nodes of one release. The directories contain records and deletes in tables, further ones that
//! are only in journals, and hints for `n3`. For releases from 0.4.0 on, a second archive holds a backup of the same
//! cluster. For releases from 0.6.0 on, a third archive holds a following backup.

mod redis_keys;
mod sites;
mod strong_keys;
mod unfinished;
mod upgrade;

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::advice::{printed_with, shown_by, typed};
use crate::support::following::FollowedBackup;
use crate::support::http::escaped;
use crate::support::keys::{Told, are_there};
use crate::support::redis::RedisConnection;
use crate::support::tools::quorate;
use crate::support::{Client, Cluster, Node, eventually, free_address};
use upgrade::until_upgraded;

/// The number of keys in an archive.
const KEYS: usize = 120;
/// The key whose clock the archive holds, as it was returned to a client.
const WITH_CLOCK: &str = "key1";

/// Which keys were deleted.
fn is_deleted(key: usize) -> bool {
    key.is_multiple_of(7)
}

/// The remaining keys, as `keys::store` writes them: every tenth has siblings.
fn left() -> Told {
    let values = |i: usize| match i % 10 {
        0 => vec![format!("a{i}"), format!("b{i}")],
        _ => vec![format!("first{i}")],
    };
    let texts = |i: usize| values(i).into_iter().map(|value| json!(value).to_string());
    let keys = (0..KEYS).filter(|i| !is_deleted(*i));
    keys.map(|i| (format!("key{i}"), texts(i).collect::<BTreeSet<_>>()))
        .collect()
}

/// A file that the archive has beside the data directories.
fn stored(cluster: &Cluster, name: &str) -> String {
    std::fs::read_to_string(cluster.dir.path().join(name)).expect("a file of the archive")
}

/// Unpacks an archive into the directory of a cluster that has not started.
fn unpack(archive: &str, cluster: &Cluster) {
    let root = env!("CARGO_MANIFEST_DIR");
    let archive = format!("{root}/tests/golden/{archive}.tgz");
    let mut tar = Command::new("tar");
    tar.args(["-xzSf", &archive, "-C"]).arg(cluster.dir.path());
    assert!(tar.status().expect("tar, which every Debian has").success());
}

/// Prepares three nodes with the files of an archive. Also returns the Redis address of `n3`.
fn unpacked(archive: &str) -> (Cluster, String) {
    let (mut cluster, redis) = (Cluster::prepare(3, &[]), free_address());
    cluster.nodes[2]
        .extra
        .extend(["--redis".to_owned(), redis.clone()]);
    unpack(archive, &cluster);
    (cluster, redis)
}

/// Starts the cluster of a release, and checks the records that all archives have.
fn started_whole(release: &str) -> Cluster {
    let (mut cluster, _) = unpacked(&format!("cluster-{release}"));
    start_with_hints(&mut cluster);
    has_what_the_first_release_wrote(&cluster);
    cluster
}

fn start_with_hints(cluster: &mut Cluster) {
    first_node_finds_its_hints(cluster);
    cluster.spawn_dead();
    cluster.wait_ready();
    cluster.wait_in_contact();
    until_upgraded(cluster);
}

/// Starts `n1` alone, so that it cannot deliver its hints yet.
fn first_node_finds_its_hints(cluster: &mut Cluster) {
    let client = Client::new();
    cluster.nodes[0].spawn();
    let status = format!("http://{}/status", cluster.nodes[0].admin);
    eventually(Duration::from_mins(1), "n1 has hints for n3", || {
        let status = client.try_get(&status);
        status.is_some_and(|status| status.body.contains(r#""hints":{"n3""#))
    });
}

fn has_what_the_first_release_wrote(cluster: &Cluster) {
    let client = Client::new();
    are_there(cluster, &left());
    for (i, node) in (0..KEYS).filter(|i| is_deleted(*i)).zip((0..3).cycle()) {
        let url = cluster.nodes[node].url(&format!("key{i}"));
        let read = client.get(&format!("{url}?mode=strict"));
        assert_eq!(read.status, 404, "key{i} was deleted: {read:?}");
    }
    let clock = stored(cluster, "clock");
    let put = client.put(&cluster.nodes[2].url(WITH_CLOCK), &json!("next"), &clock);
    assert_eq!(put.status, 200, "{put:?}");
    let read = client.get(&cluster.nodes[1].url(WITH_CLOCK));
    assert_eq!(read.values(), [json!("next")], "{read:?}");
}

#[test]
fn a_killed_cluster_of_the_first_release_goes_on_with_all_that_it_held() {
    started_whole("0.1.0");
}

#[test]
#[ignore = "make test"]
fn a_killed_cluster_of_release_7710563_goes_on_with_all_that_it_held() {
    let cluster = started_whole("7710563");
    for place in ["table", "journal"] {
        has_what_the_second_release_added(&cluster, place);
    }
    has_the_expiry_rule(&cluster);
    accepts_the_clocks_of_a_key_that_has_seen_many_crashes(&cluster);
}

#[test]
fn a_killed_cluster_of_release_0_3_0_goes_on_with_all_that_it_held() {
    has_what_0_3_0_added(&started_whole("0.3.0"));
}

#[test]
#[ignore = "make test"]
fn a_killed_cluster_of_release_0_4_0_goes_on_with_all_that_it_held() {
    killed_cluster_goes_on("0.4.0");
}

#[test]
#[ignore = "make test"]
fn a_killed_cluster_of_release_0_5_0_goes_on_with_all_that_it_held() {
    killed_cluster_goes_on("0.5.0");
}

#[test]
#[ignore = "make test"]
fn a_killed_cluster_of_release_0_6_0_goes_on_with_all_that_it_held() {
    has_the_cache_rule(&killed_cluster_goes_on("0.6.0"));
}

#[test]
#[ignore = "make test"]
fn a_killed_cluster_of_release_0_7_0_goes_on_with_all_that_it_held() {
    has_what_0_7_0_added(&killed_cluster_goes_on("0.7.0"));
}

#[test]
#[ignore = "make test"]
fn old_data_takes_no_writes_until_its_lost_member_is_forgotten() {
    let (mut cluster, _) = unpacked("cluster-0.3.0");
    cluster.nodes[..2].iter_mut().for_each(Node::spawn);
    cluster.wait_ready();
    let (client, node) = (Client::new(), &cluster.nodes[0]);
    let format = || std::fs::read_to_string(node.data.join("format")).unwrap();
    let write = || client.patch(&node.url("new-counter"), &json!({"add": 1}));
    eventually(Duration::from_mins(1), "the refusal names n3", || {
        write().json()["member"] == "n3"
    });
    let refused = write();
    let shown = ["code", "reason", "outcome"].map(|field| refused.json()[field].clone());
    assert_eq!(
        (refused.status, json!(shown)),
        (503, json!(["not_ready", "level", "not_applied"]))
    );
    eventually(Duration::from_mins(1), "a key is read", || {
        client.get(&node.url(WITH_CLOCK)).status == 200
    });
    printed_with(
        node,
        "quorate cache set pages/ --size 1MiB",
        "must run this release",
    );
    let create = "quorate site create eu --share key";
    let refused = printed_with(node, create, "must run this release");
    eventually(Duration::from_mins(1), "n3 is named", || {
        let status = shown_by(node, &refused, "quorate status");
        status.contains("held back by n3") && status.contains("takes no writes")
    });
    assert!(format().ends_with("format 2\n"), "{}", format());

    typed(
        node,
        "quorate cluster forget n3 --accept-data-loss && quorate cluster commit --wait",
    );
    eventually(Duration::from_mins(1), "a write succeeds", || {
        write().status == 200
    });
    until_upgraded(&cluster);
}

fn killed_cluster_goes_on(release: &str) -> Cluster {
    let (mut cluster, redis) = unpacked(&format!("cluster-{release}"));
    start_with_hints(&mut cluster);
    has_all_that_0_4_0_wrote(&cluster, &redis);
    cluster
}

#[test]
#[ignore = "make test"]
fn a_backup_of_release_0_4_0_is_restored_with_all_that_it_held() {
    backup_is_restored("0.4.0");
}

#[test]
#[ignore = "make test"]
fn a_backup_of_release_0_5_0_is_restored_with_all_that_it_held() {
    backup_is_restored("0.5.0");
}

#[test]
#[ignore = "make test"]
fn a_backup_of_release_0_6_0_is_restored_with_all_that_it_held() {
    has_the_cache_rule(&backup_is_restored("0.6.0"));
}

#[test]
#[ignore = "make test"]
fn a_backup_of_release_0_7_0_is_restored_with_all_that_it_held() {
    has_what_0_7_0_added(&backup_is_restored("0.7.0"));
}

#[test]
#[ignore = "make test"]
fn a_following_backup_of_release_0_6_0_has_the_keys_of_each_time() {
    following_backup_has_each_time("0.6.0");
}

#[test]
#[ignore = "make test"]
fn a_following_backup_of_release_0_7_0_has_the_keys_of_each_time() {
    following_backup_has_each_time("0.7.0");
}

fn following_backup_has_each_time(release: &str) {
    let (mut cluster, _) = unpacked(&format!("following-{release}"));
    let rows = [
        ("base", json!({"changed": ["first"], "deleted": ["first"]})),
        ("round", json!({"changed": ["second"], "new": ["second"]})),
    ];
    for (time, expected) in rows {
        let mut export = quorate();
        export.current_dir(cluster.dir.path());
        export.args(["export", "--backup", "following", "followed/", "--at"]);
        let time = stored(&cluster, &format!("answers/{time}"));
        let output = export.arg(time.trim()).output().expect("the program");
        assert!(output.status.success(), "{output:?}");
        let entry = |line: &str| {
            let line: Value = serde_json::from_str(line).expect("a key");
            let name = line["key"].as_str().expect("text").replace("followed/", "");
            (name, line["value"].clone())
        };
        let lines = String::from_utf8_lossy(&output.stdout);
        assert_eq!(Value::Object(lines.lines().map(entry).collect()), expected);
    }
    let commands = FollowedBackup::of(&cluster);
    commands.run(0, "restore following --to .");
    cluster.spawn_all();
    cluster.wait_ready();
    let (keys, _) = commands.export("followed/ --timeout 60");
    let keys = keys.into_iter().map(|(key, it)| (key, it["value"].clone()));
    let wanted = json!({"followed/changed": ["second"], "followed/new": ["second"]});
    assert_eq!(keys.collect::<Value>(), wanted);
}

fn backup_is_restored(release: &str) -> Cluster {
    let (mut cluster, redis) = unpacked(&format!("backup-{release}"));
    start_from_backup(&mut cluster);
    has_all_that_0_4_0_wrote(&cluster, &redis);
    cluster
}

fn start_from_backup(cluster: &mut Cluster) {
    for node in &cluster.nodes[..2] {
        let mut restore = quorate();
        restore
            .arg("restore")
            .arg(cluster.dir.path().join("backup"));
        restore.args(["--node", &node.name, "--data-dir"]);
        let output = restore.arg(&node.data).output().expect("the program");
        assert!(output.status.success(), "{output:?}");
    }
    first_node_finds_its_hints(cluster);
    // The backup has left `n3` out. It starts empty, once the others have found each other.
    for node in [1, 2] {
        cluster.nodes[node].spawn();
        cluster.wait_ready();
        cluster.wait_in_contact();
    }
    until_upgraded(cluster);
}

/// The keys of the place `both` were created in tables, and changed in journals.
fn has_all_that_0_4_0_wrote(cluster: &Cluster, redis: &str) {
    has_what_the_first_release_wrote(cluster);
    has_the_expiry_rule(cluster);
    has_what_0_3_0_added(cluster);
    let redis = &mut RedisConnection::to(redis);
    for place in ["table", "both", "journal"] {
        redis_keys::are_edited(redis, place);
        redis_keys::are_in_other_databases(redis, place);
        redis_keys::take_changes(redis, place);
        redis_keys::are_changed(redis, place);
    }
    redis_keys::script_is_loaded(redis, "table");
}

fn has_what_0_7_0_added(cluster: &Cluster) {
    has_the_cache_rule(cluster);
    // `unpacked` has added this address last.
    let redis = &mut RedisConnection::to(cluster.nodes[2].extra.last().expect("a Redis address"));
    for place in ["table", "both", "journal"] {
        strong_keys::go_on(redis, &format!("strong:{place}"));
    }
    strong_keys::huge_list_goes_on(redis);
    // Redis counts the same for these 2000 visitors.
    redis_keys::replies(redis, "visitors", &[("PFCOUNT @", "2015")]);
}

fn has_the_expiry_rule(cluster: &Cluster) {
    let (client, session) = (Client::new(), cluster.nodes[2].url("session%2F1"));
    assert_eq!(client.post(&session, &json!(1)).status, 201);
    let read = client.get(&session);
    assert!(read.json()["expires"][0].is_string(), "no rule: {read:?}");
}

fn has_the_cache_rule(cluster: &Cluster) {
    let list = typed(&cluster.nodes[2], "quorate cache list");
    let list: Value = serde_json::from_str(&list).expect("JSON");
    let rule = ["prefix", "size", "only_expiring"].map(|field| list["rules"][0][field].clone());
    assert_eq!(rule, [json!("cached/"), json!(1 << 30), json!(true)]);
}

fn has_what_0_3_0_added(cluster: &Cluster) {
    let numbers: Vec<String> = (1..=2000).map(|n: u32| n.to_string()).collect();
    let rows = [
        ("counter", json!(5)),
        ("set", json!(["milk"])),
        ("map", json!({"name": "Ann", "visits": 2})),
        ("blob", json!(numbers.join(","))),
    ];
    for place in ["table", "journal"] {
        has_what_the_second_release_added(cluster, place);
        for (name, value) in &rows {
            let url = cluster.nodes[2].url(&format!("{place}-{name}?mode=strict"));
            let values = Client::new().get(&url).values();
            assert_eq!(values, std::slice::from_ref(value), "{place}-{name}");
        }
    }
}

fn has_what_the_second_release_added(cluster: &Cluster, place: &str) {
    let (client, node) = (Client::new(), &cluster.nodes[2]);
    let get = |name: &str| client.get(&node.url(&format!("{place}-{name}?mode=strict")));
    let photo = json!({"type": "image/png", "base64": "iVBORwD/"});
    assert_eq!(get("photo").values(), [photo]);
    let text = client.get(&format!("http://{}/kv/{place}-text", node.client));
    assert_eq!(
        (text.header("content-type"), &*text.body),
        ("text/plain", "plain text")
    );
    let before = stored(cluster, &format!("answers/{place}-lasting"));
    let before: Value = serde_json::from_str(&before).expect("an answer");
    assert!(before["expires"][0].is_string());
    for field in ["value", "expires"] {
        assert_eq!(get("lasting").json()[field], before[field]);
    }
    assert_eq!(get("brief").status, 404);
    // The retry of a write that was replaced since.
    let clock = stored(cluster, &format!("answers/{place}-once"));
    let key = format!("{place}-once");
    let retry = node.put_once(&client, &key, &json!("once"), &clock, place);
    assert_eq!(retry.status, 200, "{retry:?}");
    assert_eq!(get("once").values(), [json!("later")]);
}

/// The release itself refused them as too long. They return in a body, a header and a query.
fn accepts_the_clocks_of_a_key_that_has_seen_many_crashes(cluster: &Cluster) {
    let (client, url) = (Client::new(), cluster.nodes[1].url("long"));
    let read = client.get(&url);
    assert_eq!(read.values(), [json!("last")]);
    let put = client.put(&url, &json!("next"), &read.clock());
    assert_eq!(put.status, 200, "{put:?}");
    let plain = format!("http://{}/kv/long", cluster.nodes[2].client);
    let read = client.get(&plain);
    assert_eq!(read.json(), json!("next"));
    let header = [("x-quorate-clock", read.header("x-quorate-clock"))];
    let put = client.put_with(&plain, &json!(1), "", &header);
    assert_eq!(put.json()["siblings"], 1, "{put:?}");
    let deleted = client.delete(&format!("{url}?clock={}", escaped(&put.clock())));
    assert_eq!(deleted.status, 200, "{deleted:?}");
    assert_eq!(client.get(&url).status, 404);
}
