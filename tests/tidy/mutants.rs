//! Checks that `make mutants` can still run: each patch applies, and names tests that exist.

use std::path::Path;
use std::process::Command;

use super::source::{self, Source};

/// The paths of all mutants.
pub(crate) fn patches() -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let files = ["crates", "tests"].map(|dir| source::files(root, dir));
    let files = files.into_iter().flatten();
    files.filter(|path| path.contains("/mutants/")).collect()
}

/// The names of the tests that must notice a mutant, without their modules.
pub(crate) fn catchers(patch: &str) -> impl Iterator<Item = &str> {
    let tests = patch.lines().filter(|line| line.starts_with("Caught by: "));
    tests.filter_map(|line| line.rsplit([':', ' ']).next())
}

fn faults(patch: &str, text: &str, sources: &[Source]) -> Vec<String> {
    let mut out = Vec::new();
    let mut git = Command::new("git");
    let git = git.args(["apply", "--check", patch]);
    let applied = git
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .unwrap();
    if !applied.status.success() {
        out.push(format!(
            "{patch} no longer applies: make it again with git diff -U1"
        ));
    }
    let names: Vec<&str> = catchers(text).collect();
    if names.is_empty() {
        out.push(format!("{patch} names no test"));
    }
    for name in names {
        let heads = [format!("fn {name}("), format!("fn {name}<")];
        let has = |source: &Source| heads.iter().any(|head| source.tests().contains(head));
        if !sources.iter().any(has) {
            out.push(format!("{patch}: there is no test {name}"));
        }
    }
    out
}

#[test]
fn every_mutant_applies_and_names_its_tests() {
    let (patches, sources) = (patches(), source::all());
    assert!(!patches.is_empty());
    let found = (patches.iter()).flat_map(|patch| faults(patch, &source::read(patch), &sources));
    super::none(&found.collect::<Vec<_>>());
}

#[test]
fn a_stale_mutant_is_found() {
    let text = "Caught by: quorate lib gone::test\n\n--- a/src/lib.rs\n+++ b/src/lib.rs\n\
        @@ -1,2 +1,2 @@\n-no such line\n+another\n nor this\n";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    assert_eq!(faults(file.path().to_str().unwrap(), text, &[]).len(), 2);
}
