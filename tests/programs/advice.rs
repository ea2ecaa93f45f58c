//! Advice that involves another program, typed as it is printed.

use std::fs::{rename, write};
use std::time::Duration;

use serde_json::json;

use crate::support::advice::{advised, obey, refusal, try_typed, typed};
use crate::support::redis::{RedisConnection, RedisServer};
use crate::support::sites::{SITE_SECRET, TestSite};
use crate::support::{Client, Cluster, Node, eventually};

const SOON: Duration = Duration::from_mins(1);

#[test]
#[ignore = "make test"]
fn a_dump_of_redis_and_a_database_of_sqlite_are_imported_as_advised() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let dir = cluster.dir.path().to_str().unwrap();
    let first = RedisServer::start(&["--dir", dir]);
    let mut connection = RedisConnection::to(&first.address);
    connection.ask(&["SET", "dumped", "tea"]);
    connection.ask(&["SAVE"]);
    drop(first);
    let refused = refusal(node, &format!("quorate import {dir}/dump.rdb"));
    let redis = RedisServer::start(&["--dir", dir]);
    let host = [("HOST", &*redis.address)];
    obey(node, &refused, "quorate import --from", &host);
    assert!(typed(node, "quorate get redis/0/dumped").contains("tea"));

    let table = "create table t(key, value); insert into t values ('row', 'a, b')";
    typed(node, &format!("sqlite3 {dir}/db \"{table}\""));
    let refused = refusal(node, &format!("quorate import {dir}/db"));
    let export = advised(&refused, "sqlite3")[0];
    typed(
        node,
        &format!("{export} {dir}/db 'select * from t' > {dir}/t.csv && quorate import {dir}/t.csv"),
    );
    let row = Client::new().get(&node.url("row"));
    assert_eq!(row.values(), [json!("a, b")]);
}

/// Starts the node and stops it again. Returns its log of that run.
fn log_of_a_start(node: &mut Node) -> String {
    let before = node.log_text().len();
    node.spawn();
    node.wait_ready(SOON);
    node.kill();
    node.log_text().split_off(before)
}

#[test]
#[ignore = "make test"]
fn the_advised_limit_of_open_files_ends_the_warnings() {
    const WARNING: &str = "the open file limit is low";
    let mut cluster = Cluster::prepare(1, &[]);
    let node = &mut cluster.nodes[0];
    let doctor = format!(
        "quorate doctor -o table --client {} --admin {} --peer {} --data-dir {}",
        node.client,
        node.admin,
        node.peer,
        node.data.display()
    );
    let findings = try_typed(node, &format!("ulimit -n 256; {doctor}")).1;
    let (_, rest) = findings.split_once("raise it to ").unwrap();
    let (limit, _) = rest.split_once(' ').unwrap();
    let raise = format!("{} {limit}", advised(&findings, "ulimit")[0]);
    let findings = try_typed(node, &format!("{raise}; {doctor}")).1;
    let finding = format!("the open file limit is {limit}\n");
    assert!(findings.contains(&finding), "{findings}");

    let mut log_after = |command: &str| {
        let script = format!("{command} && exec \"$0\" \"$@\"");
        node.before = ["sh", "-c", &script].map(str::to_owned).into();
        log_of_a_start(node)
    };
    let log = log_after("ulimit -n 256");
    assert!(log.contains(WARNING), "{log}");
    let log = log_after(&format!("{} {limit}", advised(&log, "ulimit")[0]));
    assert!(!log.contains(WARNING), "{log}");
}

#[test]
#[ignore = "make test"]
fn a_short_secret_is_replaced_in_the_advised_steps_without_loss_of_contact() {
    const OLD: &str = "sixteen-letters-";
    const WARNING: &str = "can be guessed";
    let mut cluster = Cluster::prepare(2, &["--replicas", "2"]);
    let give = |node: &Node, secrets: &[&str]| {
        let next = node.data.with_extension("next");
        write(&next, secrets.join("\n")).unwrap();
        rename(next, node.data.with_extension("secret")).unwrap();
    };
    for node in &mut cluster.nodes {
        give(node, &[OLD]);
        let file = node.data.with_extension("secret").display().to_string();
        node.extra
            .extend(["--cluster-secret-file".to_owned(), file]);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    let first = &cluster.nodes[0];
    let new = obey(first, &first.log_text(), "openssl rand", &[]);
    let new = new.trim();
    for secrets in [&[OLD, new][..], &[new, OLD], &[new]] {
        for node in &cluster.nodes {
            let reloads = || node.log_text().matches("reloaded").count();
            let before = reloads();
            give(node, secrets);
            eventually(SOON, "the node uses the file", || reloads() > before);
            cluster.wait_in_contact();
        }
    }
    let node = &mut cluster.nodes[0];
    node.kill();
    let before = node.log_text();
    assert!(before.contains(WARNING), "{before}");
    let after = log_of_a_start(node);
    assert!(!after.contains(WARNING), "{after}");
}

#[test]
#[ignore = "make test"]
fn a_site_secret_that_repeats_that_of_the_cluster_is_replaced_as_advised() {
    let mut site = TestSite::prepare("eu", 1, &[], SITE_SECRET);
    let dir = site.cluster.dir.path().to_owned();
    let node = &mut site.cluster.nodes[0];
    write(dir.join("secret"), SITE_SECRET).unwrap();
    let file = dir.join("secret").display().to_string();
    node.extra
        .extend(["--cluster-secret-file".to_owned(), file]);
    node.spawn();
    assert!(!node.wait_exit(SOON).success());
    let new = obey(node, &node.log_text(), "openssl rand", &[]);
    write(dir.join("site-secret"), new).unwrap();
    node.spawn();
    node.wait_ready(SOON);
}
