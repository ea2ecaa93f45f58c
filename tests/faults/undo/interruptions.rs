//! An undo or an import that gets a signal, or loses its reader.

use std::process::Command;

use rustix::process::Signal;
use serde_json::json;

use super::PATIENCE;
use crate::support::following::FollowedBackup;
use crate::support::running::Running;
use crate::support::tools::this_build;
use crate::support::{Client, Cluster, eventually};

/// Runs its arguments with no signal ignored, although the tests themselves may run under nohup.
fn heeding_signals(backup: &FollowedBackup) -> Command {
    let mut command = backup.prepared(Command::new("env"));
    command.arg("--default-signal");
    command
}

fn command(backup: &FollowedBackup, words: &str) -> Command {
    let mut command = heeding_signals(backup);
    command.arg(this_build()).args(words.split(' '));
    command
}

/// Writes a file with this name as an undo would have saved it, with keys that have the name as their prefix.
fn write_saved(cluster: &Cluster, name: &str, keys: usize) {
    let head = json!({"undo_of": name, "keys": keys});
    let lines = (0..keys).map(|n| json!({"key": format!("{name}{n:05}"), "value": [n]}));
    let lines = std::iter::once(head).chain(lines);
    let lines: Vec<_> = lines.map(|it| it.to_string()).collect();
    std::fs::write(cluster.dir.path().join(name), lines.join("\n")).unwrap();
}

#[test]
#[ignore = "make test, busy"]
fn after_a_signal_the_saved_file_has_exactly_the_keys_that_were_put_back() {
    let cluster = Cluster::start(1);
    let (backup, client) = (FollowedBackup::of(&cluster), Client::new());
    for (name, signal) in [("i", Signal::INT), ("t", Signal::TERM), ("h", Signal::HUP)] {
        write_saved(&cluster, name, 40_000);
        let words = format!("undo {name} -y --save {name}.saved --timeout 60");
        let undo = Running::of(&mut command(&backup, &words));
        let first = cluster.nodes[0].url(&format!("{name}00000"));
        eventually(PATIENCE, "the first key", || {
            client.get(&first).status == 200
        });
        undo.signal(signal);
        let advice = "interrupted; for the rest, run the command again with a new file for --save";
        undo.ends(1, &[advice]);
        let written = backup.export(name).0.len();
        let saved = std::fs::read_to_string(cluster.dir.path().join(format!("{name}.saved")));
        assert_eq!(saved.unwrap().lines().count(), 1 + written);
    }
}

#[test]
#[ignore = "make test"]
fn a_closed_pipe_never_makes_half_of_the_work_a_success() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let closed = || std::io::pipe().unwrap().1;
    write_saved(&cluster, "k", 3);
    let undo = || command(&backup, "undo k -y");
    let unread = undo().stdout(closed()).output().unwrap();
    let said = String::from_utf8(unread.stderr).unwrap();
    assert_eq!(unread.status.code(), Some(1), "{said}");
    assert!(said.contains("nothing was changed"), "{said}");
    assert!(undo().stderr(closed()).output().unwrap().status.success());
    assert_eq!(backup.export("k").0.len(), 3);

    // The import prints a warning about this line before it sends it. A closed stderr must not stop the import.
    let line = r#"{"key":"both","value":[1,2]}"#;
    std::fs::write(cluster.dir.path().join("lines"), line).unwrap();
    let import = command(&backup, "import lines").stderr(closed()).status();
    assert!(import.unwrap().success());
    assert_eq!(backup.export("both").0.len(), 1);
}

#[test]
#[ignore = "make test"]
fn an_import_says_how_to_go_on_after_a_signal_but_outlives_its_terminal_under_nohup() {
    let cluster = Cluster::start(1);
    let backup = FollowedBackup::of(&cluster);
    let lines = (0..2000).map(|n| json!({"key": n.to_string(), "value": [1, 2]}).to_string());
    let lines = lines.collect::<Vec<_>>().join("\n");
    std::fs::write(cluster.dir.path().join("lines"), lines).unwrap();
    let signalled = |program: &str, signal| {
        let mut command = heeding_signals(&backup);
        command.arg(program).arg(this_build());
        let mut import = Running::of(command.args(["import", "lines", "--timeout", "60"]));
        import.has_said("warning: line 1", 1);
        import.signal(signal);
        import
    };
    cluster.nodes[0].signal(Signal::STOP);
    for signal in [Signal::TERM, Signal::HUP] {
        signalled("env", signal).ends(1, &["interrupted; to continue"]);
    }
    let import = signalled("nohup", Signal::HUP);
    cluster.nodes[0].signal(Signal::CONT);
    import.ends(0, &[]);
}

#[test]
#[ignore = "make test"]
fn keys_that_a_full_cache_has_refused_are_not_in_the_saved_file() {
    let cluster = Cluster::start(1);
    let (backup, client) = (FollowedBackup::of(&cluster), Client::new());
    write_saved(&cluster, "k", 400);
    backup.run(0, "cache set k003 --size 1KiB --only-expiring");
    let mut fillers = 0..;
    eventually(PATIENCE, "the cache is full", || {
        let filler = cluster.nodes[0].url(&format!("k003-{}", fillers.next().unwrap()));
        client.post(&filler, &json!("x".repeat(2000))).status == 507
    });
    backup.refuses(1, "undo k -y --save saved", "100 keys failed");
    let saved = std::fs::read_to_string(cluster.dir.path().join("saved")).unwrap();
    assert_eq!(saved.lines().count(), 1 + 300);
    assert!(saved.contains("k00299") && !saved.contains("k003"));
}
