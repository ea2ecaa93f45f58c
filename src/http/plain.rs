//! `/kv/{key}`: the body is the value, of any type, and the key is the rest of the path.
//!
//! Records hold JSON. Any other value is stored as an object with its media type and base64 bytes,
//! as `/v1/` shows it. Every object of exactly this form is such a value, so merges, copies and
//! imports need no special case.

use std::borrow::Cow;

use actix_web::http::StatusCode;
use actix_web::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderMap, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};
use actix_web::{HttpResponse, HttpResponseBuilder};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::answer::Object;
use super::api_error::{ApiError, Code};
use super::body;
use crate::clock::Stamp;
use crate::dynamo::version::State;
use crate::limits::Limits;

/// The path prefix of plain values.
pub(super) const PATH: &str = "/kv/";
/// The header for the clock of an answer or a write.
pub(super) const CLOCK: &str = "x-quorate-clock";

/// The header for a value's expiry time. `Expires` would let caches keep the value until then,
/// although it may change.
const EXPIRES: &str = "x-quorate-expires";

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const UNKNOWN: &str = "application/octet-stream";

/// The stored form of a value that is not JSON.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Typed<'a> {
    #[serde(rename = "type", borrow)]
    media: Cow<'a, str>,
    #[serde(borrow)]
    base64: Cow<'a, str>,
}

/// Converts a body to the JSON value that a record stores.
pub(super) fn stored(
    headers: &HeaderMap,
    body: &Bytes,
    limits: &Limits,
) -> Result<Bytes, ApiError> {
    body::check_encoding(headers)?;
    let media = headers.get(CONTENT_TYPE).map(HeaderValue::to_str);
    let media = media.unwrap_or(Ok(UNKNOWN));
    let media = media.or(Err(Code::ContentTypeUnsupported))?;
    let value = if body::is_json(media) {
        body::check_depth(body, limits.body_depth)?;
        let value: &RawValue = serde_json::from_slice(body).map_err(|error| {
            let (line, column) = (error.line().max(1), error.column().max(1));
            Code::BodyInvalid.saying(format!(
                "The body is not JSON, as its content type says: see line {line}, column {column}"
            ))
        })?;
        body.slice_ref(value.get().as_bytes())
    } else {
        let typed = Typed {
            media: media.into(),
            base64: STANDARD.encode(body).into(),
        };
        serde_json::to_vec(&typed)?.into()
    };
    if value.len() > limits.value_bytes {
        return Err(Code::ValueTooLarge.into());
    }
    Ok(value)
}

/// Answers with the only value, or with all of them and the clock that covers them.
pub(super) fn answer(mut found: HttpResponseBuilder, state: &State, clock: &str) -> HttpResponse {
    found.insert_header((CLOCK, clock));
    let [(sibling, value)] = state.live()[..] else {
        let body = Object::default().with_values(state).with_clock(clock);
        return found
            .status(StatusCode::MULTIPLE_CHOICES)
            .body(body.finish());
    };
    if let Some(expires) = sibling.body.expires() {
        found.insert_header((EXPIRES, Stamp(expires).to_string()));
    }
    let (media, value) = shown(value);
    found.insert_header((CONTENT_TYPE, media));
    // A stored HTML page must not run scripts with its reader's rights.
    found.insert_header((CONTENT_SECURITY_POLICY, "sandbox"));
    found.insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"));
    found.body(value)
}

/// A value as it was written, and its media type.
fn shown(value: &Bytes) -> (HeaderValue, Bytes) {
    typed(value).unwrap_or_else(|| (JSON, value.clone()))
}

fn typed(value: &[u8]) -> Option<(HeaderValue, Bytes)> {
    let typed: Typed<'_> = serde_json::from_slice(value).ok()?;
    let media = HeaderValue::from_str(&typed.media).ok()?;
    let is_media = typed.media.contains('/');
    let bytes = STANDARD.decode(&*typed.base64).ok()?;
    is_media.then(|| (media, bytes.into()))
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;
    use crate::dynamo::seeds;

    fn store(media: Option<&str>, body: &[u8]) -> Result<Bytes, Code> {
        let mut request = TestRequest::put();
        if let Some(media) = media {
            request = request.insert_header((CONTENT_TYPE, media));
        }
        let (request, body) = (request.to_http_request(), Bytes::copy_from_slice(body));
        stored(request.headers(), &body, &Limits::default()).map_err(|error| error.code())
    }

    #[test]
    fn every_value_comes_back_with_its_type() {
        let json = Some("application/json");
        // Columns: content type, body, stored value, and the content type of the answer.
        let rows: [(Option<&str>, &[u8], &str, &str); 7] = [
            (
                json,
                b" {\"a\": 1e400}\n",
                "{\"a\": 1e400}",
                "application/json",
            ),
            (json, b"\"\"", "\"\"", "application/json"),
            (
                None,
                b"{}",
                r#"{"type":"application/octet-stream","base64":"e30="}"#,
                "application/octet-stream",
            ),
            (
                Some("image/png"),
                b"\x89PNG",
                r#"{"type":"image/png","base64":"iVBORw=="}"#,
                "image/png",
            ),
            (
                Some("text/plain; charset=\"x\""),
                b"",
                r#"{"type":"text/plain; charset=\"x\"","base64":""}"#,
                "text/plain; charset=\"x\"",
            ),
            // As another client or an import writes it.
            (
                json,
                br#"{ "base64": "aGk=", "type": "text/plain" }"#,
                r#"{ "base64": "aGk=", "type": "text/plain" }"#,
                "text/plain",
            ),
            // An application's own JSON: `type` is not a media type.
            (
                json,
                br#"{"type":"greeting","base64":"aGk="}"#,
                r#"{"type":"greeting","base64":"aGk="}"#,
                "application/json",
            ),
        ];
        for (media, body, want, shown_as) in rows {
            let value = store(media, body).unwrap();
            assert_eq!(value, want);
            let (media, bytes) = shown(&value);
            assert_eq!(media, shown_as);
            if !want.contains("aGk=") {
                assert_eq!(bytes, body.trim_ascii());
            }
        }
    }

    #[test]
    fn any_bytes_come_back_or_are_too_many() {
        for seed in seeds(200) {
            let length = usize::try_from(seed % 100).unwrap();
            let bytes: Vec<u8> = (0..length)
                .map(|i| (seed >> (i % 57)).to_le_bytes()[0])
                .collect();
            let value = store(Some("a/b"), &bytes).unwrap();
            assert_eq!(
                shown(&value),
                (HeaderValue::from_static("a/b"), bytes.into())
            );
            // A malformed stored value must not cause a panic.
            shown(&value.slice(..value.len() - length.min(9)));
        }
        let most = vec![0; Limits::default().value_bytes * 3 / 4];
        assert_eq!(
            store(None, &most).map(|value| value.len()),
            Err(Code::ValueTooLarge)
        );
        assert!(store(None, &most[100..]).is_ok());
        assert_eq!(
            store(Some("application/json"), b"{\"a\":}"),
            Err(Code::BodyInvalid)
        );
        assert_eq!(store(Some("application/json"), b""), Err(Code::BodyInvalid));
    }
}
