//! Founding a cluster, joining it, and refused joins. No data is lost meanwhile.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde_json::json;

use crate::support::keys::{Told, are_there, are_there_at, store};
use crate::support::load::{Stop, paced};
use crate::support::{Client, Cluster, Node, eventually, free_address};

const REFUSAL_TIME: Duration = Duration::from_secs(8);

/// Seed defect 17: nodes started together all ended CRASHED.
#[test]
#[ignore = "make test"]
fn seed_defect_17_five_nodes_started_together_are_one_ring() {
    let cluster = Cluster::start(5);
    let clusters: Vec<_> = cluster
        .nodes
        .iter()
        .map(|n| n.status()["cluster"].clone())
        .collect();
    assert!(
        clusters.windows(2).all(|pair| pair[0] == pair[1]),
        "{clusters:?}"
    );
    for node in &cluster.nodes {
        assert_eq!(node.status()["members"].as_array().map(Vec::len), Some(5));
    }
}

#[test]
fn bootstrap_expect_founds_one_cluster_from_one_seed() {
    let mut cluster = Cluster::prepare(3, &["--bootstrap-expect", "3"]);
    let seed = vec![cluster.nodes[2].peer.clone()];
    for node in &mut cluster.nodes {
        node.seeds.clone_from(&seed);
    }
    cluster.nodes[2].spawn();
    cluster.nodes[0].spawn();
    let status = format!("http://{}/status", cluster.nodes[2].admin);
    eventually(Duration::from_secs(10), "two of three have met", || {
        Client::new()
            .try_get(&status)
            .is_some_and(|answer| answer.body.contains("2 of 3"))
    });
    assert!(
        !cluster.nodes[2].is_ready(),
        "two nodes founded what takes three"
    );
    cluster.nodes[1].spawn();
    cluster.wait_ready();
    assert_eq!(
        cluster.nodes[0].status()["members"]
            .as_array()
            .map(Vec::len),
        Some(3)
    );
}

/// Simulates installing a package on each machine. One of the nodes already holds data.
#[test]
#[ignore = "make test-full"]
fn nodes_that_were_started_alone_become_one_cluster_once_they_know_each_other() {
    let mut cluster = Cluster::prepare(3, &[]);
    for node in &mut cluster.nodes {
        let seeds = std::mem::take(&mut node.seeds);
        node.spawn();
        node.wait_ready(Duration::from_secs(20));
        node.seeds = seeds;
    }
    let used = cluster.nodes[0].url("used");
    assert_eq!(Client::new().post(&used, &json!(1)).status, 201);
    cluster.nodes.iter_mut().for_each(|node| {
        node.stop();
    });
    cluster.nodes[0].spawn();
    for node in &mut cluster.nodes[1..] {
        node.extra
            .extend(["--auto-commit", "true"].map(str::to_owned));
        node.spawn();
    }
    cluster.wait_ready();
    eventually(Duration::from_secs(20), "all are members", || {
        let members = cluster.nodes[2].status()["members"].clone();
        members.as_array().is_some_and(|members| members.len() == 3)
    });
    assert!(!cluster.nodes[2].data.join("records-kept-1").exists());
    let kept = Client::new().get(&cluster.nodes[2].url("used"));
    assert_eq!(kept.values(), [json!(1)]);
}

/// `127.1` is a name to Quorate, and 127.0.0.1 to every resolver.
#[test]
#[ignore = "make test"]
fn nodes_whose_seeds_are_names_of_their_addresses_found_a_cluster() {
    let mut cluster = Cluster::prepare(3, &[]);
    for node in &mut cluster.nodes {
        for seed in &mut node.seeds {
            *seed = seed.replace("127.0.0.1", "127.1");
        }
    }
    cluster.spawn_all();
    cluster.wait_ready();
}

/// The nodes listen on all interfaces, and their seeds differ from their advertised addresses.
#[test]
#[ignore = "make test"]
fn nodes_that_meet_themselves_at_their_seeds_found_a_cluster() {
    let mut cluster = Cluster::prepare(3, &[]);
    let secret = secret_in(&cluster, "0123456789abcdef");
    for node in &mut cluster.nodes {
        let advertised = node.peer.clone();
        node.peer = advertised.replace("127.0.0.1", "0.0.0.0");
        let more = [
            "--advertise-peer",
            &advertised,
            "--cluster-secret-file",
            &secret,
        ];
        node.extra.extend(more.map(str::to_owned));
        for seed in &mut node.seeds {
            *seed = seed.replace("127.0.0.1", "127.0.0.2");
        }
    }
    cluster.spawn_all();
    cluster.wait_ready();
}

/// A file with a secret, for `--cluster-secret-file`.
fn secret_in(cluster: &Cluster, secret: &str) -> String {
    let file = cluster.dir.path().join(secret);
    std::fs::write(&file, secret).unwrap();
    std::fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    file.to_str().unwrap().to_owned()
}

#[test]
#[ignore = "make test-full"]
fn a_node_that_waits_to_found_or_join_says_why_wherever_it_is_asked() {
    let mut cluster = Cluster::prepare(3, &[]);
    let mut stranger = Node::new("stranger", cluster.dir.path(), &[]);
    let secret = secret_in(&cluster, "fedcba9876543210");
    stranger.extra = vec!["--cluster-secret-file".to_owned(), secret];
    stranger.spawn();
    stranger.wait_ready(Duration::from_mins(1));
    let (dead, other) = (free_address(), cluster.nodes[1].peer.clone());
    let seeds = [
        &cluster.nodes[0].peer,
        &other,
        &dead,
        &stranger.peer,
        &stranger.client,
    ];
    let seeds: Vec<String> = seeds.into_iter().cloned().collect();
    cluster.nodes[0].seeds.clone_from(&seeds);
    cluster.nodes[1].seeds = seeds;
    // This node is not a seed, so it can only join.
    cluster.nodes[2].seeds = vec![other.clone()];
    cluster.spawn_all();
    let founds = [
        "waiting for 2 more nodes to found a cluster, 3 of 5 nodes are reachable".to_owned(),
        format!("{dead} does not answer"),
        format!(
            "{} refuses this node: the cluster secrets differ",
            stranger.peer
        ),
        format!("{} is not the peer address of a node", stranger.client),
        format!("{other} is also waiting"),
    ];
    let joins = [
        "waiting for a cluster to join".to_owned(),
        format!("{other} is also waiting"),
    ];
    for (node, wanted) in [(0, &founds[..]), (2, &joins[..])] {
        let node = &cluster.nodes[node];
        let is_told = |text: &str| wanted.iter().all(|part| text.contains(part));
        let ready = format!("http://{}/readyz", node.client);
        let asked: [(&str, &dyn Fn() -> String); 4] = [
            ("quorate status", &|| node.command_line(&["status"]).1),
            ("quorate health", &|| {
                node.command_line(&["health", "--client", &node.client]).2
            }),
            ("/readyz", &|| {
                Client::new()
                    .try_get(&ready)
                    .map_or_else(String::new, |answer| {
                        answer.json()["waiting_for"].to_string()
                    })
            }),
            ("the log", &|| node.log_text()),
        ];
        for (place, text) in asked {
            let what = format!("{place} of {} says what it waits for", node.name);
            eventually(Duration::from_secs(20), &what, || is_told(&text()));
        }
    }
    tells_it_once(&cluster.nodes[0]);
}

/// Each problem is logged once, however often the node greets the others.
fn tells_it_once(node: &Node) {
    let lines = |what: &str| {
        let log = node.log_text();
        log.lines().filter(|line| line.contains(what)).count()
    };
    let beats = lines("heartbeat");
    eventually(Duration::from_secs(20), "two heartbeats, 5 s apart", || {
        lines("heartbeat") >= beats + 2
    });
    // A late answer may cause a few more lines.
    for what in ["greeting refused by another node", "\"waiting\""] {
        let told = lines(what);
        assert!((1..10).contains(&told), "{told} times {what}");
    }
}

/// Reads and updates stored keys until told to stop. Returns every unexpected answer.
fn use_keys(stop: &AtomicBool, urls: &[String], told: &Told, user: usize) -> (usize, Vec<String>) {
    let client = Client::new();
    let (mut done, mut wrong) = (0, Vec::new());
    for _ in paced(stop) {
        let (key, values) = &told[(done * 7 + user * 13) % told.len()];
        let url = format!("{}/v1/{key}", urls[done % urls.len()]);
        let read = client.get(&url);
        done += 1;
        let found = read.values();
        let is_same = found
            .iter()
            .all(|value| values.contains(&value.to_string()));
        if read.status != 200 || !is_same || found.len() < values.len() {
            wrong.push(format!("GET {key}: {read:?}"));
        } else if let (0, [value]) = (done % 3, &found[..]) {
            let put = client.put(&url, value, &read.clock());
            if put.status != 200 {
                wrong.push(format!("PUT {key}: {put:?}"));
            }
        }
    }
    (done, wrong)
}

/// Seed defects 13, 14 and 15: a joiner copied the wrong ranges, over newer data, and 128 of 2000
/// keys read 404 afterwards.
#[test]
#[ignore = "make test-full"]
fn seed_defect_15_a_fourth_node_joins_under_load_and_no_stored_key_reads_404() {
    let mut cluster = Cluster::start(3);
    let told = store(&cluster, 2000);
    let urls: Vec<String> = cluster
        .nodes
        .iter()
        .map(|n| format!("http://{}", n.client))
        .collect();
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stopping = Stop(&stop);
        let (stop, urls, told) = (&stop, &urls, &told);
        let users: Vec<_> = (0..2)
            .map(|user| scope.spawn(move || use_keys(stop, urls, told, user)))
            .collect();
        cluster.add().spawn();
        cluster.wait_ready();
        drop(stopping);
        for user in users {
            let (done, wrong) = user.join().unwrap();
            assert!(
                wrong.is_empty(),
                "{} of {done} went wrong: {wrong:#?}",
                wrong.len()
            );
            assert!(done > 50, "too little load to prove anything: {done}");
        }
    });
    are_there_at(&cluster.nodes[3], &told);
    are_there(&cluster, &told);
    let held = cluster.nodes[3].status()["keys"].as_u64().unwrap();
    assert!(held > 0, "the new node holds nothing");
}

/// Starts the join of a fourth node, with transfers too slow to finish.
fn begin_to_join(cluster: &mut Cluster) {
    cluster.add_staged();
    cluster.nodes[3].limit_transfers("1", "1");
    let (code, out, err) = cluster.nodes[0].command_line(&["cluster", "commit"]);
    assert_eq!(code, 0, "{out}{err}");
}

#[test]
#[ignore = "make test"]
fn a_joiner_killed_half_way_and_started_again_finishes() {
    let mut cluster = Cluster::start(3);
    let told = store(&cluster, 300);
    begin_to_join(&mut cluster);
    cluster.nodes[3].kill();
    are_there(&cluster, &told);
    assert!(cluster.nodes[0].moving() > 0, "it was over before the kill");
    cluster.nodes[0].limit_transfers("4", "none");
    cluster.nodes[3].spawn();
    cluster.wait_ready();
    assert_eq!(cluster.nodes[0].moving(), 0);
    are_there_at(&cluster.nodes[3], &told);
}

#[test]
#[ignore = "make test-full"]
fn a_giver_killed_half_way_does_not_stop_a_join() {
    let mut cluster = Cluster::start(3);
    let told = store(&cluster, 300);
    begin_to_join(&mut cluster);
    cluster.nodes[1].kill();
    assert!(cluster.nodes[0].moving() > 0, "it was over before the kill");
    cluster.nodes[0].limit_transfers("4", "none");
    cluster.wait_ready();
    let is_over = || cluster.nodes[0].moving() == 0;
    cluster.nodes[0].during_move(Duration::from_mins(1), "the join is over", is_over);
    are_there(&cluster, &told);
    cluster.nodes[1].spawn();
    cluster.wait_ready();
    are_there_at(&cluster.nodes[3], &told);
}

#[test]
#[ignore = "make test-full"]
fn two_nodes_that_join_at_once_are_put_in_order() {
    let mut cluster = Cluster::start(3);
    let told = store(&cluster, 100);
    cluster.add();
    cluster.add();
    cluster.nodes[4].spawn();
    cluster.nodes[3].spawn();
    cluster.wait_ready();
    assert_eq!(
        cluster.nodes[0].status()["members"]
            .as_array()
            .map(Vec::len),
        Some(5)
    );
    are_there(&cluster, &told);
}

/// Starts a node that must end by itself with exit code 1 within the time allowed.
fn is_refused(node: &mut Node) -> String {
    node.spawn();
    let status = node.wait_exit(REFUSAL_TIME);
    assert_eq!(status.code(), Some(1), "{}", node.log_text());
    node.log_text()
}

#[test]
fn a_second_node_of_the_same_name_ends_and_names_the_holder() {
    let mut cluster = Cluster::start(3);
    let mut double = Node::new("n2", &cluster.dir.path().join("elsewhere"), &[]);
    std::fs::create_dir_all(cluster.dir.path().join("elsewhere")).unwrap();
    double.seeds = cluster.nodes.iter().map(|n| n.peer.clone()).collect();
    let log = is_refused(&mut double);
    assert!(
        log.contains("n2") && log.contains(&cluster.nodes[1].peer),
        "{log}"
    );
    cluster.kill_all();
}

#[test]
fn a_data_directory_in_use_is_refused_with_its_holder() {
    let cluster = Cluster::start(1);
    let mut second = Node::new("n1", cluster.dir.path(), &[]);
    second.data.clone_from(&cluster.nodes[0].data);
    let log = is_refused(&mut second);
    let pid = cluster.nodes[0].pid().to_string();
    assert!(log.contains(&pid), "no {pid} in {log}");
}

#[test]
fn a_data_directory_of_another_member_is_refused_with_its_name() {
    let mut cluster = Cluster::start(2);
    cluster.nodes[0].kill();
    let mut other = Node::new("other", cluster.dir.path(), &[]);
    other.data.clone_from(&cluster.nodes[0].data);
    let log = is_refused(&mut other);
    assert!(log.contains("n1"), "{log}");
}

#[test]
#[ignore = "make test"]
fn a_node_of_another_cluster_does_not_join_this_one() {
    let here = Cluster::start(1);
    let mut there = Cluster::start(1);
    there.nodes[0].kill();
    there.nodes[0].seeds = vec![here.nodes[0].peer.clone()];
    let log = is_refused(&mut there.nodes[0]);
    assert!(log.contains("cluster"), "{log}");
}

#[test]
#[ignore = "make test"]
fn two_nodes_with_new_addresses_and_old_seeds_find_each_other_via_the_third() {
    let mut cluster = Cluster::start(3);
    for node in &mut cluster.nodes {
        node.stop();
    }
    for node in &mut cluster.nodes[1..] {
        node.peer = free_address();
    }
    cluster.spawn_all();
    cluster.wait_in_contact();
}

/// With huge pages, the memory of a node grows with the cores of its machine.
#[test]
#[ignore = "make test"]
fn a_node_uses_no_transparent_huge_pages() {
    let cluster = Cluster::start(1);
    let status = format!("/proc/{}/status", cluster.nodes[0].pid());
    let status = std::fs::read_to_string(status).unwrap();
    assert!(status.contains("THP_enabled:\t0"), "{status}");
}
