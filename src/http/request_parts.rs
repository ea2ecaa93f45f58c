//! Parsers for the common parts of requests: keys, query parameters and `Idempotency-Key`.

use actix_web::HttpRequest;
use actix_web::http::header::{HeaderMap, HeaderName};

use super::access::caller_of;
use super::api_error::{ApiError, Code, excerpt};
use super::correlation::trace_of;
use crate::actors::requests::request::Options;
use crate::dynamo::key::{Key, KeyError};
use crate::text::percent_decoded;
use crate::wire::request_id::id_of;

/// Identifies a request, so that a retry is not applied twice.
static IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

const IDEMPOTENCY_KEY_BYTES: usize = 128;

/// The default options of a request, with its correlation id and its user.
pub(super) fn default_options(request: &HttpRequest) -> Options {
    Options {
        user: caller_of(request).map(|caller| caller.name.clone()),
        ..Options::new(trace_of(request))
    }
}

/// The key that follows the prefix: the rest of the path, with its slashes. The router would decode
/// lossily: `%FF` and `%FE` would be one key, and so would `%zz` and `%25zz`.
pub(super) fn key_below(prefix: &str, raw_path: &str) -> Result<Key, ApiError> {
    let rest = raw_path.strip_prefix(prefix).unwrap_or_default();
    key(rest, || Code::NoSuchResource.into())
}

/// A percent-encoded key.
pub(super) fn key(encoded: &str, empty: impl Fn() -> ApiError) -> Result<Key, ApiError> {
    key_of(percent_decoded(encoded).ok_or(Code::KeyInvalid)?, empty)
}

/// The key of these bytes.
pub(super) fn key_of(bytes: Vec<u8>, empty: impl Fn() -> ApiError) -> Result<Key, ApiError> {
    Key::new(bytes.into()).map_err(|refused| match refused {
        KeyError::Empty => empty(),
        KeyError::TooLong => Code::KeyTooLong.into(),
    })
}

/// The value of the only parameter that a query may have.
pub(super) fn parameter<'a>(name: &str, query: &'a str) -> Result<&'a str, ApiError> {
    match query.split_once('=').unwrap_or((query, "")) {
        (given, value) if given == name => Ok(value),
        (given, _) => Err(Code::ParameterUnknown.about(excerpt(given.as_bytes()))),
    }
}

/// The parameters of a query, decoded: names and values.
pub(super) fn parameters(
    query: &str,
) -> impl Iterator<Item = Result<(Vec<u8>, Vec<u8>), ApiError>> + '_ {
    let parts = query.split('&').filter(|_| !query.is_empty());
    parts.map(|part| {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        // HTTP libraries write a space as a plus. The older parameters must keep their pluses.
        let spaced = (name == "entry").then(|| value.replace('+', " "));
        let decoded =
            percent_decoded(name).zip(percent_decoded(spaced.as_deref().unwrap_or(value)));
        decoded.ok_or_else(|| {
            Code::ParameterInvalid.about("a percent sign is not followed by two hex digits")
        })
    })
}

/// Parses a positive integer. A number beyond `usize` saturates.
pub(super) fn positive(name: &str, value: &[u8]) -> Result<usize, ApiError> {
    let number = value.iter().try_fold(0_usize, |number, byte| {
        let digit = char::from(*byte).to_digit(10)?;
        Some(number.saturating_mul(10).saturating_add(digit as usize))
    });
    let number = number.filter(|number| *number > 0);
    number.ok_or_else(|| {
        let got = excerpt(value);
        Code::ParameterInvalid.about(format_args!(
            "`{name}` must be a positive integer, got \"{got}\""
        ))
    })
}

/// The request's `Idempotency-Key`, hashed; `None` if it has none.
pub(super) fn idempotency_key(headers: &HeaderMap) -> Result<Option<u128>, ApiError> {
    let mut given = headers.get_all(&IDEMPOTENCY_KEY);
    let (Some(key), again) = (given.next(), given.next()) else {
        return Ok(None);
    };
    let length = name_length(key.as_bytes()).filter(|_| again.is_none());
    if !length.is_some_and(|length| (1..=IDEMPOTENCY_KEY_BYTES).contains(&length)) {
        return Err(Code::HeaderInvalid.about(format_args!(
            "send one Idempotency-Key of 1 to {IDEMPOTENCY_KEY_BYTES} printable ASCII characters, \
             in double quotes if it has spaces"
        )));
    }
    Ok(Some(id_of(key.as_bytes())))
}

/// The length of a name without its quotes; `None` if it has a character that is not allowed.
fn name_length(name: &[u8]) -> Option<usize> {
    let (name, is_quoted) = match name {
        [b'"', inner @ .., b'"'] if !inner.is_empty() => (inner, true),
        bare => (bare, false),
    };
    let is_allowed = |byte: &u8| byte.is_ascii_graphic() || is_quoted && *byte == b' ';
    name.iter().all(is_allowed).then_some(name.len())
}
