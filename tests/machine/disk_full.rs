//! Full disks: writes are refused and report their outcome, reads continue, and the node recovers
//! as soon as there is space.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::support::process::pause;
use crate::support::wait::stopwatch;
use crate::support::{Answer, Client, Cluster, Node, eventually};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use serde_json::json;
use tempfile::TempDir;

const BALLAST_BYTES: usize = 60 << 20;
const WRITERS: usize = 4;
const VALUE_BYTES: usize = 64 << 10;
/// The number of consecutive refusals after which a writer stops.
const REFUSED_MOST: usize = 30;
/// How long a test's load may take to reach the fault on a busy machine.
const LOAD_TIME: Duration = Duration::from_mins(4);

/// A small disk, removed when dropped.
pub(super) struct Disk(TempDir);

impl Disk {
    pub(super) fn new(size: &str) -> Self {
        let disk = Self(TempDir::new().unwrap());
        disk.mount(&format!("size={size}"));
        disk
    }

    pub(super) fn resize(&self, size: &str) {
        self.mount(&format!("remount,size={size}"));
    }

    fn mount(&self, options: &str) {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]);
        let done = mount.arg(self.0.path()).output().unwrap();
        assert!(
            done.status.success(),
            "this test mounts small file systems of its own, for which it must be root: {}",
            String::from_utf8_lossy(&done.stderr)
        );
    }

    /// Fills the disk at once, and keeps taking any freed space until it is stopped.
    fn keep_full(&self) -> Filling {
        let (path, stop) = (self.ballast(), Arc::new(AtomicBool::new(false)));
        let stopped = stop.clone();
        let filler = thread::spawn(move || {
            let (file, mut taken) = (File::create(&path).unwrap(), 0);
            while !stopped.load(Ordering::Relaxed) {
                // In pieces: a call that loses the race with another writer gives back all it took.
                let piece = free_bytes(&path).min(1 << 20);
                if piece > 0 && fallocate(&file, FallocateFlags::empty(), taken, piece).is_ok() {
                    taken += piece;
                } else {
                    pause();
                }
            }
            std::fs::remove_file(&path).unwrap();
        });
        Filling(stop, filler)
    }

    pub(super) fn data(&self) -> PathBuf {
        self.0.path().join("data")
    }

    fn ballast(&self) -> PathBuf {
        self.0.path().join("ballast")
    }

    fn fill(&self) {
        std::fs::write(self.ballast(), vec![1; BALLAST_BYTES]).unwrap();
    }

    /// Takes free space until at most so much is left.
    pub(super) fn leave(&self, bytes: u64) {
        let mut options = File::options();
        let file = options.create(true).append(true).open(self.ballast());
        let (file, free) = (file.unwrap(), free_bytes(self.0.path()));
        if free > bytes {
            let end = file.metadata().unwrap().len();
            fallocate(&file, FallocateFlags::empty(), end, free - bytes).unwrap();
        }
    }

    pub(super) fn free(&self) {
        std::fs::remove_file(self.ballast()).unwrap();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(self.0.path());
    }
}

/// A thread that keeps a disk full.
struct Filling(Arc<AtomicBool>, JoinHandle<()>);

impl Filling {
    /// Stops the thread and frees the space.
    fn end(self) {
        self.0.store(true, Ordering::Relaxed);
        self.1.join().unwrap();
    }
}

pub(super) fn free_bytes(path: &Path) -> u64 {
    let disk = statvfs(path).unwrap();
    disk.f_bavail * disk.f_frsize
}

fn unmount(path: &Path) {
    // The test is over either way.
    drop(Command::new("umount").arg("-l").arg(path).output());
}

fn create(client: &Client, cluster: &Cluster, node: usize, key: &str) -> Answer {
    client.post(&cluster.nodes[node].url(key), &json!(key))
}

#[test]
#[ignore = "make test, busy"]
fn p6_a_full_disk_refuses_writes_honestly_and_is_well_again_with_space() {
    // More than the 88 MiB that a node keeps free at least.
    let disks = [(); 3].map(|()| Disk::new("140m"));
    let mut cluster = cluster_on(&disks);
    let client = Client::new();
    assert_eq!(create(&client, &cluster, 0, "before").status, 201);

    disks[0].fill();
    for node in 0..3 {
        let created = create(&client, &cluster, node, &format!("one-full-{node}"));
        assert_eq!(created.status, 201, "two of three have space: {created:?}");
    }

    disks[1].fill();
    let mut refused = Vec::new();
    for node in 0..3 {
        let key = format!("two-full-{node}");
        let created = create(&client, &cluster, node, &key);
        assert_eq!(created.status, 507, "{created:?}");
        assert_eq!(created.json()["code"], "storage_full");
        if created.json()["outcome"] == "not_applied" {
            refused.push(key);
        }
    }

    disks[2].fill();
    for node in 0..3 {
        let key = format!("all-full-{node}");
        let created = create(&client, &cluster, node, &key);
        assert_eq!(created.status, 507, "{created:?}");
        assert_eq!(created.json()["code"], "storage_full");
        assert_eq!(created.json()["outcome"], "not_applied", "{created:?}");
        refused.push(key);
        let read = client.get(&cluster.nodes[node].url("before"));
        assert_eq!(read.values(), [json!("before")], "reads go on");
    }

    for disk in &disks {
        disk.free();
    }
    let minute = Duration::from_mins(1);
    for node in 0..3 {
        let key = format!("after-{node}");
        eventually(minute, "there is space", || {
            let status = create(&client, &cluster, node, &key).status;
            status == 201 || status == 409
        });
        for key in &refused {
            let read = client.get(&format!("{}?quorum=3", cluster.nodes[node].url(key)));
            assert_eq!(read.status, 404, "{key} was not applied: {read:?}");
        }
    }
    for node in &mut cluster.nodes {
        assert!(node.is_running(), "{} did not survive", node.name);
    }
}

/// This many bytes of incompressible data.
pub(super) fn noise(seed: usize, bytes: usize) -> String {
    let mut state = seed as u64 + 1;
    let letter = |_: usize| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        char::from(b'0' + u8::try_from(state % 64).unwrap())
    };
    (0..bytes).map(letter).filter(|c| *c != '\\').collect()
}

/// Clients that create keys through all nodes until they are told to stop.
struct Writers {
    stop: Arc<AtomicBool>,
    /// Keys acknowledged so far.
    done: Arc<AtomicUsize>,
    threads: Vec<JoinHandle<Vec<usize>>>,
}

impl Writers {
    /// Starts the writers. Each stops after `REFUSED_MOST` consecutive refusals for a full disk.
    fn start(cluster: &Cluster, first: usize) -> Self {
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::default());
        let urls: Vec<String> = cluster.nodes.iter().map(|node| node.url("w")).collect();
        let writer = |w: usize| {
            let (stop, urls) = (stop.clone(), urls.clone());
            let done: Arc<AtomicUsize> = Arc::clone(&done);
            thread::spawn(move || {
                let (client, mut acknowledged, mut refused) = (Client::new(), Vec::new(), 0);
                for n in (first + w..).step_by(WRITERS) {
                    if stop.load(Ordering::Relaxed) || refused == REFUSED_MOST {
                        break;
                    }
                    let url = format!("{}{n}", urls[n % urls.len()]);
                    let value = json!({ "value": noise(n, VALUE_BYTES) });
                    match client.try_post(&url, &value).map(|answer| answer.status) {
                        Some(201) => {
                            acknowledged.push(n);
                            done.fetch_add(1, Ordering::Relaxed);
                            refused = 0;
                        }
                        Some(507) => refused += 1,
                        _ => {}
                    }
                }
                acknowledged
            })
        };
        let threads = (0..WRITERS).map(writer).collect();
        Self {
            stop,
            done,
            threads,
        }
    }

    fn have_ended(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }

    /// The keys that were acknowledged.
    fn end(self) -> Vec<usize> {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self
            .threads
            .into_iter()
            .map(|writer| writer.join().unwrap());
        ended.flatten().collect()
    }
}

/// Reads every key through some node, from all of the key's owners.
fn assert_all_there(cluster: &Cluster, keys: &[usize]) {
    let client = Client::new();
    for n in keys {
        let url = cluster.nodes[n % cluster.nodes.len()].url(&format!("w{n}"));
        let read = client.get(&format!("{url}?quorum=3"));
        assert_eq!(read.values(), [json!(noise(*n, VALUE_BYTES))], "w{n}");
    }
}

fn assert_running(cluster: &mut Cluster) {
    for node in &mut cluster.nodes {
        assert!(node.is_running(), "{} did not survive", node.name);
    }
}

/// Within 10 s every node writes to its own disk again.
fn await_writes(cluster: &Cluster, round: &str) {
    let (client, begun) = (Client::new(), stopwatch());
    eventually(Duration::from_secs(10), "all nodes have space", || {
        cluster
            .nodes
            .iter()
            .all(|n| n.status()["disk"]["space"] != "full")
    });
    for (n, node) in cluster.nodes.iter().enumerate() {
        eventually(Duration::from_secs(10), "writes are taken", || {
            let url = node.url(&format!("{round}-{n}"));
            let created = client.post(&format!("{url}?mode=strict"), &json!(n));
            created.status == 201 || created.status == 409
        });
    }
    assert!(
        begun.elapsed() < Duration::from_secs(10),
        "{:?}",
        begun.elapsed()
    );
}

fn cluster_on(disks: &[Disk; 3]) -> Cluster {
    // Small memtables, so that the nodes flush and merge.
    let mut cluster = Cluster::prepare(3, &["--memory", "256MiB"]);
    for (node, disk) in cluster.nodes.iter_mut().zip(disks) {
        node.data = disk.data();
        node.spawn();
    }
    cluster.wait_ready();
    cluster
}

/// The bytes in tables and in unflushed data, on the node that has the fewest.
fn stored(cluster: &Cluster) -> u64 {
    let bytes = cluster
        .nodes
        .iter()
        .map(|n| n.status()["bytes"].as_u64().unwrap());
    bytes.min().unwrap()
}

/// Another program fills the disk at once during writes, flushes and merges, and keeps taking any
/// freed space.
#[test]
#[ignore = "make test-full, alone"]
fn p13_a_disk_that_somebody_fills_in_an_instant_ends_no_node_and_loses_nothing() {
    let disks = [(); 3].map(|()| Disk::new("700m"));
    let mut cluster = cluster_on(&disks);
    let writers = Writers::start(&cluster, 0);
    // Memtables of 10 MiB, of which six are merged.
    eventually(LOAD_TIME, "tables are merged", || {
        stored(&cluster) > 120 << 20
    });
    let filling = disks.each_ref().map(Disk::keep_full);
    eventually(LOAD_TIME, "the disks are filled", || {
        disks.iter().all(|disk| free_bytes(disk.0.path()) < 8 << 20)
    });
    let client = Client::new();
    eventually(Duration::from_secs(10), "every node has noticed", || {
        cluster
            .nodes
            .iter()
            .all(|n| n.status()["disk"]["space"] == "full")
    });
    eventually(Duration::from_secs(20), "writes are refused", || {
        writers.have_ended()
    });
    let acknowledged = writers.end();
    assert!(acknowledged.len() > 100, "{}", acknowledged.len());
    assert_running(&mut cluster);
    for n in acknowledged.iter().rev().take(50) {
        let url = cluster.nodes[n % 3].url(&format!("w{n}"));
        eventually(Duration::from_secs(5), "reads go on", || {
            client.get(&url).status == 200
        });
    }

    let stopped = cluster.nodes[0].stop();
    assert_eq!(stopped.code(), Some(0), "{}", cluster.nodes[0].log_text());
    cluster.nodes[0].spawn();
    cluster.nodes[0].wait_ready(Duration::from_secs(20));
    let (code, told, why) = cluster.nodes[0].command_line(&["status"]);
    assert!(
        code == 0 && told.contains("the disk of n1 is full"),
        "{code} {told}{why}"
    );
    let url = cluster.nodes[0].url(&format!("w{}", acknowledged[0]));
    // A node whose merge failed on the full disk serves no reads while it reopens its store.
    eventually(Duration::from_secs(5), "reads go on", || {
        client.get(&url).status == 200
    });

    filling.into_iter().for_each(Filling::end);
    await_writes(&cluster, "after");
    assert_running(&mut cluster);
    assert_all_there(&cluster, &acknowledged);
}

/// Each start writes some hundred bytes, so these starts need more than the journal's last block.
#[test]
#[ignore = "make test"]
fn p13_a_node_starts_although_another_program_has_taken_the_space_of_its_journal() {
    let (disk, client) = (Disk::new("140m"), Client::new());
    let mut cluster = Cluster::prepare(1, &[]);
    cluster.nodes[0].data = disk.data();
    cluster.spawn_all();
    cluster.wait_ready();
    assert_eq!(create(&client, &cluster, 0, "kept").status, 201);
    let node = &mut cluster.nodes[0];
    for _ in 0..25 {
        node.kill();
        // Like the engine's recovery, this frees the blocks behind the journal's end.
        let journal = node.data.join("records/0.jnl");
        let journal = File::options().write(true).open(journal).unwrap();
        journal.set_len(journal.metadata().unwrap().len()).unwrap();
        disk.leave(0);
        node.spawn();
        node.wait_ready(Duration::from_secs(20));
    }
    assert_eq!(
        Client::new().get(&node.url("kept")).values(),
        [json!("kept")]
    );
}

/// Client writes fill the disks. The reserved space is enough for the nodes' own work.
#[test]
#[ignore = "make test-full, alone"]
fn p13_clients_that_fill_all_disks_end_no_node_and_are_warned() {
    let disks = [(); 3].map(|()| Disk::new("118m"));
    let mut cluster = cluster_on(&disks);
    eventually(Duration::from_secs(10), "all nodes warn", || {
        let warns = |node: &Node| node.log_text().contains("disk-low");
        cluster.nodes.iter().all(warns)
    });
    for disk in &disks {
        disk.resize("200m");
    }
    let writers = Writers::start(&cluster, 0);
    eventually(LOAD_TIME, "the disks are full", || writers.have_ended());
    let mut acknowledged = writers.end();
    assert!(stored(&cluster) > 20 << 20, "{}", stored(&cluster));
    assert_running(&mut cluster);
    // Once two disks are full, no write reaches its quorum and the third disk stops filling.
    let is_told = |node: &&Node| node.log_text().contains("disk-full");
    eventually(Duration::from_secs(10), "the full disks are told", || {
        cluster.nodes.iter().filter(is_told).count() >= 2
    });
    for node in cluster.nodes.iter().filter(is_told) {
        let log = node.log_text();
        assert!(log.find("disk-low") < log.find("disk-full"), "{log}");
        assert!(
            !log.contains("the disk became full during a write"),
            "{log}"
        );
    }

    for disk in &disks {
        disk.resize("460m");
    }
    await_writes(&cluster, "after");
    let more = Writers::start(&cluster, 1_000_000);
    eventually(Duration::from_secs(10), "more is written", || {
        more.done.load(Ordering::Relaxed) > 50
    });
    acknowledged.extend(more.end());
    assert_running(&mut cluster);
    assert_all_there(&cluster, &acknowledged);
}

/// Some file systems report a lack of space only at the sync.
#[test]
#[ignore = "make test, busy"]
fn p13_a_sync_that_finds_no_space_interrupts_its_node_and_loses_nothing() {
    const ERROR: &str = "inject=fdatasync:error=ENOSPC:when=60+50";
    let mut cluster = Cluster::prepare(3, &[]);
    let trace = "strace -D -f --seccomp-bpf -o /dev/null -e trace=fdatasync -e";
    let words = trace.split(' ').chain([ERROR]);
    cluster.nodes[2].before = words.map(str::to_owned).collect();
    cluster.spawn_all();
    cluster.wait_ready();
    let (client, mut acknowledged, mut n) = (Client::new(), Vec::new(), 0);
    let again = "store reopened";
    eventually(LOAD_TIME, "it was interrupted twice", || {
        n += 1;
        let url = cluster.nodes[n % 3].url(&format!("w{n}"));
        let created = client.post(&url, &json!(noise(n, VALUE_BYTES)));
        if created.status == 201 {
            acknowledged.push(n);
        }
        cluster.nodes[2].log_text().matches(again).count() >= 2
    });
    assert_running(&mut cluster);
    cluster.nodes[2].kill();
    cluster.nodes[2].before.clear();
    cluster.nodes[2].spawn();
    cluster.wait_ready();
    assert_all_there(&cluster, &acknowledged);
}
