//! A cluster whose clients have filled its disks gets well by their deletes, or by expiry.

use std::collections::BTreeSet;
use std::time::Duration;

use super::disk_full::{Disk, noise};
use crate::support::redis::RedisConnection;
use crate::support::{Cluster, Node, eventually, free_address};

/// It is full when the second journal is about two thirds full, far from the start of another.
const DISK_SIZE: &str = "240m";
/// More than garbage gives back, and less than deletes may take of the reserve.
const SHORTFALL: u64 = 12 << 20;
const VALUE_BYTES: usize = 200_000;
const FILLING_TIME: Duration = Duration::from_mins(4);
/// For expiry, compaction and the checks of the disks.
const RECOVERY_TIME: Duration = Duration::from_mins(2);

struct Filled {
    cluster: Cluster,
    client: RedisConnection,
    /// Acknowledged keys, which are numbered from 0.
    keys: usize,
    /// The keys of which a write has failed. A later one may have succeeded.
    failed: BTreeSet<String>,
    disks: [Disk; 3],
}

impl Filled {
    /// Writes values with these options until a write is refused.
    fn with(options: &[&str]) -> Self {
        let (disks, address) = ([(); 3].map(|()| Disk::new(DISK_SIZE)), free_address());
        let mut cluster = Cluster::prepare(3, &["--memory", "2GiB"]);
        (cluster.nodes[0].extra).extend(["--redis".to_owned(), address.clone()]);
        for (node, disk) in cluster.nodes.iter_mut().zip(&disks) {
            node.data = disk.data();
            node.spawn();
        }
        cluster.wait_ready();
        cluster.nodes[0].make_ordinary("redis/0/");
        let (mut client, mut keys) = (RedisConnection::to(&address), 0);
        let mut failed = BTreeSet::new();
        eventually(FILLING_TIME, "two disks are full for good", || {
            let refused = (keys..keys + 20).find(|n| !set(&mut client, *n, options));
            keys = refused.unwrap_or(keys + 20);
            failed.extend(refused.map(|n| n.to_string()));
            let full = cluster.nodes.iter().filter(|node| is_full_for_good(node));
            full.count() >= 2
        });
        Self {
            cluster,
            client,
            keys,
            failed,
            disks,
        }
    }

    /// Takes each disk well below its reserve. The clients leave it at the edge, where a node takes
    /// writes again as soon as it has removed a little garbage.
    fn take_more_space(&self) {
        eventually(RECOVERY_TIME, "all disks are short of space", || {
            let nodes = self.cluster.nodes.iter().zip(&self.disks);
            let short = nodes.filter(|(node, disk)| {
                let told = &node.status()["disk"];
                let [free, reserve] = ["free", "reserve"].map(|it| told[it].as_u64().unwrap());
                disk.leave(reserve - SHORTFALL);
                free + SHORTFALL <= reserve && is_full_for_good(node)
            });
            short.count() == self.disks.len()
        });
    }

    /// Waits until the disks take half as much again.
    fn await_space(&mut self) {
        let mut written = 0;
        eventually(RECOVERY_TIME, "writes resume", || {
            let numbers = 1_000_000 + written..1_000_000 + self.keys / 2;
            written += numbers
                .take_while(|n| set(&mut self.client, *n, &[]))
                .count();
            written == self.keys / 2
        });
        assert!(self.cluster.nodes.iter_mut().all(Node::is_running));
    }
}

/// Whether no flush would return space. One would begin a new journal from 61 MiB.
fn is_full_for_good(node: &Node) -> bool {
    let status = node.status();
    let used = |part: &str| status["disk_usage"][part].as_u64().unwrap();
    // A node keeps hints for a full one, and the repeats of a refused write leave garbage.
    let flushed = used("records") + used("garbage") + used("hints");
    let unflushed = status["bytes"].as_u64().unwrap().saturating_sub(flushed);
    // The reserve follows a flush only at the next check of the disk.
    let reserve = status["disk"]["reserve"].as_u64().unwrap();
    status["disk"]["space"] == "full"
        && unflushed < VALUE_BYTES as u64 / 2
        && reserve < (90 << 20) + used("hints")
        && used("journal") < 61 << 20
}

fn set(client: &mut RedisConnection, n: usize, options: &[&str]) -> bool {
    let (key, value) = (n.to_string(), noise(n, VALUE_BYTES));
    !client
        .ask(&[&["SET", &key, &value], options].concat())
        .is_error()
}

/// FLUSHALL reads the values that it lists, and must do so within the deadline of a request.
#[test]
#[ignore = "make test, alone"]
fn p13_deletes_work_on_full_disks_and_writes_then_resume() {
    let mut filled = Filled::with(&[]);
    filled.take_more_space();
    let (_, status, _) = filled.cluster.nodes[0].command_line(&["status"]);
    assert!(status.contains("In MiB: records "), "{status}");
    let script = "return redis.call('get', KEYS[1])";
    let read = filled.client.ask(&["EVAL", script, "1", "0"]);
    assert!(!read.is_error(), "{}", read.text());
    assert!(read.string() == Some(noise(0, VALUE_BYTES).as_bytes()));
    // Each delete shares its commit with writes that are refused, until there is space.
    for n in 0..20 {
        filled
            .client
            .send(&["SET", &format!("more{n}"), &noise(n, VALUE_BYTES)]);
        filled.client.send(&["DEL", &n.to_string()]);
    }
    let mut refused = 0;
    for _ in 0..20 {
        refused += usize::from(filled.client.receive().text().starts_with("-OOM"));
        assert_eq!(filled.client.receive().text(), ":1\r\n");
    }
    assert!(refused > 0);
    let kept = filled.client.ask(&["GET", "20"]);
    assert!(kept.string() == Some(noise(20, VALUE_BYTES).as_bytes()));
    assert_eq!(filled.client.ask(&["FLUSHALL"]).text(), "+OK\r\n");
    // A node with space may have stored a failed write alone. Its outcome is unknown (P6).
    let (left, failed) = (filled.client.ask(&["KEYS", "*"]).text(), &filled.failed);
    let mut names = left.lines().filter(|it| !it.starts_with(['*', '$']));
    assert!(names.all(|it| failed.contains(it)), "{left} {failed:?}");
    filled.disks.iter().for_each(Disk::free);
    filled.await_space();
}

#[test]
#[ignore = "make test-full, busy"]
fn p13_a_cache_that_has_filled_its_disks_takes_writes_again_when_its_values_expire() {
    Filled::with(&["EX", "60"]).await_space();
}
