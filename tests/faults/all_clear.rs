//! The status says "All well" only when the nodes know it.

use std::fs::write;
use std::time::Duration;

use serde_json::json;

use crate::support::advice::{advised, status_with, typed};
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::sites::{LINK_TIME, two_sites};
use crate::support::{Client, Cluster, Node, eventually};

const SOON: Duration = Duration::from_mins(1);

fn said(node: &Node, command: &str) -> String {
    let words: Vec<&str> = command.split(' ').chain(["-o", "table"]).collect();
    node.command_line(&words).1
}

/// Writes in small groups, since a busy machine misses the deadline of a large one.
fn fill(mut redis: RedisConnection, keys: usize, bytes: usize) {
    let pairs = (0..keys).flat_map(|key| [format!("k{key}"), "v".repeat(bytes)]);
    for group in pairs.collect::<Vec<_>>().chunks(50) {
        let command = [&["MSET".to_owned()], group].concat();
        eventually(SOON, "the keys are written", || {
            !redis.ask(&command).is_error()
        });
    }
}

/// Limits the delivery of hints, in bytes per second.
fn limit_hints(node: &Node, limit: Option<u64>) {
    let request = ureq::put(format!("http://{}/background", node.admin));
    let body = json!({"hints": limit}).to_string();
    request.content_type("application/json").send(body).unwrap();
}

#[test]
#[ignore = "make test"]
fn every_node_names_a_member_that_has_returned_until_it_has_caught_up() {
    const KEYS: usize = 700;
    let (mut cluster, redis) = start_cluster(3, &[]);
    cluster.nodes[0].make_ordinary("redis/0/");
    cluster.nodes[2].kill();
    cluster
        .running()
        .for_each(|node| limit_hints(node, Some(1)));
    fill(RedisConnection::to(&redis[0]), KEYS, 10);
    cluster.spawn_dead();
    cluster.wait_ready();
    cluster.wait_in_contact();
    for node in &cluster.nodes {
        eventually(SOON, "n3 is named", || {
            let status = said(node, "status");
            assert!(status.starts_with("Not all well"), "{status}");
            status.contains("- n3 is behind: it has yet to receive")
        });
    }
    eventually(SOON, "the figures name n3", || {
        said(&cluster.nodes[0], "usage redis/0/").contains("members that are behind: n3.")
    });
    cluster.running().for_each(|node| limit_hints(node, None));
    eventually(SOON, "n3 has caught up", || {
        said(&cluster.nodes[0], "status").starts_with("All well: 3 of 3")
    });
    assert_eq!(cluster.nodes[2].status()["keys"], KEYS);
}

#[test]
#[ignore = "make test"]
fn the_status_of_one_node_shows_the_problem_of_another() {
    let mut cluster = Cluster::prepare(2, &["--replicas", "2"]);
    let file = cluster.dir.path().join("tokens");
    write(&file, "# nobody\n").unwrap();
    let flags = [
        "--client-tokens-file".to_owned(),
        file.display().to_string(),
    ];
    cluster.nodes[1].extra.extend(flags);
    cluster.nodes[0].use_secret();
    cluster.spawn_all();
    cluster.wait_ready();
    let mut status = String::new();
    eventually(SOON, "the problem of n2 is named", || {
        status = said(&cluster.nodes[0], "status");
        assert!(status.starts_with("Not all well"), "{status}");
        status.contains("- on n2, ") && status.contains("every request is refused")
    });

    let node = &cluster.nodes[1];
    let new = advised(&status, "quorate token new")[0];
    let token = file.with_extension("own").display().to_string();
    let file = file.display();
    typed(
        node,
        &format!("{new} a --read --write '*' --file {file} > {token}"),
    );
    status_with(&cluster.nodes[0], "All well");
    typed(node, &format!("quorate put k 1 --token-file {token}"));
}

#[test]
#[ignore = "make test"]
fn a_site_that_has_restarted_in_a_cut_is_not_well_while_its_lag_is_unknown() {
    const KEYS: usize = 100;
    let [mut eu, us] = two_sites(1, &[], &["redis/0/"]);
    us.cut();
    fill(eu.redis(0), KEYS, 10_000);
    eu.cluster.kill_all();
    eu.cluster.spawn_all();
    eu.cluster.wait_ready();
    us.slow_down(10_000);
    us.heal();
    let mut status = String::new();
    eventually(LINK_TIME, "the link is back", || {
        status = said(eu.node(), "site status");
        assert!(status.starts_with("Not all well"), "{status}");
        status.contains("- site us may lack writes")
    });
    assert!(said(eu.node(), "status").starts_with("Not all well"));
    let metrics = Client::new().get(&format!("http://{}/metrics", eu.node().admin));
    assert!(
        metrics
            .body
            .contains("quorate_site_lag_known{site=\"us\"} 0")
    );
    us.slow_down(100_000_000);
    let (_, advice) = status.split_once("To wait for that: quorate ").unwrap();
    let waited = said(eu.node(), advice.lines().next().unwrap());
    assert!(waited.contains("have arrived"), "{waited}");
    assert_eq!(us.node().status()["keys"], KEYS);
    eventually(LINK_TIME, "all is well", || {
        said(eu.node(), "site status").starts_with("All well")
    });
}
