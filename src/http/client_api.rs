//! The client API: `/v1/`, `/v1/{key}` and `/kv/{key}`, the probes, and the OpenAPI document.

pub(super) mod changes;
mod each_key;
mod parts;
pub mod safe_to_stop;
#[cfg(test)]
mod tests;
mod watching;

use std::sync::Arc;

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceFactory, ServiceRequest, ServiceResponse};
use actix_web::http::header::{HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use actix_web::{App, Error, HttpRequest, HttpResponse, HttpResponseBuilder, middleware, web};
use serde_json::json;
use slog::{Logger, info};
use tokio::sync::Semaphore;

use super::access::{Access, caller_of, is_for_many_keys};
use super::answer::{ACKS, Object, acks_text, etag, line};
use super::api_error::{ApiError, Code};
use super::body;
use super::condition;
use super::correlation::{correlate, trace_of};
use super::listing;
use super::plain;
use super::request::{self, KeyRequest};
use crate::actors::requests::handle::{NodeHandle, Readiness};
use crate::actors::requests::request::{Failure, List, Listed, Read, ReadAnswer, Write};
use crate::actors::view::off_worker::{are_many, look_at, off_worker};
use crate::dynamo::key::Key;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Shortfall};
use crate::dynamo::record::{Condition, State, Wanted};
use crate::dynamo::ring::awaiting_level;
use crate::dynamo::sites::SiteRefusal;
use crate::dynamo::update::{RefusalKind, WriteKind, WriteRefusal};
use crate::dynamo::version::Clock;
use crate::limits::Limits;
use crate::metrics::requests::RequestCounts;
use crate::security::tokens::Grant;
use crate::wire::clock::ClockCodec;

/// The OpenAPI document that `/openapi.json` serves.
pub const OPENAPI: &str = include_str!("../../docs/openapi.json");

/// The dependencies of one worker's handlers.
#[derive(Clone)]
pub struct ClientApi {
    /// The node's actors.
    pub node: NodeHandle,
    /// The limits on requests.
    pub limits: Limits,
    /// Logs the requests that are refused before they reach a coordinator.
    pub log: Logger,
    /// The answer counts.
    pub requests: Arc<RequestCounts>,
    /// The access rules of the client listener.
    pub access: Access,
    /// The places in flight that all requests for many keys share on this node.
    pub many_turns: Arc<Semaphore>,
}

type Api = web::Data<ClientApi>;

/// The application for one worker of the client listener.
pub fn app(
    api: ClientApi,
) -> App<
    impl ServiceFactory<
        ServiceRequest,
        Config = (),
        Response = ServiceResponse<impl MessageBody>,
        Error = Error,
        InitError = (),
    >,
> {
    App::new()
        .app_data(web::Data::from(api.requests.clone()))
        .app_data(web::Data::new(api.access.clone()))
        .configure(|config| configure(config, api))
        .wrap(middleware::from_fn(correlate))
        .default_service(web::to(other_paths))
}

/// Adds lists and records to an application.
pub(super) fn configure(config: &mut web::ServiceConfig, api: ClientApi) {
    config
        .app_data(web::Data::new(api.node.clone()))
        .app_data(web::Data::new(api))
        // Plain prefixes: a pattern would be a regular expression, run for every request.
        .service(web::scope("/v1").default_service(web::to(on_key)))
        .service(web::scope("/kv").default_service(web::to(on_key)));
}

/// Serves a key.
async fn on_key(
    request: HttpRequest,
    payload: web::Payload,
    api: Api,
) -> Result<HttpResponse, ApiError> {
    if is_for_many_keys(&request) {
        let answer = if changes::are_asked_for(&request) {
            Box::pin(changes::serve(&api, &request, payload)).await
        } else {
            Box::pin(each_key::serve(&api, &request, payload)).await
        };
        return answer.inspect_err(|error| log_refusal(&api.log, &request, error.code()));
    }
    let asked = request::receive(&request, payload, &api.limits).await;
    let answer = match asked {
        Ok(asked) => api.serve(asked, &request).await,
        Err(refused) => Err(refused),
    };
    answer.inspect_err(|error| log_refusal(&api.log, &request, error.code()))
}

impl ClientApi {
    /// Reads a body within the usual limits.
    async fn body(
        &self,
        request: &HttpRequest,
        payload: web::Payload,
    ) -> Result<web::Bytes, ApiError> {
        let (limit, timeout) = (self.limits.body_bytes(), self.limits.body_timeout);
        body::read(request.headers(), payload, limit, timeout).await
    }

    async fn serve(
        &self,
        asked: KeyRequest,
        request: &HttpRequest,
    ) -> Result<HttpResponse, ApiError> {
        self.node.await_start().await;
        let clocks = self.clocks()?;
        match asked {
            KeyRequest::List(list) if listing::is_watch(request) => {
                Box::pin(self.watch(list, request, clocks)).await
            }
            KeyRequest::Wait(read, wanted, time) => {
                let (key, is_refused) = (read.key.clone(), |state: &State| !wanted.holds(state));
                let found = Box::pin(self.wait(read, time, is_refused, request)).await?;
                Box::pin(self.answer_read(&key, found, &wanted, request, &clocks)).await
            }
            KeyRequest::List(list) => self.list(list, listing::has_etags(request), clocks).await,
            KeyRequest::Import(import) => {
                let refusal = |failure| self.refusal(failure, true, |_| String::new());
                Ok(line(
                    &Box::pin(import.run(&self.node, &self.limits, refusal)).await,
                ))
            }
            KeyRequest::Read(read, wanted) => self.read(read, &wanted, request, &clocks).await,
            KeyRequest::Write(mut write, clock) => {
                if let Some(token) = clock {
                    let clock = clocks.decode(&write.operation.key, &token);
                    write.operation.clock =
                        Some(clock.map_err(|error| Code::ClockInvalid.about(error))?);
                }
                let key = write.operation.key.as_bytes();
                let caller = caller_of(request);
                let may_read = caller.is_none_or(|caller| caller.may(Grant::Read, key));
                self.write(write, &clocks, may_read).await
            }
        }
    }

    async fn list(
        &self,
        mut list: List,
        with_etags: bool,
        clocks: Arc<ClockCodec>,
    ) -> Result<HttpResponse, ApiError> {
        list.without_time = list.without_time && self.node.time().now().is_none();
        let (with_prefixes, without_time) = (!list.range.delimiter.is_empty(), list.without_time);
        let within = listing::restriction(&list);
        let page = self.node.list(list).await;
        // None of the failures of a list shows a clock.
        let page = page.map_err(|failure| self.refusal(failure, true, |_| String::new()))?;
        let is_long = are_many(page.keys.iter().map(Listed::entries).sum());
        let mut body = off_worker(is_long, move || {
            listing::shown(&page, (with_prefixes, with_etags), &clocks)
        })
        .await;
        if let Some(within) = within {
            body = body.with("within", within);
        }
        if without_time {
            body = body.with("time_unknown", true);
        }
        let mut answer = HttpResponse::Ok();
        Ok(answer.content_type("application/json").body(body.finish()))
    }

    async fn read(
        &self,
        read: Read,
        wanted: &Condition,
        request: &HttpRequest,
        clocks: &ClockCodec,
    ) -> Result<HttpResponse, ApiError> {
        let (key, part) = (read.key.clone(), read.wanted.clone());
        let answer = self.node.read(read).await;
        let answer = answer
            .map_err(|failure| self.refusal(failure, true, |clock| clocks.encode(&key, clock)))?;
        if matches!(part, Wanted::Part(_) | Wanted::Entries(_)) && answer.state.shows_value() {
            return parts::answer_in_part(&key, part, answer, request).await;
        }
        self.answer_read(&key, answer, wanted, request, clocks)
            .await
    }

    async fn answer_read(
        &self,
        key: &Key,
        answer: ReadAnswer,
        wanted: &Condition,
        request: &HttpRequest,
        clocks: &ClockCodec,
    ) -> Result<HttpResponse, ApiError> {
        let ((seen, tag), state) = look_at(answer.state, clock_and_tag).await;
        let (clock, acks) = (clocks.encode(key, &seen), answer.acks);
        if !state.shows_value() {
            return Err(not_found(clock, acks));
        }
        if !wanted.holds(&state) {
            let failure = Failure::Refused(RefusalKind::ConditionFailed.of(state), acks);
            return Err(self.refusal(failure, true, |_| clock.clone()));
        }
        if condition::is_known(request.headers(), tag) {
            return Ok(quorum_answer(StatusCode::NOT_MODIFIED, acks, Some(tag)).finish());
        }
        let mut found = quorum_answer(StatusCode::OK, acks, Some(tag));
        if request.path().starts_with(plain::PATH) {
            let (value, state) = look_at(state, plain::only_value).await;
            return Ok(plain::answer(found, &state, value, &clock));
        }
        let has_written = listing::has_written(request);
        let show = move |state: &State| {
            let body = Object::default().with_values(state);
            body.with_written(has_written, state, &[])
        };
        let (body, _) = look_at(state, show).await;
        Ok(found.body(body.with_clock(&clock).finish()))
    }

    /// The answer includes values only if the caller may read them.
    async fn write(
        &self,
        write: Write,
        clocks: &ClockCodec,
        may_read: bool,
    ) -> Result<HttpResponse, ApiError> {
        let (key, kind) = (write.operation.key.clone(), write.operation.op.kind());
        let refusal = |failure| self.refusal(failure, may_read, |clock| clocks.encode(&key, clock));
        let (status, message) = match kind {
            WriteKind::Create => (StatusCode::CREATED, "Created"),
            WriteKind::Put => (StatusCode::OK, "Updated"),
            WriteKind::Delete => (StatusCode::OK, "Deleted"),
            WriteKind::Change => {
                let named = write
                    .operation
                    .op
                    .names()
                    .filter(|_| write.operation.accepts_excerpt);
                let named: Option<Vec<_>> = named.map(|names| names.into_iter().cloned().collect());
                let ReadAnswer { state, acks, .. } =
                    self.node.change(write).await.map_err(refusal)?;
                if let Some(names) = named {
                    let body = if may_read {
                        Object::default().with_entries(&state, &names)
                    } else {
                        Object::default().with("message", "Changed")
                    };
                    let mut answer = quorum_answer(StatusCode::OK, acks, None);
                    answer.insert_header(("preference-applied", "return=minimal"));
                    return Ok(answer.body(body.finish()));
                }
                let show = move |state: &State| {
                    let values = may_read.then(|| Object::default().with_values(state));
                    (values, clock_and_tag(state))
                };
                let ((values, (seen, tag)), state) = look_at(state, show).await;
                let body = values.unwrap_or_else(|| Object::default().with("message", "Changed"));
                let body = body.with_clock(&clocks.encode(&key, &seen));
                let tag = (may_read && state.is_live()).then_some(tag);
                return Ok(quorum_answer(StatusCode::OK, acks, tag).body(body.finish()));
            }
        };
        let answer = self.node.write(write).await.map_err(refusal)?;
        let body = Object::default().with("message", message);
        let mut body = body.with_clock(&clocks.encode(&key, &answer.clock));
        if kind == WriteKind::Put {
            body = body.with("siblings", answer.siblings);
        }
        // The hint reveals the previous value.
        if kind == WriteKind::Put && answer.wraps && may_read {
            body = body.with("hint", WRAPPED_HINT);
        }
        Ok(quorum_answer(status, answer.acks, answer.tag).body(body.finish()))
    }

    /// The codec for clock tokens. It exists once the node belongs to a ring.
    pub(super) fn clocks(&self) -> Result<Arc<ClockCodec>, ApiError> {
        let clocks = self.node.clocks();
        clocks.ok_or_else(|| ApiError::not_ready(self.node.readiness()))
    }

    /// A caller that may not read the values gets their clock, so that it can overwrite them.
    fn refusal(
        &self,
        failure: Failure,
        may_read: bool,
        encode: impl Fn(&Clock) -> String,
    ) -> ApiError {
        let with_values = |code: Code, state: &State, acks| {
            let clock = encode(&Clock::of(state));
            let hidden = State::default();
            let error = ApiError::from(code).with_values(if may_read { state } else { &hidden });
            error.with("clock", clock).with_acks(acks)
        };
        match failure {
            Failure::Refused(WriteRefusal { kind, state }, acks) => match kind {
                RefusalKind::AlreadyExists => with_values(Code::AlreadyExists, &state, acks),
                RefusalKind::ConditionFailed => with_values(Code::ConditionFailed, &state, acks),
                RefusalKind::TooManySiblings => with_values(Code::TooManySiblings, &state, acks),
                RefusalKind::NotFound(seen) => not_found(encode(&seen), acks),
                RefusalKind::Unfit(why) => ApiError::from(why).with_acks(acks),
                RefusalKind::RequestReused => Code::IdempotencyKeyReused.into(),
            },
            Failure::QuorumNotMet(Shortfall { needed, got }, applied, ref silent)
            | Failure::NoMajority(Shortfall { needed, got }, applied, ref silent) => {
                // The request fails before all other replicas have answered, so `got` varies. The
                // message therefore describes the silent replicas instead, if they are known.
                let count = failure.silence().map_or_else(
                    || format!("{got} of {needed}"),
                    |silence| format!("{needed} needed, and {silence}"),
                );
                let message = if let Failure::NoMajority(..) = failure {
                    format!("The key is strong, and no majority of its owners responded: {count}")
                } else {
                    format!("Too few replicas responded: {count}")
                };
                let error = ApiError::new(Code::QuorumNotMet, message, applied);
                let silent: Vec<_> = silent.iter().map(NodeId::as_str).collect();
                (error.with("needed", needed).with("got", got)).with("silent", silent)
            }
            Failure::Contested(shortfall) => ApiError::contested(shortfall),
            Failure::DeadlineExceeded(applied) => Code::DeadlineExceeded.after(applied),
            Failure::Overloaded => Code::Overloaded.into(),
            Failure::NotStrong => Code::NotStrong.into(),
            Failure::OnShard(why) => why.into(),
            Failure::Huge(of) => ApiError::from(Code::HugeKey).with("type", of.as_str()),
            Failure::NotServing => ApiError::not_ready(self.node.readiness()),
            Failure::TimeUnknown => Code::NotReady
                .saying(TIME_UNKNOWN.to_owned())
                .with("reason", "time_unknown"),
            Failure::Site(why @ (SiteRefusal::TooFewSites(_) | SiteRefusal::NotShared)) => {
                Code::ParameterInvalid.about(why)
            }
            Failure::Site(why) => Code::NotReady.about(why).with("reason", "site"),
            late @ Failure::SitesLate => {
                ApiError::new(Code::DeadlineExceeded, SITES_LATE, late.applied())
            }
            Failure::Moved => {
                Code::NotReady.about("a key is moving between the ring and the shard, or waits for an upgrade; see quorate strong list")
            }
            Failure::StorageFull(applied) => Code::StorageFull.after(applied),
            Failure::CacheFull(why) => Code::StorageFull
                .saying(format!("The write was refused: {why}"))
                .with("reason", "cache"),
            Failure::AwaitsLevel(member) => Code::NotReady
                .about(awaiting_level(&member))
                .with("reason", "level")
                .with("member", member.as_str()),
        }
    }
}

fn clock_and_tag(state: &State) -> (Clock, u64) {
    let clock = Clock::of(state);
    let tag = clock.tag.unwrap_or_else(|| state.tag());
    (clock, tag)
}

fn not_found(clock: String, acks: Acks) -> ApiError {
    let error = ApiError::from(Code::NotFound).with("clock", clock);
    error.with_acks(acks)
}

/// Starts an answer that met its quorum. `tag` identifies the current values.
fn quorum_answer(status: StatusCode, acks: Acks, tag: Option<u64>) -> HttpResponseBuilder {
    let mut answer = HttpResponse::build(status);
    // A cache copies the headers of a 304 to the answer that it has stored.
    if status != StatusCode::NOT_MODIFIED {
        answer.content_type(const { HeaderValue::from_static("application/json") });
    }
    answer.insert_header((const { HeaderName::from_static(ACKS) }, acks_text(acks)));
    if let Some(tag) = tag {
        answer.insert_header(etag(tag));
    }
    answer
}

/// Logs a request that never became an operation; the coordinator logs the others.
fn log_refusal(log: &Logger, request: &HttpRequest, code: Code) {
    if is_of_operation(code) {
        return;
    }
    let trace = trace_of(request);
    info!(log, "request refused"; "event.action" => "refused",
        "event.outcome" => "failure", "error.code" => code.as_str(),
        "trace.id" => trace.as_str(),
        "http.request.method" => request.method().as_str(),
        "http.response.status_code" => code.status().as_u16());
}

/// Whether the error comes from an operation or its admission.
fn is_of_operation(code: Code) -> bool {
    matches!(
        code,
        Code::IdempotencyKeyReused
            | Code::NotFound
            | Code::AlreadyExists
            | Code::ConditionFailed
            | Code::TooManySiblings
            | Code::WrongType
            | Code::Overflow
            | Code::TooManyEntries
            | Code::HugeKey
            | Code::QuorumNotMet
            | Code::DeadlineExceeded
            | Code::Overloaded
            | Code::NotReady
            | Code::StorageFull
            | Code::NotStrong
    )
}

/// The refusal of a request that involves an expiry.
const TIME_UNKNOWN: &str = "This request involves an expiry, and too few other nodes confirm this \
    node's clock. Try another node; quorate status shows the clocks";
const SITES_LATE: &str = "This site has the write, but too few other sites confirmed it in time; \
    see `quorate site status`";

/// The hint for a client that writes a GET's list of values back unchanged.
const WRAPPED_HINT: &str = "The stored value is now a list that contains the previous value. GET \
    returns a list of all values, usually one; send back only the value itself";

/// The hint for an unknown path. Callers often confuse the listeners.
const WRONG_PATH_HINT: &str = "Keys are at /v1/{key} and /kv/{key}. Operator routes are at the \
    node's admin address, by default port 8081";

/// Serves the probes and the OpenAPI document, and refuses all other paths.
async fn other_paths(
    request: HttpRequest,
    payload: web::Payload,
    api: Api,
) -> Result<HttpResponse, ApiError> {
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let refusal = match request.path() {
        "/livez" if is_read => return Ok(line(&json!({"status": "live"}))),
        "/readyz" if is_read => return ready(&api.node),
        "/safe-to-stop" if is_read => return Box::pin(safe_to_stop::answer(&request)).await,
        "/openapi.json" if is_read => {
            let mut answer = HttpResponse::Ok();
            return Ok(answer.content_type("application/json").body(OPENAPI));
        }
        "/livez" | "/readyz" | "/safe-to-stop" | "/openapi.json" => {
            ApiError::method_not_allowed("GET, HEAD")
        }
        _ => ApiError::from(Code::NoSuchResource).with("hint", WRONG_PATH_HINT),
    };
    // Read the body, so that the connection can be reused after the refusal.
    api.body(&request, payload).await?;
    Err(refusal)
}

fn ready(node: &NodeHandle) -> Result<HttpResponse, ApiError> {
    let reason = node.readiness();
    if reason == Readiness::Ready {
        return Ok(line(&json!({"status": "ready"})));
    }
    let refusal = ApiError::not_ready(reason);
    Err(match node.waiting_for() {
        Some(waiting) => refusal.with("waiting_for", waiting),
        None => refusal,
    })
}
