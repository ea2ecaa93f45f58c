//! `/kv/{key}`: the body is the value, of any type, and the key is the rest of the path.
//!
//! Records hold JSON. Any other value is stored as an object with its media type and base64 bytes,
//! as `/v1/` shows it. Every object of exactly this form is such a value, so merges, copies and
//! imports need no special case. `clients/stored-values.json` has the cases of this rule, for the
//! server, the console and the clients.

use std::collections::BTreeMap;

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
use super::api_error::{ApiError, Code, excerpt};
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

const JSON: &str = "application/json";
const UNKNOWN: &str = "application/octet-stream";
/// The longest media type. Proxies and clients limit the size of an answer's headers.
const MEDIA_BYTES: usize = 1024;

/// The stored form of a value that is not JSON.
#[derive(Serialize)]
struct Typed<'a> {
    #[serde(rename = "type")]
    media: &'a str,
    base64: String,
}

/// The fields of [`Typed`]. Parsing any other object ends at its first other field.
#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
enum TypedField {
    Type,
    Base64,
}

/// Converts a body to the JSON value that a record stores.
pub(super) fn stored(
    headers: &HeaderMap,
    body: &Bytes,
    limits: &Limits,
) -> Result<Bytes, ApiError> {
    body::check_encoding(headers)?;
    let media = declared(headers)?;
    let wrapped = |media| {
        let base64 = STANDARD.encode(body);
        serde_json::to_vec(&Typed { media, base64 }).map(Bytes::from)
    };
    let value = if body::is_json(media) {
        body::check_depth(body, limits.body_depth)?;
        serde_json::from_slice::<&RawValue>(body).map_err(|error| {
            let (line, column) = (error.line().max(1), error.column().max(1));
            Code::BodyInvalid.saying(format!(
                "The body is not JSON, as its content type says: see line {line}, column {column}"
            ))
        })?;
        // JSON that has the stored form by chance would come back as other bytes.
        match typed(body) {
            Some(_) => wrapped(JSON)?,
            None => body.clone(),
        }
    } else {
        wrapped(media)?
    };
    if value.len() > limits.value_bytes {
        return Err(Code::ValueTooLarge.into());
    }
    Ok(value)
}

/// The media type of a request's body.
fn declared(headers: &HeaderMap) -> Result<&str, ApiError> {
    let mut given = headers.get_all(CONTENT_TYPE).filter(|one| !one.is_empty());
    let Some(first) = given.next() else {
        return Ok(UNKNOWN);
    };
    let got = match (first.to_str(), given.find(|other| *other != first)) {
        (Ok(media), None) if is_media(media) => return Ok(media),
        (_, None) => format!("\"{}\"", excerpt(first.as_bytes())),
        (_, Some(_)) => "two".to_owned(),
    };
    Err(Code::ContentTypeUnsupported.saying(format!(
        "The content type must be one media type such as image/png, of at most {MEDIA_BYTES} ASCII \
        characters, got {got}"
    )))
}

/// Whether the text has a slash, and passes through a header unchanged.
fn is_media(text: &str) -> bool {
    let is_printable = |byte| matches!(byte, b'\t' | b' '..=b'~');
    let fits = text.len() <= MEDIA_BYTES && text.bytes().all(is_printable);
    fits && text.contains('/') && text.trim_ascii() == text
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
    typed(value).unwrap_or_else(|| (const { HeaderValue::from_static(JSON) }, value.clone()))
}

/// The media type and the bytes, if the value has their stored form.
fn typed(value: &[u8]) -> Option<(HeaderValue, Bytes)> {
    // Of a repeated field the last one counts, as in the parsers of the clients.
    let fields: BTreeMap<TypedField, &RawValue> = serde_json::from_slice(value).ok()?;
    let text = |field| serde_json::from_str::<String>(fields.get(&field)?.get()).ok();
    let media = text(TypedField::Type).filter(|media| is_media(media))?;
    let bytes = STANDARD.decode(text(TypedField::Base64)?).ok()?;
    Some((HeaderValue::from_str(&media).ok()?, bytes.into()))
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
        // Columns: content type, body, stored value, and the content type of the answer.
        let rows: [(Option<&str>, &[u8], &str, &str); 6] = [
            (Some(JSON), b" [1e400]\n", " [1e400]\n", JSON),
            (Some("Application/JSON; charset=utf-8"), b"1", "1", JSON),
            (
                None,
                b"{}",
                r#"{"type":"application/octet-stream","base64":"e30="}"#,
                UNKNOWN,
            ),
            (
                Some(""),
                b"",
                r#"{"type":"application/octet-stream","base64":""}"#,
                UNKNOWN,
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
        ];
        for (media, body, want, shown_as) in rows {
            let value = store(media, body).unwrap();
            assert_eq!(value, want);
            let (media, bytes) = shown(&value);
            assert_eq!((media.to_str().unwrap(), &bytes[..]), (shown_as, body));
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
