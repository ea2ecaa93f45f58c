//! Errors and hints about keys, files and data directories advise commands. These tests run them exactly as printed.

use std::time::Duration;

use quorate::storage::{Engine, FjallEngine, META_RING, Mutation, Sync};
use serde_json::json;

use crate::support::advice::{advised, obey, refusal, status_with, typed};
use crate::support::{Client, Cluster, Node};

const SOON: Duration = Duration::from_mins(1);

#[test]
#[ignore = "make test"]
fn the_commands_that_hints_about_keys_and_files_advise_do_what_they_promise() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    let values = |key: &str| Client::new().get(&node.url(key)).values();
    let status = status_with(node, "fewer members than replicas");
    assert!(obey(node, &status, "quorate cluster join", &[]).contains("--seeds"));

    for value in [1, 2] {
        assert_eq!(
            Client::new()
                .put(&node.url("k"), &json!(value), "none")
                .status,
            200
        );
    }
    let several = refusal(node, "quorate get k --one");
    let (get, _) = advised(&several, "quorate get")[0]
        .split_once(" without --one")
        .unwrap();
    let conflict = typed(node, &format!("{get} k"));
    let clock = conflict
        .lines()
        .find_map(|line| line.strip_prefix("clock: "));
    let merged = [("KEY", "k"), ("VALUE", "3"), ("CLOCK", clock.unwrap())];
    obey(node, &conflict, "quorate put", &merged);
    assert_eq!(values("k"), [json!(3)]);

    let wrong_type = refusal(node, "quorate score list k");
    let whole = obey(node, &wrong_type, "quorate get", &[("KEY", "k")]);
    assert!(whole.starts_with("3\n"), "{whole}");

    let file = cluster.dir.path().join("file").display().to_string();
    let rows = [
        (r#"echo '{"key":"a","value":[1]}' | gzip"#, "gunzip", "a"),
        (r#"echo '{"key":"b","value":[1]}' | zstd"#, "zstd -dc", "b"),
        (r#"echo '[{"key":"c","value":[1]}]'"#, "jq -c", "c"),
    ];
    for (content, advice, key) in rows {
        let refused = refusal(
            node,
            &format!("{content} > {file} && quorate import {file}"),
        );
        obey(node, &refused, advice, &[("FILE", &file)]);
        assert_eq!(values(key), [json!(1)], "{advice}");
    }

    let lines = (0..=1000).map(|n| json!({"key": format!("many{n}"), "value": [1]}).to_string());
    let lines = lines.collect::<Vec<_>>().join("\n");
    std::fs::write(&file, &lines).unwrap();
    let request = ureq::post(node.url("?import=merge")).config();
    let request = request.http_status_as_error(false).build();
    let answer = request.content_type("application/x-ndjson").send(&lines);
    let refused = answer.unwrap().body_mut().read_to_string().unwrap();
    let import = advised(&refused, "quorate import")[0];
    typed(node, &format!("{import} {file} --timeout 60"));
    assert_eq!(values("many1000"), [json!(1)]);
}

#[test]
#[ignore = "make test"]
fn the_advised_commands_write_token_files_that_a_node_accepts() {
    let mut cluster = Cluster::prepare(1, &["--replicas", "1"]);
    let dir = cluster.dir.path().display().to_string();
    let node = &mut cluster.nodes[0];
    let files =
        format!("--admin-token-file {dir}/admin-tokens --client-tokens-file {dir}/client-tokens");
    node.extra.extend(files.split(' ').map(str::to_owned));
    let configuration = include_str!("../../packaging/debian/quorate.toml");
    for command in advised(configuration, "quorate token new") {
        let name = command.split(' ').nth(3).unwrap();
        let command = command.replace("/etc/quorate", &dir);
        typed(node, &format!("{command} > {dir}/{name}"));
    }
    typed(
        node,
        &format!("echo 'cron secret read' >> {dir}/client-tokens"),
    );
    let malformed = refused_start(node, "the name must be followed by");
    let (new, _) = advised(&malformed, "quorate token new")[0]
        .split_once(" writes")
        .unwrap();
    let file = format!("{dir}/client-tokens");
    typed(
        node,
        &format!("sed -i '$d' {file} && {new} cron --read '*' --file {file} > {dir}/cron"),
    );
    node.spawn();
    node.wait_ready(SOON);
    typed(
        node,
        &format!("quorate put cart/1 7 --token-file {dir}/shop"),
    );
    assert!(typed(node, &format!("quorate get cart/1 --token-file {dir}/cron")).starts_with('7'));
    typed(node, &format!("quorate status --token-file {dir}/operator"));
}

/// Starts a node that must refuse to run for this reason. Returns its log from the reason on.
fn refused_start(node: &mut Node, reason: &str) -> String {
    node.spawn();
    assert!(!node.wait_exit(SOON).success());
    let log = node.log_text();
    log[log.rfind(reason).expect(reason)..].to_owned()
}

#[test]
#[ignore = "make test-full"]
fn a_data_directory_that_is_refused_serves_again_after_the_advised_command() {
    let mut cluster = Cluster::start(1);
    let backup = cluster.dir.path().join("backup").display().to_string();
    let values = |node: &Node, key: &str| Client::new().get(&node.url(key)).values();
    let node = &mut cluster.nodes[0];
    typed(
        node,
        &format!("quorate put ours 1 && quorate backup {backup}"),
    );
    node.kill();

    // An interrupted restore leaves this marker.
    std::fs::write(node.data.join("restoring"), "").unwrap();
    let unfinished = refused_start(node, "has not finished");
    let (restore, _) = advised(&unfinished, "quorate restore")[0]
        .split_once(" again")
        .unwrap();
    let data = node.data.display();
    typed(
        node,
        &format!("rm -r {data}/* && {restore} {backup} --node n1 --data-dir {data}"),
    );
    let engine = FjallEngine::open(&node.data.join("records")).unwrap();
    let ring = engine.meta(META_RING).unwrap().unwrap();
    drop(engine);
    node.spawn();
    node.wait_ready(SOON);
    assert_eq!(values(node, "ours"), [1]);

    let node = add_with_own_key(&mut cluster);
    let foreign = refused_start(node, "belongs to another cluster");
    rejoin(&mut cluster, &foreign);

    // The node has records. It also has a ring of this cluster, but that ring does not list the node as a member.
    let node = add_with_own_key(&mut cluster);
    let engine = FjallEngine::open(&node.data.join("records")).unwrap();
    let change = Mutation::Meta(META_RING, ring);
    engine.commit(vec![change], Sync::Disk).unwrap();
    drop(engine);
    let filled = refused_start(node, "is not a member");
    rejoin(&mut cluster, &filled);
}

/// Starts one more node as a cluster of its own. Its next start seeks the others.
fn add_alone(cluster: &mut Cluster) -> &mut Node {
    let node = cluster.add();
    let seeds = std::mem::replace(&mut node.seeds, vec![node.peer.clone()]);
    node.spawn();
    node.seeds = seeds;
    node.wait_ready(SOON);
    node
}

/// Prepares one more node, which has stored a key as a cluster of its own.
fn add_with_own_key(cluster: &mut Cluster) -> &mut Node {
    let node = add_alone(cluster);
    typed(node, "quorate put theirs 1");
    node.stop();
    node
}

/// Lets the last node join as its log advises, and checks that it has only the cluster's key.
fn rejoin(cluster: &mut Cluster, log: &str) {
    let node = cluster.nodes.last_mut().unwrap();
    let data = node.data.display().to_string();
    obey(node, log, "quorate cluster rejoin", &[("DIR", &data)]);
    node.spawn();
    let urls = ["ours", "theirs"].map(|key| node.url(key));
    cluster.wait_ready();
    assert_eq!(urls.map(|url| Client::new().get(&url).status), [200, 404]);
}

/// The Debian package starts each node alone. After a kill only the shard's log has the key.
#[test]
#[ignore = "make test"]
fn a_node_that_has_run_alone_joins_a_cluster_unless_its_shard_has_had_a_key() {
    let mut cluster = Cluster::start(1);
    let node = add_alone(&mut cluster);
    assert_eq!(Client::new().get(&node.url("redis/0/none")).status, 404);
    node.stop();
    node.spawn();
    node.wait_ready(SOON);
    typed(node, "quorate put redis/0/ours 1");
    let read = Client::new().get(&cluster.nodes[0].url("redis/0/ours"));
    assert_eq!(read.values(), [1]);

    let node = add_alone(&mut cluster);
    typed(node, "quorate put redis/0/theirs 1");
    node.kill();
    refused_start(node, "belongs to another cluster");
}
