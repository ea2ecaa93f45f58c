//! `POST /v1/?import=MODE`: writes lines of an export. Each value is an ordinary write with its own
//! coordinator and quorum. A value that is already stored is not written again.

use std::sync::Arc;

use actix_web::HttpRequest;
use actix_web::http::Method;
use actix_web::http::header::CONTENT_TYPE;
use actix_web::web::Bytes;
use futures_util::stream::{self, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::access::caller_of;
use super::api_error::{ApiError, Code, excerpt};
use super::body;
use super::request_parts::{
    LONGEST_TTL, default_options, idempotency_key, key, key_of, parameters, request_id,
};
use crate::actors::requests::handle::NodeHandle;
use crate::actors::requests::request::{Failure, Options, Write};
use crate::clock::{Stamp, stamp};
use crate::dynamo::key::Key;
use crate::dynamo::version::{Body, Clock, Condition, State, WriteKind};
use crate::limits::{IMPORT_AT_ONCE, IMPORT_LINES, Limits};
use crate::security::tokens::{Caller, Grant};
use crate::text::without_mark;
use crate::wire::export::{Existing, ExportLine, FailedLine, ImportReport, Imported, KeyName};

/// One request may use the node's limit of operations in flight, divided by this.
const SHARE: usize = 8;

/// One request's lines, and how to write them.
#[derive(Debug)]
pub(super) struct Import {
    lines: Vec<Bytes>,
    existing: Existing,
    /// The hashed `Idempotency-Key`.
    id: Option<u128>,
    caller: Option<Arc<Caller>>,
    options: Options,
}

/// Whether a request to `/v1/` is an import. A POST with an accidentally empty key is not.
pub(super) fn is_asked_for(request: &HttpRequest) -> bool {
    let mut given = parameters(request.query_string()).flatten();
    request.method() == Method::POST && given.any(|(name, _)| name == b"import")
}

impl Import {
    /// Checks the request as a whole. Each line is checked when it is written.
    pub(super) fn parse(request: &HttpRequest, body: &Bytes) -> Result<Self, ApiError> {
        let mut existing = None;
        for parameter in parameters(request.query_string()) {
            let (name, value) = parameter?;
            existing = Some(match (&name[..], &value[..]) {
                (b"import", _) if existing.is_some() => {
                    return Err(Code::ParameterRepeated.about("import"));
                }
                (b"import", b"merge") => Existing::Merge,
                (b"import", b"keep") => Existing::Keep,
                (b"import", b"replace") => Existing::Replace,
                (b"import", _) => {
                    return Err(Code::ParameterInvalid.about("import: merge, keep or replace"));
                }
                (other, _) => return Err(Code::ParameterUnknown.about(excerpt(other))),
            });
        }
        let headers = request.headers();
        match headers.get(CONTENT_TYPE) {
            Some(declared) if declared == "application/x-ndjson" => body::check_encoding(headers)?,
            Some(_) | None => body::check_declared(headers)?,
        }
        let text = without_mark(body).map_err(|why| Code::BodyInvalid.saying(why.to_string()))?;
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        let lines = lines.map(|line| body.slice_ref(line.trim_ascii_end()));
        let lines: Vec<Bytes> = lines.take(IMPORT_LINES + 1).collect();
        if lines.len() > IMPORT_LINES {
            let why = format!("send at most {IMPORT_LINES} lines at once, or use quorate import");
            return Err(Code::BodyTooLarge.about(why));
        }

        Ok(Self {
            lines,
            existing: existing.unwrap_or(Existing::Merge),
            id: idempotency_key(headers)?,
            options: default_options(request),
            caller: caller_of(request),
        })
    }

    /// Writes the lines, all within the deadline of one write. A failed line does not stop the
    /// others.
    pub(super) async fn run(
        &self,
        node: &NodeHandle,
        limits: &Limits,
        refusal: impl Fn(Failure) -> ApiError,
    ) -> ImportReport {
        let deadline = Instant::now() + limits.write_deadline;
        let one = async |line: &Bytes| {
            let (key, values) = record(line, limits)?;
            if !self.may(Grant::Write, &key) {
                return Err(Code::Forbidden.into());
            }
            if Instant::now() >= deadline {
                return Err(Code::DeadlineExceeded.into());
            }
            let written = timeout_at(deadline, self.write(node, &key, &values)).await;
            written.or(Err(Code::DeadlineExceeded))?.map_err(&refusal)
        };
        let numbered = (1..).zip(&self.lines).filter(|(_, line)| !line.is_empty());
        let one = &one;
        let mut outcomes = stream::iter(numbered)
            .map(|(number, line)| async move { (number, one(line).await) })
            .buffered((limits.in_flight / SHARE).clamp(1, IMPORT_AT_ONCE));
        let mut report = ImportReport::default();
        while let Some((line, outcome)) = outcomes.next().await {
            match outcome {
                Ok(imported) => report.count(imported),
                Err(error) => report.failed.push(FailedLine {
                    line,
                    code: error.code().as_str().to_owned(),
                    message: error.to_string(),
                }),
            }
        }
        report
    }

    fn may(&self, grant: Grant, key: &Key) -> bool {
        (self.caller.iter()).all(|caller| caller.may(grant, key.as_bytes()))
    }

    /// Creates the key with the first value, and adds the others beside it.
    async fn write(
        &self,
        node: &NodeHandle,
        key: &Key,
        values: &[Body],
    ) -> Result<Imported, Failure> {
        let Some(first) = values.first() else {
            return Ok(Imported::Unchanged);
        };
        let numbered = || (1..).zip(values);
        let (imported, mut seen, new) = match node.write(self.step(key, (0, first), None)).await {
            Ok(_) => (Imported::Created, None, numbered().skip(1).collect()),
            Err(Failure::ConditionFailed(mut stored_state, _)) => {
                if !self.may(Grant::Read, key) {
                    // The outcome must not reveal whether a guessed value is the stored one.
                    stored_state.siblings.clear();
                }
                let new = missing(&stored_state, numbered());
                let is_equal = new.is_empty() && stored_state.live().len() == values.len();
                match self.existing {
                    _ if is_equal => return Ok(Imported::Unchanged),
                    Existing::Keep => return Ok(Imported::Kept),
                    Existing::Merge if new.is_empty() => return Ok(Imported::Unchanged),
                    Existing::Merge => (Imported::Merged, None, new),
                    Existing::Replace => (
                        Imported::Replaced,
                        Some(Clock::of(&stored_state)),
                        numbered().collect(),
                    ),
                }
            }
            Err(failure) => return Err(failure),
        };
        for value in new {
            // Only the first put replaces anything. In a retry the clock covers that put too.
            let seen = seen.take().unwrap_or_default();
            node.write(self.step(key, value, Some(seen))).await?;
        }
        Ok(imported)
    }

    /// A put with this clock. Without a clock, the write requires that the key has no value. Its id
    /// is the same in every retry of the request.
    fn step(&self, key: &Key, (number, body): (u64, &Body), clock: Option<Clock>) -> Write {
        let (kind, condition) = match (&clock, self.existing) {
            (Some(_), _) => (WriteKind::Put, Condition::Any),
            // A race may end in a conflict here, so the nearest owner decides instead of the first one.
            (None, Existing::Merge) => (WriteKind::Put, Condition::NoValue),
            (None, Existing::Keep | Existing::Replace) => (WriteKind::Create, Condition::NoValue),
        };
        let asked = (body.value().map(|value| &value[..]), None, body.expires());
        let request = self.id.map(|id| {
            let mut request = request_id(id, kind, asked);
            // Two lines may have the same key, and two values may be equal.
            request.id ^= u128::from(request.fingerprint ^ key.hash().as_u64()) << 64;
            request.id ^= u128::from(number);
            request
        });
        Write {
            key: key.clone(),
            kind,
            clock,
            condition,
            body: body.clone(),
            request,
            // Remembering the request would make each record 50% larger.
            remember: false,
            options: self.options.clone(),
        }
    }
}

/// The key of a line, and its values that have not expired.
fn record(line: &Bytes, limits: &Limits) -> Result<(Key, Vec<Body>), ApiError> {
    let invalid = |why: String| Code::BodyInvalid.saying(format!("no record: {why}"));
    // The list of values adds one level of nesting.
    body::check_depth(line, limits.body_depth + 1)?;
    let text = std::str::from_utf8(line);
    let text = text.map_err(|_no_text| invalid("save the text as UTF-8".to_owned()))?;
    let record: ExportLine<'_> = serde_json::from_str(text).map_err(|error| {
        let wanted = r#"{"key":"…","value":[…]}"#;
        invalid(format!("expected {wanted}, see column {}", error.column()))
    })?;
    let empty = || invalid("the key is empty".to_owned());
    let key = match &record.key {
        KeyName::Text(text) => key_of(text.clone().into_bytes(), empty)?,
        KeyName::Bytes { encoded } => key(encoded, empty)?,
    };
    let (now, mut values) = (stamp().0, Vec::new());
    for (value, expires) in record.values() {
        if value.get().len() > limits.value_bytes {
            return Err(Code::ValueTooLarge.into());
        }
        let expires = expires.map(str::parse).transpose();
        let expires = expires.map_err(|why| invalid(format!("expires is {why}")))?;
        let expires = expires.map(|Stamp(end)| end);
        if expires > Some(now + LONGEST_TTL * 1000) {
            return Err(invalid("expires is over a hundred years away".to_owned()));
        }
        if expires.is_none_or(|end| end > now) {
            let value = line.slice_ref(value.get().as_bytes());
            values.push(Body::of(Some(value), expires));
        }
    }
    Ok((key, values))
}

/// The values that a record lacks. An export has spaces where a stored value has line breaks.
fn missing<'a>(
    stored_state: &State,
    values: impl Iterator<Item = (u64, &'a Body)>,
) -> Vec<(u64, &'a Body)> {
    let flat = |byte: &u8| if b"\r\n".contains(byte) { b' ' } else { *byte };
    let mut unmatched = stored_state.live();
    let is_missing = |(_, body): &(u64, &Body)| {
        let value = || body.value().into_iter().flatten().map(flat);
        let equal = (unmatched.iter()).position(|(_, stored)| stored.iter().map(flat).eq(value()));
        equal.map(|at| unmatched.swap_remove(at)).is_none()
    };
    values.filter(is_missing).collect()
}
