//! Serves a request for many keys. Each key is served as a single call, with its own coordinator,
//! and that call's answer becomes the key's result.

use std::cell::Cell;

use actix_web::body::MessageBody;
use actix_web::http::header::ETAG;
use actix_web::{HttpRequest, HttpResponse, ResponseError, web};
use futures_util::stream::{self, StreamExt};
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::{ClientApi, log_refusal};
use crate::actors::requests::flush_log::{FlushBegin, FlushNotice};
use crate::actors::requests::request::Applied;
use crate::dynamo::key::Key;
use crate::http::access::caller_of;
use crate::http::answer::{ACKS, Object};
use crate::http::api_error::{ApiError, Code};
use crate::http::listing;
use crate::http::many::{self, ManyItem};
use crate::http::request::KeyRequest;
use crate::http::request_parts::{default_options, parameters, positive};
use crate::limits::{MANY_ANSWER_BYTES, MANY_AT_ONCE};
use crate::security::tokens::Grant;
use actix_web::http::Method;

/// A result up to this size is kept whole even if the answer is full.
const SHORT_RESULT_BYTES: usize = 1024;

const FLUSH_FORM: &str = "x-quorate-flush must have the form prefix=cart%2F&keys=100&undo=true; only \
    prefix is required";
const NOT_STARTED: &str = "The time for this request ran out before this key: send it again";
const AFTER_FAILURE: &str = "Not attempted, because an earlier item with this key has failed";

/// A request while its keys are served.
struct ManyInProgress<'a> {
    api: &'a ClientApi,
    request: &'a HttpRequest,
    /// No key starts after this time, so that few writes are cut off with an unknown outcome.
    last_start: Instant,
    deadline: Instant,
    answer_bytes: Cell<usize>,
    answer_limit: Cell<usize>,
}

/// Records a flush if the request's `x-quorate-flush` header announces one. The first request of a
/// flush has that header.
fn announce_flush(api: &ClientApi, request: &HttpRequest) -> Result<(), ApiError> {
    let header = request.headers().get("x-quorate-flush");
    let Some(header) = header.filter(|_| request.method() == Method::PATCH) else {
        return Ok(());
    };
    let invalid = || Code::HeaderInvalid.about(FLUSH_FORM);
    let (mut prefix, mut keys, mut is_undo) = (None, None, false);
    for part in parameters(header.to_str().map_err(|_no_text| invalid())?) {
        let (name, value) = part.map_err(|_of_query| invalid())?;
        match (&name[..], &value[..]) {
            (b"prefix", _) => prefix = Some(value),
            (b"keys", _) => keys = Some(positive("keys", &value).map_err(|_of_query| invalid())?),
            (b"undo", b"true") => is_undo = true,
            _ => return Err(invalid()),
        }
    }
    let prefix = prefix.ok_or_else(invalid)?;
    api.node.announce_flush(&FlushNotice {
        began: FlushBegin::Now,
        command: match (is_undo, prefix.is_empty()) {
            (false, false) => "delete --prefix",
            (false, true) => "delete --all",
            (true, _) => "undo",
        },
        keys,
        prefix: Key::new(prefix.clone().into()).ok(),
        within: &prefix,
        from: request.peer_addr(),
        options: &default_options(request),
    });
    Ok(())
}

/// Answers with one result for each item, within the deadline of one write.
pub(super) async fn serve(
    api: &ClientApi,
    request: &HttpRequest,
    payload: web::Payload,
) -> Result<HttpResponse, ApiError> {
    let limits = &api.limits;
    let body = api.body(request, payload).await?;
    let began = Instant::now();
    let groups = many::parse(request, &body, limits)?;
    api.node.await_start().await;
    api.clocks()?;
    announce_flush(api, request)?;
    let keys = groups.iter().map(Vec::len).sum();
    let room = api.node.traffic().collect(keys, MANY_ANSWER_BYTES);
    let room = timeout_at(began + limits.write_deadline / 2, room).await;
    let _room = room.or(Err(Code::Overloaded))?;
    let progress = ManyInProgress {
        api,
        request,
        last_start: began + limits.write_deadline * 3 / 4,
        deadline: began + limits.write_deadline,
        answer_bytes: Cell::new(0),
        answer_limit: Cell::new(MANY_ANSWER_BYTES),
    };
    let served = stream::iter(groups).map(|group| progress.in_order(group));
    let mut results = served.buffer_unordered(MANY_AT_ONCE).concat().await;
    results.sort_unstable_by_key(|(at, _)| *at);
    let results = results.into_iter().map(|(_, result)| result);
    let body = Object::default().with_all("results", results).finish();
    Ok(HttpResponse::Ok()
        .content_type("application/json")
        .body(body))
}

impl ManyInProgress<'_> {
    /// Serves the items of one key. After a failure that the client may retry, the rest is not
    /// attempted: the retried write would otherwise replace those that follow it.
    async fn in_order(&self, group: Vec<ManyItem>) -> Vec<(usize, Object)> {
        let (mut results, mut failed) = (Vec::with_capacity(group.len()), None::<Code>);
        for ManyItem { at, key, call } in group {
            let call = call.and_then(|call| self.authorized(call));
            let answer = match (call, failed) {
                (Err(refused), _) => Err(refused),
                (Ok(_), Some(code)) => Err(code.saying(AFTER_FAILURE.to_owned())),
                (Ok(call), None) => self.one(call).await,
            };
            if let Err(error) = &answer {
                let code = error.code();
                log_refusal(&self.api.log, self.request, code);
                if code.status().is_server_error() {
                    failed = Some(code);
                }
            }
            let answer = answer.unwrap_or_else(|error| error.error_response());
            results.push((at, self.result(key.as_ref(), answer)));
        }
        results
    }

    fn authorized(&self, call: KeyRequest) -> Result<KeyRequest, ApiError> {
        let (grant, key) = if let KeyRequest::Read(read, _) = &call {
            (Grant::Read, &read.key)
        } else if let KeyRequest::Write(write, _) = &call {
            (Grant::Write, &write.operation.key)
        } else {
            return Err(Code::Forbidden.into());
        };
        if let Some(caller) = caller_of(self.request) {
            let allowed = caller.authorize(grant, Some(key.as_bytes()));
            allowed.map_err(|refused| Code::Forbidden.saying(refused.to_string()))?;
        }
        Ok(call)
    }

    async fn one(&self, call: KeyRequest) -> Result<HttpResponse, ApiError> {
        let turn = timeout_at(self.last_start, self.api.many_turns.acquire()).await;
        if self.is_full() {
            return Err(Code::AnswerTooLarge.into());
        }
        if turn.is_err() || Instant::now() >= self.last_start {
            return Err(Code::DeadlineExceeded.saying(NOT_STARTED.to_owned()));
        }
        let is_write = matches!(call, KeyRequest::Write(..));
        match timeout_at(self.deadline, self.api.serve(call, self.request)).await {
            Err(_elapsed) if is_write => Err(Code::DeadlineExceeded.after(Applied::Unknown)),
            Err(_elapsed) => Err(Code::DeadlineExceeded.into()),
            Ok(_) if !is_write && self.is_full() => Err(Code::AnswerTooLarge.into()),
            Ok(answer) => answer,
        }
    }

    /// A full answer stays so when the pressure ends. A later write of a key could otherwise overtake one
    /// that was refused.
    fn is_full(&self) -> bool {
        (self.answer_limit).update(|limit| self.api.node.traffic().tightened(limit));
        self.answer_bytes.get() >= self.answer_limit.get()
    }

    /// Converts the answer of a single call to a result.
    fn result(&self, key: Option<&Key>, answer: HttpResponse) -> Object {
        let mut result = Object::default();
        if let Some(key) = key {
            result = result.with("key", listing::name(key.as_bytes()));
        }
        result = result.with("status", answer.status().as_u16());
        for (name, header) in [("etag", ETAG.as_str()), ("acks", ACKS)] {
            if let Some(text) = answer
                .headers()
                .get(header)
                .and_then(|one| one.to_str().ok())
            {
                result = result.with(name, text);
            }
        }
        let body = answer.into_body().try_into_bytes().unwrap_or_default();
        if self.is_full() && body.len() > SHORT_RESULT_BYTES {
            return truncated(result, &body);
        }
        self.answer_bytes.set(self.answer_bytes.get() + body.len());
        result.with_fields_of(&body)
    }
}

/// The result of a write that ended after the answer was full: its outcome, without the values.
fn truncated(mut result: Object, body: &[u8]) -> Object {
    #[derive(Default, serde::Deserialize)]
    struct KeptFields {
        message: Option<Value>,
        code: Option<Value>,
        outcome: Option<Value>,
    }
    let kept: KeptFields = serde_json::from_slice(body).unwrap_or_default();
    for (name, value) in [
        ("message", kept.message),
        ("code", kept.code),
        ("outcome", kept.outcome),
    ] {
        if let Some(value) = value {
            result = result.with(name, value);
        }
    }
    result.with("truncated", true)
}

#[cfg(test)]
mod tests {
    use actix_web::test::TestRequest;

    use super::super::tests::api;
    use super::*;
    use crate::limits::PRESSURE_BYTES;
    use crate::testing::fake::Stage;

    #[actix::test]
    async fn an_answer_is_full_sooner_under_pressure_and_then_stays_full() {
        let api = api(&Stage::new(&["a"], None));
        let progress = ManyInProgress {
            api: &api,
            request: &TestRequest::default().to_http_request(),
            last_start: Instant::now(),
            deadline: Instant::now(),
            answer_bytes: Cell::new(PRESSURE_BYTES),
            answer_limit: Cell::new(MANY_ANSWER_BYTES),
        };
        let is_full_at = |resident| {
            api.node.traffic().saw_resident(resident);
            progress.is_full()
        };
        assert_eq!([0, u64::MAX, 0].map(is_full_at), [false, true, true]);
    }
}
