//! The table of errors, with the code, status and message of each. Only this module turns an error
//! into an answer.

use std::borrow::Cow;
use std::fmt::Display;

use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderName};
use actix_web::{HttpResponse, ResponseError};
use serde_json::Value;

use super::answer::{ACKS, Object, acks_text, etag};
use crate::actors::requests::handle::Readiness;
use crate::actors::requests::request::Applied;
use crate::actors::view::standing::GoingDown;
use crate::dynamo::quorum::{Acks, Shortfall};
use crate::dynamo::record::{State, Unfit, ValueType};
use crate::dynamo::shard_scope::ShardRefusal;
use crate::wire::value::TooLong;

/// The most bytes of a client's input that an error repeats.
const EXCERPT_BYTES: usize = 32;
const RETRY_AFTER_SECONDS: &str = "1";

macro_rules! codes {
    ($($name:ident $status:ident $text:literal $message:literal)+) => {
        /// The stable name of an error, for programs.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Code {
            $(#[doc = $message] $name,)+
        }

        impl Code {
            /// All codes.
            pub const ALL: &[Self] = &[$(Self::$name),+];

            /// The code as an answer shows it.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text),+ }
            }

            /// The HTTP status of this code.
            pub fn status(self) -> StatusCode {
                match self { $(Self::$name => StatusCode::$status),+ }
            }

            /// The default message.
            fn message(self) -> &'static str {
                match self { $(Self::$name => $message),+ }
            }
        }
    };
}

codes! {
    NoSuchResource NOT_FOUND "no_such_resource" "There is nothing at this path"
    Unauthorized UNAUTHORIZED "unauthorized" "A valid token is required"
    Forbidden FORBIDDEN "forbidden" "The token does not permit this request"
    OriginRefused FORBIDDEN "origin_refused"
        "Browser requests are accepted only from this node's own console, opened at one of its \
         addresses"
    MethodNotAllowed METHOD_NOT_ALLOWED "method_not_allowed" "This path accepts only"
    KeyInvalid BAD_REQUEST "key_invalid"
        "The key contains a percent sign that is not followed by two hex digits"
    KeyTooLong URI_TOO_LONG "key_too_long" "The key is longer than 1024 bytes"
    ParameterUnknown BAD_REQUEST "parameter_unknown" "Unknown query parameter"
    ParameterRepeated BAD_REQUEST "parameter_repeated" "Query parameter given more than once"
    ParameterInvalid BAD_REQUEST "parameter_invalid" "Invalid query parameter"
    HeaderInvalid BAD_REQUEST "header_invalid" "Invalid header"
    ContentTypeUnsupported UNSUPPORTED_MEDIA_TYPE "content_type_unsupported"
        "The body must have the content type application/json, in UTF-8"
    ContentEncodingUnsupported UNSUPPORTED_MEDIA_TYPE "content_encoding_unsupported"
        "The body must not have a content encoding"
    BodyTooLarge PAYLOAD_TOO_LARGE "body_too_large" "The body is too large"
    BodyTimeout REQUEST_TIMEOUT "body_timeout" "The body took too long to arrive"
    BodyIncomplete BAD_REQUEST "body_incomplete" "The body is truncated or its framing is invalid"
    BodyInvalid BAD_REQUEST "body_invalid" "The body must be a single JSON object"
    BodyTooDeep BAD_REQUEST "body_too_deep" "The body is nested too deeply"
    FieldUnknown BAD_REQUEST "field_unknown" "Unknown field"
    FieldRepeated BAD_REQUEST "field_repeated" "Field given more than once"
    FieldInvalid BAD_REQUEST "field_invalid" "Invalid field"
    LevelUnknown BAD_REQUEST "level_unknown"
        "The level must be error, warn, info, debug or trace"
    ValueRequired BAD_REQUEST "value_required" "No value specified"
    ValueTooLarge PAYLOAD_TOO_LARGE "value_too_large" "The value is larger than 1 MiB"
    AnswerTooLarge PAYLOAD_TOO_LARGE "answer_too_large"
        "The answer has reached its size limit: send this key again in another request"
    ClockRequired BAD_REQUEST "clock_required" "No version specified"
    ClockInvalid BAD_REQUEST "clock_invalid" "Invalid version specified"
    IdempotencyKeyReused BAD_REQUEST "idempotency_key_reused"
        "This Idempotency-Key was used for a different request"
    NotFound NOT_FOUND "not_found" "Key not found"
    AlreadyExists CONFLICT "already_exists" "Key already exists"
    ConditionFailed PRECONDITION_FAILED "condition_failed"
        "The key's current state does not match the request's precondition"
    TooManySiblings CONFLICT "too_many_siblings"
        "The key's siblings exceed the limit in number or size: merge them, and PUT the result \
         with this clock"
    WrongType CONFLICT "wrong_type" "The change does not match the key's type"
    Overflow CONFLICT "overflow" "The sum would not fit into a signed 64-bit number, or a score would be NaN"
    TooManyEntries CONFLICT "too_many_entries"
        "The set or map would exceed 100000 entries, or about 8 MiB of names and values. Under a prefix of `quorate strong set` it may grow to 12 million entries and 12 GiB, by that much in each write"
    HugeKey CONFLICT "huge_key"
        "The key has over 100000 entries or 8 MiB, so no request takes it whole. Read it with ?part= or `quorate export`, or name its members or fields with ?entry= or --entry. Change it without a condition, and with Prefer: return=minimal. To replace it, delete it first"
    QuorumNotMet SERVICE_UNAVAILABLE "quorum_not_met" "Too few replicas responded"
    DeadlineExceeded GATEWAY_TIMEOUT "deadline_exceeded" "The replicas did not answer in time"
    Overloaded SERVICE_UNAVAILABLE "overloaded"
        "This node has reached its limit of concurrent requests, or of memory for large ones"
    TooManyWatchers SERVICE_UNAVAILABLE "too_many_watchers"
        "This node has reached its limit of watchers"
    NotReady SERVICE_UNAVAILABLE "not_ready" "This node is not ready to serve"
    StorageFull INSUFFICIENT_STORAGE "storage_full" "The disks of too many replicas are full"
    NotStrong BAD_REQUEST "not_strong"
        "The key is not strong; set a rule for its prefix with `quorate strong set`"
    ChangeRefused CONFLICT "change_refused" "The ring change is not allowed"
    StillStrong CONFLICT "still_strong" "Shared keys without a home must become ordinary first"
    RingChanged CONFLICT "ring_changed" "The ring has changed to another epoch"
    PlanChanged CONFLICT "plan_changed"
        "Members that would receive partitions do not answer: review the plan again"
    NotStaged CONFLICT "not_staged" "The node is not staged"
    DataLossNotAccepted CONFLICT "data_loss_not_accepted"
        "Partitions would be left with fewer replicas. To proceed, set `accept_data_loss`"
    NotAgreed SERVICE_UNAVAILABLE "not_agreed" "The members did not agree"
}

/// An error answer to a client.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    code: Code,
    pub(super) applied: Applied,
    message: Cow<'static, str>,
    body: Object,
    headers: Vec<(HeaderName, Cow<'static, str>)>,
}

impl From<Code> for ApiError {
    fn from(code: Code) -> Self {
        Self::new(code, code.message(), Applied::No)
    }
}

impl Code {
    /// The error with a detail: a name or a reason.
    pub(super) fn about(self, what: impl Display) -> ApiError {
        self.saying(format!("{}: {what}", self.message()))
    }

    /// The error with a custom message.
    pub(super) fn saying(self, message: String) -> ApiError {
        ApiError::new(self, message, Applied::No)
    }

    /// The error with the outcome of its request.
    pub(super) fn after(self, applied: Applied) -> ApiError {
        ApiError::new(self, self.message(), applied)
    }
}

impl ApiError {
    pub(super) fn new(code: Code, message: impl Into<Cow<'static, str>>, applied: Applied) -> Self {
        let message = message.into();
        let outcome = match applied {
            Applied::No => "not_applied",
            Applied::Unknown => "unknown",
        };
        let body = Object::default()
            .with("message", &*message)
            .with("code", code.as_str())
            .with("outcome", outcome);
        let headers = Vec::new();
        Self {
            code,
            applied,
            message,
            body,
            headers,
        }
    }

    /// A 405 that lists the allowed methods.
    pub(super) fn method_not_allowed(methods: &'static str) -> Self {
        let code = Code::MethodNotAllowed;
        let mut error = code.saying(format!("{} {methods}", code.message()));
        error.headers.push((header::ALLOW, methods.into()));
        error
    }

    /// A 401 that lists the accepted authentication schemes.
    pub(super) fn unauthorized(ways: &'static str, kind: &str) -> Self {
        let mut error = Code::Unauthorized.saying(format!(
            "A valid {kind} is required. Send it in the header \"Authorization: Bearer TOKEN\", or give the \
             quorate command --token-file FILE"
        ));
        error.headers.push((header::WWW_AUTHENTICATE, ways.into()));
        error
    }

    /// A 503 that says why this node is not ready.
    pub(super) fn not_ready(reason: Readiness) -> Self {
        Self::from(Code::NotReady).with("reason", reason.as_str())
    }

    /// A 503 for a create or a conditional write that too few owners have confirmed, since they know a racing write.
    pub(super) fn contested(Shortfall { needed, got }: Shortfall) -> Self {
        let message = "The write raced another write of the key, so its condition may not have held. \
            Both values are kept: read the key before you write it again";
        let error = Self::new(Code::QuorumNotMet, message, Applied::Unknown);
        (error.with("needed", needed).with("got", got)).with("reason", "contested")
    }

    /// Adds a field to the answer.
    pub(super) fn with(mut self, name: &str, value: impl Into<Value>) -> Self {
        self.body = self.body.with(name, value);
        self
    }

    /// Adds the stored values and their `ETag`.
    pub(super) fn with_values(mut self, state: &State) -> Self {
        self.body = self.body.with_values(state);
        if state.is_live() {
            let (name, tag) = etag(state.tag());
            self.headers.push((name, tag.into()));
        }
        self
    }

    /// Adds the acknowledgements of a request that met its quorum.
    pub(super) fn with_acks(mut self, acks: Acks) -> Self {
        let acks = acks_text(acks).into();
        self.headers.push((HeaderName::from_static(ACKS), acks));
        self
    }

    /// The body of the answer.
    pub(super) fn into_line(self) -> bytes::Bytes {
        self.body.finish()
    }

    /// The error's stable name.
    pub fn code(&self) -> Code {
        self.code
    }
}

/// Escapes and truncates a client's input for an error message.
pub(super) fn excerpt(raw: &[u8]) -> String {
    match raw.get(..EXCERPT_BYTES) {
        Some(head) if raw.len() > EXCERPT_BYTES => format!("{}…", head.escape_ascii()),
        Some(_) | None => raw.escape_ascii().to_string(),
    }
}

/// Reports only the position, since the parser's message may echo the client's data.
impl From<serde_json::Error> for ApiError {
    fn from(error: serde_json::Error) -> Self {
        let (line, column) = (error.line().max(1), error.column().max(1));
        Code::BodyInvalid.saying(format!(
            "The body is not a single JSON object of the expected form: see line {line}, column \
             {column}"
        ))
    }
}

impl From<TooLong> for ApiError {
    fn from(TooLong: TooLong) -> Self {
        Code::ValueTooLarge.into()
    }
}

impl From<Unfit> for ApiError {
    fn from(why: Unfit) -> Self {
        match why {
            Unfit::WrongType { has, wanted } => {
                let has = has.map_or("plain value", ValueType::as_str);
                Code::WrongType.saying(format!(
                    "The key holds a {has}, and this change is for a {}. Delete the key first, or \
                     use another key",
                    wanted.as_str()
                ))
            }
            Unfit::NoNumber(field) => Code::WrongType.saying(format!(
                "The field \"{}\" does not hold a 64-bit integer, so nothing can be added to it",
                excerpt(field.as_bytes())
            )),
            Unfit::Overflow => Code::Overflow.into(),
            Unfit::TooManyEntries => Code::TooManyEntries.into(),
        }
    }
}

impl From<ShardRefusal> for ApiError {
    fn from(why: ShardRefusal) -> Self {
        Code::ParameterInvalid.saying(format!("The request was refused: {why}"))
    }
}

impl From<GoingDown> for ApiError {
    fn from(GoingDown: GoingDown) -> Self {
        Self::not_ready(Readiness::Draining)
    }
}

impl ResponseError for ApiError {
    fn status_code(&self) -> StatusCode {
        self.code.status()
    }

    fn error_response(&self) -> HttpResponse {
        let mut response = HttpResponse::build(self.status_code());
        response.content_type("application/json");
        if self.status_code() == StatusCode::SERVICE_UNAVAILABLE {
            response.insert_header((header::RETRY_AFTER, RETRY_AFTER_SECONDS));
        }
        for (name, value) in &self.headers {
            response.insert_header((name.clone(), &**value));
        }
        response.body(self.body.clone().finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_snake_case_and_distinct() {
        let mut seen = std::collections::BTreeSet::new();
        for code in Code::ALL {
            let plain = |b: u8| b.is_ascii_lowercase() || b == b'_';
            assert!(code.as_str().bytes().all(plain), "{code:?}");
            assert!(seen.insert(code.as_str()), "{code:?}");
            assert!(code.status().is_client_error() || code.status().is_server_error());
        }
    }

    #[test]
    fn a_clients_own_text_is_escaped_and_cut_off() {
        let rows: &[(&[u8], &str)] = &[
            (b"colour", "colour"),
            (b"a\x1b[31m\n\"", "a\\x1b[31m\\n\\\""),
            (b"\xff", "\\xff"),
            (&[b'k'; 32], "kkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkk"),
            (&[b'k'; 33], "kkkkkkkkkkkkkkkkkkkkkkkkkkkkkkkk…"),
        ];
        for (raw, expected) in rows {
            assert_eq!(excerpt(raw), *expected);
        }
    }

    #[test]
    fn an_error_tells_its_code_its_outcome_and_what_else_is_known() {
        let rows = [
            (
                ApiError::from(Code::NotFound).with("clock", "e30="),
                r#"{"message":"Key not found","code":"not_found","outcome":"not_applied","clock":"e30="}"#,
            ),
            (
                Code::StorageFull.after(Applied::Unknown),
                r#"{"message":"The disks of too many replicas are full","code":"storage_full","outcome":"unknown"}"#,
            ),
            (
                Code::FieldUnknown.about("x"),
                r#"{"message":"Unknown field: x","code":"field_unknown","outcome":"not_applied"}"#,
            ),
        ];
        for (error, body) in rows {
            assert_eq!(error.body.finish(), format!("{body}\n"));
        }
    }
}
