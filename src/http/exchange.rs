//! Wraps each request between the connection and the application. It bounds the cases in which
//! actix-http would let a client hold a connection forever.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use actix_http::body::{BodySize, MessageBody};
use actix_http::error::PayloadError;
use actix_http::header::UPGRADE;
use actix_http::{ConnectionType, HttpMessage, Method, Payload, Request, Response};
use actix_service::Service;
use actix_web::HttpRequest;
use actix_web::web::Bytes;
use futures_util::stream::{Stream, StreamExt, poll_fn, unfold};

use super::import::BodyLimits;
use super::upload::Upload;
use crate::connections::{Activity, TimedStream};
use crate::limits::{PoolCharge, Traffic, UNCOUNTED_BYTES};

/// The state that the requests of one connection share.
pub(super) struct Exchanges {
    activity: Arc<Activity>,
    traffic: Arc<Traffic>,
    /// `None` if bodies do not wait for memory.
    bodies: Option<BodyLimits>,
    /// The last chunked body. While it is held, actix-http closes the connection after an early
    /// answer. Otherwise it would read the body without limit.
    chunks: RefCell<Option<Rc<RefCell<Payload>>>>,
    buffers: RefCell<PoolCharge>,
}

impl Exchanges {
    pub(super) fn new<T>(stream: &TimedStream<T>, bodies: Option<BodyLimits>) -> Rc<Self> {
        Rc::new(Self {
            activity: stream.activity(),
            traffic: stream.traffic().clone(),
            bodies,
            chunks: RefCell::default(),
            buffers: RefCell::new(stream.traffic().retained.charge(0)),
        })
    }

    /// Makes a large body reserve memory, for as long as the result is kept.
    fn meter(&self, request: &mut Request) -> Option<Rc<Upload>> {
        let limit = self.bodies?.of(request.head());
        let is_chunked = request.chunked().unwrap_or(false);
        let length = if is_chunked {
            limit
        } else {
            announced(request).min(limit)
        };
        if length < UNCOUNTED_BYTES {
            return None;
        }
        let upload = Upload::new(self.traffic.requests.clone(), self.activity.clone(), length);
        let payload = upload.clone().meter(request.take_payload());
        *request.payload() = payload;
        Some(upload)
    }

    /// Notes that an answer of this size is about to be written. Returns whether the connection may
    /// stay open after it.
    fn answering(&self, size: BodySize) -> bool {
        self.activity.answering();
        if let BodySize::Sized(bytes) = size
            && let Ok(bytes) = usize::try_from(bytes)
        {
            self.activity.unsent().add(bytes);
            self.activity.writes(bytes);
        }
        self.bodies.is_none() || self.keep_buffers()
    }

    /// Counts buffers that have grown, if the node has room for them. Only a close frees them.
    fn keep_buffers(&self) -> bool {
        let bytes = self.activity.buffers();
        let mut charge = self.buffers.borrow_mut();
        let fits = bytes < charge.bytes() + UNCOUNTED_BYTES || !self.traffic.retained.is_full();
        if fits {
            charge.resize(bytes);
        }
        fits
    }

    /// The same body, which notes when it is complete.
    fn await_end(&self, mut payload: Payload, length: usize) -> Payload {
        let mut activity = Some(self.activity.clone());
        self.activity.await_body(length);
        let body = poll_fn(move |cx| {
            let part = payload.poll_next_unpin(cx);
            if let Some(activity) = activity.take_if(|_| matches!(part, Poll::Ready(None))) {
                activity.await_body(0);
            }
            part
        });
        Payload::Stream {
            payload: Box::pin(body),
        }
    }

    fn hold(&self, payload: Payload) -> Payload {
        let held = Rc::new(RefCell::new(payload));
        let body = held.clone();
        self.chunks.replace(Some(held));
        let body = poll_fn(move |cx| body.borrow_mut().poll_next_unpin(cx));
        Payload::Stream {
            payload: Box::pin(body),
        }
    }
}

/// The state of a request's connection.
pub(super) fn activity_of(request: &HttpRequest) -> Option<Arc<Activity>> {
    let exchanges = request.conn_data::<Rc<Exchanges>>();
    exchanges.map(|exchanges| exchanges.activity.clone())
}

/// Passes a request to the application.
pub(super) fn serve<S, B>(
    mut request: Request,
    app: &S,
) -> impl Future<Output = Result<Response<B>, S::Error>> + use<S, B>
where
    S: Service<Request>,
    S::Response: Into<Response<B>>,
    B: MessageBody,
{
    let exchanges = request.conn_data::<Rc<Exchanges>>().cloned();
    let is_last = exchanges.as_ref().is_some_and(|e| e.activity.serving());
    // No other protocol is supported here, so an upgrade request is answered as a plain one.
    let is_last = is_last || request.head().connection_type() == ConnectionType::Upgrade;
    let mut upload = None;
    if !matches!(request.payload(), Payload::None) {
        let payload = request.take_payload();
        let is_chunked = request.chunked().unwrap_or(false);
        let is_tunnel =
            *request.method() == Method::CONNECT || request.headers().contains_key(UPGRADE);
        *request.payload() = if let Some(exchanges) = exchanges.as_ref().filter(|_| is_chunked) {
            exchanges.hold(payload)
        } else if is_tunnel {
            let body = first(announced(&request), payload);
            Payload::Stream {
                payload: Box::pin(body),
            }
        } else {
            payload
        };
        if let Some(exchanges) = &exchanges {
            let length = (!is_chunked).then(|| announced(&request));
            let payload = request.take_payload();
            *request.payload() = exchanges.await_end(payload, length.unwrap_or(usize::MAX));
        }
        upload = exchanges.as_ref().and_then(|e| e.meter(&mut request));
    }
    let answering = app.call(request);
    async move {
        let answer = answering.await.map(Into::<Response<B>>::into);
        drop(upload);
        let size = answer.as_ref().map_or(BodySize::None, |a| a.body().size());
        // A stream is busy until the next request, or until the connection ends.
        let exchanges = exchanges.filter(|_| size != BodySize::Stream);
        let is_kept = exchanges.is_none_or(|exchanges| exchanges.answering(size));
        answer.map(|mut answer| {
            if is_last || !is_kept {
                answer.head_mut().set_connection_type(ConnectionType::Close);
            }
            answer
        })
    }
}

/// The announced length of a body that is not chunked.
fn announced(request: &Request) -> usize {
    super::body::announced(&request.head().headers).unwrap_or(0)
}

/// The first `length` bytes after the head. For an upgrade request, actix-http treats the rest of
/// the connection as the body.
fn first(length: usize, payload: Payload) -> impl Stream<Item = Result<Bytes, PayloadError>> {
    unfold((length, payload), |(left, mut payload)| async move {
        if left == 0 {
            return None;
        }
        let part = payload.next().await?.map(|mut part| {
            part.truncate(left);
            part
        });
        let left = part.as_ref().map_or(0, |part| left - part.len());
        Some((part, (left, payload)))
    })
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use tokio::io::{AsyncReadExt, repeat};

    use super::*;
    use crate::connections::Connections;
    use crate::limits::{Limits, REDIS_TIMEOUT};

    fn bodies() -> BodyLimits {
        BodyLimits::new(1 << 20, &Limits::default())
    }

    /// A connection that has read a request of this size.
    async fn after_reading(connections: &Arc<Connections>, bytes: usize) -> Rc<Exchanges> {
        let mut stream = TimedStream::new(repeat(0), connections.admit().unwrap(), REDIS_TIMEOUT);
        stream.read_exact(&mut vec![0; bytes]).await.unwrap();
        Exchanges::new(&stream, Some(bodies()))
    }

    #[tokio::test]
    async fn a_connection_whose_buffers_grow_is_closed_when_too_many_have_large_ones() {
        let connections = Connections::at_most(9);
        let is_kept = async |request: usize, answer: u64| {
            let connection = after_reading(&connections, request).await;
            connection.answering(BodySize::Sized(answer))
        };
        let early = after_reading(&connections, 100_000).await;
        assert!(early.answering(BodySize::Sized(100_000)));
        let retained = &connections.traffic().retained;
        assert_eq!(retained.used(), 256 * 1024);
        let others = retained.charge(1 << 30);
        assert!(early.answering(BodySize::Sized(100_000)));
        assert!(is_kept(1000, 1000).await && is_kept(0, 1_000_000).await);
        assert!(!is_kept(12_000, 0).await && !is_kept(0, 100_000).await);
        drop((early, others));
        assert_eq!(retained.used(), 0);
    }

    #[tokio::test]
    async fn a_request_is_closed_for_memory_only_until_its_body_is_complete() {
        for is_complete in [false, true] {
            let connections = Connections::at_most(1);
            let stream = TimedStream::new((), connections.admit().unwrap(), REDIS_TIMEOUT);
            let (exchanges, activity) =
                (Exchanges::new(&stream, Some(bodies())), stream.activity());
            activity.serving();
            activity.writes(100_000);
            let body = exchanges.await_end(Bytes::from("{}").into(), usize::MAX);
            body.take(1 + usize::from(is_complete)).count().await;
            connections.free_buffers(0);
            let is_closed = activity.is_evicted(&Context::from_waker(Waker::noop()));
            assert_eq!(is_closed, !is_complete);
        }
    }
}
