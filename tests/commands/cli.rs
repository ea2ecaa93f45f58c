//! The command as a user runs it: exit codes, where settings come from, and development clusters
//! that end with their parent.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};

use super::fake_node::{answering, response};
use crate::support::Cluster;
use crate::support::ports::free_ports;
use crate::support::process::wait_until_gone;
use crate::support::tools::quorate;
use rustix::process::{Pid, Signal, kill_process};

fn errors(output: &Output) -> String {
    String::from_utf8(output.stderr.clone()).unwrap()
}

#[test]
fn flags_win_over_variables_and_those_over_the_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("quorate.toml");
    std::fs::write(&file, "name = \"in file\"\n").unwrap();
    let rows = [
        (None, None, "\"in file\""),
        (Some("in env"), None, "\"in env\""),
        (Some("in env"), Some("in flag"), "\"in flag\""),
        (None, Some("in flag"), "\"in flag\""),
    ];
    for (variable, flag, refused) in rows {
        let mut command = quorate();
        command.arg("server").env("QUORATE_CONFIG", &file);
        command.envs(variable.map(|value| ("QUORATE_NAME", value)));
        command.args(flag.map(|value| ["--name", value]).into_iter().flatten());
        let output = command.output().unwrap();
        let said = errors(&output);
        assert!(said.contains(refused), "{variable:?} {flag:?}: {said}");
        assert_eq!(output.status.code(), Some(2), "{said}");
    }
}

#[test]
fn exit_codes_tell_usage_from_failure() {
    let nobody = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = nobody.local_addr().unwrap().to_string();
    drop(nobody);
    let rows: [(&[&str], i32); 11] = [
        (&["--version"], 0),
        (&["no-such-verb"], 2),
        (&["server", "--no-such-flag"], 2),
        (&["clock", "decode", "no clock"], 2),
        (&["get", ""], 2),
        (&["get", "k", "--endpoints", "127.0.0.1"], 2),
        (&["status", "--admin", "127.0.0.1"], 2),
        (&["bench", "--keys", "64", "--endpoints", &address], 1),
        (&["get", "k", "--endpoints", &address], 1),
        (&["status", "--admin", &address], 1),
        (&["health", "--client", &address], 1),
    ];
    for (args, want) in rows {
        let output = quorate().args(args).output().unwrap();
        assert_eq!(
            output.status.code(),
            Some(want),
            "{args:?}: {}",
            errors(&output)
        );
        let stdout_is_data = output.stdout.is_empty() || want == 0;
        assert!(stdout_is_data, "{args:?} wrote to standard output");
    }
}

#[test]
fn a_conflict_is_told_beside_the_values_and_is_no_one_value() {
    let one = answering(response(200, r#"{"value":[1],"clock":"c"}"#));
    let two = answering(response(200, r#"{"value":[1,2],"clock":"c"}"#));
    let rows: [(&str, &[&str], i32, &str, bool); 5] = [
        (&one, &[], 0, "1\n", false),
        (&one, &["--one"], 0, "1\n", false),
        (&two, &[], 0, "1\n2\n", true),
        (&two, &["--one"], 6, "", true),
        (&two, &["--one", "-o", "json"], 6, "", true),
    ];
    for (endpoint, more, code, stdout, told) in rows {
        let mut command = quorate();
        command
            .args(["get", "k", "--endpoints", endpoint])
            .args(more);
        let output = command.output().unwrap();
        let said = errors(&output);
        assert_eq!(output.status.code(), Some(code), "{more:?}: {said}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), stdout, "{more:?}");
        assert_eq!(said.contains("2 values"), told, "{more:?}: {said}");
    }
}

#[test]
fn a_variable_that_is_set_to_nothing_is_not_set() {
    let help = quorate().args(["server", "--help"]).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let names = help.split("[env: ").skip(1);
    let names: Vec<&str> = names.filter_map(|rest| rest.split('=').next()).collect();
    assert!(names.len() > 30, "{names:?}");
    let mut server = quorate();
    server.args(["server", "--weight", "0"]);
    let output = server.envs(names.iter().map(|name| (name, ""))).output();
    let said = errors(&output.unwrap());
    assert!(said.contains("--weight must be at least 1"), "{said}");

    let node = answering(response(
        200,
        r#"{"node":"n1","state":"READY","members":[]}"#,
    ));
    for verb in ["status", "members"] {
        let mut command = quorate();
        command.args([verb, "--admin", &node]);
        let output = command.env("QUORATE_TOKEN_FILE", "").output().unwrap();
        assert!(output.status.success(), "{verb}: {}", errors(&output));
    }
}

#[test]
fn an_unknown_variable_is_told_with_the_nearest_one() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = held.local_addr().unwrap().to_string();
    let node = answering(response(200, r#"{"value":[1],"clock":"c"}"#));
    let rows: [(&[&str], i32); 3] = [
        (&["get", "k", "--endpoints", &node], 0),
        // One failure before logging is set up, and one after.
        (&["server", "--client", "nowhere"], 2),
        (
            &[
                "server",
                "--name",
                "n1",
                "--client",
                &taken,
                "--data-dir",
                data.to_str().unwrap(),
            ],
            1,
        ),
    ];
    for (args, code) in rows {
        let mut command = quorate();
        command.args(args).env("QUORATE_SEED", "127.0.0.1:1");
        let output = command.output().unwrap();
        let said = errors(&output) + &String::from_utf8_lossy(&output.stdout);
        assert_eq!(output.status.code(), Some(code), "{args:?}: {said}");
        let told = "unknown variable QUORATE_SEED ignored; did you mean QUORATE_SEEDS?";
        assert!(said.contains(told), "{args:?}: {said}");
    }
}

/// A development cluster whose table has been printed.
struct Dev {
    process: Child,
    pids: Vec<u32>,
    rest: BufReader<ChildStdout>,
}

impl Dev {
    fn start(dir: &Path, nodes: u16) -> Self {
        Self::start_at(dir, nodes, free_ports(nodes))
    }

    fn start_at(dir: &Path, nodes: u16, base: u16) -> Self {
        let mut process = dev(dir, nodes, base).spawn().unwrap();
        let mut rest = BufReader::new(process.stdout.take().unwrap());
        let mut pids = Vec::new();
        loop {
            let mut line = String::new();
            assert!(
                rest.read_line(&mut line).unwrap() > 0,
                "dev ended: {pids:?}"
            );
            let cells: Vec<&str> = line.split_whitespace().collect();
            match cells[..] {
                [name, pid, _, _] if name.starts_with('n') => pids.push(pid.parse().unwrap()),
                ["Ctrl-C", ..] => {
                    return Self {
                        process,
                        pids,
                        rest,
                    };
                }
                _ => {}
            }
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }
}

fn dev(dir: &Path, nodes: u16, base: u16) -> Command {
    let mut command = quorate();
    let (nodes, base) = (nodes.to_string(), base.to_string());
    command.args(["dev", "--nodes", &nodes, "--base-port", &base, "--dir"]);
    command
        .arg(dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

#[test]
#[ignore = "make test"]
fn a_development_cluster_ends_in_good_order_on_both_signals() {
    for signal in [Signal::TERM, Signal::INT] {
        let dir = tempfile::tempdir().unwrap();
        let mut dev = Dev::start(dir.path(), 2);
        assert_eq!(dev.pids.len(), 2);
        dev.signal(signal);
        assert!(dev.process.wait().unwrap().success());
        dev.pids.iter().for_each(|pid| wait_until_gone(*pid, 1));
        dev.rest.read_to_end(&mut Vec::new()).unwrap();
    }
}

#[test]
#[ignore = "make test"]
fn the_nodes_of_a_killed_development_cluster_end_by_themselves() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path(), 2);
    dev.signal(Signal::KILL);
    dev.process.wait().unwrap();
    dev.pids.iter().for_each(|pid| wait_until_gone(*pid, 40));
}

#[test]
#[ignore = "make test"]
fn a_node_that_dies_is_named_and_the_others_go_on() {
    let dir = tempfile::tempdir().unwrap();
    let mut dev = Dev::start(dir.path(), 2);
    let mut errors = BufReader::new(dev.process.stderr.take().unwrap());
    let second = Pid::from_raw(i32::try_from(dev.pids[1]).unwrap()).unwrap();
    kill_process(second, Signal::KILL).unwrap();
    let mut said = String::new();
    while !said.contains("n2 ended with signal: 9") {
        assert!(errors.read_line(&mut said).unwrap() > 0, "{said}");
    }
    assert!(Path::new(&format!("/proc/{}", dev.pids[0])).exists());
    dev.signal(Signal::TERM);
    assert!(dev.process.wait().unwrap().success());
}

/// `PROGRAM_UNDER_TEST` may be a release build, so this runs the program that cargo has built.
#[test]
fn dev_and_bench_say_when_the_program_is_not_fully_optimised() {
    let (dir, base) = (tempfile::tempdir().unwrap(), free_ports(1));
    let dev = format!("dev --nodes 1 --base-port {base} --dir . -- --no-such-flag");
    for words in [dev, format!("bench --keys 64 --endpoints 127.0.0.1:{base}")] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(words.split(' ')).current_dir(&dir);
        let said = errors(&command.output().unwrap());
        let is_noted = said.contains("not fully optimised");
        assert_eq!(is_noted, cfg!(debug_assertions), "{said}");
    }
}

#[test]
#[ignore = "make test"]
fn a_development_cluster_goes_on_without_a_node_that_has_left() {
    let (dir, base) = (tempfile::tempdir().unwrap(), free_ports(3));
    let mut dev = Dev::start_at(dir.path(), 3, base);
    let admin = format!("127.0.0.1:{}", base + 1);
    for words in [&["leave", "n2"][..], &["commit", "--wait"]] {
        let mut command = quorate();
        command.arg("cluster").args(words).args(["--admin", &admin]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", errors(&output));
    }
    dev.signal(Signal::TERM);
    assert!(dev.process.wait().unwrap().success());
    let mut again = Dev::start_at(dir.path(), 3, base);
    assert_eq!(again.pids.len(), 2);
    again.signal(Signal::TERM);
    assert!(again.process.wait().unwrap().success());
    let mut said = String::new();
    let mut stderr = again.process.stderr.take().unwrap();
    stderr.read_to_string(&mut said).unwrap();
    assert!(
        said.contains("n2 is not started: n2 left the cluster"),
        "{said}"
    );
}

#[test]
#[ignore = "make test"]
fn a_node_that_does_not_start_ends_the_cluster_with_its_last_words() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = dev(dir.path(), 2, free_ports(2));
    let output = command.args(["--", "--replicas", "0"]).output().unwrap();
    let said = errors(&output);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("--replicas must be at least 1"), "{said}");
}

#[test]
fn a_port_that_is_taken_is_named_before_anything_starts() {
    let dir = tempfile::tempdir().unwrap();
    let base = free_ports(2);
    let busy = TcpListener::bind(("127.0.0.1", base + 11)).unwrap();
    let output = dev(dir.path(), 2, base).output().unwrap();
    let said = errors(&output);
    assert_eq!(output.status.code(), Some(1), "{said}");
    let port = busy.local_addr().unwrap().port();
    assert!(said.contains(&format!("port {port} for n2")), "{said}");
    assert!(!dir.path().join("n1.log").exists());
}

#[test]
fn a_tilde_is_the_home_directory() {
    let mut cluster = Cluster::prepare(1, &[]);
    let dir = cluster.dir.path().to_owned();
    let node = &mut cluster.nodes[0];
    let home = format!("HOME={}/home", dir.display());
    node.before = vec!["env".into(), format!("--chdir={}", dir.display()), home];
    node.data = "~/q".into();
    cluster.spawn_all();
    cluster.wait_ready();
    let mut backup = quorate();
    backup.args(["backup", "~/b", "--admin", &cluster.nodes[0].admin]);
    let output = backup
        .current_dir(&dir)
        .env("HOME", dir.join("home"))
        .output()
        .unwrap();
    assert!(dir.join("home/b/n1.backup").exists(), "{}", errors(&output));
    assert!(!dir.join("~").exists());
}

#[test]
fn a_capital_m_is_refused_for_what_is_kept_and_named_elsewhere() {
    let node = answering(response(500, "{}"));
    let rows = [
        ("backup dir --follow --keep 1M --admin", 2, "two ways"),
        (
            "undo dir --all --at 1M --endpoints",
            1,
            "M is read as minutes",
        ),
        ("expiry set a --max 1M --admin", 1, "1M is read as minutes"),
        (
            "create k 1 --ttl 1M --endpoints",
            1,
            "1M is read as minutes",
        ),
        (
            "insert k a --ttl 1M --endpoints",
            1,
            "1M is read as minutes",
        ),
    ];
    let dir = tempfile::tempdir().unwrap();
    for (words, code, text) in rows {
        let mut command = quorate();
        command.args(words.split(' ')).arg(&node).current_dir(&dir);
        let output = command.output().unwrap();
        assert_eq!(
            errors(&output).matches(text).count(),
            1,
            "{}",
            errors(&output)
        );
        assert_eq!(output.status.code(), Some(code), "{words}");
    }
}
