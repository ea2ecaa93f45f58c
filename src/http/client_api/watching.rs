//! Requests that wait for changes: `?wait=` on a key, and `?watch=true` on a list, which is answered
//! with server-sent events.

use std::convert::Infallible;
use std::future::pending;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use actix_web::http::Method;
use actix_web::http::header::{ACCEPT, IF_NONE_MATCH};
use actix_web::web::{Bytes, Data};
use actix_web::{HttpRequest, HttpResponse};
use futures_util::stream::poll_fn;
use tokio::sync::mpsc;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep, timeout};

use super::ClientApi;
use crate::actors::requests::handle::Readiness;
use crate::actors::requests::request::{List, Read, ReadAnswer};
use crate::actors::view::off_worker::{are_many, off_worker};
use crate::actors::watch::prefix_watch::{PrefixWatch, WatchUpdate};
use crate::actors::watch::watch_handle::{WatchEnd, WatchHandle};
use crate::connections::Activity;
use crate::dynamo::record::State;
use crate::dynamo::watch::ResetReason;
use crate::http::access::{Access, caller_of, next_reload};
use crate::http::answer::Object;
use crate::http::api_error::{ApiError, Code};
use crate::http::exchange::activity_of;
use crate::http::{condition, listing};
use crate::limits::LONGEST_WAIT;
use crate::wire::clock::ClockCodec;

/// The interval of a stream's comments.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(8);
/// Heartbeats fall on multiples of this time, so that one wake-up of a thread serves many streams.
const HEARTBEAT_STEP_MS: u32 = 250;
const HEARTBEAT: Bytes = Bytes::from_static(b":\n\n");
/// Makes an `EventSource` send `Last-Event-ID` when it reconnects. It is no cursor.
const EVENT_ID: &[u8] = b"id: 0\n";
/// The time that a client gets to take the last event, and again to take the end of the stream.
const CLOSING_TIME: Duration = Duration::from_millis(500);

/// Writes the events of one client.
struct EventWriter {
    api: ClientApi,
    watches: WatchHandle,
    request: HttpRequest,
    list: List,
    clocks: Arc<ClockCodec>,
    body: mpsc::Sender<Bytes>,
}

impl ClientApi {
    /// Reads a key when it differs from what the client has, or when the time is over.
    pub(super) async fn wait(
        &self,
        read: Read,
        time: Duration,
        is_refused: impl Fn(&State) -> bool,
        request: &HttpRequest,
    ) -> Result<ReadAnswer, ApiError> {
        let (watches, headers) = (watches(request)?, request.headers());
        activity_of(request).inspect(|connection| connection.waiting(time));
        let is_awaited = |state: &State| {
            if state.shows_value() {
                !condition::is_known(headers, state.tag()) || is_refused(state)
            } else {
                headers.contains_key(IF_NONE_MATCH)
            }
        };
        let mut cut_off = pin!(self.cut_off(read.options.quorum));
        let mut waiting = pin!(watches.wait(read, time, is_awaited));
        loop {
            let reload = next_reload(request);
            check_token(request)?;
            let found = tokio::select! {
                found = &mut waiting => found,
                () = reload => continue,
                error = &mut cut_off => return Err(error),
            };
            check_token(request)?;
            let found = found.and_then(|it| Ok(it.complete()?));
            return found.map_err(|end| self.end_of_watch(end));
        }
    }

    /// Answers with a stream of events for the keys of a list.
    pub(super) async fn watch(
        &self,
        list: List,
        request: &HttpRequest,
        clocks: Arc<ClockCodec>,
    ) -> Result<HttpResponse, ApiError> {
        let (watches, connection) = (watches(request)?, activity_of(request));
        connection.as_ref().inspect(|one| one.waiting(LONGEST_WAIT));
        let watch = watches.watch(list.clone()).await;
        let watch = watch.map_err(|end| self.end_of_watch(end))?;
        let (body, mut events) = mpsc::channel(1);
        let writer = EventWriter {
            api: self.clone(),
            watches: watches.clone(),
            request: request.clone(),
            list,
            clocks,
            body,
        };
        if request.method() != Method::HEAD {
            actix::spawn(writer.run(watch, connection));
        }
        let events = poll_fn(move |cx| {
            let next = events.poll_recv(cx);
            next.map(|chunk| chunk.map(Ok::<_, Infallible>))
        });
        Ok(HttpResponse::Ok()
            .content_type("text/event-stream")
            .insert_header(("cache-control", "no-store"))
            .insert_header(("x-accel-buffering", "no"))
            .force_close()
            .streaming(events))
    }

    /// A node without a quorum hears of no changes, so its watchers must move to another one. A
    /// request with its own quorum stays.
    async fn cut_off(&self, quorum: Option<usize>) -> ApiError {
        if quorum.is_some() {
            return pending().await;
        }
        self.node.cut_off().await;
        ApiError::not_ready(Readiness::NoQuorum)
    }

    fn end_of_watch(&self, end: WatchEnd) -> ApiError {
        match end {
            WatchEnd::TooMany(limit) => Code::TooManyWatchers.saying(format!(
                "This node has reached its limit of {limit} watchers and waiting requests. Try \
                another node, or watch one prefix instead of many keys"
            )),
            WatchEnd::Closed => ApiError::not_ready(Readiness::Draining),
            // None of the failures of a read shows a clock.
            WatchEnd::Failed(failure) => self.refusal(*failure, true, |_| String::new()),
        }
    }
}

impl EventWriter {
    /// Runs apart from the connection, so that a client that does not read cannot delay the end.
    async fn run(self, watch: PrefixWatch, connection: Option<Arc<Activity>>) {
        let error = tokio::select! {
            () = self.body.closed() => return,
            end = self.watches.ended() => self.api.end_of_watch(end),
            error = self.api.cut_off(self.list.options.quorum) => error,
            error = self.heartbeats() => error,
            error = self.updates(watch, connection.as_deref()) => error,
        };
        let mut last = Vec::new();
        write_event(&mut last, "error", &error.into_line());
        let _sent_or_stalled = timeout(CLOSING_TIME, self.body.send(last.into())).await;
        drop(self);
        sleep(CLOSING_TIME).await;
        connection.inspect(|connection| connection.abort());
    }

    async fn heartbeats(&self) -> ApiError {
        let mut beats = heartbeat_timer();
        loop {
            let reload = next_reload(&self.request);
            if let Err(refusal) = self.check_grants() {
                return refusal;
            }
            tokio::select! {
                _ = beats.tick() => drop(self.body.try_send(HEARTBEAT)),
                () = reload => {}
            }
        }
    }

    async fn updates(&self, mut watch: PrefixWatch, connection: Option<&Activity>) -> ApiError {
        let (mut chunk, mut opening) = (HEARTBEAT, self.opening());
        loop {
            // `run` notices a client that has gone.
            let _sent_or_gone = self.body.send(chunk).await;
            // Nothing is read until the connection has taken that chunk.
            drop(self.body.reserve().await);
            let updates = match watch.next().await {
                Ok(updates) => updates,
                Err(failure) => return self.api.end_of_watch(failure.into()),
            };
            if let Err(refusal) = self.check_grants() {
                return refusal;
            }
            let entries = updates.iter().map(|it| {
                if let WatchUpdate::Put(it) = it {
                    it.entries()
                } else {
                    0
                }
            });
            let (clocks, out) = (self.clocks.clone(), std::mem::take(&mut opening));
            chunk = off_worker(are_many(entries.sum()), move || {
                events(&clocks, out, updates)
            })
            .await;
            connection.inspect(|one| one.unsent().add(chunk.len()));
        }
    }

    /// What precedes the first event. An `EventSource` reconnects by itself, and its program learns
    /// only from a `reset` that it must drop the keys that are not sent again.
    fn opening(&self) -> Vec<u8> {
        let headers = self.request.headers();
        let accepted = headers.get(ACCEPT).and_then(|types| types.to_str().ok());
        if headers.contains_key("last-event-id") {
            let reset = WatchUpdate::Reset(ResetReason::Missed);
            events(&self.clocks, EVENT_ID.into(), vec![reset]).into()
        } else if accepted.is_some_and(|types| types.contains("text/event-stream")) {
            EVENT_ID.into()
        } else {
            Vec::new()
        }
    }

    /// The token must still grant exactly the keys that are watched.
    fn check_grants(&self) -> Result<(), ApiError> {
        check_token(&self.request)?;
        let readable = caller_of(&self.request).map(|one| one.readable(&self.list.range.prefix));
        if readable.is_some_and(|readable| self.list.within != readable) {
            let why = "The token's grants for this prefix have changed. Connect again";
            return Err(Code::Forbidden.saying(why.to_owned()));
        }
        Ok(())
    }
}

/// Appends the events to `out`.
fn events(clocks: &ClockCodec, mut out: Vec<u8>, updates: Vec<WatchUpdate>) -> Bytes {
    for update in updates {
        let with = |name, value| Object::default().with(name, value).finish();
        let (name, data) = match update {
            WatchUpdate::Put(listed) => ("put", listing::entry(&listed, clocks).finish()),
            WatchUpdate::Delete(key) => ("delete", with("key", listing::name(key.as_bytes()))),
            WatchUpdate::Ready => ("ready", Bytes::from_static(b"{}")),
            WatchUpdate::Reset(reason) => ("reset", with("reason", reason.as_str().into())),
        };
        write_event(&mut out, name, &data);
    }
    out.into()
}

fn heartbeat_timer() -> Interval {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);
    let elapsed = ORIGIN.elapsed();
    let steps = elapsed.subsec_millis() / HEARTBEAT_STEP_MS;
    let rounded = Duration::new(elapsed.as_secs(), steps * HEARTBEAT_STEP_MS * 1_000_000);
    let mut timer = interval_at(*ORIGIN + rounded + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
    timer
}

fn watches(request: &HttpRequest) -> Result<&WatchHandle, ApiError> {
    let watches = request.app_data::<WatchHandle>();
    watches.ok_or_else(|| ApiError::not_ready(Readiness::New))
}

fn check_token(request: &HttpRequest) -> Result<(), ApiError> {
    let access = request.app_data::<Data<Access>>();
    access.map_or(Ok(()), |access| access.check(request))
}

/// A line break would end the data. In JSON it can only stand between tokens, like a space.
fn write_event(out: &mut Vec<u8>, name: &str, json: &[u8]) {
    for part in ["event: ", name, "\ndata: "] {
        out.extend_from_slice(part.as_bytes());
    }
    let in_line = |byte: &u8| if b"\r\n".contains(byte) { b' ' } else { *byte };
    out.extend(json.trim_ascii_end().iter().map(in_line));
    out.extend_from_slice(b"\n\n");
}
