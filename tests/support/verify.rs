//! Runs `quorate verify`, and requires the verdict "ok".

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use super::tools::quorate;

/// Runs with these arguments, saves the history in this directory, and returns the report. Fails
/// unless the verdict is "ok".
pub fn run(words: &str, dir: &Path) -> Value {
    run_as(quorate(), words, dir)
}

/// Like `run`, but uses `command`, for which the caller can set the environment.
pub fn run_as(mut command: Command, words: &str, dir: &Path) -> Value {
    command.args(["verify", "-o", "json", "--dir"]).arg(dir);
    command.args(words.split_whitespace());
    let output = command.output().unwrap();
    let (data, chatter) = (output.stdout, String::from_utf8(output.stderr).unwrap());
    let data = String::from_utf8(data).unwrap();
    assert!(output.status.success(), "{words}: {data}\n{chatter}");
    let report: Value = serde_json::from_str(&data).unwrap();
    assert_eq!(report["verdict"], "ok", "{report}");
    report
}

/// Like `run`, for a test that needs a minimum of events. A busy machine gets less done, so a run
/// with too few events is followed by one twice as long. Every run must have the verdict "ok".
pub fn run_until(
    words: &str,
    seconds: u32,
    is_enough: impl Fn(&Value, &Path) -> bool,
) -> (Value, TempDir) {
    let mut report = Value::Null;
    for seconds in [seconds, 2 * seconds, 4 * seconds] {
        let dir = tempfile::tempdir().unwrap();
        report = run(&format!("{words} --seconds {seconds}"), dir.path());
        if is_enough(&report, dir.path()) {
            return (report, dir);
        }
    }
    panic!("{words}: too few events even in the longest run: {report}");
}

/// One of the report's counts.
pub fn count(report: &Value, name: &str) -> u64 {
    report["counts"][name].as_u64().unwrap()
}
