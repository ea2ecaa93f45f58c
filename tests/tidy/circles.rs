//! Forbids import cycles between sibling modules, direct or indirect. A module includes all its
//! submodules. A module and its own submodules may import each other.

use std::collections::{BTreeMap, BTreeSet};

use super::source::Source;

type Module<'a> = Vec<&'a str>;

fn module(source: &Source) -> Option<Module<'_>> {
    let (dir, below) = source.in_crate()?;
    let parts = below.strip_suffix(".rs")?.split('/');
    let parts = parts.filter(|part| !["mod", "lib"].contains(part));
    Some([dir].into_iter().chain(parts).collect())
}

/// The paths that begin with `crate` or `super`, resolved from the crate root. Expands `{a, b}`.
fn paths<'a>(own: &Module<'a>, code: &'a str) -> Vec<Module<'a>> {
    let in_path = |c: char| c.is_alphanumeric() || matches!(c, '_' | ':');
    let starts = code
        .match_indices("crate::")
        .chain(code.match_indices("super::"));
    let mut out = Vec::new();
    for (at, _) in starts.filter(|(at, _)| !code[..*at].ends_with(in_path)) {
        let rest = code[at..].trim_start_matches(in_path);
        let front = &code[at..code.len() - rest.len()];
        let list = rest
            .strip_prefix('{')
            .and_then(|list| list.split('}').next());
        for end in list.unwrap_or_default().split(',') {
            let mut path = own.clone();
            for part in front.split("::").chain(end.trim().split([':', ' '])) {
                match part {
                    "crate" => path.truncate(1),
                    "super" => drop(path.pop()),
                    "" => {}
                    name => path.push(name),
                }
            }
            out.push(path);
        }
    }
    out
}

/// The imports that are part of a cycle or connect two cycles.
pub(crate) fn circles(sources: &[Source]) -> Vec<String> {
    let mut imports = BTreeMap::new();
    for source in sources {
        let Some(own) = module(source) else { continue };
        for path in paths(&own, source.shipped()) {
            if let Some(fork) = own.iter().zip(&path).position(|(a, b)| a != b) {
                let sibling = |path: &Module<'_>| path.get(..=fork).unwrap().join("::");
                imports.insert((sibling(&own), sibling(&path)), &source.path);
            }
        }
    }
    loop {
        let (importing, imported): (BTreeSet<_>, BTreeSet<_>) = imports.keys().cloned().unzip();
        if importing == imported {
            let told = |((_, to), file)| format!("{file}: imports {to} in a circle");
            return imports.into_iter().map(told).collect();
        }
        imports.retain(|(from, to), _| imported.contains(from) && importing.contains(to));
    }
}

#[test]
fn a_circle_is_found_however_it_is_written() {
    let rows = [
        ("use crate::r::a::A;", 3),
        ("use super::super::{x, a::A};", 3),
        ("fn f() { crate::r::b::g() }", 2),
        ("use super::C;", 0),
        ("#[cfg(test)]\nmod tests { use crate::r::a::A; }", 0),
    ];
    for (text, found) in rows {
        let sources = [
            Source::new("src/r/a.rs", "use super::b::B;"),
            Source::new("src/r/b/mod.rs", "use super::c;"),
            Source::new("src/r/c/part.rs", text),
        ];
        assert_eq!(circles(&sources).len(), found, "{text}");
    }
}
