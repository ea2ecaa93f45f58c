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

/// A project in which the steps `deny`, `simulate` and `full-pages` run this script.
fn project(script: &str) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let (from, to) = (Path::new(env!("CARGO_MANIFEST_DIR")), dir.path());
    fs::create_dir(to.join("tests")).unwrap();
    let scripts = ["release", "gate", "tools", "mutants"].map(|it| format!("tests/{it}.sh"));
    for file in scripts.iter().map(String::as_str).chain([".gitignore"]) {
        fs::copy(from.join(file), to.join(file)).unwrap();
    }
    let rule = "deny simulate test-full:\n\t@sh step.sh $@\n";
    fs::write(to.join("Makefile"), rule).unwrap();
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
        ("touch new-file", "files changed"),
    ] {
        let code = i32::from(result != "passed");
        check(&project(script), &["deny"]).ends(code, &[&row("deny", result)]);
    }
}

#[test]
#[ignore = "make test"]
fn a_step_that_has_passed_runs_again_only_after_one_of_its_files_has_changed() {
    let project = project("echo $1 >>target/runs");
    let runs_after_writing = |file| {
        let runs = project.path().join("target/runs");
        fs::create_dir_all(project.path().join("target")).unwrap();
        fs::write(&runs, "").unwrap();
        fs::write(project.path().join(file), "").unwrap();
        check(&project, &["deny", "full-pages"]).ends(0, &[&row("deny", "passed")]);
        fs::read_to_string(runs).unwrap()
    };
    assert_eq!(runs_after_writing("code.rs"), "deny\ntest-full\n");
    assert_eq!(runs_after_writing("code.rs"), "");
    assert_eq!(runs_after_writing("tests/page.md"), "test-full\n");
    assert_eq!(runs_after_writing("more.rs"), "deny\ntest-full\n");
}

/// A step whose program has left the step's process group and Unix session, as a daemon does.
const DETACHED: &str =
    "setsid -f flock target/held sh -c 'touch target/began; sleep 120'; sleep 120";

/// Starts two steps, and sends the signal once the first one runs. The lock on the file is free once its program has ended.
fn interrupted(project: &TempDir, signal: Signal) -> (Running, fs::File) {
    let file = |name| project.path().join("target").join(name);
    let running = check(project, &["deny", "simulate"]);
    eventually(PATIENCE, "the step begins", || file("began").exists());
    running.signal(signal);
    (running, fs::File::open(file("held")).unwrap())
}

#[test]
#[ignore = "make test"]
fn an_interrupted_check_leaves_no_process_and_starts_no_further_step() {
    let project = project(DETACHED);
    let (running, held) = interrupted(&project, Signal::TERM);
    running.ends(
        1,
        &[&row("deny", "interrupted"), &row("simulate", "not run")],
    );
    held.try_lock().expect("the step's program has ended");
}

#[test]
#[ignore = "make test"]
fn a_killed_check_leaves_no_process() {
    let project = project(DETACHED);
    let (_running, held) = interrupted(&project, Signal::KILL);
    eventually(PATIENCE, "the program ends", || held.try_lock().is_ok());
}

#[test]
#[ignore = "make test"]
fn only_the_mutants_whose_files_have_changed_are_chosen() {
    let project = project("");
    let run = |script: &str| {
        let mut shell = Command::new("sh");
        Running::of(shell.args(["-ec", script]).current_dir(project.path()))
    };
    let prepare = "mkdir -p tests/mutants crates/a/mutants
        echo 'import sys; print(sys.argv[1:])' >tests/mutants.py
        for it in a b; do touch $it.rs; echo \"+++ b/$it.rs\" >tests/mutants/$it.patch; done
        echo '+++ b/b.rs' >crates/a/mutants/c.patch
        git add .; git -c user.name=a -c user.email=a@example.com commit -qm first";
    run(prepare).ends(0, &[]);
    run("tests/mutants.sh --since HEAD").ends(0, &["no file of a mutant has changed"]);
    let change = "echo >a.rs; echo >>crates/a/mutants/c.patch; tests/mutants.sh --since HEAD";
    run(change).ends(
        0,
        &["['crates/a/mutants/c.patch', 'tests/mutants/a.patch']"],
    );
}
