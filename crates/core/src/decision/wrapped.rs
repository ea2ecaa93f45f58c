//! Notices a client that sends a whole answer back as its new value.

use crate::dynamo::record::{Body, State};

/// Whether a value is the list of the current values, as a read shows it, apart from white space.
pub fn wraps(body: &Body, state: &State) -> bool {
    let json = body.value().filter(|_| body.media().is_none());
    let list = json.and_then(|value| value.strip_prefix(b"["));
    let Some(list) = list.and_then(|list| list.trim_ascii_end().strip_suffix(b"]")) else {
        return false;
    };
    let (live, is_visible) = (state.live(), |byte: &&u8| !byte.is_ascii_whitespace());
    let shown = live.iter().flat_map(|(_, value)| b",".iter().chain(*value));
    !live.is_empty()
        && shown
            .skip(1)
            .filter(is_visible)
            .eq(list.iter().filter(is_visible))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::sibling;

    #[test]
    fn a_whole_answer_that_is_sent_back_is_noticed() {
        let rows: [(&[&str], &str, bool); 8] = [
            (&[r#""milk""#], r#"["milk"]"#, true),
            (&[r#"{"a":1,"b":2}"#], r#"[ {"a": 1, "b": 2} ]"#, true),
            (&["1", "2"], "[1,2]", true),
            (&["1", "2"], "[1]", false),
            (&[r#""milk""#], r#"["milk","tea"]"#, false),
            (&[r#"["milk"]"#], r#"["milk"]"#, false),
            (&["1"], "1", false),
            (&[], "[]", false),
        ];
        for (before, new, expected) in rows {
            let body = Body::Value(new.as_bytes().to_vec().into());
            let mut there = State::default();
            for (n, value) in (1..).zip(before) {
                (there.siblings).push(sibling(n, Body::Value(value.as_bytes().to_vec().into())));
            }
            assert_eq!(wraps(&body, &there), expected, "{before:?} {new}");
        }
    }
}
