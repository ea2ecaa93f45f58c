//! P1 at the level of system calls: a write is synced before it is acknowledged. Killing a process
//! cannot show this, because the page cache survives. A failed sync stops the node.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::{Client, Cluster, eventually};
use serde_json::json;

const WRITES: usize = 20;

/// The number of completed syncs in the tracers' logs.
fn syncs(logs: &[PathBuf]) -> usize {
    let text = |log| std::fs::read_to_string(log).unwrap_or_default();
    let is_done = |line: &&str| line.trim_end_matches(" (DELAYED)").ends_with("= 0");
    let done = |log| text(log).lines().filter(is_done).count();
    logs.iter().map(done).sum()
}

/// The command prefix that logs a node's syncs to a file and optionally injects faults.
fn traced(log: &Path, more: &[&str]) -> Vec<String> {
    let trace = "strace -D -f --seccomp-bpf -e trace=fsync,fdatasync";
    let words = trace.split(' ').chain(more.iter().copied()).chain(["-o"]);
    let mut words: Vec<String> = words.map(str::to_owned).collect();
    words.push(log.display().to_string());
    words
}

/// Three nodes whose syncs are traced with these flags, and the logs.
fn traced_cluster(more: &[&str]) -> (Cluster, Vec<PathBuf>) {
    let mut cluster = Cluster::prepare(3, &["--write-quorum", "2"]);
    let mut logs = Vec::new();
    for node in &mut cluster.nodes {
        let log = node.data.with_extension("strace");
        node.before = traced(&log, more);
        logs.push(log);
    }
    cluster.spawn_all();
    cluster.wait_ready();
    (cluster, logs)
}

/// When the node began its last `fdatasync`, in seconds.
fn last_sync_began(log: &PathBuf) -> Option<f64> {
    let text = std::fs::read_to_string(log).ok()?;
    let line = text.lines().rfind(|line| line.contains(" fdatasync("))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Creates are decided by a key's first owner, which is another node for two of three coordinators.
#[test]
#[ignore = "make test-full, alone"]
fn on_slow_disks_all_owners_sync_a_write_at_the_same_time_wherever_it_is_decided() {
    const SYNC: Duration = Duration::from_millis(100);
    let delay = format!("inject=fdatasync:delay_enter={}", SYNC.as_micros());
    let (cluster, logs) = traced_cluster(&["-ttt", "-e", &delay]);
    let client = Client::new();
    let syncs_overlap = |url: String| {
        let before = syncs(&logs);
        assert_eq!(client.post(&url, &json!(1)).status, 201);
        assert!(syncs(&logs) >= before + 2, "P1");
        let began: Vec<f64> = logs.iter().filter_map(last_sync_began).collect();
        assert_eq!(client.delete(&format!("{url}?quorum=3")).status / 100, 2);
        let is_near = |a: &f64| began.iter().all(|b| a - b < SYNC.as_secs_f64());
        began.len() == 3 && began.iter().all(is_near)
    };
    // A busy machine may hold up a node, so one key suffices.
    let through_every_node = |n| {
        let mut urls = cluster.nodes.iter().map(|node| node.url(&format!("k{n}")));
        urls.all(syncs_overlap)
    };
    assert!((0..WRITES).any(through_every_node));
}

#[test]
#[ignore = "make test"]
fn p1_two_nodes_have_synced_a_write_before_it_is_acknowledged() {
    let (cluster, logs) = traced_cluster(&[]);
    let client = Client::new();
    for n in 0..WRITES {
        let before = syncs(&logs);
        let created = client.post(&cluster.nodes[n % 3].url(&format!("k{n}")), &json!(n));
        let after = syncs(&logs);
        assert_eq!(created.status, 201, "{created:?}");
        assert!(after >= before + 2, "write {n}: {before}, then {after}");
    }
}

/// After a failed sync the contents of the page cache are unknown, so a sync is never retried.
#[test]
#[ignore = "make test"]
fn p1_a_sync_that_fails_ends_its_node_with_a_clear_message_and_loses_nothing() {
    const ERROR: &str = "inject=fdatasync:error=EIO:when=40+";
    let mut cluster = Cluster::prepare(3, &[]);
    let log = cluster.nodes[2].data.with_extension("strace");
    cluster.nodes[2].before = traced(&log, &["-e", ERROR]);
    cluster.spawn_all();
    cluster.wait_ready();
    let (client, mut acknowledged) = (Client::new(), Vec::new());
    for n in 0..2000 {
        if !cluster.nodes[2].is_running() {
            break;
        }
        let created = client.try_post(
            &cluster.nodes[n % 3].url(&format!("k{n}")),
            &json!({ "value": n }),
        );
        if created.is_some_and(|created| created.status == 201) {
            acknowledged.push(n);
        }
    }
    assert!(!cluster.nodes[2].is_running(), "it still runs");
    assert!(acknowledged.len() > 20, "{}", acknowledged.len());
    let said = cluster.nodes[2].log_text();
    assert!(said.contains("is no longer reliable"), "{said}");
    assert!(said.contains("Input/output error"), "{said}");

    cluster.nodes[2].before.clear();
    cluster.nodes[2].spawn();
    cluster.nodes[2].wait_ready(Duration::from_mins(1));
    for n in acknowledged {
        let read = client.get(&format!(
            "{}?quorum=3",
            cluster.nodes[2].url(&format!("k{n}"))
        ));
        assert_eq!(read.values(), [json!(n)], "k{n}: {read:?}");
    }
}

/// A node works without these threads, so no other test would notice that it cannot watch its folders. The ring and the
/// shard have one each.
#[test]
#[ignore = "make test"]
fn a_new_and_a_restarted_node_send_their_files_to_the_disk_early() {
    let mut cluster = Cluster::start(1);
    await_both_threads(&cluster);
    cluster.kill_all();
    cluster.spawn_all();
    cluster.wait_ready();
    await_both_threads(&cluster);
}

fn await_both_threads(cluster: &Cluster) {
    eventually(Duration::from_mins(1), "both threads run", || {
        writeback_threads(cluster) == 2
    });
}

fn writeback_threads(cluster: &Cluster) -> usize {
    let threads = std::fs::read_dir(format!("/proc/{}/task", cluster.nodes[0].pid())).unwrap();
    let name = |thread: std::fs::DirEntry| std::fs::read_to_string(thread.path().join("comm")).ok();
    let names = threads.flatten().filter_map(name);
    names.filter(|name| name == "writeback\n").count()
}
