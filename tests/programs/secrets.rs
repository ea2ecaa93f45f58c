//! Mounted secrets, and the credentials that `quorate dev --secure` prints.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::support::ports::free_ports;
use crate::support::tools::{quorate, this_build};

/// Kubernetes shows a secret through links, in a file system in memory that is mounted read-only.
#[test]
#[ignore = "make test"]
fn a_secret_that_kubernetes_has_mounted_is_nothing_to_warn_of_and_an_exposed_one_is() {
    let dir = tempfile::tempdir().unwrap();
    let secrets = dir.path().join("secrets");
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let busy = held.local_addr().unwrap().to_string();
    let run = |program: &str, args: &[&str]| {
        let output = Command::new(program).args(args).output().unwrap();
        assert!(
            output.status.success(),
            "as root: {program} {args:?}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
    };
    std::fs::create_dir(&secrets).unwrap();
    let at = secrets.to_str().unwrap();
    run("mount", &["-t", "tmpfs", "tmpfs", at]);
    std::fs::create_dir(secrets.join("..2026")).unwrap();
    std::fs::write(secrets.join("..2026/token"), "0123456789abcdef\n").unwrap();
    run("chmod", &["0444", &format!("{at}/..2026/token")]);
    std::os::unix::fs::symlink("..2026", secrets.join("..data")).unwrap();
    std::os::unix::fs::symlink("..data/token", secrets.join("token")).unwrap();
    let warns = || {
        let (data, token) = (dir.path().join("data"), secrets.join("token"));
        let mut command = quorate();
        command.args(["server", "--name", "n1", "--client", &busy, "--data-dir"]);
        let output = command
            .arg(data)
            .arg("--cluster-secret-file")
            .arg(token)
            .output();
        let said = String::from_utf8(output.unwrap().stdout).unwrap();
        assert!(said.contains("cannot listen"), "{said}");
        said.contains("can be read by other users")
    };
    let before = warns();
    run("mount", &["-o", "remount,ro", at]);
    let after = warns();
    run("umount", &[at]);
    assert!(before, "anybody could have written it there");
    assert!(!after, "nobody can change it, or see it from elsewhere");
}

/// Runs the example commands that the cluster prints.
#[test]
#[ignore = "make test"]
fn a_secure_development_cluster_serves_those_whom_it_tells_how() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = quorate();
    command.args([
        "dev",
        "--secure",
        "--nodes",
        "3",
        "--base-port",
        &free_ports(3).to_string(),
    ]);
    command.arg("--dir").arg(dir.path());
    let mut process = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut printed = String::new();
    let mut stdout = BufReader::new(process.stdout.take().unwrap());
    while !printed.contains("Ctrl-C") {
        assert!(stdout.read_line(&mut printed).unwrap() > 0, "{printed}");
    }
    let (_, commands) = printed.split_once("Try:\n").unwrap();
    let (commands, _) = commands.split_once("Ctrl-C").unwrap();
    let programs = this_build().parent().unwrap().to_owned();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap());
    let tried = Command::new("sh")
        .args(["-euc", commands])
        .env("PATH", path)
        .output()
        .unwrap();
    let said = String::from_utf8(tried.stdout.clone()).unwrap();
    assert!(tried.status.success(), "{commands}{tried:?}");
    for part in ["Updated", "\"world\"", "All well"] {
        assert!(said.contains(part), "{part}: {said}");
    }
    // Verify the certificate as strictly as Python does.
    let strictly = "cd \"$0\"/secure && openssl verify -x509_strict -CAfile ca.pem cert.pem";
    let verified = Command::new("sh")
        .args(["-c", strictly])
        .arg(dir.path())
        .output();
    let verified = verified.unwrap();
    assert!(verified.status.success(), "{verified:?}");
    every_other_command_works_there_too(commands);
    kill_process(Pid::from_child(&process), Signal::TERM).unwrap();
    assert!(process.wait().unwrap().success());
}

/// Uses the flags that were printed for the first client command and the first operator command.
fn every_other_command_works_there_too(printed: &str) {
    let flags = |verb: &str| -> Vec<&str> {
        let line = printed.lines().find(|line| line.contains(verb)).unwrap();
        let from = line.find("--").unwrap();
        line[from..].split_whitespace().collect()
    };
    let (client, operator) = (flags("quorate get"), flags("quorate status"));
    let rows: [(&str, &[&str]); 14] = [
        ("create new 1", &client),
        ("put new 2", &client),
        ("get new", &client),
        ("delete new", &client),
        ("keys", &client),
        ("export", &client),
        ("import /dev/null", &client),
        ("bench --seconds 1", &client),
        ("members", &operator),
        ("ring", &operator),
        ("log-level", &operator),
        ("cluster plan", &operator),
        ("expiry set s/ --default 1h", &operator),
        ("expiry list", &operator),
    ];
    for (words, flags) in rows {
        let mut command = Command::new(this_build());
        let done = command.args(words.split(' ')).args(flags).output().unwrap();
        assert!(done.status.success(), "{words}: {done:?}");
    }
}
