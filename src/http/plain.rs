//! `/kv/{key}`: the body is the value, of any type, and the key is the rest of the path.

use actix_web::http::StatusCode;
use actix_web::http::header::{
    CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderMap, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};
use actix_web::{HttpResponse, HttpResponseBuilder};
use bytes::Bytes;
use serde_json::value::RawValue;

use super::answer::Object;
use super::api_error::{ApiError, Code, excerpt};
use super::body;
use crate::clock::Stamp;
use crate::dynamo::record::{Body, Shape, State};
use crate::limits::{Limits, MEDIA_BYTES};
use crate::wire::value::{self, is_media};

/// The path prefix of plain values.
pub(super) const PATH: &str = "/kv/";
/// The header for the clock of an answer or a write.
pub(super) const CLOCK: &str = "x-quorate-clock";

/// The header for a value's expiry time. `Expires` would let caches keep the value until then,
/// although it may change.
const EXPIRES: &str = "x-quorate-expires";
/// The header for the type of a counter, a set or a map.
const TYPE: &str = "x-quorate-type";

const JSON: &str = "application/json";
const UNKNOWN: &str = "application/octet-stream";

/// Converts a body to the value that a record stores.
pub(super) fn stored(headers: &HeaderMap, body: &Bytes, limits: &Limits) -> Result<Body, ApiError> {
    body::check_encoding(headers)?;
    let mut media = declared(headers)?;
    if body::is_json(media) {
        body::check_depth(body, limits.body_depth)?;
        serde_json::from_slice::<&RawValue>(body).map_err(|error| {
            let (line, column) = (error.line().max(1), error.column().max(1));
            Code::BodyInvalid.saying(format!(
                "The content type is JSON, but the body is not valid JSON: see line {line}, \
                 column {column}"
            ))
        })?;
        // JSON that has the longer form of bytes by chance would come back as those bytes.
        if value::unwrapped(body).is_none() {
            return Ok(value::of_json(body.clone())?);
        }
        media = JSON;
    }
    Ok(value::of_bytes(
        Bytes::copy_from_slice(media.as_bytes()),
        body.clone(),
    )?)
}

/// The media type of a request's body.
fn declared(headers: &HeaderMap) -> Result<&str, ApiError> {
    let Some(given) = headers.get(CONTENT_TYPE).filter(|it| !it.is_empty()) else {
        return Ok(UNKNOWN);
    };
    if let Ok(media) = given.to_str()
        && is_media(media)
    {
        return Ok(media);
    }
    let got = excerpt(given.as_bytes());
    Err(Code::ContentTypeUnsupported.saying(format!(
        "The content type must be one media type such as image/png, of at most {MEDIA_BYTES} ASCII \
        characters, got \"{got}\""
    )))
}

/// Answers with the only value, or with all of them and the clock that covers them.
pub(super) fn answer(
    mut found: HttpResponseBuilder,
    state: &State,
    only: Option<(HeaderValue, Bytes)>,
    clock: &str,
) -> HttpResponse {
    found.insert_header((CLOCK, clock));
    let ([value], Some((media, bytes))) = (&state.values()[..], only) else {
        let body = Object::default().with_values(state).with_clock(clock);
        return found
            .status(StatusCode::MULTIPLE_CHOICES)
            .body(body.finish());
    };
    if let Some(expires) = value.expires {
        found.insert_header((EXPIRES, Stamp(expires).to_string()));
    }
    if let Some(of) = value.shape.value_type() {
        found.insert_header((TYPE, of.as_str()));
    }
    found.insert_header((CONTENT_TYPE, media));
    // A stored HTML page must not run scripts with its reader's rights.
    found.insert_header((CONTENT_SECURITY_POLICY, "sandbox"));
    found.insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"));
    found.body(bytes)
}

/// The media type and the bytes of a state's value, if it has just one.
pub(super) fn only_value(state: &State) -> Option<(HeaderValue, Bytes)> {
    let [value] = state.values()[..] else {
        return None;
    };
    Some(shown(value.shape))
}

/// A value as it was written, and its media type.
fn shown(shape: Shape<'_>) -> (HeaderValue, Bytes) {
    let (media, bytes) = match shape {
        Shape::Plain(Body::Raw { media, bytes, .. }) => (media.clone(), bytes.clone()),
        Shape::Plain(_) | Shape::Counter(_) | Shape::Entries(..) => {
            let json = value::json(shape);
            let bytes = shape
                .value_type()
                .is_none()
                .then(|| value::unwrapped(&json));
            bytes
                .flatten()
                .unwrap_or((Bytes::from_static(JSON.as_bytes()), json))
        }
    };
    let media = HeaderValue::from_maybe_shared(media);
    (
        media.unwrap_or(const { HeaderValue::from_static(UNKNOWN) }),
        bytes,
    )
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::*;
    use crate::dynamo::fixture::seeds;

    fn store(media: Option<&str>, body: &[u8]) -> Result<Body, Code> {
        let mut request = TestRequest::put();
        if let Some(media) = media {
            request = request.insert_header((CONTENT_TYPE, media));
        }
        let (request, body) = (request.to_http_request(), Bytes::copy_from_slice(body));
        stored(request.headers(), &body, &Limits::default()).map_err(|error| error.code())
    }

    #[test]
    fn every_value_comes_back_with_its_type() {
        // Columns: content type, body, the value as JSON, and the content type of the answer.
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
            assert_eq!(value::json(Shape::Plain(&value)), want);
            // Earlier releases have stored the JSON.
            let earlier = Body::Value(Bytes::from_static(want.as_bytes()));
            assert_eq!(shown(Shape::Plain(&earlier)), shown(Shape::Plain(&value)));
            let (media, bytes) = shown(Shape::Plain(&value));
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
                shown(Shape::Plain(&value)),
                (HeaderValue::from_static("a/b"), bytes.into())
            );
            // A malformed stored value must not cause a panic.
            let json = value::json(Shape::Plain(&value));
            shown(Shape::Plain(&Body::Value(
                json.slice(..json.len() - length.min(9)),
            )));
        }
        let most = vec![0; Limits::default().value_bytes + 1];
        assert_eq!(store(None, &most), Err(Code::ValueTooLarge));
        assert_eq!(store(None, &most[1..]).unwrap().length(), most.len() - 1);
        assert_eq!(
            store(Some("application/json"), b"{\"a\":}"),
            Err(Code::BodyInvalid)
        );
        assert_eq!(store(Some("application/json"), b""), Err(Code::BodyInvalid));
    }
}
