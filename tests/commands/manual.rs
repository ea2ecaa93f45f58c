//! The pages of the manual whose commands need only a shell.

use crate::support::advice::advised;
use crate::support::eventually;
use crate::support::manual::{arguments, follow, is_shown};
use crate::support::sites::LINK_TIME;
use crate::support::terminal::Terminals;

/// The parts of the tutorial with one cluster, and with two sites.
fn tutorial() -> (&'static str, &'static str) {
    let page = include_str!("../../docs/tutorial.md");
    page.split_once("Count in two sites").unwrap_or_default()
}

#[test]
#[ignore = "make test"]
fn the_tutorial_shows_what_its_commands_print() {
    let (page, _) = tutorial();
    follow(page, &mut Terminals::open(arguments(page, "quorate dev")));
}

#[test]
#[ignore = "make test"]
fn the_sites_of_the_tutorial_count_through_a_cut_and_stay_linked_after_a_restart() {
    let (_, page) = tutorial();
    let arguments = arguments(page, "quorate dev");
    let mut terminals = Terminals::open(arguments);
    follow(page, &mut terminals);
    for (side, message) in [("eu1", "the sites are eu, us"), ("eu us", "two sides")] {
        let typed = terminals.run(&format!("quorate dev cut {side} --dir sites"));
        assert!(typed.stderr.contains(message), "{typed:?}");
    }
    terminals.restart(arguments);
    let welcome = terminals.welcome.clone();
    let suggested = welcome.lines().filter(|line| line.starts_with("  curl "));
    let printed = suggested
        .map(|command| terminals.run(command).stdout)
        .collect::<Vec<_>>();
    assert_eq!(printed[1], "world", "{printed:?}");

    let steps = [
        ("quorate dev cut", "us is unreachable"),
        ("quorate dev heal", "us is linked"),
    ];
    for (start, state) in steps {
        terminals.run(&format!("{} --dir sites", advised(&welcome, start)[0]));
        eventually(LINK_TIME, state, || {
            terminals
                .run("quorate status -o table")
                .stdout
                .contains(&format!("{state}, lag"))
        });
    }
}

#[test]
#[ignore = "make test"]
fn the_page_on_imports_shows_what_its_commands_print() {
    let page = include_str!("../../docs/import.md");
    follow(page, &mut Terminals::open("--nodes 1"));
}

#[test]
fn an_ellipsis_hides_only_the_rest_of_a_string_or_line() {
    let shown = r#"{"value":[1],"clock":"ey…"}"#;
    assert!(is_shown(r#"{"value":[1],"clock":"eyJ2"}"#, shown));
    assert!(!is_shown(r#"{"value":[2],"clock":"eyJ2"}"#, shown));
    assert!(!is_shown(r#"{"value":[1],"clock":"eyJ2","a":"b"}"#, shown));
    assert!(!is_shown("eyJ2\nmore", "ey…"));
}
