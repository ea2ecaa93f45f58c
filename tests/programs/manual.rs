//! The pages of the manual whose commands need other programs, such as `curl` and `redis-cli`.

use crate::support::manual::{arguments, follow, is_shown};
use crate::support::terminal::Terminals;

/// Runs the commands that `quorate dev` prints both before and after those of the README.
#[test]
#[ignore = "make test"]
fn the_commands_of_the_readme_and_of_dev_work_in_either_order() {
    crate::support::tools::tool("redis-cli");
    let page = include_str!("../../README.md");
    let mut terminals = Terminals::open(arguments(page, "cargo dev"));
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
fn the_default_addresses_answer_while_the_readme_has_a_node_down() {
    let page = include_str!("../../README.md");
    let (until_restart, _) = page.split_once("$ quorate dev start").unwrap();
    assert!(until_restart.contains("$ quorate dev kill"));
    let mut terminals = Terminals::open("");
    follow(until_restart, &mut terminals);
    let (_, console) = page.split_once("The console is at <").unwrap();
    let console = format!("curl {}", console.split_once('>').unwrap().0);
    for (command, shown) in [
        ("quorate status -o table", "n2"),
        ("quorate get cart", "milk"),
        (&console, "<title>"),
    ] {
        let typed = terminals.run(command);
        assert!(typed.code == 0 && typed.stdout.contains(shown), "{typed:?}");
    }
}

#[test]
#[ignore = "make test"]
fn a_missing_key_that_redis_clients_have_is_named_with_a_command_that_reads_it() {
    let mut terminals = Terminals::open("--nodes 1");
    terminals.run("redis-cli -p 8083 incr likes; redis-cli -p 8083 hset 'a b' likes 1");
    for (keys, value) in [("likes", "1"), ("'a b' other", r#"{"likes":1}"#)] {
        let missed = terminals.run(&format!("quorate get {keys}"));
        assert_eq!((missed.code, &*missed.stdout), (3, ""));
        let mut lines = missed.stderr.lines();
        let advice = lines.find_map(|line| line.split_once("to read it: "));
        assert_eq!(terminals.run(advice.unwrap().1).stdout, value);
    }
    assert!(!terminals.run("quorate get other").stderr.contains("Redis"));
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
