//! The patterns of `KEYS` and `MATCH`: `*`, `?`, `[a-z]`, `[^a]`, and `\` before a special byte.

/// Whether `text` fits `pattern`, as Redis decides it. No pattern is invalid.
///
/// The time is at most proportional to the product of the two lengths.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    if text.is_empty() {
        // In Redis, `**` does not match the empty text.
        return matches!(pattern, b"" | b"*");
    }
    let (mut pattern, mut text) = (pattern, text);
    // After a mismatch only the last star needs to take one more byte.
    let mut retry = None;
    while let [byte, later @ ..] = text {
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            retry = Some((rest, later));
        } else if let Some(rest) = step(pattern, *byte) {
            (pattern, text) = (rest, later);
        } else if let Some((after_star, from)) = retry {
            (pattern, text) = (after_star, from);
            retry = from.get(1..).map(|next| (after_star, next));
        } else {
            return false;
        }
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// The bytes with which every text that fits `pattern` begins.
pub fn literal_prefix(mut pattern: &[u8]) -> Vec<u8> {
    let mut prefix = Vec::new();
    loop {
        match pattern {
            [] | [b'*' | b'?' | b'[', ..] => return prefix,
            [b'\\', byte, rest @ ..] | [byte, rest @ ..] => {
                prefix.push(*byte);
                pattern = rest;
            }
        }
    }
}

/// The pattern after its first element, if that element accepts `byte`.
fn step(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (accepted, rest) = match pattern {
        [] => return None,
        [b'?', rest @ ..] => (true, rest),
        [b'[', b'^', class @ ..] => {
            let (found, rest) = search_class(class, byte);
            (!found, rest)
        }
        [b'[', class @ ..] => search_class(class, byte),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte, rest),
    };
    accepted.then_some(rest)
}

/// Whether a class contains `byte`, and the pattern after the class. The `]` may be missing.
fn search_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut found = false;
    loop {
        let (from, to, rest) = match class {
            [] => return (found, class),
            [b']', rest @ ..] => return (found, rest),
            [b'\\', one, rest @ ..] => (one, one, rest),
            [from, b'-', to, rest @ ..] => (from, to, rest),
            [one, rest @ ..] => (one, one, rest),
        };
        // Redis on x86 compares signed bytes.
        let (from, to) = (from.cast_signed(), to.cast_signed());
        found |= (from.min(to)..=from.max(to)).contains(&byte.cast_signed());
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::sample::select;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    #[test]
    fn every_element_of_a_pattern_means_what_it_does_in_redis() {
        for (pattern, fitting, others) in [
            ("h?llo", &["hello", "h?llo"][..], &["hllo", "heello"][..]),
            ("h*llo", &["hllo", "hllollo"], &["hell", "ahllo"]),
            ("[ae]", &["a", "e"], &["b", "ae"]),
            ("[^e]", &["a", "^"], &["e", ""]),
            ("[c-a]", &["a", "b", "c"], &["d", "-"]),
            (r"\*[\]]", &["*]"], &["a]", r"*\"]),
            (r"a\", &[r"a\"], &["a"]),
            ("[ab", &["b"], &["[ab"]),
            ("[]", &[], &["]", "[]", ""]),
            ("[a-]", &["]", "_", "a"], &["-"]),
            ("*", &["", "a"], &[]),
            ("**", &["a"], &[""]),
            ("", &[""], &["a"]),
        ] {
            for text in fitting.iter().chain(others) {
                let found = matches(pattern.as_bytes(), text.as_bytes());
                assert_eq!(found, fitting.contains(text), "{pattern} on {text}");
            }
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let pattern = "a*".repeat(300) + "b";
        assert!(!matches(pattern.as_bytes(), &[b'a'; 1000]));
    }

    /// Tries every length for every star.
    fn by_search(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|at| by_search(rest, &text[at..])),
            (_, []) => pattern.is_empty(),
            (_, [byte, later @ ..]) => {
                step(pattern, *byte).is_some_and(|rest| by_search(rest, later))
            }
        }
    }

    proptest::proptest! {
        #![proptest_config(Config { cases: 20_000, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn matching_agrees_with_an_exhaustive_search(
            pattern in vec(select(&b"aaabb****??[]^-\\"[..]), 0..8),
            text in vec(select(&b"aaaabbb*]\\"[..]), 1..8),
        ) {
            let found = matches(&pattern, &text);
            assert_eq!(found, by_search(&pattern, &text));
            assert!(!found || text.starts_with(&literal_prefix(&pattern)));
        }
    }
}
