//! The pages of the manual whose commands need other programs, such as `curl` and `redis-cli`.

use crate::support::manual::{arguments, follow, is_shown};
use crate::support::terminal::Terminals;

/// Runs the commands that `quorate dev` prints both before and after those of the README.
#[test]
#[ignore = "make test"]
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

#[test]
#[ignore = "make test"]
fn the_page_on_modelling_shows_what_its_commands_print() {
    let page = include_str!("../../docs/modelling.md");
    follow(page, &mut Terminals::open(""));
}

#[test]
#[ignore = "make test"]
fn the_page_on_many_keys_shows_what_its_commands_print() {
    let page = include_str!("../../docs/many-keys.md");
    follow(page, &mut Terminals::open(""));
}

#[test]
#[ignore = "make test"]
fn the_page_on_watching_shows_what_its_commands_print() {
    let page = include_str!("../../docs/watch.md");
    follow(page, &mut Terminals::open(""));
}
