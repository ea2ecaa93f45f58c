//! `GET /v1/`: what a client may ask of a list, and how keys are shown.
//!
//! A key that is text is shown as it is. JSON has no other bytes, so any other key is an object whose
//! `encoded` is the key as a path or a query has it.

#[cfg(test)]
mod tests;

use actix_web::HttpRequest;
use actix_web::http::Method;
use actix_web::web::Bytes;
use serde_json::{Value, json};

use super::access::caller_of;
use super::answer::Object;
use super::api_error::{ApiError, Code, excerpt};
use super::correlation::trace_of;
use super::request_parts::{parameters, positive};
use crate::actors::requests::request::{List, ListAnswer, Options};
use crate::dynamo::key::MAX_KEY_BYTES;
use crate::dynamo::listing::KeyRange;
use crate::dynamo::version::Clock;
use crate::text::percent_encoded;
use crate::wire::clock::ClockCodec;

/// Where keys are listed.
pub(super) const PATH: &str = "/v1/";
/// Keys and prefixes of a page, if a client does not say how many.
const USUAL: usize = 1000;
/// The largest page. A higher limit is reduced to it.
const MOST: usize = 10_000;

/// Parses a list request.
pub(super) fn parse(request: &HttpRequest) -> Result<List, ApiError> {
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        return Err(ApiError::method_not_allowed("GET, HEAD"));
    }
    let caller = caller_of(request);
    let mut list = List {
        range: KeyRange::default(),
        within: Vec::new(),
        limit: USUAL,
        with_values: false,
        with_estimate: false,
        options: Options {
            quorum: None,
            strict: false,
            trace: trace_of(request),
            user: caller.as_ref().map(|caller| caller.name.clone()),
        },
    };
    let (mut given, mut after) = (Vec::new(), None);
    // As a form has it: so libraries write a space in a query.
    let query = request
        .uri()
        .query()
        .unwrap_or_default()
        .replace('+', "%20");
    for parameter in parameters(&query) {
        let (name, value) = parameter?;
        let invalid = || Code::ParameterInvalid.about(excerpt(&name));
        match &name[..] {
            b"quorum" => list.options.quorum = Some(positive("quorum", &value)?),
            b"mode" if value == b"strict" => list.options.strict = true,
            b"limit" => list.limit = positive("limit", &value)?.min(MOST),
            b"values" if value == b"true" => list.with_values = true,
            b"estimate" if value == b"true" => list.with_estimate = true,
            b"values" | b"estimate" if value == b"false" => {}
            b"prefix" | b"after" | b"delimiter" if value.len() > MAX_KEY_BYTES => {
                return Err(invalid());
            }
            b"prefix" => list.range.prefix = value.into(),
            b"after" => after = Some(value.into()),
            b"delimiter" if !value.is_empty() => list.range.delimiter = value.into(),
            b"mode" | b"values" | b"estimate" | b"delimiter" => return Err(invalid()),
            other => return Err(Code::ParameterUnknown.about(excerpt(other))),
        }
        if given.contains(&name) {
            return Err(Code::ParameterRepeated.about(excerpt(&name)));
        }
        given.push(name);
    }
    let asked = &list.range.prefix;
    list.within = match caller {
        None => vec![asked.clone()],
        Some(caller) => caller
            .readable(asked)
            .into_iter()
            .map(Bytes::from)
            .collect(),
    };
    if list.within.is_empty() {
        return Err(
            Code::Forbidden.saying("The token does not grant read for any such key".to_owned())
        );
    }
    list.range.base = asked.len();
    if let Some(after) = after {
        list.range.go_on(after);
    }
    Ok(list)
}

/// A page as its client gets it. Prefixes are there if they were asked for.
pub(super) fn shown(page: &ListAnswer, with_prefixes: bool, clocks: &ClockCodec) -> Object {
    let keys = page.keys.iter().map(|listed| {
        let key = listed.key.as_bytes();
        let shown = Object::default()
            .with("key", name(key))
            .with("siblings", listed.siblings)
            .with("bytes", listed.bytes);
        match &listed.state {
            None => shown.with_expiries(listed.expiries.iter().copied()),
            Some(state) => {
                let clock = clocks.encode(&listed.key, &Clock::of(state));
                shown.with_values(state).with_clock(&clock)
            }
        }
    });
    let mut body = Object::default().with_all("keys", keys);
    if with_prefixes {
        let prefixes: Vec<Value> = page.prefixes.iter().map(|prefix| name(prefix)).collect();
        body = body.with("prefixes", prefixes);
    }
    if let Some(estimate) = page.estimate {
        body = body.with("estimate", estimate);
    }
    match &page.next {
        None => body,
        Some(next) => body.with("next", name(next)),
    }
}

/// A key, or the beginning of one.
fn name(key: &[u8]) -> Value {
    match std::str::from_utf8(key) {
        Ok(text) => text.into(),
        Err(_no_text) => json!({ "encoded": percent_encoded(key, b"") }),
    }
}
