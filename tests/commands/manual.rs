//! Runs the `curl` sessions of the README and of the page on modelling data, as they are written.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::process::Command;

use crate::support::Cluster;

/// Separates the outputs of two commands.
const NEXT: &str = "--next--";

/// Each line that begins with `$ `, and the output that the page shows below it.
fn sessions(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```").skip(1).step_by(2);
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    let steps = steps.map(|step| step.split_once('\n').unwrap_or((step, "")));
    steps.collect()
}

/// Whether the output is the one shown, in which `…` stands for any text within a JSON string.
fn is_shown(output: &str, shown: &str) -> bool {
    let Some((start, rest)) = shown.split_once('…') else {
        return output == shown;
    };
    let output = output.strip_prefix(start);
    output.is_some_and(|text| is_shown(text.trim_start_matches(|c| c != '"'), rest))
}

/// Runs the commands in one shell, with a new cluster in place of that of `quorate dev`.
fn run(page: &str) {
    let cluster = Cluster::start(3);
    let steps = sessions(page);
    assert!(steps.len() > 2, "{steps:?}");
    let commands: Vec<&str> = steps.iter().map(|(command, _)| *command).collect();
    let mut script = commands.join(&format!("\necho {NEXT}\n"));
    for (port, node) in [8080, 8090, 8100].iter().zip(&cluster.nodes) {
        script = script.replace(&format!("127.0.0.1:{port}"), &node.client);
    }
    assert!(!script.contains("127.0.0.1:8"), "not a test node: {script}");
    let mut shell = Command::new("bash");
    shell.args(["-ec", &script]).current_dir(&cluster.dir);
    let output = shell.env("no_proxy", "*").output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    for ((command, shown), got) in steps.iter().zip(printed.split(NEXT)) {
        assert!(is_shown(got.trim(), shown.trim()), "{command}\n{got}");
    }
}

#[test]
fn the_readme_shows_what_its_commands_print() {
    run(include_str!("../../README.md"));
}

#[test]
fn the_page_on_modelling_shows_what_its_commands_print() {
    run(include_str!("../../docs/modelling.md"));
}

#[test]
fn an_ellipsis_hides_only_the_rest_of_a_string() {
    let shown = r#"{"value":[1],"clock":"ey…"}"#;
    assert!(is_shown(r#"{"value":[1],"clock":"eyJ2"}"#, shown));
    assert!(!is_shown(r#"{"value":[2],"clock":"eyJ2"}"#, shown));
    assert!(!is_shown(r#"{"value":[1],"clock":"eyJ2","a":"b"}"#, shown));
}
