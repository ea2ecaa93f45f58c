//! Tells from the source of a script that it touches no key but its declared ones. A script in any doubt
//! counts as touching others, which only makes its connection wait for it.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::arguments::is;
use crate::table::named;

/// Whether each call names a command on one key, and gives one of `KEYS` or a local variable that holds it
/// as that key. Neither may have another use, since that could change it.
pub fn keeps_to_its_key(source: &[u8]) -> bool {
    let source = String::from_utf8_lossy(source);
    let (tokens, mut seen, mut aliases) = (tokens(&source), BTreeSet::new(), BTreeSet::new());
    let mut rest = &tokens[..];
    while let [token, after @ ..] = rest {
        rest = match (*token, alias(rest)) {
            (_, Some(([name, others @ ..], after))) => {
                let is_new = !seen.contains(name) && aliases.insert(*name);
                if !is_new || others.iter().any(|other| aliases.contains(other)) {
                    return false;
                }
                seen.extend(others);
                after
            }
            ("redis", _) => match after_use_of_redis(after, &aliases) {
                Some(after) => after,
                None => return false,
            },
            ("#", _) => after.strip_prefix(&["KEYS"]).unwrap_or(after),
            ("KEYS" | "_G", _) => return false,
            (name, _) if aliases.contains(name) => return false,
            _ => after,
        };
        seen.insert(token);
    }
    true
}

/// Whether no use is made of the reply or the error of any `DEL` or `UNLINK`, so that they need not be awaited.
/// Symfony's `ok, _ = pcall(redis.call, 'DEL', key)` counts too: it expects an error only of Redis Cluster.
pub(super) fn ignores_deletes(source: &[u8]) -> bool {
    let source = String::from_utf8_lossy(source);
    let (tokens, mut before) = (tokens(&source), "do");
    let reads = |at: usize| {
        !matches!(
            tokens.get(at.saturating_sub(1)..),
            Some(["for", ..] | [",", _, "=", "pcall", ..])
        )
    };
    let reads_underscore = (0..).zip(&tokens).any(|(at, it)| *it == "_" && reads(at));
    let mut rest = &tokens[..];
    while let [token, after @ ..] = rest {
        if let [
            ",",
            "_",
            "=",
            "pcall",
            "(",
            "redis",
            ".",
            "call",
            ",",
            "'DEL'",
            after @ ..,
        ] = rest
            && !reads_underscore
        {
            rest = after;
            continue;
        }
        let is_statement = ["do", "then", "else", "repeat", "end", ")"].contains(&before)
            || before.parse::<u64>().is_ok();
        let is_harmless = match (*token, after) {
            ("redis", [".", "call", "(", quoted, "," | ")", ..]) => {
                let name = quoted.trim_matches(['"', '\'']);
                let is_literal = name != *quoted && name.chars().all(is_word);
                is_statement || is_literal && !is_delete(name.as_bytes())
            }
            ("redis", [".", member, ..]) => *member != "call",
            (word, _) => !["redis", "pcall", "xpcall", "_G"].contains(&word),
        };
        if !is_harmless {
            return false;
        }
        (before, rest) = (token, after);
    }
    true
}

pub(super) fn is_delete(command: &[u8]) -> bool {
    is(command, "del") || is(command, "unlink")
}

type Tokens<'a> = &'a [&'a str];

/// The names with their commas, and what follows, in `local key, … = KEYS[1]`.
fn alias(tokens: Tokens<'_>) -> Option<(Tokens<'_>, Tokens<'_>)> {
    let tokens = tokens.strip_prefix(&["local"])?;
    let commas = tokens
        .iter()
        .skip(1)
        .step_by(2)
        .take_while(|it| **it == ",");
    let (names, rest) = tokens.split_at_checked(2 * commas.count() + 1)?;
    let ["=", "KEYS", "[", _, "]", rest @ ..] = rest else {
        return None;
    };
    let ends_value = |next: &&str| {
        [",", ";"].contains(next) || next.starts_with(is_word) && !["and", "or"].contains(next)
    };
    rest.first().is_none_or(ends_value).then_some((names, rest))
}

/// What follows a harmless use of `redis`, or the key of a call.
fn after_use_of_redis<'a>(tokens: Tokens<'a>, aliases: &BTreeSet<&str>) -> Option<Tokens<'a>> {
    let (name, rest) = match tokens {
        [".", "call" | "pcall", "(", name, rest @ ..] => (name, rest),
        [".", "call" | "pcall", ..] => return None,
        [".", _, rest @ ..] => return Some(rest),
        _ => return None,
    };
    let name = name.strip_prefix(['"', '\''])?.strip_suffix(['"', '\''])?;
    let rest = match rest {
        [")", ..] if is(name.as_bytes(), "time") => return Some(rest),
        [",", "KEYS", "[", _, "]", rest @ ..] => rest,
        [",", key, rest @ ..] if aliases.contains(key) => rest,
        _ => return None,
    };
    let words = ["", "key", "other", "other"].map(Bytes::from);
    let words = match rest {
        [")", ..] => words.get(..2)?,
        [",", ..] => &words,
        _ => return None,
    };
    let command = named(name.as_bytes())?;
    (command.only_key(words) == words.get(1)).then_some(rest)
}

fn is_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_'
}

/// The words, strings and single symbols of Lua source, without its comments.
fn tokens(mut source: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    while let Some(first) = source.chars().next() {
        let comment = source.strip_prefix("--");
        let length = if let Some(text) = comment {
            let line = || text.find(['\n', '\r']).unwrap_or(text.len());
            2 + long_string(text).unwrap_or_else(line)
        } else if is_word(first) {
            source.find(|it| !is_word(it)).unwrap_or(source.len())
        } else if ['"', '\''].contains(&first) {
            let mut is_escaped = true;
            let end = source.find(|letter| {
                let was_escaped = is_escaped;
                is_escaped = !was_escaped && letter == '\\';
                !was_escaped && letter == first
            });
            end.map_or(source.len(), |end| end + 1)
        } else {
            long_string(source).unwrap_or(first.len_utf8())
        };
        let token;
        (token, source) = source.split_at(length);
        tokens.extend((comment.is_none() && !first.is_whitespace()).then_some(token));
    }
    tokens
}

/// The length of the string in long brackets with which a text begins.
fn long_string(text: &str) -> Option<usize> {
    let rest = text.strip_prefix('[')?;
    let (level, rest) = rest.split_at(rest.find(|letter| letter != '=')?);
    let end = rest.starts_with('[').then(|| format!("]{level}]"))?;
    Some(text.find(&end).map_or(text.len(), |at| at + end.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_of_a_script_on_one_key_are_recognised() {
        for source in [
            "return 1",
            "local b = KEYS[2] for n = 1, #KEYS do redis.call('set', KEYS[n], redis.call('get', b)) end",
            "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call(\"DEL\",KEYS[1]) end",
            "local key = KEYS[1]\nlocal n = redis.pcall('incr', key) redis.call('expire', key, 9)",
            "local k, n = KEYS[1], tonumber(ARGV[1]) return redis.call('incrby', k, n)",
            "redis.call('hset', KEYS[1], 'at', redis.call('time')[1]) return redis.status_reply('é')",
            "-- redis.call('get', 'b')\n--[==[ ]] KEYS ]==] return [[redis]] .. 'it\\'s KEYS'",
        ] {
            assert!(keeps_to_its_key(source.as_bytes()), "{source}");
        }
    }

    #[test]
    fn a_script_that_could_reach_another_key_is_never_taken_for_one() {
        for source in [
            "redis.call('set', 'b', redis.call('get', KEYS[1]))",
            "redis.call('set', KEYS[1], redis.call('get', ARGV[1]))",
            "redis.call('get', KEYS[1] .. ':b')",
            "redis.call('del', KEYS[1], 'b')",
            "redis.call('rename', KEYS[1], 'b')",
            "redis.call('publish', KEYS[1], 1)",
            "redis.call(ARGV[1], KEYS[1], 'b')",
            "redis.call(unpack(ARGV))",
            "local call = redis.call call('get', 'b')",
            "local r = redis r.call('get', 'b')",
            "_G['redis'].call('get', 'b')",
            "KEYS[1] = 'b' redis.call('get', KEYS[1])",
            "local k = KEYS[1] .. 'b' redis.call('get', k)",
            "local k = KEYS[1] and 'b' redis.call('get', k)",
            "local k = KEYS[1] k = 'b' redis.call('get', k)",
            "local k, k = KEYS[1], 'b' redis.call('get', k)",
            "local k = 'b' do local k = KEYS[1] end redis.call('get', k)",
            "local k = KEYS[1] for _, k in ipairs(ARGV) do redis.call('get', k) end",
            "local text = '\\\\' redis.call('get', 'b') --'",
            "--[ no long comment\rredis.call('get', 'b')",
        ] {
            assert!(!keeps_to_its_key(source.as_bytes()), "{source}");
        }
    }

    #[test]
    fn deletes_are_ignored_only_if_each_is_a_statement_whose_error_ends_the_script() {
        let rows = [
            (
                "for _, k in pairs(redis.call('keys', '*')) do redis.call('del', k) end",
                true,
            ),
            ("n = n + 1 redis.call(\"UNLINK\", k)", true),
            ("n = n + redis.call('del', k)", false),
            ("if redis.call('DEL', k) == 1 then end", false),
            ("return {1; redis.call('del', k)}", false),
            ("return redis.call(name, k)", false),
            ("return redis.call('d' .. 'el', k)", false),
            ("return redis.call('\\100el', k)", false),
            ("local call = redis.call", false),
            (
                "for _, k in ipairs(ARGV) do local ok, _ = pcall(redis.call, 'DEL', k) end",
                true,
            ),
            ("local ok, _ = pcall(redis.call, 'DEL', k) return _", false),
            ("redis.pcall('del', k)", false),
            ("pcall(function() redis.call('del', k) end)", false),
        ];
        for (source, expected) in rows {
            assert_eq!(ignores_deletes(source.as_bytes()), expected, "{source}");
        }
    }

    #[test]
    fn no_letter_of_any_source_but_comments_and_spaces_is_lost() {
        let parts = [
            "[",
            "]",
            "=",
            "'",
            "\"",
            "\\",
            "é",
            "k",
            " ",
            "local ",
            "KEYS[1]",
            "redis.call(",
        ];
        let mut random = fastrand::Rng::with_seed(65);
        for _ in 0..5000 {
            let source: String = (0..9).map(|_| parts[random.usize(..parts.len())]).collect();
            assert_eq!(
                tokens(&source).concat().replace(' ', ""),
                source.replace(' ', "")
            );
            keeps_to_its_key(source.as_bytes());
        }
    }
}
