//! Networks that drop packets: five nodes in network namespaces of their own.

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::netns::Network;
use crate::support::tools::this_build;
use crate::support::wait::within;
use crate::support::{Answer, Client, Cluster, Node, eventually};

const NODES: usize = 5;
/// The time in which all replicas must agree after the network is healed.
const CONVERGED: Duration = Duration::from_mins(1);

/// Nodes by number, a client beside them, and the network between them.
struct World {
    // Dropped before the network, which can only be removed once no process uses it.
    cluster: Cluster,
    client: Client,
    network: Network,
}

impl World {
    fn start() -> Self {
        Self::start_in(["z"; NODES])
    }

    /// With a zone for each node.
    fn start_in(zones: [&str; NODES]) -> Self {
        let network = Network::enter(NODES);
        let mut cluster = Cluster::prepare(NODES, &[]);
        network.host(&mut cluster);
        for (i, node) in cluster.nodes.iter_mut().enumerate() {
            node.extra
                .extend(["--zone".to_owned(), zones[i].to_owned()]);
            node.spawn();
        }
        for node in &cluster.nodes {
            node.wait_ready(Duration::from_mins(1));
        }
        let client = Client::new();
        Self {
            cluster,
            client,
            network,
        }
    }

    fn url(&self, node: usize, key: &str) -> String {
        self.cluster.nodes[node].url(key)
    }

    fn put(&self, node: usize, key: &str, value: &Value, clock: &str) -> Answer {
        self.client.put(&self.url(node, key), value, clock)
    }

    fn get(&self, node: usize, key: &str) -> Answer {
        self.client.get(&self.url(node, key))
    }

    /// Runs an operator command on a node.
    fn operate(&self, node: usize, verb: &[&str]) {
        let before = self.network.inside(node);
        let mut command = Command::new(&before[0]);
        command.args(&before[1..]);
        command.arg(this_build()).arg("cluster");
        let done = command.args(verb).output().expect("the program");
        assert!(done.status.success(), "{verb:?}: {done:?}");
    }

    /// Waits until every node shows exactly these values.
    fn wait_for(&self, key: &str, values: &[Value]) {
        within(
            CONVERGED,
            &format!("{key} is {values:?} everywhere"),
            || (0..NODES).all(|node| self.get(node, key).values() == values),
        );
    }
}

/// Every pair from one side to the other, both ways.
fn between(one: &[usize], other: &[usize]) -> Vec<(usize, usize)> {
    let pairs = one.iter().flat_map(|a| other.iter().map(|b| (*a, *b)));
    pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
}

#[test]
#[ignore = "make test-full, alone"]
fn p2_p3_p5_p7_writes_on_both_sides_of_a_partition_are_all_there_after_it() {
    let world = World::start();
    let clocks: Vec<String> = (0..20)
        .map(|i| {
            let made = world
                .client
                .post(&world.url(i % NODES, &format!("k{i}")), &json!("old"));
            assert_eq!(made.status, 201, "{made:?}");
            made.clock()
        })
        .collect();
    let sides = [vec![0, 1], vec![2, 3, 4]];
    world.network.drop_packets(&between(&sides[0], &sides[1]));
    for (i, clock) in clocks.iter().enumerate().take(10) {
        for (node, value) in [(i % 2, "few"), (2 + i % 3, "many")] {
            let put = world.put(node, &format!("k{i}"), &json!(value), clock);
            assert_eq!(put.status, 200, "k{i} at {node}: {put:?}");
        }
    }
    for i in 10..20 {
        let deleted = world.client.delete(&world.url(2 + i % 3, &format!("k{i}")));
        assert_eq!(deleted.status, 200, "k{i}: {deleted:?}");
    }
    world.network.heal();
    for i in 0..10 {
        world.wait_for(&format!("k{i}"), &[json!("few"), json!("many")]);
    }
    for i in 10..20 {
        let key = format!("k{i}");
        within(CONVERGED, &format!("{key} is deleted everywhere"), || {
            (0..NODES).all(|node| world.get(node, &key).status == 404)
        });
    }
}

/// In strict mode only owners count, so that at most one side can have a quorum of a key.
#[test]
#[ignore = "make test, alone"]
fn p4_strict_mode_never_serves_both_sides_of_a_partition() {
    let world = World::start();
    world.network.drop_packets(&between(&[0, 1], &[2, 3, 4]));
    let mut refused = 0;
    for i in 0..20 {
        let key = format!("k{i}?mode=strict");
        let made = [0, 2].map(|node| world.client.post(&world.url(node, &key), &json!(i)));
        let served = made.iter().filter(|answer| answer.status == 201).count();
        assert!(served <= 1, "k{i} on both sides: {made:?}");
        for answer in made.iter().filter(|answer| answer.status != 201) {
            assert!([503, 504].contains(&answer.status), "k{i}: {answer:?}");
            refused += 1;
        }
    }
    assert!(
        refused >= 20,
        "the partition did not bite: {refused} refusals"
    );
}

/// Nodes 0 and 1 are cut off, accept some writes and are killed. The other nodes reassign their
/// partitions. Node 1 loses its disk and with it its hints, and node 0 is no longer an owner.
#[test]
#[ignore = "make test-full, alone"]
fn p1_p9_what_only_a_former_owner_has_gets_to_the_owners() {
    // At most one owner of each partition is cut off, so the others can reassign it.
    let mut world = World::start_in(["a", "a", "b", "b", "c"]);
    world.network.drop_packets(&between(&[0, 1], &[2, 3, 4]));
    let keys: Vec<String> = (0..100).map(|i| format!("k{i}")).collect();
    std::thread::scope(|clients| {
        for key in &keys {
            let url = world.url(0, key);
            clients.spawn(move || {
                let made = Client::new().post(&url, &json!(key));
                assert_eq!(made.status, 201, "{key}: {made:?}");
            });
        }
    });
    let cut_off = &mut world.cluster.nodes[..2];
    cut_off.iter_mut().for_each(Node::kill);
    std::fs::remove_dir_all(&cut_off[1].data).expect("a data directory");
    world.operate(2, &["zone", "n3", "a"]);
    world.operate(2, &["weight", "n3", "50"]);
    world.operate(2, &["commit", "--wait"]);
    world.network.heal();
    world.cluster.nodes[..2].iter_mut().for_each(Node::spawn);
    for node in &world.cluster.nodes {
        node.wait_ready(Duration::from_mins(1));
    }
    for key in &keys {
        world.wait_for(key, &[json!(key)]);
    }
}

/// Packets from node 0 are dropped, but packets to it still arrive.
#[test]
#[ignore = "make test-full, alone"]
fn p5_p8_a_node_that_is_not_heard_serves_nobody_wrongly_and_catches_up() {
    let world = World::start();
    let made = world.client.post(&world.url(1, "k"), &json!("old"));
    let mute: Vec<(usize, usize)> = (1..NODES).map(|to| (0, to)).collect();
    world.network.drop_packets(&mute);
    let mut clock = made.clock();
    for i in 0..20 {
        let put = world.put(1 + i % 4, "k", &json!(i), &clock);
        assert_eq!(put.status, 200, "{i}: {put:?}");
        clock = put.clock();
    }
    world.network.heal();
    world.wait_for("k", &[json!(19)]);
}

/// Nodes 0 and 1 accept some writes while they are cut off. The clients retry these on other nodes
/// and keep writing, at first before the partition is detected. The first attempts reach the other
/// nodes much later.
#[test]
#[ignore = "make test-full, alone"]
fn p3_what_lost_nodes_did_is_no_sibling_of_what_followed_the_retry() {
    const SOON: usize = 50;
    const LATER: usize = 100;
    let world = World::start();
    let put = |node: usize, key: &str, value: usize, clock: &str| {
        let name = format!("{key}-{value}");
        let named = [("Idempotency-Key", name.as_str())];
        let url = world.url(node, key);
        let put = world.client.put_with(&url, &json!(value), clock, &named);
        assert_eq!(put.status, 200, "{name} at {node}: {put:?}");
        put.clock()
    };
    let keys: Vec<String> = (0..10).map(|i| format!("k{i}")).collect();
    let made = keys.iter().enumerate().map(|(i, key)| {
        let made = (world.client).post(&world.url(i % NODES, key), &json!("old"));
        made.clock()
    });
    let mut clocks: Vec<String> = made.collect();
    world.network.drop_packets(&between(&[0, 1], &[2, 3, 4]));
    // Some keys are always written through the same node, which then coordinates all their writes.
    let node = |i: usize, value: usize| 2 + i * value % 3;
    for (i, (key, clock)) in keys.iter().zip(&mut clocks).enumerate() {
        put(0, key, 0, clock);
        for value in 0..SOON {
            *clock = put(node(i, value), key, value, clock);
        }
    }
    eventually(CONVERGED, "the others miss both", || {
        let logs = world.cluster.nodes[2..].iter().map(Node::log_text);
        let misses = |log: &str, name| {
            let mut lines = log.lines().filter(|line| line.contains("peer-down"));
            lines.any(|line| line.contains(name))
        };
        logs.into_iter()
            .all(|log| misses(&log, r#""n1""#) && misses(&log, r#""n2""#))
    });
    for (i, (key, clock)) in keys.iter().zip(&mut clocks).enumerate() {
        for value in SOON..=LATER {
            *clock = put(node(i, value), key, value, clock);
        }
    }
    world.network.heal();
    for key in &keys {
        world.wait_for(&format!("{key}?quorum=3"), &[json!(LATER)]);
    }
}

#[test]
#[ignore = "make test-full, alone"]
fn records_are_imported_listed_and_expire_while_a_node_is_cut_off() {
    let world = World::start();
    let quorate = |node: usize, words: &[&str]| {
        let node = &world.cluster.nodes[node];
        let (code, out, err) = node.command_line(&[words, &["--endpoints", &node.client]].concat());
        assert_eq!(code, 0, "{words:?}: {out}{err}");
        out
    };
    for n in 0..10 {
        quorate(0, &["put", &format!("s{n}"), "0", "--ttl", "8"]);
    }
    world.network.drop_packets(&between(&[0], &[1, 2, 3, 4]));
    // The node that is cut off does not learn that these keys are renewed.
    for n in 0..5 {
        quorate(1, &["put", &format!("s{n}"), "1", "--timeout", "10"]);
    }
    let line = |key: String| format!("{{\"key\":\"{key}\",\"value\":[1]}}\n");
    let mut lines: String = (100..600).map(|n| line(format!("k{n}"))).collect();
    let file = world.cluster.dir.path().join("lines");
    std::fs::write(&file, &lines).expect("a file");
    quorate(2, &["import", &file.display().to_string(), "--timeout=30"]);
    lines.extend((0..5).map(|n| line(format!("s{n}"))));
    eventually(CONVERGED, "the other sessions end", || {
        quorate(3, &["export"]) == lines
    });
    world.network.heal();
    world.wait_for("s0", &[json!(1)]);
    within(CONVERGED, "all nodes show the same", || {
        (0..NODES).all(|node| quorate(node, &["export"]) == lines)
    });
}
