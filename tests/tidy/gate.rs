//! Checks the tiers: some command runs each test, `cargo test` needs no other program, and the gate
//! covers every promise and every component.

use super::mutants;
use super::source::{self, Source};

/// The reasons in `#[ignore]` that `make test` runs. A test of `cargo test` has none.
const IN_GATE: [&str; 4] = ["", "make test", "make test, busy", "make test, alone"];
const OUTSIDE_GATE: [&str; 9] = [
    "make simulate",
    "make test-full",
    "make test-full, busy",
    "make test-full, alone",
    "make soak",
    "make mutants",
    "make test-largest",
    "make image",
    "make pictures",
];

/// The tests here need root or other programs.
const NEED_TOOLS: [&str; 6] = [
    "balancer", "console", "docker", "elk", "machine", "programs",
];

/// Code that starts a program which `make tools` installs.
const STARTS_A_TOOL: [&str; 6] = [
    "RedisServer::",
    "Consul::",
    "Command::new(\"redis-cli\")",
    " tool(",
    "(tool(",
    "release(\"",
];

struct Test<'a> {
    path: &'a str,
    name: &'a str,
    /// The reason in its `#[ignore]`.
    tier: &'a str,
}

impl Test<'_> {
    fn is_in_gate(&self) -> bool {
        IN_GATE.contains(&self.tier)
    }

    fn starts_processes(&self) -> bool {
        directory(self.path).is_some_and(|it| !["bad_input", "whole_nodes"].contains(&it))
    }

    /// Whether the command that its tier names would run it.
    fn is_run(&self) -> bool {
        let is_model = self.path.starts_with("crates/check/tests/model/");
        let is_known = self.is_in_gate() || OUTSIDE_GATE.contains(&self.tier);
        let is_lone_unit = self.path.contains("src/") && self.tier.ends_with(", alone");
        let is_long_run = self.path == "tests/whole_nodes/main.rs" && self.tier == "make simulate";
        let is_long_story =
            directory(self.path) == Some("whole_nodes") && self.tier == "make test-full";
        let has_stage = self.starts_processes()
            || is_long_story
            || is_lone_unit
            || is_long_run
            || is_model && !self.tier.contains(',');
        self.tier.is_empty() || is_known && has_stage
    }
}

/// The directory below `tests` that has this file, if it tests the product.
fn directory(path: &str) -> Option<&str> {
    let (first, _) = path.strip_prefix("tests/")?.split_once('/')?;
    (!["support", "tidy"].contains(&first)).then_some(first)
}

fn tests(sources: &[Source]) -> Vec<Test<'_>> {
    let mut out = Vec::new();
    for Source { path, text, .. } in sources {
        let (mut is_test, mut tier) = (false, "");
        for line in text.lines().map(str::trim) {
            if line.starts_with("#[ignore") {
                tier = line.split('"').nth(1).unwrap_or("no reason");
            } else if line.starts_with("#[") {
                is_test |= line == "#[test]" || line.contains("::test");
            } else if let Some(rest) = line.trim_start_matches("async ").strip_prefix("fn ") {
                let name = rest.split('(').next().unwrap();
                out.extend(is_test.then_some(Test { path, name, tier }));
                (is_test, tier) = (false, "");
            }
        }
    }
    out
}

/// The ways in which `cargo test` could come to start a tool.
fn tools(sources: &[Source]) -> Vec<String> {
    let needs_tools = |path| directory(path).map(|it| NEED_TOOLS.contains(&it));
    let mut out = Vec::new();
    for Source { path, text, .. } in sources {
        let found = STARTS_A_TOOL.iter();
        let found = found.filter(|code| needs_tools(path) == Some(false) && text.contains(*code));
        let told = |code| format!("{path}: {code} needs a tool; move the test to tests/programs");
        out.extend(found.map(told));
    }
    for Test { path, name, tier } in tests(sources) {
        if tier.is_empty() && needs_tools(path) == Some(true) {
            out.push(format!("{path}: {name} needs #[ignore = \"make test\"]"));
        }
    }
    out
}

/// What the gate lacks for a promise, such as `P8`.
fn gaps(promise: &str, tests: &[Test], patches: &[String]) -> Vec<String> {
    let gate = || tests.iter().filter(|test| test.is_in_gate());
    let names_it = |text: &str| {
        let mut words = text.split(|c: char| !c.is_alphanumeric());
        words.any(|word| word.eq_ignore_ascii_case(promise))
    };
    let mut out = Vec::new();
    if !gate().any(|test| test.starts_processes() && names_it(test.name)) {
        out.push(format!("{promise} has no test with processes in the gate"));
    }
    let breaks_it = |line: &str| line.strip_prefix("Breaks: ").is_some_and(names_it);
    let patches = patches.iter().filter(|text| text.lines().any(breaks_it));
    let mut catchers = patches.flat_map(|text| mutants::catchers(text));
    if !catchers.any(|name| gate().any(|test| test.name == name)) {
        out.push(format!("{promise} has no mutant that the gate catches"));
    }
    out
}

fn sample(path: &str, attribute: &str) -> [Source; 1] {
    let text = format!("#[test]\n{attribute}\nfn p1_holds() {{}}");
    [Source::new(path, &text)]
}

#[test]
fn cargo_test_starts_no_tool() {
    super::none(&tools(&source::all()));
}

#[test]
fn a_tool_in_cargo_test_is_found() {
    let found = |path| tools(&[Source::new(path, "RedisServer::start(&[]);")]).len();
    assert_eq!(["tests/elk/b.rs", "tests/b/elk.rs"].map(found), [0, 1]);
    let found = |attribute| tools(&sample("tests/elk/a.rs", attribute)).len();
    assert_eq!(["#[ignore = \"make test\"]", ""].map(found), [0, 1]);
}

#[test]
fn some_command_runs_every_test_that_cargo_test_omits() {
    let (sources, root) = (source::all(), source::read("tests/processes.rs"));
    for test in tests(&sources) {
        let Test { path, name, tier } = test;
        assert!(test.is_run(), "{path}: nothing runs {name} for {tier:?}");
        if let Some(module) = directory(path).filter(|_| test.starts_processes()) {
            let line = format!("mod {module};");
            assert!(root.contains(&line), "tests/processes.rs lacks `{line}`");
        }
    }
}

/// Whether `tests/basics.rs`, with this text, compiles the file.
fn is_compiled(basics: &str, path: &str) -> bool {
    let mut modules = path.trim_end_matches(".rs").split('/').skip(1);
    let (directory, file) = (modules.next().unwrap(), modules.next().unwrap());
    let block = basics.split_once(&format!("mod {directory} {{"));
    let block = block.and_then(|(_, rest)| rest.split('}').next());
    block.is_some_and(|block| block.contains(&format!("mod {file};")))
}

#[test]
fn cargo_test_compiles_every_test_with_processes_that_is_not_ignored() {
    let (sources, basics) = (source::all(), source::read("tests/basics.rs"));
    let mut quick = tests(&sources);
    quick.retain(|test| test.tier.is_empty() && test.starts_processes());
    assert!(quick.len() > 30, "{}", quick.len());
    for Test { path, name, .. } in quick {
        let is_run = is_compiled(&basics, path);
        assert!(is_run, "add {path} to tests/basics.rs for {name}");
    }
}

#[test]
fn a_file_that_cargo_test_does_not_compile_is_found() {
    let basics = "mod a {\n    mod b;\n}\nmod c {\n    mod d;\n}";
    let paths = [
        "tests/a/b.rs",
        "tests/a/b/e.rs",
        "tests/a/d.rs",
        "tests/e/b.rs",
    ];
    let found = paths.map(|path| is_compiled(basics, path));
    assert_eq!(found, [true, true, false, false]);
}

#[test]
fn a_test_that_nothing_runs_is_found() {
    for (path, attribute, is_run) in [
        ("tests/a/b.rs", "#[ignore = \"make test, busy\"]", true),
        ("tests/a/b.rs", "#[ignore = \"make tests\"]", false),
        ("tests/a/b.rs", "#[ignore]", false),
        ("src/a.rs", "#[ignore = \"make test\"]", false),
    ] {
        assert_eq!(tests(&sample(path, attribute))[0].is_run(), is_run);
    }
}

#[test]
fn the_gate_has_real_processes_and_a_mutant_for_every_promise() {
    let (sources, page) = (source::all(), source::read("docs/promises.md"));
    let rows = page.lines().filter(|line| line.starts_with("| P"));
    let promises: Vec<&str> = rows.filter_map(|row| row.split(' ').nth(1)).collect();
    assert!(promises.len() >= 17, "{promises:?}");
    let patches: Vec<_> = mutants::patches()
        .iter()
        .map(|it| source::read(it))
        .collect();
    let tests = tests(&sources);
    let found = promises.iter().flat_map(|it| gaps(it, &tests, &patches));
    super::none(&found.collect::<Vec<_>>());
}

#[test]
fn a_promise_that_the_gate_misses_is_found() {
    for (path, attribute, breaks, missing) in [
        ("tests/a/b.rs", "", "P1", 0),
        ("tests/a/b.rs", "", "P11", 1),
        ("src/a.rs", "", "P1", 1),
        ("tests/a/b.rs", "#[ignore = \"make test-full\"]", "P1", 2),
    ] {
        let patch = format!("Breaks: {breaks}: a rule\nCaught by: quorate lib a::p1_holds");
        let found = gaps("P1", &tests(&sample(path, attribute)), &[patch]);
        assert_eq!(found.len(), missing, "{found:?}");
    }
}

#[test]
fn the_gate_has_a_scenario_for_each_component_and_an_upgrade() {
    let sources = source::all();
    let tests = tests(&sources);
    for place in [
        "balancer/srv",
        "balancer/upgrade",
        "console/",
        "docker/hosts",
        "elk/proof",
    ] {
        let is_kept =
            |test: &Test| test.is_in_gate() && test.path.starts_with(&format!("tests/{place}"));
        assert!(
            tests.iter().any(is_kept),
            "the gate runs nothing of tests/{place}"
        );
    }
}
