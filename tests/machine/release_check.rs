//! The results of `tests/release.sh`, in a small project whose steps run a given script.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use crate::support::eventually;
use crate::support::running::Running;

const PATIENCE: Duration = Duration::from_secs(30);

/// A project in which the steps `faults` and `bench` run this script.
fn project(script: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (from, to) = (Path::new(env!("CARGO_MANIFEST_DIR")), dir.path());
    fs::create_dir(to.join("tests")).unwrap();
    for file in ["tests/release.sh", "tests/gate.sh", ".gitignore"] {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
    fs::write(to.join("Makefile"), "faults bench:\n\t@sh step.sh\n").unwrap();
    fs::write(to.join("step.sh"), script).unwrap();
    let git = Command::new("git").arg("init").arg(to).output();
    assert!(git.expect("git: apt install git").status.success());
    dir
}

fn check(project: &TempDir, steps: &[&str]) -> Running {
    let script = project.path().join("tests/release.sh");
    Running::of(Command::new("bash").arg(script).args(steps))
}

/// The start of a step's row in the final table.
fn row(step: &str, result: &str) -> String {
    format!("\n{step:18} {result} ")
}

#[test]
#[ignore = "make test"]
fn a_step_passes_only_if_it_succeeds_and_has_skipped_nothing() {
    for (script, result) in [
        (r#"echo '{"ok":true,"checks_skipped":[]}'"#, "passed"),
        ("echo 'Rust: 9 passed, 0 failed, 2 skipped'", "passed"),
        ("exit 1", "failed"),
        ("echo 'NOT CHECKED: the advisories'", "incomplete"),
        ("echo 'skipped: a final list'", "incomplete"),
        (r#"echo '{"checks_skipped":[{"why":""}]}'"#, "incomplete"),
        (r#"echo '{"mirrors_skipped":"too old"}'"#, "incomplete"),
        (r#"echo '{"skipped":["w9"]}'"#, "incomplete"),
        ("touch new-file", "files changed"),
    ] {
        let code = i32::from(result != "passed");
        check(&project(script), &["faults"]).ends(code, &[&row("faults", result)]);
    }
}

#[test]
#[ignore = "make test"]
fn a_step_that_has_passed_runs_again_only_after_a_file_has_changed() {
    let project = project("echo ran >>target/runs");
    let runs_after_a_check = || {
        check(&project, &["faults"]).ends(0, &[&row("faults", "passed")]);
        let runs = fs::read_to_string(project.path().join("target/runs"));
        runs.unwrap().lines().count()
    };
    assert_eq!([runs_after_a_check(), runs_after_a_check()], [1, 1]);
    fs::write(project.path().join("new-file"), "").unwrap();
    assert_eq!(runs_after_a_check(), 2);
}

#[test]
#[ignore = "make test"]
fn an_interrupted_check_ends_a_program_under_timeout_and_starts_no_further_step() {
    // `timeout` moves its program to a new process group. The lock is free once that program has ended.
    let project = project("timeout 120 flock target/held sh -c 'touch target/began; sleep 120'");
    let file = |name| project.path().join("target").join(name);
    let running = check(&project, &["faults", "bench"]);
    eventually(PATIENCE, "the step begins", || file("began").exists());
    running.signal(Signal::TERM);
    let rows = [row("faults", "interrupted"), row("bench", "not run")];
    running.ends(1, &[&rows[0], &rows[1]]);
    let held = fs::File::open(file("held")).unwrap();
    held.try_lock().expect("the step's program has ended");
}
