//! `POST /v1/?import=MODE`: writes lines of an export. Each value is an ordinary write with its own
//! coordinator and quorum. A value that is already stored is not written again.

use std::cmp::Reverse;
use std::collections::HashMap;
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
    LONGEST_TTL, default_options, idempotency_key, key_of, parameters, request_id,
};
use super::timestamp;
use crate::actors::requests::handle::NodeHandle;
use crate::actors::requests::request::{Failure, Options, Write};
use crate::dynamo::key::Key;
use crate::dynamo::version::{Body, Clock, Condition, Context, State, WriteKind};
use crate::limits::{IMPORT_AT_ONCE, IMPORT_LINES, Limits};
use crate::security::tokens::{Caller, Grant};
use crate::text::without_mark;
use crate::wire::export::{BadLine, Existing, ExportLine, FailedLine, ImportReport, Imported};

/// One request may use the node's limit of operations in flight, divided by this.
const SHARE: usize = 8;

/// The names in use for the media type of JSON lines.
const LINES: [&str; 3] = [
    "application/x-ndjson",
    "application/ndjson",
    "application/jsonl",
];

/// A value of a line, and the number of its write among the request's writes of its key.
type Step<'a> = (u64, &'a Body);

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
        let declared = headers.get(CONTENT_TYPE).and_then(|one| one.to_str().ok());
        if declared.is_some_and(|declared| LINES.iter().any(|m| body::is_in_utf8(m, declared))) {
            body::check_encoding(headers)?;
        } else {
            body::check_declared(headers)?;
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

    /// Writes the lines, all within the deadline of one write. The lines of one key are written
    /// in their order. A failed line does not stop the others.
    pub(super) async fn run(
        &self,
        node: &NodeHandle,
        limits: &Limits,
        refusal: impl Fn(Failure) -> ApiError,
    ) -> ImportReport {
        let deadline = Instant::now() + limits.write_deadline;
        let one = async |key: &Key, turn: u64, mut values: Vec<Body>| {
            if !self.may(Grant::Write, key) {
                return Err(Code::Forbidden.into());
            }
            if Instant::now() >= deadline {
                return Err(Code::DeadlineExceeded.into());
            }
            if values.iter().any(|value| value.expires().is_some()) {
                let now = node.time().wait().await;
                drop_expired(
                    &mut values,
                    now.ok_or_else(|| refusal(Failure::TimeUnknown))?,
                )?;
            }
            let written = timeout_at(deadline, self.write(node, key, turn, &values)).await;
            written.or(Err(Code::DeadlineExceeded))?.map_err(&refusal)
        };
        let (mut by_key, mut outcomes) = (HashMap::<Key, Vec<_>>::new(), Vec::new());
        for (number, line) in (1..).zip(&self.lines).filter(|(_, line)| !line.is_empty()) {
            match record(line, limits) {
                Ok((key, values)) => by_key.entry(key).or_default().push((number, values)),
                Err(error) => outcomes.push((number, Err(error))),
            }
        }
        let mut by_key: Vec<_> = by_key.into_iter().collect();
        // If the deadline ends the request, the first lines are the ones that were written.
        by_key.sort_by_key(|(_, lines)| lines.first().map(|(number, _)| *number));
        let one = &one;
        let written = stream::iter(by_key).map(|(key, lines)| async move {
            let mut outcomes = Vec::new();
            for (turn, (number, values)) in (0..).zip(lines) {
                outcomes.push((number, one(&key, turn, values).await));
            }
            outcomes
        });
        let at_once = (limits.in_flight / SHARE).clamp(1, IMPORT_AT_ONCE);
        outcomes.extend(written.buffered(at_once).concat().await);
        outcomes.sort_by_key(|(number, _)| *number);
        let mut report = ImportReport::default();
        for (line, outcome) in outcomes {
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

    /// Creates the key with the first value, and adds the others beside it. `turn` is the number of
    /// earlier lines with this key.
    async fn write(
        &self,
        node: &NodeHandle,
        key: &Key,
        turn: u64,
        values: &[Body],
    ) -> Result<Imported, Failure> {
        let Some(first) = values.first() else {
            return Ok(Imported::Unchanged);
        };
        let steps = || ((turn << 32) + 1..).zip(values);
        let beside = || steps().skip(1).map(|step| (step, Clock::default()));
        let (imported, puts) = match node.write(self.step(key, (turn << 32, first), None)).await {
            Ok(_) => (Imported::Created, beside().collect()),
            Err(Failure::ConditionFailed(mut stored_state, _)) => {
                if !self.may(Grant::Read, key) {
                    // The outcome must not reveal whether a guessed value is the stored one.
                    stored_state.siblings.clear();
                }
                match self.existing {
                    _ if has_exactly(&stored_state, values) => (Imported::Unchanged, Vec::new()),
                    Existing::Keep => (Imported::Kept, Vec::new()),
                    Existing::Merge => match missing(&stored_state, steps().collect()) {
                        puts if puts.is_empty() => (Imported::Unchanged, puts),
                        puts => (Imported::Merged, puts),
                    },
                    Existing::Replace => {
                        // Only the first put replaces anything. In a retry its clock covers the
                        // earlier puts too.
                        let over = steps().zip([Clock::of(&stored_state)]);
                        (Imported::Replaced, over.chain(beside()).collect())
                    }
                }
            }
            Err(failure) => return Err(failure),
        };
        for (step, seen) in puts {
            node.write(self.step(key, step, Some(seen))).await?;
        }
        Ok(imported)
    }

    /// A put with this clock. Without a clock, the write requires that the key has no value. Its id
    /// is the same in every retry of the request.
    fn step(&self, key: &Key, (number, body): Step<'_>, clock: Option<Clock>) -> Write {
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
            ttl: None,
            request,
            // Remembering the request would make each record 50% larger.
            remember: false,
            options: self.options.clone(),
        }
    }
}

fn invalid(why: impl std::fmt::Display) -> ApiError {
    Code::BodyInvalid.saying(format!("no record: {why}"))
}

/// Removes the values that have expired, and refuses one that lasts too long.
fn drop_expired(values: &mut Vec<Body>, now: u64) -> Result<(), ApiError> {
    if values
        .iter()
        .any(|value| value.expires() > Some(now + LONGEST_TTL * 1000))
    {
        return Err(invalid("expires is over a hundred years away"));
    }
    values.retain(|value| !value.is_over(now));
    Ok(())
}

/// The key of a line, and its values.
fn record(line: &Bytes, limits: &Limits) -> Result<(Key, Vec<Body>), ApiError> {
    // The line and its list of values add two levels of nesting.
    body::check_depth(line, limits.body_depth + 2)?;
    std::str::from_utf8(line).map_err(|_no_text| invalid("save the text as UTF-8"))?;
    let record = ExportLine::checked(line).map_err(|why| match &why {
        BadLine::UnknownField(name) => {
            Code::FieldUnknown.about(format_args!("{}; {why}", excerpt(name.as_bytes())))
        }
        BadLine::Shape(_) | BadLine::Expiries => invalid(why),
    })?;
    let key = record.key.bytes().ok_or(Code::KeyInvalid)?;
    let key = key_of(key, || invalid("the key is empty"))?;
    let mut values = Vec::new();
    for (value, expires) in record.values() {
        if value.get().len() > limits.value_bytes {
            return Err(Code::ValueTooLarge.into());
        }
        let expires = expires
            .map(|text| timestamp::parse(&text).ok_or(text))
            .transpose();
        let expires = expires.map_err(|text| {
            let got = excerpt(text.as_bytes());
            invalid(format!(
                "expires must be a time from 1970 on, like 2030-01-01T00:00:00Z, got \"{got}\""
            ))
        })?;
        let value = line.slice_ref(value.get().as_bytes());
        values.push(Body::of(Some(value), expires));
    }
    Ok((key, values))
}

/// A value as an export shows it, with spaces for line breaks, and the end of its life.
fn exported(body: &Body) -> (Vec<u8>, u64) {
    let flat = |byte: &u8| if b"\r\n".contains(byte) { b' ' } else { *byte };
    let value = body.value().map(|value| value.trim_ascii());
    let value = value.unwrap_or_default().iter().map(flat).collect();
    (value, body.expires().unwrap_or(u64::MAX))
}

/// Whether a record has these values with these expiry times, and no others.
fn has_exactly(stored_state: &State, values: &[Body]) -> bool {
    let live = stored_state.live();
    let mut stored: Vec<_> = live.iter().map(|(one, _)| exported(&one.body)).collect();
    let mut wanted: Vec<_> = values.iter().map(exported).collect();
    stored.sort_unstable();
    wanted.sort_unstable();
    stored == wanted
}

/// The values that a record lacks, or would lose too early, each with the clock for its put. That
/// clock covers only the equal value that expires earlier.
fn missing<'a>(stored_state: &State, mut steps: Vec<Step<'a>>) -> Vec<(Step<'a>, Clock)> {
    let live = stored_state.live();
    let unmatched = live.iter().map(|(one, _)| (exported(&one.body), one.dot));
    let mut unmatched: Vec<_> = unmatched.collect();
    // Equal values are paired in the order of their lifetimes, the longest first.
    unmatched.sort_by_key(|((_, end), _)| Reverse(*end));
    steps.sort_by_key(|(_, body)| body.expires().map(Reverse));
    let put = |step: Step<'a>| {
        let (value, end) = exported(step.1);
        let equal = unmatched
            .iter()
            .position(|((stored, _), _)| *stored == value);
        let replaced = match equal.map(|at| unmatched.remove(at)) {
            Some(((_, stored_end), _)) if stored_end >= end => return None,
            Some((_, dot)) => vec![dot],
            None => Vec::new(),
        };
        Some((step, Context::from_parts(Vec::new(), replaced).into()))
    };
    steps.into_iter().filter_map(put).collect()
}
