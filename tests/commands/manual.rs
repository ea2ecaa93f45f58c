//! Runs the commands of the manual from the text of its pages, and compares their output.

#![expect(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::time::Duration;

use crate::support::eventually;
use crate::terminal::{Terminals, Typed};

/// How long a read may take to show what the page shows.
const CONVERGES_WITHIN: Duration = Duration::from_mins(1);

/// Each line that begins with `$ `, and the output that the page shows below it.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```").skip(1).step_by(2);
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    let steps = steps.map(|step| step.split_once('\n').unwrap_or((step, "")));
    steps.collect()
}

/// Whether the output is the one shown, in which `…` stands for the rest of a JSON string or line.
fn is_shown(output: &str, shown: &str) -> bool {
    let Some((start, rest)) = shown.split_once('…') else {
        return output == shown;
    };
    let mut is_escaped = false;
    let hidden = |c: char| {
        let is_hidden = is_escaped || c != '"' && c != '\n';
        is_escaped = !is_escaped && c == '\\';
        is_hidden
    };
    let output = output.strip_prefix(start);
    output.is_some_and(|text| is_shown(text.trim_start_matches(hidden), rest))
}

/// The arguments of the page's command that begins like this.
fn arguments<'a>(page: &'a str, command: &str) -> &'a str {
    let line = page.lines().find_map(|line| line.strip_prefix(command));
    line.unwrap().split('#').next().unwrap()
}

/// Types the page's commands in reading order. A reader takes seconds between two commands, so a
/// read is repeated until it shows the result. Every other command runs once.
fn follow(page: &str, terminals: &mut Terminals) {
    let steps = steps(page);
    assert!(steps.len() > 2, "{steps:?}");
    for (command, shown) in steps {
        let matches = |typed: &Typed| typed.code == 0 && is_shown(&typed.stdout, shown.trim());
        let mut reads = [
            "quorate get ",
            "quorate keys ",
            "quorate status ",
            "cat ",
            "head ",
        ]
        .iter();
        let mut typed = terminals.run(command);
        if !matches(&typed) && reads.any(|read| command.starts_with(read)) {
            let what = format!("`{command}` prints {shown}; at first: {typed:?}");
            eventually(CONVERGES_WITHIN, &what, || {
                typed = terminals.run(command);
                matches(&typed)
            });
        }
        assert!(matches(&typed), "{command}\n{shown}\n{typed:?}");
    }
}

#[test]
fn the_tutorial_shows_what_its_commands_print() {
    let page = include_str!("../../docs/tutorial.md");
    follow(page, &mut Terminals::open(arguments(page, "quorate dev")));
}

/// Runs the commands that `quorate dev` prints both before and after those of the README.
#[cfg(feature = "components")]
#[test]
fn the_commands_of_the_readme_and_of_dev_work_in_either_order() {
    crate::support::tools::tool("redis-cli");
    let page = include_str!("../../README.md");
    let mut terminals = Terminals::open(arguments(page, "cargo run --release -- dev"));
    let welcome = terminals.welcome.clone();
    let printed: Vec<&str> = welcome.lines().filter(|l| l.starts_with("  ")).collect();
    let try_printed = |terminals: &mut Terminals, visits: &str| {
        let updated = r#"{"message":"Updated","clock":"…","siblings":1}"#;
        assert_eq!(printed.len(), 3, "{welcome}");
        for (command, shown) in printed.iter().zip([visits, updated, "world"]) {
            let typed = terminals.run(command);
            assert!(is_shown(&typed.stdout, shown), "{command}\n{typed:?}");
        }
    };
    try_printed(&mut terminals, "1");
    follow(page, &mut terminals);
    try_printed(&mut terminals, "2");
}

#[cfg(feature = "components")]
#[test]
fn the_page_on_modelling_shows_what_its_commands_print() {
    let page = include_str!("../../docs/modelling.md");
    follow(page, &mut Terminals::open(""));
}

#[cfg(feature = "components")]
#[test]
fn the_page_on_many_keys_shows_what_its_commands_print() {
    let page = include_str!("../../docs/many-keys.md");
    follow(page, &mut Terminals::open(""));
}

#[test]
fn the_page_on_imports_shows_what_its_commands_print() {
    let page = include_str!("../../docs/import.md");
    follow(page, &mut Terminals::open("--nodes 1"));
}

#[cfg(feature = "components")]
#[test]
fn the_page_on_watching_shows_what_its_commands_print() {
    let page = include_str!("../../docs/watch.md");
    follow(page, &mut Terminals::open(""));
}

#[test]
fn an_ellipsis_hides_only_the_rest_of_a_string_or_line() {
    let shown = r#"{"value":[1],"clock":"ey…"}"#;
    assert!(is_shown(r#"{"value":[1],"clock":"eyJ2"}"#, shown));
    assert!(!is_shown(r#"{"value":[2],"clock":"eyJ2"}"#, shown));
    assert!(!is_shown(r#"{"value":[1],"clock":"eyJ2","a":"b"}"#, shown));
    assert!(!is_shown("eyJ2\nmore", "ey…"));
}
