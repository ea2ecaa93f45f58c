//! Slow links and disks. Nodes then have several batches in flight, and decide while they sync.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use crate::support::distance::{RelayLink, relay_over};
use crate::support::load::{Stop, paced};
use crate::support::redis::{RedisConnection, start_behind};
use crate::support::tools::{quorate, release, this_build};
use crate::support::verify::run_as;
use crate::support::{Cluster, Node, eventually};

const PATIENCE: Duration = Duration::from_mins(1);
const CLIENTS: usize = 24;

/// Compiles the C file with this name, and returns the path of the library.
pub(super) fn preloaded(name: &str, dir: &Path) -> String {
    let source = format!("{}/tests/machine/{name}.c", env!("CARGO_MANIFEST_DIR"));
    let (library, mut compiler) = (dir.join(format!("{name}.so")), Command::new("cc"));
    compiler
        .args(["-shared", "-fPIC", &source, "-o"])
        .arg(&library);
    assert!(compiler.status().expect("the C compiler cc").success());
    library.display().to_string()
}

/// What one client has sent, and what of it was acknowledged.
#[derive(Default)]
struct ClientLedger {
    keys: Vec<String>,
    increments: u64,
    acknowledged: u64,
}

/// Half of the clients use ordinary keys.
fn prefix_of(client: usize) -> &'static str {
    ["ordinary:", "strong:"][client % 2]
}

/// Beside an earlier release, all keys are ordinary already.
fn add_exception(cluster: &Cluster) {
    if cluster.running().all(|it| it.program == this_build()) {
        cluster.nodes[0].make_ordinary("redis/0/ordinary:");
    }
}

fn counter_of(client: usize) -> String {
    format!("{}counter{}", prefix_of(client), client % 4)
}

/// Writes new keys, and increments a counter that a quarter of the clients share, until the node is gone.
fn write(client: usize, address: &str, done: &AtomicU64, stop: &AtomicBool) -> ClientLedger {
    let (mut node, mut ledger) = (RedisConnection::to(address), ClientLedger::default());
    for round in paced(stop) {
        let key = format!("{}{client}:{round}", prefix_of(client));
        let counter = counter_of(client);
        let is_set = round % 2 == 0;
        if is_set {
            node.send(&["SET", &key, &key]);
        } else {
            node.send(&["INCR", &counter]);
            ledger.increments += 1;
        }
        match node.try_receive() {
            Err(_) => break,
            Ok(answer) if answer.is_error() => continue,
            Ok(_) if is_set => ledger.keys.push(key),
            Ok(_) => ledger.acknowledged += 1,
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
    ledger
}

fn check(ledgers: &[ClientLedger], address: &str) {
    let mut node = RedisConnection::to(address);
    for keys in ledgers.iter().map(|ledger| &ledger.keys) {
        for key in keys {
            node.send(&["GET", key]);
        }
        for key in keys {
            assert_eq!(
                node.receive().string(),
                Some(key.as_bytes()),
                "{key} is lost"
            );
        }
    }
    for counter in 0..4 {
        let its = || ledgers.iter().skip(counter).step_by(4);
        let range = its().map(|it| it.acknowledged).sum()..=its().map(|it| it.increments).sum();
        let value = node.ask(&["GET", &counter_of(counter)]);
        let value: u64 = str::from_utf8(value.string().unwrap())
            .unwrap()
            .parse()
            .unwrap();
        assert!(range.contains(&value), "{value} is not in {range:?}");
    }
}

/// Clients use n1 and n2. Meanwhile the links to n3 are cut and frozen, its sync fails, and then all lose power.
fn nothing_acknowledged_is_lost(prepare: impl Fn(&mut Cluster)) {
    let mut cluster = Cluster::prepare(3, &[]);
    prepare(&mut cluster);
    let (library, fault) = (
        preloaded("network_disk", cluster.dir.path()),
        |node: &Node| node.data.with_extension("fault"),
    );
    let (links, mut peers) = ([(); 3].map(|()| Arc::<RelayLink>::default()), Vec::new());
    for (node, link) in cluster.nodes.iter_mut().zip(&links) {
        let settings = [
            format!("LD_PRELOAD={library}"),
            format!("DISK_FAULT={}", fault(node).display()),
        ];
        node.before = ["env".to_owned()].into_iter().chain(settings).collect();
        peers.push(relay_over(
            node.peer.clone(),
            Duration::from_millis(2),
            link.clone(),
        ));
    }
    let addresses = start_behind(&mut cluster, &peers);
    add_exception(&cluster);
    let (done, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let go_on = || {
        let more = done.load(Ordering::Relaxed) + 400;
        eventually(PATIENCE, "writes succeed", || {
            done.load(Ordering::Relaxed) > more
        });
    };
    let ledgers: Vec<_> = std::thread::scope(|scope| {
        let (_stop, addresses, done, stop) = (Stop(&stop), &addresses, &done, &stop);
        let start =
            |client| scope.spawn(move || write(client, &addresses[client / 4 % 2], done, stop));
        let clients: Vec<_> = (0..CLIENTS).map(start).collect();
        go_on();
        links[2].cut();
        go_on();
        let frozen = links[2].freeze();
        go_on();
        drop(frozen);
        cluster.wait_in_contact();
        go_on();
        std::fs::write(fault(&cluster.nodes[2]), "").unwrap();
        cluster.nodes[2].wait_exit(PATIENCE);
        std::fs::remove_file(fault(&cluster.nodes[2])).unwrap();
        assert!(cluster.nodes[2].log_text().contains("Input/output error"));
        cluster.spawn_dead();
        cluster.wait_ready();
        go_on();
        for node in &cluster.nodes {
            std::fs::write(fault(node).with_extension("new"), "cut").unwrap();
            std::fs::rename(fault(node).with_extension("new"), fault(node)).unwrap();
        }
        // The power fails at a node's next sync. The last node may have nothing more to sync once its peers are gone,
        // so the test does not wait for that node, and kills it below.
        eventually(PATIENCE, "the power fails", || {
            cluster
                .nodes
                .iter_mut()
                .filter_map(|it| it.is_running().then_some(()))
                .count()
                < 2
        });
        cluster.kill_all();
        clients.into_iter().map(|it| it.join().unwrap()).collect()
    });
    for node in &mut cluster.nodes {
        node.before.clear();
    }
    cluster.spawn_dead();
    cluster.wait_ready();
    check(&ledgers, &addresses[0]);
}

#[test]
#[ignore = "make test, busy"]
fn p1_p2_cuts_a_failed_sync_and_a_loss_of_power_lose_nothing_on_slow_links_and_disks() {
    nothing_acknowledged_is_lost(|_| {});
}

#[test]
#[ignore = "make test-full, busy"]
fn p1_p2_the_same_holds_beside_a_node_of_0_7() {
    nothing_acknowledged_is_lost(|cluster| cluster.nodes[1].program = release("0.7.0"));
}

#[test]
#[ignore = "make test-full, busy"]
fn p1_p2_p3_p4_p6_p7_p8_hold_on_slow_disks_while_nodes_are_killed_paused_and_cut_off() {
    let (dir, mut verify) = (tempfile::tempdir().unwrap(), quorate());
    verify.env("LD_PRELOAD", preloaded("network_disk", dir.path()));
    let words =
        "--nemesis kill,pause,partition,kill-during-write --seconds 40 --settle 2 --seed 83";
    let said = run_as(verify, words, &dir.path().join("run"));
    for fault in ["kill", "pause", "partition"] {
        assert!(
            said["counts"]["faults"][fault].as_u64() > Some(0),
            "{fault}: {said}"
        );
    }
}
