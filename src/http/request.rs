//! Parses and checks a client's request for a key or a list: path, query, headers and body.

#[cfg(test)]
mod tests;

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::Method;
use actix_web::http::header::{CONTENT_RANGE, HeaderMap};
use actix_web::web::{Bytes, Payload};
use serde_json::value::RawValue;

use super::api_error::{ApiError, Code, excerpt};
use super::body;
use super::change;
use super::condition;
use super::import::{self, Import};
use super::listing;
use super::plain;
use super::request_parts::{
    default_options, idempotency_key, key, key_below, parameters, positive,
};
use crate::actors::requests::request::{List, Options, Read, Write, WriteOperation};
use crate::clock::{Stamp, stamp};
use crate::dynamo::coordinator::FOREVER;
use crate::dynamo::key::Key;
use crate::dynamo::record::{Body, Condition, Shape, Wanted};
use crate::dynamo::update::{WriteKind, WriteOp};
use crate::dynamo::version::Clock;
use crate::limits::{LONGEST_TTL, LONGEST_WAIT, Limits};
use crate::wire::request_id::AskedWrite;
use crate::wire::value;

/// The hint for a put without a clock.
const NO_CLOCK_HINT: &str = "GET the key and send its clock with the write, so that no concurrent \
    write is lost. To overwrite the current values, send \"clock\":\"latest\"";

pub(super) const WRITTEN_FORM: &str = "written must be true or false";

/// Stands for every value that the key has when the write is decided.
const LATEST: &str = "latest";
/// Stands for an empty clock: the write adds a sibling and replaces nothing.
const NONE: &str = "none";

/// A parsed client request.
#[derive(Debug)]
pub(super) enum KeyRequest {
    List(List),
    Import(Import),
    /// A read, and the condition for answering with its result.
    Read(Read, Condition),
    /// The same, after a wait of at most this time for a change.
    Wait(Read, Condition, Duration),
    /// A write and its clock token. The clocks `latest` and `none` have no token.
    Write(Write, Option<String>),
}

/// Reads the whole request. The body is read first, so that the connection can be reused after a
/// refusal.
pub(super) async fn receive(
    request: &HttpRequest,
    payload: Payload,
    limits: &Limits,
) -> Result<KeyRequest, ApiError> {
    let (headers, head) = (request.headers(), request.head());
    let limit = import::BodyLimits::new(limits.body_bytes(), limits).of(head);
    let body = body::read(headers, payload, limit, limits.body_timeout).await?;
    check_whole(request)?;
    if import::is_asked_for(head) {
        return Ok(KeyRequest::Import(Import::parse(request, &body)?));
    }
    if request.uri().path() == listing::PATH {
        return Ok(KeyRequest::List(listing::parse(request)?));
    }
    let plain = request.uri().path().strip_prefix(plain::PATH);
    let key = match plain {
        Some(encoded) => key(encoded, || {
            ApiError::from(Code::NoSuchResource).with("hint", "The key after /kv/ is empty")
        })?,
        None => key_below("/v1/", request.uri().path())?,
    };
    let kind = kind_of(request.method(), plain.is_some())?;
    let query = Query::parse(request.uri().query(), kind)?;
    let id = idempotency_key(headers)?;
    let options = Options {
        quorum: query.quorum,
        strict: query.mode == Some(RequestMode::Strict),
        needs_strong: query.mode == Some(RequestMode::Strong),
        sites: query.sites.unwrap_or(1),
        ..default_options(request)
    };
    let Some(kind) = kind else {
        let (mut read, wanted) = (Read::whole(key, options), condition::of_read(headers)?);
        if plain.is_some() && query.written.is_some() {
            return Err(Code::ParameterInvalid.about("`written` works only at /v1/"));
        }
        if !query.entries.is_empty() {
            if plain.is_some() || query.wait.is_some() || wanted != Condition::Any {
                let why = "`entry` works only at /v1/, and without `wait` or If-Match";
                return Err(Code::ParameterInvalid.about(why));
            }
            read.wanted = Wanted::Entries(query.entries);
        }
        if let Some(after) = query.part {
            if plain.is_some()
                || query.wait.is_some()
                || wanted != Condition::Any
                || read.wanted != Wanted::Whole
            {
                return Err(Code::ParameterInvalid
                    .about("`part` works only at /v1/, and without `entry`, `wait` or If-Match"));
            }
            read.wanted = Wanted::Part(after);
        }
        if read.options.needs_strong && query.wait.is_some() {
            return Err(Code::ParameterInvalid.about("`mode=strong` works only without `wait`"));
        }
        return Ok(match query.wait.filter(|time| !time.is_zero()) {
            Some(time) => KeyRequest::Wait(read, wanted, time),
            None => KeyRequest::Read(read, wanted),
        });
    };
    let is_plain = plain.is_some();
    let parts = WriteParts {
        key,
        kind,
        query,
        body,
        id,
        is_plain,
    };
    parts.parse(headers, options, limits)
}

/// A write whose body and conditions are not parsed yet.
pub(super) struct WriteParts {
    pub(super) key: Key,
    pub(super) kind: WriteKind,
    pub(super) query: Query,
    pub(super) body: Bytes,
    /// The hashed `Idempotency-Key`.
    pub(super) id: Option<u128>,
    /// Whether the body is the value itself, as at `/kv/`.
    pub(super) is_plain: bool,
}

impl WriteParts {
    pub(super) fn parse(
        self,
        headers: &HeaderMap,
        options: Options,
        limits: &Limits,
    ) -> Result<KeyRequest, ApiError> {
        let Self {
            key,
            kind,
            query,
            body,
            id,
            is_plain,
        } = self;
        let (mut op, clock) = if kind == WriteKind::Change {
            let change = change::parse(headers, &body, query.ttl.is_some(), limits)?;
            (WriteOp::Change(change.into()), None)
        } else {
            let parse = if is_plain {
                plain_value_and_clock
            } else {
                value_and_clock
            };
            let clock = condition::clock(headers, query.clock)?;
            let (value, clock) = parse(kind, headers, &body, clock, limits)?;
            (WriteOp::whole(kind, value.until(query.expires)), clock)
        };
        let condition = condition::of_write(headers)?;
        // A put that requires an absent value is handled as a create.
        if let (WriteOp::Put(value), Condition::NoValue) = (&op, &condition) {
            op = WriteOp::Create(value.clone());
        }
        let mut operation = WriteOperation::new(key, op);
        operation.condition = condition;
        operation.accepts_excerpt = kind == WriteKind::Change && prefers_minimal(headers);
        operation.ttl_ms = query.ttl.map(|seconds| seconds.saturating_mul(1000));
        let says_what_it_replaces =
            !matches!(operation.condition, Condition::Any | Condition::Except(_));
        if kind == WriteKind::Put && clock.is_none() && !says_what_it_replaces {
            return Err(ApiError::from(Code::ClockRequired).with("hint", NO_CLOCK_HINT));
        }
        operation.clock = (clock.as_deref() == Some(NONE)).then(Clock::default);
        operation.request = id.map(|id| {
            let json = if kind == WriteKind::Change {
                body
            } else {
                value::json(Shape::Plain(operation.op.body()))
            };
            let (clock, ttl) = (clock.as_deref(), query.ttl.or(query.expires));
            AskedWrite {
                kind,
                json: &json,
                clock,
                ttl,
            }
            .identified(id)
        });
        let token = clock.filter(|clock| ![LATEST, NONE].contains(&&**clock));
        Ok(KeyRequest::Write(Write { operation, options }, token))
    }
}

/// Whether the request has `Prefer: return=minimal` (RFC 7240).
fn prefers_minimal(headers: &HeaderMap) -> bool {
    let lines = headers.get_all("prefer").filter_map(|it| it.to_str().ok());
    lines.flat_map(|line| line.split([',', ';'])).any(|wish| {
        let (name, value) = wish.split_once('=').unwrap_or_default();
        let value = value.trim().trim_matches('"');
        name.trim().eq_ignore_ascii_case("return") && value.eq_ignore_ascii_case("minimal")
    })
}

/// The kind of write that a method asks for; `None` for a read.
fn kind_of(method: &Method, is_plain: bool) -> Result<Option<WriteKind>, ApiError> {
    Ok(match *method {
        Method::GET | Method::HEAD => None,
        Method::POST if !is_plain => Some(WriteKind::Create),
        Method::PUT => Some(WriteKind::Put),
        Method::PATCH if !is_plain => Some(WriteKind::Change),
        Method::DELETE => Some(WriteKind::Delete),
        Method::PATCH => {
            let refusal = ApiError::method_not_allowed("GET, HEAD, PUT, DELETE");
            return Err(refusal.with("hint", "Send changes to /v1/{key}"));
        }
        _ if is_plain => return Err(ApiError::method_not_allowed("GET, HEAD, PUT, DELETE")),
        _ => {
            return Err(ApiError::method_not_allowed(
                "GET, HEAD, POST, PUT, PATCH, DELETE",
            ));
        }
    })
}

/// Refuses a write of a part, which would otherwise apply to the whole value.
fn check_whole(request: &HttpRequest) -> Result<(), ApiError> {
    if request.method().is_safe() || !request.headers().contains_key(CONTENT_RANGE) {
        return Ok(());
    }
    let why = "partial writes are not supported; send the whole value without Content-Range";
    Err(Code::HeaderInvalid.about(why))
}

/// The allowed query parameters. Any other is refused.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Query {
    /// `quorum`: replicas that must agree.
    quorum: Option<usize>,
    /// `sites`: sites that must hold a write.
    sites: Option<usize>,
    /// `mode`.
    mode: Option<RequestMode>,
    /// `clock`: only for a put or a delete.
    clock: Option<String>,
    /// `ttl`: the value's lifetime in seconds. `expires=never` makes it [`FOREVER`].
    ttl: Option<u64>,
    /// `expires`: the time at which a whole value expires.
    expires: Option<u64>,
    /// `wait`: how long a read waits for a change.
    wait: Option<Duration>,
    /// `written`: whether the answer has the times at which the values were written.
    written: Option<bool>,
    /// `entry`, any number of times: the members or fields that a read needs.
    entries: Vec<Bytes>,
    /// `part`: the cursor of a part of a huge key, which is empty for the first.
    part: Option<Bytes>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RequestMode {
    Strict,
    Strong,
}

impl Query {
    pub(super) fn parse(raw: Option<&str>, kind: Option<WriteKind>) -> Result<Self, ApiError> {
        let mut query = Self::default();
        let may_have_clock = matches!(kind, Some(WriteKind::Put | WriteKind::Delete));
        let is_whole = matches!(kind, Some(WriteKind::Create | WriteKind::Put));
        let has_value = is_whole || kind == Some(WriteKind::Change);
        for parameter in parameters(raw.unwrap_or_default()) {
            let (name, value) = parameter?;
            let is_repeated = match &name[..] {
                b"quorum" => (query.quorum.replace(positive("quorum", &value)?)).is_some(),
                b"sites" if kind.is_some() => {
                    query.sites.replace(positive("sites", &value)?).is_some()
                }
                b"mode" if value == b"strict" => query.mode.replace(RequestMode::Strict).is_some(),
                b"mode" if value == b"strong" => query.mode.replace(RequestMode::Strong).is_some(),
                b"mode" => {
                    return Err(Code::ParameterInvalid.about("mode must be strict or strong"));
                }
                b"clock" if may_have_clock => {
                    let clock = String::from_utf8(value);
                    let clock = clock
                        .map_err(|_no_text| Code::ParameterInvalid.about("clock must be text"))?;
                    query.clock.replace(clock).is_some()
                }
                b"ttl" if value == b"none" && kind == Some(WriteKind::Change) => {
                    query.ttl.replace(FOREVER).is_some()
                }
                b"ttl" if has_value => query.ttl.replace(lifetime(&value)?).is_some(),
                b"expires" if is_whole => query.expires.replace(expiry(&value)?).is_some(),
                b"wait" if kind.is_none() => query.wait.replace(wait_time(&value)?).is_some(),
                b"written" if kind.is_none() => match &value[..] {
                    b"true" | b"false" => query.written.replace(value == b"true").is_some(),
                    _ => return Err(Code::ParameterInvalid.about(WRITTEN_FORM)),
                },
                b"part" if kind.is_none() => query.part.replace(value.into()).is_some(),
                b"entry" if kind.is_none() => {
                    let name = String::from_utf8(value)
                        .map_err(|_no_text| Code::ParameterInvalid.about("entry must be text"))?;
                    query.entries.push(name.into());
                    false
                }
                other => return Err(Code::ParameterUnknown.about(excerpt(other))),
            };
            if is_repeated {
                return Err(Code::ParameterRepeated.about(excerpt(&name)));
            }
        }
        if query.ttl.is_some() && query.expires.is_some() {
            return Err(Code::ParameterInvalid.about("send either `ttl` or `expires`"));
        }
        query.ttl = query.ttl.or(query.expires.take_if(|end| *end == FOREVER));
        Ok(query)
    }
}

/// Parses `ttl`.
fn lifetime(value: &[u8]) -> Result<u64, ApiError> {
    let ttl = Some(positive("ttl", value)? as u64).filter(|ttl| *ttl <= LONGEST_TTL);
    ttl.ok_or_else(|| Code::ParameterInvalid.about("`ttl` must be at most 100 years, in seconds"))
}

/// Parses `expires`.
fn expiry(value: &[u8]) -> Result<u64, ApiError> {
    if value == b"never" {
        return Ok(FOREVER);
    }
    let time = str::from_utf8(value).ok().and_then(|it| it.parse().ok());
    let time = time.map(|Stamp(millis)| millis);
    let latest = stamp().0 + LONGEST_TTL * 1000;
    time.filter(|time| *time <= latest).ok_or_else(|| {
        Code::ParameterInvalid.about(format_args!(
            "`expires` must be never, or a time such as 2030-01-01T00:00:00Z within the next 100 \
             years, got \"{}\"",
            excerpt(value)
        ))
    })
}

fn wait_time(value: &[u8]) -> Result<Duration, ApiError> {
    let seconds = str::from_utf8(value).ok().and_then(|n| n.parse().ok());
    let time = seconds.map(Duration::from_secs);
    time.filter(|time| *time <= LONGEST_WAIT).ok_or_else(|| {
        let (most, got) = (LONGEST_WAIT.as_secs(), excerpt(value));
        Code::ParameterInvalid.about(format_args!(
            "wait must be a whole number of seconds from 0 to {most}, got \"{got}\""
        ))
    })
}

/// The value and the clock of a plain write. `in_head` is the clock of its query or its headers.
fn plain_value_and_clock(
    kind: WriteKind,
    headers: &HeaderMap,
    body: &Bytes,
    in_head: Option<String>,
    limits: &Limits,
) -> Result<(Body, Option<String>), ApiError> {
    let value = match kind {
        WriteKind::Delete if !body.is_empty() => {
            let why =
                "A DELETE at /kv/ takes no body. Send its clock as x-quorate-clock or ?clock=";
            return Err(Code::BodyInvalid.saying(why.to_owned()));
        }
        WriteKind::Delete | WriteKind::Change => Body::Tombstone,
        WriteKind::Create | WriteKind::Put => plain::stored(headers, body, limits)?,
    };
    Ok((value, Some(in_head.unwrap_or_else(|| LATEST.to_owned()))))
}

/// Extracts value and clock from a JSON body. The clock may be in the query or a header instead.
fn value_and_clock(
    kind: WriteKind,
    headers: &HeaderMap,
    body: &Bytes,
    in_head: Option<String>,
    limits: &Limits,
) -> Result<(Body, Option<String>), ApiError> {
    let (known, needs_value): (&[&str], _) = match kind {
        WriteKind::Create => (&["value"], true),
        WriteKind::Put => (&["value", "clock"], true),
        WriteKind::Delete | WriteKind::Change => (&["clock"], false),
    };
    if body.is_empty() {
        return if needs_value {
            Err(Code::BodyInvalid.into())
        } else {
            Ok((Body::Tombstone, in_head))
        };
    }
    body::check_declared(headers)?;
    body::check_depth(body, limits.body_depth)?;
    let fields = body::fields(body, |name| matches!(name, "value" | "clock"))?;
    // A field that is valid only for another method counts as unknown.
    if let Some((name, _)) = fields.iter().find(|(name, _)| !known.contains(&&**name)) {
        return Err(Code::FieldUnknown.about(name));
    }
    let field = |wanted| {
        fields
            .iter()
            .find(|(name, _)| name == wanted)
            .map(|(_, raw)| *raw)
    };
    let value = field("value").map(|raw| body.slice_ref(raw.get().as_bytes()));
    let value = value.map(value::of_json).transpose()?;
    if value.is_none() && needs_value {
        return Err(Code::ValueRequired.into());
    }
    let clock = match (kind, field("clock")) {
        (WriteKind::Put, clock) => clock.filter(|raw| !matches!(raw.get(), "null" | "\"\"")),
        (WriteKind::Create | WriteKind::Delete | WriteKind::Change, clock) => clock,
    };
    let clock = clock.map(clock_text).transpose()?;
    let clock = condition::same_clock(clock, in_head)?;
    Ok((value.unwrap_or(Body::Tombstone), clock))
}

fn clock_text(raw: &RawValue) -> Result<String, ApiError> {
    let text = serde_json::from_str(raw.get());
    text.map_err(|_no_text| Code::ClockInvalid.about("`clock` must be a string"))
}
