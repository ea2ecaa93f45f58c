//! `POST /v1/?import=MODE`: writes lines of an export. Each value is an ordinary write with its own
//! coordinator and quorum. A value that is already stored is not written again.

mod line;
mod parts;
mod report;

use std::collections::HashMap;
use std::sync::Arc;

use actix_web::HttpRequest;
use actix_web::dev::RequestHead;
use actix_web::http::Method;
use actix_web::http::header::CONTENT_TYPE;
use actix_web::web::Bytes;
use futures_util::future::Either;
use futures_util::stream::{self, StreamExt};
use tokio::time::{Instant, timeout_at};

use self::line::{
    LineContent, Making, NewValue, Step, are_siblings, drop_expired, has_exactly, may_merge,
    missing, record, stays_one_value,
};
use self::report::report;
use super::access::caller_of;
use super::api_error::{ApiError, Code, excerpt};
use super::request_parts::{default_options, idempotency_key, parameters};
use super::{body, listing};
use crate::actors::requests::handle::NodeHandle;
use crate::actors::requests::request::{Applied, Failure, Options, Write, WriteOperation};
use crate::actors::watch::rounds::RoundReader;
use crate::dynamo::key::Key;
use crate::dynamo::record::{Body, Condition, OtherValues, State, ValueChange};
use crate::dynamo::ring::KeyTable;
use crate::dynamo::ring::{Ring, Strength};
use crate::dynamo::update::{RefusalKind, WriteKind, WriteOp};
use crate::dynamo::version::{Clock, RequestId};
use crate::limits::{IMPORT_AT_ONCE, IMPORT_BYTES, IMPORT_LINES, Limits, import_bytes};
use crate::security::tokens::{Caller, Grant};
use crate::text::without_mark;
use crate::wire::export::{Existing, ImportReport, Imported};
use crate::wire::request_id::AskedWrite;

/// One request may use the node's limit of operations in flight, divided by this.
const SHARE: usize = 8;

/// The names in use for the media type of JSON lines.
const LINES: [&str; 3] = [
    "application/x-ndjson",
    "application/ndjson",
    "application/jsonl",
];

/// The refusal of a line that cannot be merged with what its key holds.
const NO_MERGE: &str = "The key holds other values, and counters, maps and sorted sets cannot be merged with them. \
    Import the line with keep or replace";

/// The refusal of a line that would give a strong key siblings.
const NO_SIBLINGS: &str = "The key is strong, so it can get only one value. If it has another value already, import \
    the line with --existing keep or --existing replace. If the line has several values, leave one";

/// One request's lines, and how to write them.
#[derive(Debug)]
pub(super) struct Import {
    lines: Vec<Bytes>,
    existing: Existing,
    /// Whether to only read, and report what the import would do.
    is_dry_run: bool,
    /// Whether the lines are further parts of records that were too large for one request.
    is_continued: bool,
    /// Whether the values keep their own expiry time, or stay without one, even if an expiry rule covers their key.
    ignores_rules: bool,
    /// The hashed `Idempotency-Key`, or a random number.
    id: u128,
    caller: Option<Arc<Caller>>,
    /// The ring at the arrival of the request, which tells the strong keys.
    ring: Option<Arc<Ring>>,
    key_table: Option<KeyTable>,
    options: Options,
}

/// Whether a request to `/v1/` is an import. A POST with an accidentally empty key is not.
pub(super) fn is_asked_for(head: &RequestHead) -> bool {
    let names_import = || {
        let mut given = parameters(head.uri.query().unwrap_or_default()).flatten();
        given.any(|(name, _)| name == b"import")
    };
    head.method == Method::POST && head.uri.path() == listing::PATH && names_import()
}

/// The limits on the bodies of a listener's requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct BodyLimits {
    usual: usize,
    /// See [`Limits::string_bytes`].
    string_bytes: usize,
}

impl BodyLimits {
    /// `usual` is the limit of other requests than imports.
    pub(super) fn new(usual: usize, limits: &Limits) -> Self {
        let string_bytes = limits.string_bytes;
        Self {
            usual,
            string_bytes,
        }
    }

    /// A chunked body reserves memory for its whole limit, so only one with a length may hold a long string.
    pub(super) fn of(self, head: &RequestHead) -> usize {
        if !is_asked_for(head) {
            self.usual
        } else if body::announced(&head.headers).is_some() {
            self.usual.max(import_bytes(self.string_bytes))
        } else {
            self.usual.max(IMPORT_BYTES)
        }
    }
}

/// Takes a parameter whose only value is `true`.
fn set_flag(flag: &mut bool, name: &str, value: &[u8]) -> Result<(), ApiError> {
    if std::mem::replace(flag, true) {
        return Err(Code::ParameterRepeated.about(name));
    }
    if value != b"true" {
        return Err(Code::ParameterInvalid.about(format_args!("{name} must be true")));
    }
    Ok(())
}

impl Import {
    /// Checks the request as a whole. Each line is checked when it is written.
    pub(super) fn parse(request: &HttpRequest, body: &Bytes) -> Result<Self, ApiError> {
        let (mut existing, mut is_dry_run, mut is_continued) = (None, false, false);
        let mut ignores_rules = false;
        for parameter in parameters(request.query_string()) {
            let (name, value) = parameter?;
            existing = Some(match (&name[..], &value[..]) {
                (b"dry_run", _) => {
                    set_flag(&mut is_dry_run, "dry_run", &value)?;
                    continue;
                }
                (b"continued", _) => {
                    set_flag(&mut is_continued, "continued", &value)?;
                    continue;
                }
                (b"ignore_expiry_rules", _) => {
                    set_flag(&mut ignores_rules, "ignore_expiry_rules", &value)?;
                    continue;
                }
                (b"import", _) if existing.is_some() => {
                    return Err(Code::ParameterRepeated.about("import"));
                }
                (b"import", b"merge") => Existing::Merge,
                (b"import", b"keep") => Existing::Keep,
                (b"import", b"replace") => Existing::Replace,
                (b"import", _) => {
                    return Err(
                        Code::ParameterInvalid.about("`import` must be merge, keep or replace")
                    );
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

        let reader = request.app_data::<RoundReader>();
        Ok(Self {
            lines,
            existing: existing.unwrap_or(Existing::Merge),
            is_dry_run,
            is_continued,
            ignores_rules,
            id: idempotency_key(headers)?.unwrap_or_else(|| fastrand::u128(..)),
            options: default_options(request),
            caller: caller_of(request),
            ring: reader.and_then(|it| it.ring().ok()),
            key_table: reader.and_then(|it| it.0.boards.key_table(&it.0.view.load()).cloned()),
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
        let one = async |key: &Key, turn: u64, line: LineContent| {
            let mut values = line.values;
            if !self.may(Grant::Write, key) {
                return Err(Code::Forbidden.into());
            }
            if Instant::now() >= deadline {
                return Err(Code::DeadlineExceeded.into());
            }
            if values.iter().any(|value| value.expires.is_some()) {
                let now = node.time().wait().await;
                drop_expired(
                    &mut values,
                    now.ok_or_else(|| refusal(Failure::TimeUnknown))?,
                )?;
            }
            if self.is_strong(key) && are_siblings(&values) {
                return Err(Code::TooManySiblings.saying(NO_SIBLINGS.to_owned()));
            }
            self.check_part(key, line.from)?;
            let writing = match line.if_match {
                None => Either::Left(self.write(node, (key, turn), &values, line.from)),
                Some(tag) => Either::Right(self.replace(node, (key, turn), &values, tag)),
            };
            let written = timeout_at(deadline, writing).await;
            written
                .or(Err(Code::DeadlineExceeded.after(Applied::Unknown)))?
                .map_err(|failure| {
                    self.reworded(key, &failure)
                        .unwrap_or_else(|| refusal(failure))
                })
        };
        let (mut by_key, mut outcomes) = (HashMap::<Key, Vec<_>>::new(), Vec::new());
        for (number, line) in (1..).zip(&self.lines).filter(|(_, line)| !line.is_empty()) {
            match record(line, limits, self.key_table.as_ref()) {
                Ok((key, line)) => by_key.entry(key).or_default().push((number, line)),
                Err(error) => outcomes.push((number, Err(error))),
            }
        }
        let has_conflict = (by_key.values().flatten()).any(|(_, line)| are_siblings(&line.values));
        let mut by_key: Vec<_> = by_key.into_iter().collect();
        // If the deadline ends the request, the first lines are the ones that were written.
        by_key.sort_by_key(|(_, lines)| lines.first().map(|(number, _)| *number));
        let one = &one;
        let written = stream::iter(by_key).map(|(key, lines)| async move {
            let mut outcomes = Vec::new();
            for (turn, (number, line)) in (0..).zip(lines) {
                let is_refused_whole = self.is_strong(&key) && are_siblings(&line.values);
                let has_several = line.values.len() > 1 && !is_refused_whole;
                let mut outcome = one(&key, turn, line).await;
                // The values before the refused one may have been written.
                if let (Err(error), true) = (&mut outcome, has_several) {
                    error.applied = Applied::Unknown;
                }
                outcomes.push((number, outcome));
            }
            outcomes
        });
        let at_once = (limits.in_flight / SHARE).clamp(1, IMPORT_AT_ONCE);
        outcomes.extend(written.buffered(at_once).concat().await);
        ImportReport {
            string_bytes: Some(limits.string_bytes).filter(|it| *it > limits.value_bytes),
            ..report(outcomes, has_conflict)
        }
    }

    fn may(&self, grant: Grant, key: &Key) -> bool {
        (self.caller.iter()).all(|caller| caller.may(grant, key.as_bytes()))
    }

    fn is_on_shard(&self, key: &[u8]) -> bool {
        self.key_table.iter().any(|it| it.in_force.is_strong(key))
    }

    /// Whether the key is strong, or may be so before the line is written.
    fn is_strong(&self, key: &Key) -> bool {
        self.is_on_shard(key.as_bytes())
            || (self.ring.iter()).any(|ring| ring.strength(key.as_bytes()) != Strength::Ordinary)
    }

    /// The error for a line that cannot be merged with the values of its key.
    fn reworded(&self, key: &Key, failure: &Failure) -> Option<ApiError> {
        let why = if self.is_strong(key) {
            NO_SIBLINGS
        } else {
            NO_MERGE
        };
        (failure.code() == RefusalKind::AlreadyExists.code())
            .then(|| Code::AlreadyExists.saying(why.to_owned()))
    }

    /// Creates the key with the first value, and adds the others beside it. `turn` is the number of
    /// earlier lines with this key.
    async fn write(
        &self,
        node: &NodeHandle,
        (key, turn): (&Key, u64),
        values: &[NewValue],
        from: Option<u32>,
    ) -> Result<Imported, Failure> {
        let Some(first) = values.first() else {
            return Ok(Imported::Unchanged);
        };
        if from > Some(0) {
            return self.add_part(node, key, (turn << 32, first)).await;
        }
        let steps = || ((turn << 32) + 1..).zip(values);
        let beside = || steps().skip(1).map(|step| (step, Clock::default()));
        let (imported, puts) = match self.create(node, key, (turn << 32, first)).await {
            Ok(()) => (Imported::Created, beside().collect()),
            Err(Failure::Refused(refusal, acks))
                if refusal.kind == RefusalKind::ConditionFailed =>
            {
                let stored = *refusal.state;
                // The outcome must not reveal whether a guessed value is the stored one.
                let hidden = State::default();
                let shown = if self.may(Grant::Read, key) {
                    &stored
                } else {
                    &hidden
                };
                let is_mergeable = || {
                    may_merge(&stored, values, self.is_continued)
                        && (!self.is_strong(key)
                            || stays_one_value(&stored, values, self.is_continued))
                };
                match self.existing {
                    // Skip the costly comparison for a continued record: a later part never equals the whole record.
                    _ if !self.is_continued && has_exactly(shown, values) => {
                        (Imported::Unchanged, Vec::new())
                    }
                    Existing::Keep => (Imported::Kept, Vec::new()),
                    Existing::Merge if !is_mergeable() => {
                        return Err(Failure::Refused(
                            RefusalKind::AlreadyExists.of(hidden),
                            acks,
                        ));
                    }
                    Existing::Merge => match missing(shown, steps().collect()) {
                        puts if puts.is_empty() => (Imported::Unchanged, puts),
                        puts => (Imported::Merged, puts),
                    },
                    Existing::Replace => {
                        // Only the first put replaces anything. In a retry its clock covers the
                        // earlier puts too.
                        let over = steps().zip([Clock::of(&stored)]);
                        (Imported::Replaced, over.chain(beside()).collect())
                    }
                }
            }
            Err(failure) => return Err(failure),
        };
        for (step, seen) in puts.into_iter().filter(|_| !self.is_dry_run) {
            send(node, self.put(key, values, step, seen)).await?;
        }
        Ok(imported)
    }

    /// Replaces the key's values if their etag is `tag`, or deletes them if the line has no values. A key with a
    /// different etag is left unchanged.
    async fn replace(
        &self,
        node: &NodeHandle,
        (key, turn): (&Key, u64),
        values: &[NewValue],
        tag: u64,
    ) -> Result<Imported, Failure> {
        let stored = self.stored(node, key);
        let (stored, condition) = (stored.await?.state, Condition::Exactly(vec![tag]));
        if self.may(Grant::Read, key) && has_exactly(&stored, values) {
            return Ok(Imported::Unchanged);
        } else if self.is_dry_run && condition.holds(&stored) {
            return Ok(Imported::Replaced);
        } else if self.is_dry_run {
            return Ok(Imported::Kept);
        }
        // The deciding owner checks the tag, and refuses a clock that does not cover the values that it stores. In a
        // retry, that owner also recognizes the first write of an earlier attempt that failed after that write.
        let clocks = std::iter::once(Clock::of(&stored)).chain(std::iter::repeat(Clock::default()));
        let steps = ((turn << 32) + 1..).zip(values).zip(clocks);
        let mut writes = steps.map(|(step, seen)| self.put(key, values, step, seen));
        let mut first = writes.next().unwrap_or_else(|| {
            let delete = WriteOp::whole(WriteKind::Delete, Body::Tombstone);
            let operation = WriteOperation::new(key.clone(), delete);
            let options = self.options.clone();
            Write { operation, options }
        });
        first.operation.condition = condition;
        first.operation.may_race = true;
        match node.write(first).await {
            Err(Failure::Refused(refusal, _))
                if matches!(
                    refusal.kind,
                    RefusalKind::ConditionFailed | RefusalKind::NotFound(_)
                ) =>
            {
                return Ok(Imported::Kept);
            }
            written => written?,
        };
        for write in writes {
            send(node, write).await?;
        }
        Ok(Imported::Replaced)
    }

    /// Builds the write for one value of a line. If the line has several values, the write may exceed the usual limits.
    fn put(&self, key: &Key, values: &[NewValue], step: Step<'_>, seen: Clock) -> Write {
        let mut write = self.step(key, step, Some(seen));
        write.operation.restores |= values.len() > 1;
        write.operation.accepts_excerpt = self.is_strong(key);
        write
    }

    /// A write that replaces what this clock covers. Without a clock, it requires that the key has no
    /// value. Its id is the same in every retry of the request.
    fn step(&self, key: &Key, (number, value): Step<'_>, clock: Option<Clock>) -> Write {
        // A race may end in a conflict in a merge, so the nearest owner decides instead of the first one.
        let is_put = clock.is_some() || self.existing == Existing::Merge;
        let kind = if is_put {
            WriteKind::Put
        } else {
            WriteKind::Create
        };
        let is_create = clock.is_none();
        let mut operation = match &value.making {
            Making::Whole(body) => WriteOperation {
                // A clock with a tag would make the write conditional, and it would fail while clients change the key.
                clock: clock.filter(|clock| clock.tag.is_none()),
                ..WriteOperation::new(key.clone(), WriteOp::whole(kind, body.until(value.expires)))
            },
            Making::Edit(edit) => {
                let replaces = clock.is_some_and(|clock| !clock.seen.is_empty());
                let change = ValueChange {
                    edit: Some(edit.clone()),
                    expires: value.expires,
                    renews: replaces,
                    latest: None,
                    others: if replaces {
                        OtherValues::Go
                    } else if value.completes_counter() {
                        OtherValues::MustFit
                    } else {
                        OtherValues::Stay
                    },
                };
                WriteOperation::new(key.clone(), WriteOp::Change(change.into()))
            }
        };
        if is_create {
            operation.condition = Condition::NoValue;
        } else if value.completes_counter() {
            operation.condition = Condition::SomeValue;
        }
        operation.request = Some(self.request(key, (number, value), operation.op.kind()));
        operation.ignores_rules = self.ignores_rules;
        // The usual limits apply to a plain value that is a whole record, because such a value never needs to exceed
        // them. Edits and later parts of a record may exceed them.
        operation.restores = self.is_continued || matches!(value.making, Making::Edit(_));
        // Remembering the request would make each record 50% larger.
        operation.remember = false;
        operation.may_race = true;
        let options = self.options.clone();
        Write { operation, options }
    }

    /// The id of a write. If concurrent imports write the same value, the id lets readers see that value only once.
    fn request(&self, key: &Key, (number, value): Step<'_>, kind: WriteKind) -> RequestId {
        let asked = AskedWrite {
            kind,
            json: &value.json,
            clock: None,
            ttl: value.expires,
        };
        let mut request = asked.identified(self.id);
        // Two lines may have the same key, and two values may be equal.
        request.id ^= u128::from(request.fingerprint ^ key.hash().as_u64()) << 64;
        request.id ^= u128::from(number);
        // For a token that may not read, a merge adds values even if equal ones are stored. These duplicates must stay
        // visible, because hidden duplicates would escape the limit on siblings.
        if self.existing == Existing::Merge && !self.may(Grant::Read, key) {
            return request;
        }
        request.of_import(value.equals)
    }
}

/// Sends one of the later writes of a line. If a client has replaced an imported number meanwhile, the write that would
/// turn the number into a counter is refused, and that refusal is ignored.
async fn send(node: &NodeHandle, write: Write) -> Result<(), Failure> {
    let completes_counter = write.operation.condition == Condition::SomeValue;
    match node.write(write).await {
        Err(Failure::Refused(..)) if completes_counter => Ok(()),
        written => written.map(drop),
    }
}
