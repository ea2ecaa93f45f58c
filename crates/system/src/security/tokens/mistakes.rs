//! Finds lines of a token file that probably grant something else than was meant. A line that may
//! grant too much is refused, and the others get a warning.

use clap::ValueEnum;
use quorate_core::dynamo::key::{FURTHER_DATABASES, further_databases};
use sha2::{Digest, Sha256};

use super::{Caller, Grant, digest};

impl Caller {
    /// A warning for each prefix that looks like a list, a pattern, a comment or a grant.
    pub fn doubtful_prefixes(&self) -> impl Iterator<Item = String> {
        self.prefixes.iter().filter_map(|prefix| {
            let prefix = String::from_utf8_lossy(prefix);
            let why = doubt(&prefix)?;
            Some(format!(
                "{prefix:?} is read as one literal key prefix: {why}"
            ))
        })
    }
}

fn doubt(prefix: &str) -> Option<&'static str> {
    let quotes = ['"', '\''];
    Some(if are_grants(prefix) {
        "separate grants with commas, without spaces"
    } else if prefix.starts_with(quotes) || prefix.ends_with(quotes) {
        "remove the quotes, and write a space as %20"
    } else if prefix.contains(',') {
        "separate prefixes with spaces, not commas"
    } else if prefix.contains('*') {
        "a * means all keys only when it stands alone, and a prefix needs none"
    } else if prefix.starts_with('#') || prefix.ends_with('#') {
        "a # begins a comment only between spaces"
    } else if further_databases(prefix).next().is_some() {
        FURTHER_DATABASES
    } else {
        return None;
    })
}

fn are_grants(word: &str) -> bool {
    word.split(',')
        .all(|name| Grant::from_str(name, true).is_ok())
}

/// Checks the words of a line before its comment.
pub(super) fn refuse_dangerous(words: &[&str]) -> Result<(), &'static str> {
    let empty: [u8; 32] = Sha256::digest(b"").into();
    let prefixes = words.get(3..).unwrap_or_default();
    let is_marked = |word: &&str| word.starts_with('#') || word.ends_with('#');
    if words.get(1).and_then(|word| digest(word)) == Some(empty) {
        Err("the hash is that of an empty token: replace the line with one from quorate token new")
    } else if prefixes.iter().any(|word| digest(word).is_some()) {
        Err("two lines seem to have run together: add the missing line break")
    } else if prefixes.iter().rev().skip(1).any(is_marked) {
        Err(
            "a # begins a comment only between spaces, so the words after it would be key \
             prefixes: add the space, or write a # in a prefix as %23",
        )
    } else {
        Ok(())
    }
}

/// The probable mistakes in the line of a caller. `earlier` has the callers above it, with their
/// line numbers.
pub(super) fn in_line(line: &str, caller: &Caller, earlier: &[(usize, Caller)]) -> Vec<String> {
    let name = &caller.name;
    let rest = line.split_whitespace().skip(2);
    let mut pairs = rest.clone().zip(rest.skip(1));
    if pairs.any(|(hash, grants)| digest(hash).is_some() && are_grants(grants)) {
        return vec![format!(
            "two lines seem to have run together, so the token in the comment of {name} is not \
             accepted: add the missing line break"
        )];
    }
    let mut mistakes: Vec<String> = caller.doubtful_prefixes().collect();
    if let Some((first, _)) = earlier.iter().find(|(_, c)| c.digest == caller.digest) {
        mistakes.push(format!(
            "{name} has the same token as line {first}, and only the last such line counts: give \
             each name its own token"
        ));
    }
    mistakes
}

#[cfg(test)]
mod tests {
    use super::super::Tokens;
    use super::*;

    /// Parses a file in which `A`, `B` and `EMPTY` stand for hashes.
    fn parse(text: &str) -> Result<Tokens, String> {
        let hash =
            |token: &str| format!("sha256:{}", quorate_core::text::hex(&Sha256::digest(token)));
        let text = text.replace('A', &hash("a")).replace('B', &hash("b"));
        Tokens::parse(&text.replace("EMPTY", &hash("")))
    }

    fn warnings(text: &str) -> Vec<String> {
        parse(text).unwrap().warnings
    }

    #[test]
    fn a_line_that_may_grant_too_much_is_refused() {
        let rows = [
            ("a A read cart/b B read *", "line 1: two lines"),
            ("a A read *b B metrics", "line 1: two lines"),
            ("a A read cart/\rb B read *", "line 1: two lines"),
            ("a A read cart/ #not *", "begins a comment"),
            ("a A read cart/# for the shop", "begins a comment"),
            ("a EMPTY read *", "an empty token"),
        ];
        for (text, want) in rows {
            let refused = parse(text).unwrap_err();
            assert!(refused.contains(want), "{text}: {refused}");
        }
    }

    #[test]
    fn a_line_that_is_probably_a_mistake_loads_with_a_warning() {
        let rows = [
            ("a A metrics # oursb B read *", "line 1: two lines"),
            ("\na A read cart/,session/", "line 2: \"cart/,session/\""),
            ("a A read cart/, session/", "not commas"),
            ("a A read cart/%2Csession/", "not commas"),
            ("a A read cart/*", "stands alone"),
            ("a A read redis/*/cart", "stands alone"),
            ("a A read \"cart/\"", "remove the quotes"),
            ("a A read write cart/", "separate grants"),
            ("a A read cart/ #shop", "begins a comment"),
            (
                "a A read x\nb A write y",
                "line 2: b has the same token as line 1",
            ),
            ("a A read redis/1", "databases 10 to 15"),
        ];
        for (text, want) in rows {
            let got = warnings(text);
            assert!(got.len() == 1 && got[0].contains(want), "{text}: {got:?}");
        }
    }

    #[test]
    fn ordinary_lines_have_no_warning() {
        for text in [
            "a A read,write cart/ user#1 a%20b reads/ # one, two *\nb B read *",
            "a A metrics # it was B until May",
            "# a A read *\nb A read *",
        ] {
            assert_eq!(warnings(text), Vec::<String>::new(), "{text}");
        }
    }
}
