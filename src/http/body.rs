//! Reads request bodies within limits of size and time, and parses them strictly. Values keep the
//! bytes that the client sent.

use std::fmt;
use std::time::Duration;

use actix_web::error::PayloadError;
use actix_web::http::header::{self, HeaderMap};
use actix_web::web::{Bytes, BytesMut, Payload};
use futures_util::StreamExt;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::api_error::{ApiError, Code, excerpt};

/// The accepted charset names: UTF-8, and its subset ASCII.
const UTF8: [&str; 3] = ["utf-8", "utf8", "us-ascii"];

/// This exceeds the fields of any valid request, so the first unknown or repeated field is kept.
const FIELDS: usize = 16;

/// The length of the body according to the head.
pub(super) fn announced(headers: &HeaderMap) -> Option<usize> {
    let length = headers.get(header::CONTENT_LENGTH)?;
    length.to_str().ok()?.trim().parse().ok()
}

/// Whether the head announces a body beyond the limit.
pub(super) fn announces_too_much(headers: &HeaderMap, limit: usize) -> bool {
    // A length that is not a number, or overflows `usize`, counts as too large.
    headers.contains_key(header::CONTENT_LENGTH)
        && announced(headers).is_none_or(|length| length > limit)
}

/// The refusal of a body above the limit.
pub(super) fn too_large(limit: usize) -> ApiError {
    Code::BodyTooLarge.about(format_args!("the limit is {limit} bytes"))
}

/// Reads the whole body, within `limit` bytes and `timeout`.
pub(super) async fn read(
    headers: &HeaderMap,
    payload: Payload,
    limit: usize,
    timeout: Duration,
) -> Result<Bytes, ApiError> {
    if announces_too_much(headers, limit) {
        return Err(too_large(limit));
    }
    match tokio::time::timeout(timeout, collect(payload, limit)).await {
        Ok(outcome) => outcome,
        Err(_elapsed) => Err(Code::BodyTimeout.into()),
    }
}

async fn collect(mut payload: Payload, limit: usize) -> Result<Bytes, ApiError> {
    let mut body = BytesMut::new();
    while let Some(part) = payload.next().await {
        let part = match part {
            Ok(part) => part,
            // The body has waited for memory in vain.
            Err(PayloadError::Overflow) => return Err(Code::Overloaded.into()),
            Err(_) => return Err(Code::BodyIncomplete.into()),
        };
        if body.len() + part.len() > limit {
            return Err(too_large(limit));
        }
        body.extend_from_slice(&part);
    }
    Ok(body.freeze())
}

/// The body must be declared as plain JSON in UTF-8.
pub(super) fn check_declared(headers: &HeaderMap) -> Result<(), ApiError> {
    check_encoding(headers)?;
    match headers.get(header::CONTENT_TYPE) {
        Some(one) if one.to_str().is_ok_and(is_json) => Ok(()),
        None | Some(_) => Err(Code::ContentTypeUnsupported.into()),
    }
}

/// The body must not be compressed or otherwise encoded.
pub(super) fn check_encoding(headers: &HeaderMap) -> Result<(), ApiError> {
    let identity = |v: &header::HeaderValue| v.as_bytes().eq_ignore_ascii_case(b"identity");
    if headers.get_all(header::CONTENT_ENCODING).all(identity) {
        return Ok(());
    }
    Err(Code::ContentEncodingUnsupported.into())
}

/// Whether this is the type of plain JSON in UTF-8.
pub(super) fn is_json(content_type: &str) -> bool {
    is_in_utf8("application/json", content_type)
}

/// Whether the content type is `media`, and names no other charset than UTF-8.
pub(super) fn is_in_utf8(media: &str, content_type: &str) -> bool {
    let mut parts = content_type.split(';').map(str::trim);
    let is_media = parts.next().is_some_and(|t| t.eq_ignore_ascii_case(media));
    // JSON has no parameters (RFC 8259, section 11), but some clients send a charset.
    let fits = |parameter: &str| {
        let (name, value) = parameter.split_once('=').unwrap_or_default();
        let value = value.trim().trim_matches(['"', '\'']);
        let is_utf8 = UTF8.iter().any(|name| value.eq_ignore_ascii_case(name));
        is_utf8 || !name.trim_end().eq_ignore_ascii_case("charset")
    };
    is_media && parts.all(fits)
}

/// The body must not be nested deeper than this.
pub(super) fn check_depth(json: &[u8], limit: usize) -> Result<(), ApiError> {
    if is_deeper_than(json, limit) {
        return Err(Code::BodyTooDeep.about(format_args!("the limit is {limit} levels")));
    }
    Ok(())
}

/// Whether brackets outside of strings are nested deeper than `limit`. Accepts any bytes.
fn is_deeper_than(json: &[u8], limit: usize) -> bool {
    // Most bodies have fewer brackets than the limit. Counting them takes a tenth of the time.
    let opening = |byte: &&u8| matches!(byte, b'[' | b'{');
    if json.iter().filter(opening).count() <= limit {
        return false;
    }
    let (mut depth, mut in_text, mut escaped) = (0_usize, false, false);
    for byte in json {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_text => escaped = true,
            b'"' => in_text = !in_text,
            b'[' | b'{' if !in_text => depth += 1,
            b']' | b'}' if !in_text => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth > limit {
            return true;
        }
    }
    false
}

/// The fields of a JSON object. Each must be known, and appear only once.
pub(super) fn fields(
    json: &[u8],
    is_known: impl Fn(&str) -> bool,
) -> Result<Vec<(String, &RawValue)>, ApiError> {
    let Fields::<FIELDS>(fields) = serde_json::from_slice(json)?;
    for (i, (name, _)) in fields.iter().enumerate() {
        if !is_known(name) {
            return Err(Code::FieldUnknown.about(excerpt(name.as_bytes())));
        }
        if fields.iter().take(i).any(|(before, _)| before == name) {
            return Err(Code::FieldRepeated.about(excerpt(name.as_bytes())));
        }
    }
    Ok(fields)
}

/// All fields of a JSON object, repeated ones too; `None` if it is not an object.
pub(super) fn all_fields(json: &RawValue) -> Option<Vec<(String, &RawValue)>> {
    let Fields::<{ usize::MAX }>(fields) = serde_json::from_str(json.get()).ok()?;
    Some(fields)
}

/// The first fields of an object.
struct Fields<'a, const MOST: usize>(Vec<(String, &'a RawValue)>);

impl<'de, const MOST: usize> Deserialize<'de> for Fields<'de, MOST> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Collect)
    }
}

struct Collect<const MOST: usize>;

impl<'de, const MOST: usize> Visitor<'de> for Collect<MOST> {
    type Value = Fields<'de, MOST>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some(field) = map.next_entry()? {
            if fields.len() < MOST {
                fields.push(field);
            }
        }
        Ok(Fields(fields))
    }
}
