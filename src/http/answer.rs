//! JSON answers. Clients' values are returned exactly as written, so an answer that contains them
//! is assembled from bytes without parsing them.

use std::collections::BTreeSet;
use std::fmt::Write;

use actix_web::HttpResponse;
use actix_web::http::header::{ETAG, HeaderName};
use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use crate::clock::Stamp;
use crate::dynamo::quorum::Acks;
use crate::dynamo::record::{Entries, Shape, ShownValue, State, ValueType};
use crate::text::write_all;
use crate::wire::value::{conflicts, json};

/// The header that tells how many replicas have acknowledged an answer.
pub(super) const ACKS: &str = "x-quorate-acks";

/// A JSON object to which fields are added in order.
#[derive(Debug, Clone)]
pub(super) struct Object(Vec<u8>);

impl Default for Object {
    /// Reserves space for a clock and a short value.
    fn default() -> Self {
        Self(Vec::with_capacity(512))
    }
}

impl Object {
    /// Adds a text or a number.
    #[expect(
        clippy::expect_used,
        reason = "writing a JSON value to memory cannot fail"
    )]
    pub(super) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.name(name);
        serde_json::to_writer(&mut self.0, &value.into()).expect("a JSON value");
        self
    }

    /// Adds `clock`. A token is base64, which needs no escapes.
    pub(super) fn with_clock(mut self, token: &str) -> Self {
        self.name("clock");
        for part in ["\"", token, "\""] {
            self.0.extend_from_slice(part.as_bytes());
        }
        self
    }

    /// Adds `value` for the values of a record, and what else there is to say of them. A huge key has `huge` and `entries` in
    /// the place of `value`.
    pub(super) fn with_values(mut self, state: &State) -> Self {
        let values = state.values();
        if state.huge().is_some() {
            let typed = self
                .with_types(&state.types())
                .with_expiries(values.iter().map(|value| value.expires));
            return typed
                .with("huge", true)
                .with("entries", state.entry_count());
        }
        self.name("value");
        write_all(&mut self.0, *b"[]", values.iter(), |out, value| {
            // A plain value keeps the white space around it, such as the last line break of a file.
            out.extend_from_slice(json(value.shape).trim_ascii());
        });
        self = self
            .with_types(&state.types())
            .with_conflicts(&state.entries);
        self.with_expiries(values.iter().map(|value| value.expires))
    }

    /// The same with only these members or fields of a set or a map, and `entries`, the number of all.
    pub(super) fn with_entries(mut self, state: &State, names: &[Bytes]) -> Self {
        let (values, names) = (state.values(), BTreeSet::from_iter(names));

        let mut part = state.entries.clone();
        part.items.retain(|item| names.contains(&item.slot.name));
        self.name("value");
        write_all(&mut self.0, *b"[]", values.iter(), |out, value| {
            let shape = match value.shape {
                Shape::Entries(of, _) => Shape::Entries(of, &part),
                whole @ (Shape::Plain(_) | Shape::Counter(_)) => whole,
            };
            out.extend_from_slice(json(shape).trim_ascii());
        });
        let expiries = values.iter().map(|value| value.expires);
        self = self.with_types(&state.types()).with_conflicts(&part);
        self.with_expiries(expiries)
            .with("entries", state.entry_count())
    }

    /// Adds the part of a set, a map, a list or a stream that follows a cursor, and the cursor of the next part if there is one.
    pub(super) fn with_part(mut self, state: &State, after: &Bytes) -> Self {
        let [
            ShownValue {
                shape: Shape::Entries(of, _),
                expires,
                ..
            },
        ] = state.values()[..]
        else {
            return self.with_values(state);
        };
        self.name("value");
        self.0.extend(
            [
                &b"["[..],
                &json(Shape::Entries(of, &state.part_after(after))),
                b"]",
            ]
            .concat(),
        );
        self = self
            .with_types(&[Some(of)])
            .with_expiries(std::iter::once(expires));
        match state.huge().and_then(|it| it.next.as_ref()) {
            Some(next) => self.with("next", String::from_utf8_lossy(next)),
            None => self,
        }
    }

    /// Adds `written`, the time of each value's last write, if `is_wanted`. See [`State::last_written`] for `names`.
    pub(super) fn with_written(self, is_wanted: bool, state: &State, names: &[Bytes]) -> Self {
        if !is_wanted {
            return self;
        }
        let values = state.values();
        let times = values.iter().map(|value| state.last_written(value, names));
        let times = times.map(|time| time.map(|time| Stamp(time).to_string()));
        self.with("written", times.collect::<Value>())
    }

    fn with_conflicts(mut self, entries: &Entries) -> Self {
        if let Some(fields) = conflicts(entries) {
            self.name("conflicts");
            self.0.extend_from_slice(&fields);
        }
        self
    }

    /// Adds the `type` of a counter, a set or a map, or the `types` of a conflict that has one.
    pub(super) fn with_types(self, types: &[Option<ValueType>]) -> Self {
        let name = |of: &Option<ValueType>| of.map(ValueType::as_str);
        match types {
            [] => self,
            [only] => self.with("type", name(only)),
            all => self.with("types", all.iter().map(name).collect::<Value>()),
        }
    }

    /// Adds `expires`, the expiry time of each value, if any value has one.
    pub(super) fn with_expiries(
        mut self,
        expiries: impl Iterator<Item = Option<u64>> + Clone,
    ) -> Self {
        if expiries.clone().all(|end| end.is_none()) {
            return self;
        }
        let mut shown = String::with_capacity(32);
        for (at, end) in expiries.enumerate() {
            shown.push(if at == 0 { '[' } else { ',' });
            let _never_fails = match end {
                None => shown.write_str("null"),
                Some(end) => write!(shown, "\"{}\"", Stamp(end)),
            };
        }
        self.name("expires");
        self.0.extend_from_slice(shown.as_bytes());
        self.0.push(b']');
        self
    }

    /// Adds the fields of a finished object to one that has fields.
    pub(super) fn with_fields_of(mut self, object: &[u8]) -> Self {
        if let [b'{', fields @ .., b'}'] = object.trim_ascii_end() {
            self.0.push(b',');
            self.0.extend_from_slice(fields);
        }
        self
    }

    /// Adds an array of objects.
    pub(super) fn with_all(mut self, name: &str, items: impl Iterator<Item = Self>) -> Self {
        self.name(name);
        self.0.push(b'[');
        for (at, item) in items.enumerate() {
            let separator: &[u8] = if at == 0 { b"" } else { b"," };
            self.0.extend_from_slice(separator);
            self.0.extend_from_slice(&item.0);
            self.0.push(b'}');
        }
        self.0.push(b']');
        self
    }

    /// Ends the object, and its line.
    pub(super) fn finish(mut self) -> Bytes {
        self.0.extend_from_slice(b"}\n");
        self.0.into()
    }

    fn name(&mut self, name: &str) {
        let opening = if self.0.is_empty() { "{" } else { "," };
        for part in [opening, "\"", name, "\":"] {
            self.0.extend_from_slice(part.as_bytes());
        }
    }
}

/// Answers with one line of JSON. Not for answers that contain clients' values.
pub(super) fn line(answer: &impl Serialize) -> HttpResponse {
    match serde_json::to_vec(answer) {
        Ok(mut body) => {
            body.push(b'\n');
            HttpResponse::Ok()
                .content_type("application/json")
                .body(body)
        }
        Err(error) => HttpResponse::InternalServerError().body(error.to_string()),
    }
}

/// The value of [`ACKS`].
pub(super) fn acks_text(acks: Acks) -> String {
    let Acks {
        home,
        incoming,
        hinted,
    } = acks;
    match incoming {
        None => format!("home={home},hinted={hinted}"),
        Some(incoming) => format!("home={home},incoming={incoming},hinted={hinted}"),
    }
}

/// The `ETag` header, which identifies the values of an answer.
pub(super) fn etag(tag: u64) -> (HeaderName, String) {
    (ETAG, format!("\"{tag:016x}\""))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::sibling;
    use crate::dynamo::record::{Body, Sibling};
    use crate::dynamo::version::Context;

    #[test]
    fn values_are_shown_as_they_were_written_and_tombstones_not_at_all() {
        let bodies = [
            Body::Value(Bytes::from_static(b"1e400")),
            Body::Tombstone,
            Body::Value(Bytes::from_static(b"{ \"b\":1, \"a\":-0 }")),
        ];
        let numbered = bodies.into_iter().zip(1..).map(|(b, n)| sibling(n, b));
        let siblings: Vec<Sibling> = numbered.collect();
        let state = State {
            context: Context::from_parts(Vec::new(), siblings.iter().map(|s| s.dot).collect()),
            siblings,
            remembered: Vec::new(),
            ..State::default()
        };
        let siblings = vec![
            sibling(1, Body::Expiring(Bytes::from_static(b"1"), 7)),
            sibling(2, Body::Value(Bytes::from_static(b"2"))),
        ];
        let expiring = State {
            siblings,
            ..state.clone()
        };
        let rows = [
            (state, "{\"value\":[1e400,{ \"b\":1, \"a\":-0 }],\"n\":3}\n"),
            (State::default(), "{\"value\":[],\"n\":3}\n"),
            (
                expiring,
                "{\"value\":[1,2],\"expires\":[\"1970-01-01T00:00:00.007Z\",null],\"n\":3}\n",
            ),
        ];
        for (state, want) in rows {
            let answer = Object::default().with_values(&state).with("n", 3);
            assert_eq!(answer.finish(), want);
        }
    }

    #[test]
    fn an_object_escapes_what_needs_it() {
        let object = Object::default().with("m", "a\"b\u{1b}").with("n", 3);
        assert_eq!(object.finish(), "{\"m\":\"a\\\"b\\u001b\",\"n\":3}\n");
    }

    #[test]
    fn acks_name_both_owner_sets_while_there_are_two() {
        for (incoming, text) in [
            (None, "home=2,hinted=1"),
            (Some(0), "home=2,incoming=0,hinted=1"),
            (Some(3), "home=2,incoming=3,hinted=1"),
        ] {
            let (home, hinted) = (2, 1);
            let acks = Acks {
                home,
                incoming,
                hinted,
            };
            assert_eq!(acks_text(acks), text);
        }
    }
}
