//! What an operator sees when something is wrong: the status on a terminal, a missed quorum, and a flush.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::certificates::Authority;
use crate::support::lines::Line;
use crate::support::redis::{RedisConnection, start_cluster};
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, Node, eventually};

const PATIENCE: Duration = Duration::from_mins(1);

/// What a command prints on a terminal, with single spaces between columns.
fn on_terminal(node: &Node, words: &str) -> Vec<String> {
    let typed = format!(
        "'{}' {words} --admin {}",
        this_build().display(),
        node.admin
    );
    let mut script = Command::new("script");
    let output = script
        .args(["-qec", &typed, "/dev/null"])
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
        .collect()
}

fn has_line(lines: &[String], start: &str) -> bool {
    lines.iter().any(|line| line.starts_with(start))
}

#[test]
#[ignore = "make test"]
fn a_dead_node_is_named_by_status_members_and_each_missed_quorum() {
    let mut cluster = Cluster::start(3);
    cluster.nodes[2].kill();
    let (node, client) = (&cluster.nodes[0], Client::new());
    // The first requests come before the node has noticed the failure.
    for n in 0..12 {
        let url = node.url(&format!("k{n}?quorum=3"));
        let list = node.url("?quorum=3");
        for answer in [
            client.get(&url),
            client.post(&url, &json!(n)),
            client.get(&list),
        ] {
            let body = answer.json();
            let message = "Too few replicas responded: 3 needed, and no answer from n3";
            assert_eq!(
                (&body["message"], &body["silent"]),
                (&json!(message), &json!(["n3"])),
                "{body}"
            );
        }
    }
    eventually(PATIENCE, "n3 is away", || {
        has_line(&on_terminal(node, "members"), "n3 AWAY")
    });
    let shown = on_terminal(node, "status");
    assert!(
        shown[0].starts_with("Not all well") && shown.len() < 15,
        "{shown:#?}"
    );
    let version = env!("CARGO_PKG_VERSION");
    for start in [
        "NODE STATE VERSION BEHIND DISK USED DISK FREE OPS/S",
        &format!("n2 READY {version} "),
        "n3 AWAY - ",
    ] {
        assert!(has_line(&shown, start), "{start}: {shown:#?}");
    }
    let row = shown
        .iter()
        .find(|line| line.starts_with("n2 READY"))
        .unwrap();
    assert!(!row.contains(" -") && row.ends_with("iB 0"), "{row}");
    assert!(has_line(&on_terminal(node, "status --all"), "ring.epoch"));
    for (verb, kept) in [("status", "\nring.epoch "), ("members", "\nn3    READY")] {
        let (_, piped, _) = node.command_line(&[verb, "-o", "table"]);
        assert!(piped.contains(kept) && !piped.contains("AWAY"), "{piped}");
    }
}

#[test]
#[ignore = "make test"]
fn commands_find_the_node_of_their_machine_through_its_configuration() {
    let mut cluster = Cluster::prepare(1, &[]);
    let dir = cluster.dir.path().to_owned();
    Authority::new().certify(&dir, 2100);
    let [cert, key, config] =
        ["cert.pem", "key.pem", "quorate.toml"].map(|name| dir.join(name).display().to_string());
    let node = &mut cluster.nodes[0];
    let admin = node.admin.replace("127.0.0.1", "0.0.0.0");
    let settings = format!(
        "client = '{}'\nadmin = '{admin}'\nadmin-tls-cert = '{cert}'\n",
        node.client
    );
    std::fs::write(&config, settings).unwrap();
    node.extra
        .extend(["--admin-tls-cert", &cert, "--admin-tls-key", &key].map(str::to_owned));
    node.spawn();
    node.wait_ready(PATIENCE);
    let run = |words: &str| {
        let mut command = Command::new(this_build());
        let output = command
            .args(words.split(' '))
            .env("QUORATE_CONFIG", &config)
            .output()
            .unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    run("create k 7");
    assert!(run("get k").starts_with("7\n"));
    assert!(run("status -o table").contains("1 of 1 nodes ready"));
    assert!(run("cache list").contains("rules"));
    let elsewhere = run(&format!("get k --endpoints {}", node.peer));
    assert!(elsewhere.starts_with("quorate: "), "{elsewhere}");
}

#[test]
#[ignore = "make test"]
fn every_flush_is_logged_and_an_event_with_its_token_and_address() {
    let dir = tempfile::tempdir().unwrap();
    let [tokens, own] = ["tokens", "token"].map(|name| dir.path().join(name).display().to_string());
    let mut new = Command::new(this_build());
    let token = new
        .args([
            "token", "new", "deploy", "--read", "--write", "*", "--file", &tokens,
        ])
        .output()
        .unwrap()
        .stdout;
    std::fs::write(&own, &token).unwrap();
    let (cluster, redis) =
        start_cluster(1, &["--log-actions", "no", "--client-tokens-file", &tokens]);
    let node = &cluster.nodes[0];
    let refusal = Client::new().get(&node.url("k")).json()["message"].to_string();
    assert!(
        refusal.contains("client token") && refusal.contains("--token-file FILE"),
        "{refusal}"
    );

    let mut client = RedisConnection::to(&redis[0]);
    assert!(client.ask(&["FLUSHALL"]).is_error());
    client.ask(&["AUTH", "deploy", str::from_utf8(&token).unwrap().trim()]);
    for command in [&["SELECT", "3"][..], &["FLUSHDB"], &["FLUSHALL", "ASYNC"]] {
        assert!(!client.ask(command).is_error());
    }
    for words in [
        "create foobar1 1",
        "create b 1",
        "create c 1",
        "create d 1",
        "delete b c",
        "delete --prefix foobar -y",
        "delete --all -y",
    ] {
        let flags = ["--endpoints", &node.client, "--token-file", &own];
        let (code, _, err) = node.command_line(&words.split(' ').chain(flags).collect::<Vec<_>>());
        assert_eq!(code, 0, "{err}");
    }
    let commands = [
        "FLUSHDB of database 3",
        "FLUSHALL",
        "delete --prefix",
        "delete --all",
    ];
    let mut lines = Vec::new();
    eventually(PATIENCE, "the last line", || {
        lines = node
            .log_text()
            .lines()
            .filter_map(|line| Line::parse(line).ok())
            .collect();
        lines.retain(|line| line.is("event.action", "flush"));
        lines.len() >= commands.len()
    });
    assert_eq!(
        lines
            .iter()
            .map(|it| it.text("quorate.flush.command"))
            .collect::<Vec<_>>(),
        commands
    );
    for line in &lines {
        assert!(line.is("user.name", "deploy") && line.is("client.ip", "127.0.0.1"));
        assert_eq!(line.faults(), Vec::<String>::new());
    }
    let hash = lines[2].text("quorate.flush.prefix_hash");
    // This is the place of the prefix on the ring, which anyone can compute.
    assert!(hash.len() == 16 && hash != "2c22194922d1672b", "{hash}");
    assert!(!node.log_text().contains("foobar"));
    check_events(node, &commands);
}

fn check_events(node: &Node, commands: &[&str]) {
    let mut keep_alives = 0;
    let mut events = TcpStream::connect(&node.admin).unwrap();
    events.set_read_timeout(Some(PATIENCE)).unwrap();
    events
        .write_all(b"GET /events HTTP/1.1\r\nhost: localhost\r\n\r\n")
        .unwrap();
    let flushes = BufReader::new(events)
        .lines()
        .map(Result::unwrap)
        .inspect(|line| {
            keep_alives += usize::from(line == ":");
            assert!(keep_alives < 5, "an event is missing");
        })
        .filter(|line| line.contains(r#""action":"flush""#));
    for (command, line) in commands.iter().zip(flushes) {
        let event: Value = serde_json::from_str(line.strip_prefix("data: ").unwrap()).unwrap();
        assert_eq!(
            ["command", "token", "address"].map(|it| event[it].clone()),
            [command, "deploy", "127.0.0.1"]
        );
    }
}
