//! The middleware of the client and admin listeners. It gives each request a correlation id,
//! authorizes it, refuses misplaced conditions, counts it, and keeps caches from reusing its answer
//! unchecked.

use std::future::ready;
use std::pin::pin;

use actix_web::body::MessageBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::ConnectionType;
use actix_web::http::header::{CACHE_CONTROL, HeaderMap, HeaderName, HeaderValue};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage, HttpRequest, ResponseError, web};
use futures_util::future::poll_immediate;

use super::access::Access;
use super::condition::refuse_misplaced;
use crate::actors::requests::handle::{NodeHandle, Readiness};
use crate::metrics::requests::RequestCounts;
use crate::wire::trace::TraceId;

/// Carries the [`TraceId`] of a request and of its answer.
static CORRELATION_ID: HeaderName = HeaderName::from_static("x-correlation-id");

/// Assigns the correlation id, authorizes the request, adds the id to the answer, and counts the
/// answer.
pub(super) async fn correlate(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<impl MessageBody>, Error> {
    let trace = given_or_new(request.headers());
    request.extensions_mut().insert(trace);
    let access = request.app_data::<web::Data<Access>>();
    let allowed = access.map_or(Ok(()), |access| access.check(request.request()));
    let mut response = match allowed.and_then(|()| refuse_misplaced(request.head())) {
        Ok(()) => yield_if_ready(next.call(request))
            .await?
            .map_into_left_body(),
        Err(refused) => {
            let refusal = yield_if_ready(ready(refused.error_response())).await;
            request.into_response(refusal).map_into_right_body()
        }
    };
    set_header(response.headers_mut(), trace);
    // Otherwise a cache may keep an answer, even a 404, for as long as it sees fit.
    if !response.headers().contains_key(CACHE_CONTROL) {
        let no_cache = const { HeaderValue::from_static("no-cache") };
        response.headers_mut().insert(CACHE_CONTROL, no_cache);
    }
    let request = response.request();
    if let Some(counts) = request.app_data::<web::Data<RequestCounts>>() {
        let (method, path) = (request.method().as_str(), request.uri().path());
        counts.answered(method, path, response.status().as_u16());
    }
    // A draining node closes each connection after its answer. A client or load balancer then
    // connects to another node, and sends no request on a connection that is about to close.
    // A node without a quorum closes those whose requests it cannot serve.
    let node = request.app_data::<web::Data<NodeHandle>>();
    let readiness = node.map(|node| node.readiness());
    if readiness == Some(Readiness::Draining)
        || readiness == Some(Readiness::NoQuorum) && response.status().is_server_error()
    {
        let head = response.response_mut().head_mut();
        head.set_connection_type(ConnectionType::Close);
    }
    Ok(response)
}

/// The request's id, for other nodes and for logs.
pub(super) fn trace_of(request: &HttpRequest) -> TraceId {
    let trace = request.extensions().get::<TraceId>().copied();
    trace.unwrap_or_else(|| given_or_new(request.headers()))
}

/// Adds the correlation id to an answer that bypasses the middleware.
pub(super) fn answer_with_id(request: &HeaderMap, answer: &mut HeaderMap) {
    set_header(answer, given_or_new(request));
}

fn set_header(headers: &mut HeaderMap, trace: TraceId) {
    // An id is visible ASCII, so this never fails.
    if let Ok(id) = HeaderValue::from_str(trace.as_str()) {
        headers.insert(CORRELATION_ID.clone(), id);
    }
}

fn given_or_new(headers: &HeaderMap) -> TraceId {
    let mut given = headers.get_all(&CORRELATION_ID);
    let only = given.next().filter(|_| given.next().is_none());
    TraceId::given_or_new(only.map(HeaderValue::as_bytes))
}

/// Makes an immediately ready future yield once. actix-http parses further buffered requests only
/// while an answer is pending, so pipelined requests would otherwise hang.
async fn yield_if_ready<T>(answering: impl Future<Output = T>) -> T {
    let mut answering = pin!(answering);
    match poll_immediate(answering.as_mut()).await {
        Some(answer) => {
            tokio::task::yield_now().await;
            answer
        }
        None => answering.await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn taken(ids: &[&str]) -> TraceId {
        let name = CORRELATION_ID.clone();
        let pair = |id: &&str| (name.clone(), HeaderValue::from_str(id).unwrap());
        given_or_new(&ids.iter().map(pair).collect())
    }

    #[test]
    fn a_correlation_id_is_taken_if_it_is_plain() {
        let long = "x".repeat(65);
        for (given, is_taken) in [
            ("abc-1._Z", true),
            (&"x".repeat(64), true),
            (&long, false),
            ("", false),
            ("a b", false),
            ("a\"b", false),
        ] {
            let trace = taken(&[given]);
            assert_eq!(trace.as_str() == given, is_taken, "{given}");
            let mut answer = HeaderMap::new();
            set_header(&mut answer, trace);
            assert_eq!(answer.get(&CORRELATION_ID).unwrap(), trace.as_str());
            assert!(!trace.as_str().is_empty());
        }
        assert!(!["a", "b"].contains(&taken(&["a", "b"]).as_str()));
        assert_ne!(taken(&[]), taken(&[]));
    }
}
