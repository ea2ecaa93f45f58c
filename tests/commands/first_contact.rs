//! What a new user sees first: `quorate doctor`, the built-in manual, and the answers to common
//! mistakes.

use std::fs::Permissions;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::support::advice::obey;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, Node};

/// What `quorate doctor` finds for a node with these addresses, and its exit code.
fn examined(node: &Node, seeds: &str) -> (Vec<(String, String)>, Option<i32>) {
    let mut doctor = Command::new(this_build());
    doctor.args(["doctor", "--name", &node.name, "--seeds", seeds]);
    doctor.args(["--client", &node.client, "--admin", &node.admin]);
    doctor.args(["--peer", &node.peer, "--data-dir"]);
    let output = doctor.arg(&node.data).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let text = |finding: &Value, name: &str| finding[name].as_str().unwrap().to_owned();
    let findings = report["findings"].as_array().unwrap().iter();
    let findings = findings.map(|f| (text(f, "state"), text(f, "finding")));
    (findings.collect(), output.status.code())
}

fn has(findings: &[(String, String)], state: &str, text: &str) -> bool {
    let mut findings = findings.iter();
    findings.any(|(is, says)| is == state && says.contains(text))
}

#[test]
#[ignore = "make test"]
fn the_doctor_finds_what_is_wrong_before_the_start_and_while_a_node_runs() {
    let mut cluster = Cluster::start(3);
    let (here, other) = (&cluster.nodes[0], &cluster.nodes[1]);
    let (findings, code) = examined(here, &other.peer);
    assert_eq!(code, Some(0), "{findings:?}");
    assert!(has(&findings, "ok", "is ready"), "{findings:?}");
    assert!(has(&findings, "ok", "its clock is in sync"), "{findings:?}");
    let wrong = [&other.client[..], "no-such-host.invalid:8082"].join(",");
    let (findings, code) = examined(here, &wrong);
    assert_eq!(code, Some(1), "{findings:?}");
    for told in ["must be the --peer address", "no-such-host.invalid:8082"] {
        assert!(has(&findings, "change", told), "{told}: {findings:?}");
    }
    cluster.nodes[0].stop();
    let here = &cluster.nodes[0];
    let (findings, code) = examined(here, &cluster.nodes[1].peer);
    assert_eq!(code, Some(0), "{findings:?}");
    assert!(has(&findings, "ok", "a disk sync takes"), "{findings:?}");
    let foreign = TcpListener::bind(&here.client).unwrap();
    std::fs::set_permissions(&here.data, Permissions::from_mode(0o755)).unwrap();
    let (findings, code) = examined(here, &cluster.nodes[1].peer);
    drop(foreign);
    assert_eq!(code, Some(1), "{findings:?}");
    assert!(has(&findings, "change", &here.client), "{findings:?}");
    obey(here, &format!("{findings:?}"), "chmod 700", &[]);
    let (findings, code) = examined(here, &cluster.nodes[1].peer);
    assert_eq!(code, Some(0), "{findings:?}");
}

#[test]
#[ignore = "make test"]
fn the_doctor_names_a_site_port_that_is_taken() {
    let (dir, foreign) = (
        tempfile::tempdir().unwrap(),
        TcpListener::bind("127.0.0.1:0").unwrap(),
    );
    let (secret, taken) = (dir.path().join("secret"), foreign.local_addr().unwrap());
    std::fs::write(&secret, "the-secret-that-the-sites-of-a-test-share").unwrap();
    let mut doctor = Command::new(this_build());
    doctor.args(["doctor", "--site-listen", &taken.to_string()]);
    for flag in ["--client", "--admin", "--peer"] {
        doctor.args([flag, &crate::support::free_address()]);
    }
    doctor.arg("--site-secret-file").arg(secret);
    let output = doctor
        .arg("--data-dir")
        .arg(dir.path().join("data"))
        .output();
    let said = String::from_utf8(output.unwrap().stdout).unwrap();
    assert!(said.contains(&format!("--site-listen {taken}: ")), "{said}");
}

#[test]
fn the_command_brings_its_manual_and_completions() {
    let dir = tempfile::tempdir().unwrap();
    let quorate = || Command::new(this_build());
    assert!(
        quorate()
            .arg("manual")
            .arg(dir.path())
            .status()
            .unwrap()
            .success()
    );
    let page = std::fs::read_to_string(dir.path().join("quorate-server.1")).unwrap();
    assert!(page.contains("data\\-dir"), "{page}");
    assert!(dir.path().join("quorate-cluster-forget.1").exists());
    let script = quorate()
        .args(["completions", "bash"])
        .output()
        .unwrap()
        .stdout;
    let path = dir.path().join("quorate.bash");
    std::fs::write(&path, script).unwrap();
    // Request completions as the shell does when a user types `quorate clu` and presses Tab.
    let asked = "source \"$0\"; COMP_WORDS=(quorate clu); COMP_CWORD=1; \
        _quorate quorate clu quorate; echo \"${COMPREPLY[@]}\"";
    let answer = Command::new("bash").args(["-c", asked]).arg(&path).output();
    assert_eq!(answer.unwrap().stdout, b"cluster\n");
    // A reader that closes the pipe early does not cause a failure.
    let mut unread = quorate();
    unread.args(["completions", "zsh"]).stdout(Stdio::piped());
    let mut unread = unread.spawn().unwrap();
    drop(unread.stdout.take());
    assert!(unread.wait().unwrap().success());
}

#[test]
#[ignore = "make test"]
fn a_closed_output_is_a_success_only_for_a_command_that_merely_shows_something() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[0];
    std::fs::write(cluster.dir.path().join("file"), "key,value\nl,1").unwrap();
    for (words, code) in [
        ("put k 1", 1),
        ("import file", 0),
        ("import file --dry-run", 1),
        ("export", 1),
        ("token new lost --metrics", 1),
        ("status --check", 1),
        ("status", 0),
        ("get k", 0),
        ("keys", 0),
        ("delete --prefix k --yes -o json", 1),
    ] {
        let mut command = Command::new(this_build());
        command.args(words.split(' ')).current_dir(&cluster.dir);
        command.env("QUORATE_ENDPOINTS", &node.client);
        command.env("QUORATE_ADMIN_ENDPOINTS", &node.admin);
        let closed = std::io::pipe().unwrap().1;
        let output = command.stdout(closed).output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{words}: {output:?}");
    }
}

#[test]
#[ignore = "make test"]
fn the_usual_mistakes_get_an_answer_that_helps() {
    let cluster = Cluster::start(3);
    let (client, node) = (Client::new(), &cluster.nodes[0]);
    let url = node.url("cart");
    assert_eq!(client.post(&url, &json!(["milk"])).status, 201);
    let whole = client.get(&url).json();
    let put = client.put(&url, &whole["value"], whole["clock"].as_str().unwrap());
    let hint = put.json()["hint"].to_string();
    assert!(hint.contains("send back only the value"), "{hint}");
    assert_eq!(put.json()["message"], "Updated");
    let merged = client.put(&url, &json!(["milk", "tea"]), &put.clock());
    assert_eq!(merged.json().get("hint"), None);
    for (address, told) in [(&node.client, "admin"), (&node.admin, "operators")] {
        let lost = client.get(&format!("http://{address}/no/such/path"));
        assert_eq!(lost.status, 404);
        let hint = lost.json()["hint"].to_string();
        assert!(hint.contains(told), "{hint}");
    }
    let (code, _, said) = node.command_line(&[
        "get",
        "cart",
        "--endpoints",
        &format!("https://{}", node.client),
    ]);
    assert_eq!(code, 1);
    assert!(said.contains("without https://"), "{said}");
}

#[test]
#[ignore = "make test"]
fn a_link_to_a_missing_disk_is_named_by_every_command() {
    let cluster = Cluster::prepare(1, &[]);
    let (node, cause) = (&cluster.nodes[0], "is a link to unmounted/data, which");
    std::os::unix::fs::symlink("unmounted/data", &node.data).unwrap();
    let (findings, _) = examined(node, &node.peer);
    assert!(has(&findings, "change", cause), "{findings:?}");
    let started = node.command().output().unwrap();
    let said = [started.stdout, started.stderr].concat();
    assert!(String::from_utf8(said).unwrap().contains(cause));
    let link = node.data.to_str().unwrap();
    let commands: [&[&str]; 5] = [
        &["backup", link],
        &["restore", link, "--check"],
        &["export", "--file", link],
        &["import", link],
        &["manual", link],
    ];
    for words in commands {
        let (code, _, said) = node.command_line(words);
        assert!(code == 1 && said.contains(cause), "{words:?}: {said}");
    }
}
