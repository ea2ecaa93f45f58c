//! In each fault, the first command says what is wrong, since when, and what to run.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

use quorate::clock::stamp;
use quorate::wire::findings::{Finding, FindingKind as Kind};
use rustix::process::Signal;
use serde_json::{Value, from_value, json};

use super::disk_full::Disk;
use super::disk_short::start_on;
use crate::redis::cache::{ask, run, set};
use crate::support::advice::{advised, printed_with, status_with, try_typed, typed};
use crate::support::certificates::Authority;
use crate::support::redis::RedisConnection;
use crate::support::tools::quorate;
use crate::support::{Client, Cluster, Node, eventually, free_address};

const SOON: Duration = Duration::from_mins(1);

/// Waits until `quorate status --check` lists this cause with these consequences, and runs its command.
fn found(node: &Node, kind: Kind, subject: &str, consequences: &[Kind]) -> Finding {
    let mut found = None;
    eventually(
        SOON,
        &format!("{} finds {kind:?} with {consequences:?}", node.name),
        || {
            let (code, printed, _) = node.command_line(&["status", "--check"]);
            let status: Value = serde_json::from_str(&printed).unwrap();
            assert_eq!(code, i32::from(status["well"] == false));
            let findings: Vec<Finding> = from_value(status["findings"].clone()).unwrap();
            found = findings.into_iter().find(|it| {
                let has = |kind: &Kind| it.consequences.iter().any(|it| it.kind == *kind);
                it.kind == kind && it.subject == subject && consequences.iter().all(has)
            });
            found.is_some() && code == 1
        },
    );
    found.inspect(|it| drop(typed(node, &it.command))).unwrap()
}

/// The exit code and the output of `quorate doctor` with the node's own settings.
fn doctor(node: &Node) -> (Option<i32>, String) {
    let mut doctor = quorate();
    doctor
        .args(["doctor", "-o", "table"])
        .args(node.command().get_args().skip(1));
    let output = doctor.stdin(Stdio::null()).output().unwrap();
    (
        output.status.code(),
        String::from_utf8(output.stdout).unwrap(),
    )
}

#[test]
#[ignore = "make test"]
fn a_killed_node_is_dated_and_shown_alike_by_status_doctor_and_the_metrics() {
    let mut cluster = Cluster::start(3);
    status_with(&cluster.nodes[0], "All well");
    run(&cluster.nodes[1], "cluster down n3");
    printed_with(&cluster.nodes[0], "quorate status", r#""advice":"it runs"#);
    found(&cluster.nodes[0], Kind::MarkedDown, "n3", &[]);
    eventually(SOON, "the advised command has ended the finding", || {
        try_typed(&cluster.nodes[0], "quorate status --check").0
    });

    let killed = stamp().0;
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    let first = found(node, Kind::Unreachable, "n3", &[Kind::TombstonesKept]);
    assert!(
        (killed - 500..=stamp().0).contains(&first.since_ms.unwrap()),
        "{first:?}"
    );
    let line = r#"quorate_findings{kind="tombstones_kept",subject="cluster",severity="notice",cause="unreachable"} 1"#;
    eventually(SOON, "the metrics have the finding", || {
        let page = Client::new()
            .get(&format!("http://{}/metrics", node.admin))
            .body;
        page.contains(line) && page.contains("\nquorate_all_well 0")
    });
    let parts = [
        "- n3 does not answer n1 and n2",
        "\n  since 2",
        "\n  run: quorate events",
        "no tombstone can be removed",
    ];
    // On a busy machine, n2 may be too late for one survey.
    let has_all = |shown: String| parts.iter().all(|it| shown.contains(it));
    eventually(SOON, "the status has all parts", || {
        has_all(status_with(node, " s ago)"))
    });
    eventually(SOON, "the doctor has all parts", || has_all(doctor(node).1));
}

#[test]
#[ignore = "make test"]
fn p13_a_disk_that_another_program_has_filled_is_named_as_the_one_cause() {
    let disks = [(); 3].map(|()| Disk::new("300m"));
    let (cluster, address) = start_on(&disks);
    let node = &cluster.nodes[0];
    disks[2].leave(20 << 20);
    set(&mut RedisConnection::to(&address), "page:", 0..100, "p");
    let full = found(node, Kind::DiskFull, "n3", &[Kind::Behind]);
    assert!(
        full.advice.contains("Files outside Quorate's store"),
        "{full:?}"
    );
    let status = status_with(node, "the disk of n3 is full");
    for wrong in ["\n- n3 is behind", "was away"] {
        assert!(!status.contains(wrong), "{status}");
    }
    printed_with(node, "quorate events --member n3", "the disk of n3 is full");
    disks[2].free();
    status_with(node, "All well: 3 of 3");
    eventually(SOON, "the events have the beginning and the end", || {
        let events = typed(node, "quorate events --member n3 -o table");
        events.matches("the disk of n3 is full").count() == 2
    });
}

#[test]
#[ignore = "make test"]
fn a_cache_that_answers_oom_is_found_through_every_node() {
    let mut cluster = Cluster::prepare(2, &["--replicas", "2"]);
    let address = free_address();
    cluster.nodes[0]
        .extra
        .extend(["--redis".to_owned(), address.clone()]);
    cluster.spawn_all();
    cluster.wait_ready();
    eventually(SOON, "the rule is set", || {
        try_typed(
            &cluster.nodes[0],
            "quorate cache set redis/0/ --size 10KiB --only-expiring",
        )
        .0
    });
    status_with(&cluster.nodes[1], "All well: 2 of 2");
    let mut client = RedisConnection::to(&address);
    let mut keys = 0..;
    eventually(SOON, "the cache refuses writes", || {
        let write = format!("SET k{} {}", keys.next().unwrap(), "v".repeat(50_000));
        ask(&mut client, &write).text().starts_with("-OOM")
    });
    for node in &cluster.nodes {
        found(node, Kind::CacheFull, "redis/0/", &[]);
    }
}

#[test]
#[ignore = "make test-full, alone"]
fn a_node_that_runs_a_ninth_of_the_time_is_found_slow() {
    let cluster = Cluster::start(3);
    let [asked, writing, slow] = [0, 1, 2].map(|at| &cluster.nodes[at]);
    let is_over = &AtomicBool::new(false);
    thread::scope(|threads| {
        // The channel closes when the test ends, even by a panic, and that stops the thread below.
        let (_running, ended) = channel::<()>();
        threads.spawn(move || {
            let goes_on = |ms| {
                ended.recv_timeout(Duration::from_millis(ms)) == Err(RecvTimeoutError::Timeout)
            };
            while goes_on(40) {
                slow.signal(Signal::STOP);
                goes_on(320);
                slow.signal(Signal::CONT);
            }
            is_over.store(true, Ordering::Relaxed);
        });
        threads.spawn(|| {
            let client = Client::new();
            for n in crate::support::load::paced(is_over) {
                client.try_post(&writing.url(&format!("k{n}")), &json!(n));
            }
        });
        found(asked, Kind::Slow, "n3", &[]);
    });
    status_with(asked, "All well");
}

#[test]
#[ignore = "make test"]
fn a_frozen_node_is_passed_over_once_and_its_doctor_says_so_with_tls() {
    let mut cluster = Cluster::prepare(3, &[]);
    Authority::new().certify(cluster.dir.path(), 2100);
    let [cert, key] =
        ["cert.pem", "key.pem"].map(|it| cluster.dir.path().join(it).display().to_string());
    let flags = [
        "--tls-cert",
        &cert,
        "--tls-key",
        &key,
        "--admin-tls-cert",
        &cert,
        "--admin-tls-key",
        &key,
    ];
    cluster.nodes[2].extra.extend(flags.map(str::to_owned));
    cluster.spawn_all();
    let [node, frozen] = [0, 2].map(|at| &cluster.nodes[at]);
    status_with(node, "3 of 3 nodes ready");
    eventually(SOON, "the doctor has the verdict", || {
        doctor(frozen).1.contains("All well: 3 of 3")
    });
    frozen.signal(Signal::STOP);
    let (code, shown) = doctor(frozen);
    assert!(code == Some(1) && shown.contains("it is frozen"), "{shown}");
    found(node, Kind::Unreachable, "n3", &[]);
    // The test would time out if any request waited for the frozen node.
    let both = format!("{},{}", frozen.admin, node.admin);
    let shown = typed(
        node,
        &format!("timeout 100 \"$0\" status --timeout 600 -o table --admin {both}"),
    );
    assert_eq!(shown.matches("; trying").count(), 1, "{shown}");
    // The environment names only the frozen node, so the command works only with its printed flags.
    typed(frozen, advised(&shown, "quorate events")[0]);
}
