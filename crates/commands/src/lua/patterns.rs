//! Lua's own search for a pattern cannot be interrupted, may take exponential time, and recurses without
//! a limit. So each search is rehearsed here, step for step and under the script's limits. Lua then
//! repeats one that is known to end, and reports a malformed pattern where the rehearsal has stopped.

use mlua::{Lua, LuaString, Value};

use super::meter::ScriptMeter;
use crate::dynamo::command::ScriptLimit;

/// The deepest recursion, as in later versions of Lua.
const MAX_DEPTH: usize = 200;

/// The time is checked after so many steps.
const STEPS: usize = 4096;

/// Why a search ends early.
enum MatchEnd {
    Malformed,
    Stopped(mlua::Error),
}

struct PatternSearch<'a> {
    text: &'a [u8],
    /// Where each capture begins, and where it ends if it is closed.
    captures: Vec<(usize, Option<usize>)>,
    steps: usize,
    meter: &'a ScriptMeter,
}

/// Rehearses `find` (`plain` or `first`), `match` (`first`), `gmatch` or `gsub`. Returns the number of matches.
pub(super) fn rehearse(
    lua: &Lua,
    meter: &ScriptMeter,
    (text, pattern, from, how): (Value, Value, Value, LuaString),
) -> mlua::Result<usize> {
    let Some((text, pattern)) = lua.coerce_string(text)?.zip(lua.coerce_string(pattern)?) else {
        return Ok(0);
    };
    let (text, pattern, from) = (
        text.as_bytes(),
        pattern.as_bytes(),
        lua.coerce_number(from)?.unwrap_or(1.0),
    );
    // Beyond this, Lua's conversion wraps around.
    if from.is_nan() || from.abs() > 1e15 {
        return Err(meter.exceed(ScriptLimit::Memory));
    }
    #[expect(
        clippy::cast_possible_truncation,
        reason = "Lua drops the fraction too"
    )]
    let from = from as isize;
    let start = if from < 0 {
        text.len().saturating_add_signed(from)
    } else {
        from.cast_unsigned().saturating_sub(1)
    };
    let mut search = PatternSearch {
        text: &text,
        captures: Vec::new(),
        steps: 0,
        meter,
    };
    match search.all(&pattern, start.min(text.len()), &how.as_bytes()) {
        Ok(count) => Ok(count),
        Err(MatchEnd::Malformed) => Ok(text.len()),
        Err(MatchEnd::Stopped(error)) => Err(error),
    }
}

impl PatternSearch<'_> {
    fn all(&mut self, whole: &[u8], mut at: usize, how: &[u8]) -> Result<usize, MatchEnd> {
        // To Lua, a pattern ends at a zero byte, and one without special bytes before that is plain for `find`.
        let pattern = whole.split(|byte| *byte == 0).next().unwrap_or_default();
        let (is_plain, mut count) = (how == b"plain", 0);
        if is_plain || pattern.len() < whole.len() {
            for rest in (at..self.text.len()).filter_map(|at| self.text.get(at..)) {
                let same = rest.iter().zip(whole).take_while(|(a, b)| a == b).count();
                self.spend(1 + same)?;
                if same == whole.len() {
                    break;
                }
            }
        }
        let anchored = pattern.strip_prefix(b"^").filter(|_| how != b"gmatch");
        while !is_plain && at <= self.text.len() {
            self.captures.clear();
            let end = self.end_of(at, anchored.unwrap_or(pattern), 0)?;
            count += usize::from(end.is_some());
            if anchored.is_some() || end.is_some() && how == b"first" {
                break;
            }
            at = end.unwrap_or(0).max(at + 1);
        }
        Ok(count)
    }

    fn spend(&mut self, steps: usize) -> Result<(), MatchEnd> {
        self.steps += steps;
        if self.steps >= STEPS {
            self.steps = 0;
            self.meter.check().map_err(MatchEnd::Stopped)?;
        }
        Ok(())
    }

    /// Where a match from `at` ends.
    fn end_of(
        &mut self,
        mut at: usize,
        mut pattern: &[u8],
        depth: usize,
    ) -> Result<Option<usize>, MatchEnd> {
        if depth > MAX_DEPTH {
            return Err(MatchEnd::Stopped(self.meter.exceed(ScriptLimit::Depth)));
        }
        loop {
            self.spend(1)?;
            let rest = self.text.get(at..).unwrap_or_default();
            let (length, later) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok(rest.is_empty().then_some(at)),
                [b'(' | b')', ..] => return self.capture(at, pattern, depth + 1),
                [b'%', b'b', opening, closing, later @ ..] => {
                    (self.balanced(rest, (*opening, *closing))?, later)
                }
                [b'%', b'b', ..] => return Err(MatchEnd::Malformed),
                [b'%', b'f', later @ ..] => {
                    let (set, later) = self.class(later)?;
                    let byte = |at: Option<usize>| {
                        at.and_then(|at| self.text.get(at)).copied().unwrap_or(0)
                    };
                    (
                        (!accepts(set, byte(at.checked_sub(1))) && accepts(set, byte(Some(at))))
                            .then_some(0),
                        later,
                    )
                }
                [b'%', digit @ b'0'..=b'9', later @ ..] => {
                    let capture = digit
                        .checked_sub(b'1')
                        .and_then(|number| self.captures.get(usize::from(number)));
                    let Some(&(from, Some(to))) = capture else {
                        return Err(MatchEnd::Malformed);
                    };
                    let captured = self.text.get(from..to);
                    self.spend(captured.map_or(0, <[u8]>::len))?;
                    (
                        captured.filter(|it| rest.starts_with(it)).map(<[u8]>::len),
                        later,
                    )
                }
                _ => match self.class(pattern)? {
                    (class, [kind @ (b'?' | b'*' | b'+' | b'-'), later @ ..]) => {
                        return self.repeat(at, (class, *kind), later, depth + 1);
                    }
                    (class, later) => (
                        rest.first()
                            .filter(|byte| accepts(class, **byte))
                            .map(|_| 1),
                        later,
                    ),
                },
            };
            let Some(length) = length else {
                return Ok(None);
            };
            (at, pattern) = (at + length, later);
        }
    }

    fn capture(
        &mut self,
        at: usize,
        pattern: &[u8],
        depth: usize,
    ) -> Result<Option<usize>, MatchEnd> {
        let before = self.captures.clone();
        let later = match pattern {
            // A position equals no text.
            [b'(', b')', later @ ..] => {
                self.captures.push((1, Some(0)));
                later
            }
            [b'(', later @ ..] => {
                self.captures.push((at, None));
                later
            }
            [_, later @ ..] => {
                let open = self.captures.iter_mut().rfind(|(_, end)| end.is_none());
                open.ok_or(MatchEnd::Malformed)?.1 = Some(at);
                later
            }
            [] => pattern,
        };
        let end = self.end_of(at, later, depth)?;
        if end.is_none() {
            self.captures = before;
        }
        Ok(end)
    }

    fn repeat(
        &mut self,
        at: usize,
        (class, kind): (&[u8], u8),
        later: &[u8],
        depth: usize,
    ) -> Result<Option<usize>, MatchEnd> {
        let mut taken = 0;
        loop {
            self.spend(class.len())?;
            if kind == b'-'
                && let Some(end) = self.end_of(at + taken, later, depth)?
            {
                return Ok(Some(end));
            }
            if kind == b'?' && taken == 1
                || !self
                    .text
                    .get(at + taken)
                    .is_some_and(|byte| accepts(class, *byte))
            {
                break;
            }
            taken += 1;
        }
        for taken in (usize::from(kind == b'+')..=taken)
            .rev()
            .filter(|_| kind != b'-')
        {
            if let Some(end) = self.end_of(at + taken, later, depth)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// The length of the text from an opening byte to its closing one.
    fn balanced(
        &mut self,
        text: &[u8],
        (opening, closing): (u8, u8),
    ) -> Result<Option<usize>, MatchEnd> {
        let mut open = usize::from(text.first() == Some(&opening));
        for (at, byte) in text.iter().enumerate().skip(1).take(open * text.len()) {
            self.spend(1)?;
            open = if *byte == closing {
                open - 1
            } else {
                open + usize::from(*byte == opening)
            };
            if open == 0 {
                return Ok(Some(at + 1));
            }
        }
        Ok(None)
    }

    /// Splits off the class of one byte.
    fn class<'p>(&mut self, pattern: &'p [u8]) -> Result<(&'p [u8], &'p [u8]), MatchEnd> {
        let mut length = 1 + usize::from(pattern.starts_with(b"%") || pattern.starts_with(b"[^"));
        while pattern.starts_with(b"[") {
            length += 1 + usize::from(*pattern.get(length).ok_or(MatchEnd::Malformed)? == b'%');
            if pattern.get(length) == Some(&b']') {
                length += 1;
                break;
            }
        }
        self.spend(length)?;
        pattern.split_at_checked(length).ok_or(MatchEnd::Malformed)
    }
}

fn accepts(class: &[u8], byte: u8) -> bool {
    let (mut set, is_negated) = match class {
        [b'.'] => return true,
        [b'%', name] => return is_named(*name, byte),
        [b'[', b'^', set @ .., _] => (set, true),
        [b'[', set @ .., _] => (set, false),
        _ => return class == [byte],
    };
    loop {
        let is_member;
        (is_member, set) = match set {
            [] => return is_negated,
            [b'%', name, rest @ ..] => (is_named(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [one, rest @ ..] => (*one == byte, rest),
        };
        if is_member {
            return !is_negated;
        }
    }
}

fn is_named(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b'\t'..=b'\r' | b' '),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member == name.is_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A rehearsal that differs from the search could end where the search does not.
    #[test]
    fn a_rehearsal_finds_as_many_matches_as_lua_does() {
        let parts =
            "a b . %a %d %S [ab] [^a] [a-c%d] []] * + - ? ( ) () %1 %2 %bab %f[a] ^ $ % [ ] 1";
        let (parts, lua, meter) = (
            parts.split(' ').collect::<Vec<_>>(),
            Lua::new(),
            ScriptMeter::default(),
        );
        let gsub: mlua::Function = lua
            .load("return function(s, p) return select(2, s:gsub(p, '')) end")
            .eval()
            .unwrap();
        let (mut random, mut compared) = (fastrand::Rng::with_seed(54), 0);
        meter.start(Duration::from_mins(10), 0);
        for _ in 0..20_000 {
            let pattern: String = (0..random.usize(..7))
                .map(|_| parts[random.usize(..parts.len())])
                .collect();
            let text: String = (0..random.usize(..9))
                .map(|_| random.choice("aab1 ]".chars().collect::<Vec<_>>()).unwrap())
                .collect();
            let mut search = PatternSearch {
                text: text.as_bytes(),
                captures: Vec::new(),
                steps: 0,
                meter: &meter,
            };
            let rehearsed = search.all(pattern.as_bytes(), 0, b"gsub").ok();
            if let Ok(count) = gsub.call::<usize>((&*text, &*pattern)) {
                assert_eq!(rehearsed, Some(count), "{pattern:?} in {text:?}");
                compared += 1;
            }
        }
        assert!(compared > 10_000, "{compared}");
    }
}
