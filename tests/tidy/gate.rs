//! Checks that `cargo test` needs no other program, and that the gate runs the remaining tests.

use super::source::{self, Source};

/// Code that starts a program which `make tools` installs.
const STARTS_A_TOOL: [&str; 7] = [
    "RedisServer::",
    "Consul::",
    "Command::new(\"redis-cli\")",
    " tool(",
    "(tool(",
    " released()",
    " second_release()",
];

/// The test programs that run only when they are named.
fn named_only(manifest: &str) -> Vec<&str> {
    let tables = manifest.split("\n\n");
    let tables = tables.filter(|it| it.contains("[[test]]") && it.contains("\ntest = false"));
    tables.filter_map(|it| it.split('"').nth(1)).collect()
}

/// The tools that a file of `cargo test` starts.
fn tools(source: &Source, named_only: &[&str]) -> Vec<String> {
    let path = &source.path;
    let mut parts = path.trim_end_matches(".rs").split('/');
    let is_plain = |it: &str| !["support", "tidy"].contains(&it) && !named_only.contains(&it);
    let is_plain = parts.next() == Some("tests") && parts.next().is_some_and(is_plain);
    let found = STARTS_A_TOOL.iter();
    let found = found.filter(|code| is_plain && source.text.contains(*code));
    let told = |code| format!("{path}: {code} needs a tool; move the test to tests/programs");
    found.map(told).collect()
}

#[test]
fn cargo_test_starts_no_tool() {
    let manifest = source::read("Cargo.toml");
    let (all, named_only) = (source::all(), named_only(&manifest));
    let found = all.iter().flat_map(|source| tools(source, &named_only));
    super::none(&found.collect::<Vec<_>>());
}

#[test]
fn a_tool_in_cargo_test_is_found() {
    let found = |path| tools(&Source::new(path, "RedisServer::start(&[]);"), &["a"]).len();
    assert_eq!(["tests/a/b.rs", "tests/b/a.rs"].map(found), [0, 1]);
}

#[test]
fn the_makefile_names_every_test_program_that_cargo_test_omits() {
    let (manifest, makefile) = (source::read("Cargo.toml"), source::read("Makefile"));
    let lists = makefile.lines().filter_map(|line| {
        let list = |name| line.strip_prefix(name);
        list("WAITING = ").or(list("BUSY = "))
    });
    let mut named: Vec<&str> = lists.flat_map(|it| it.split(' ')).collect();
    let mut omitted = named_only(&manifest);
    named.sort_unstable();
    omitted.sort_unstable();
    assert_eq!(named, omitted);
}
