//! Wraps each request between the connection and the application. It bounds the cases in which
//! actix-http would let a client hold a connection forever.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use actix_http::body::{BodySize, MessageBody};
use actix_http::error::PayloadError;
use actix_http::header::{CONTENT_LENGTH, UPGRADE};
use actix_http::{ConnectionType, HttpMessage, Method, Payload, Request, Response};
use actix_service::Service;
use actix_web::HttpRequest;
use actix_web::web::Bytes;
use futures_util::stream::{Stream, StreamExt, poll_fn, unfold};

use super::upload::Upload;
use crate::connections::{Activity, TimedStream};
use crate::limits::{Traffic, UNCOUNTED_BYTES};

/// The state that the requests of one connection share.
pub(super) struct Exchanges {
    activity: Arc<Activity>,
    traffic: Arc<Traffic>,
    /// The size limit of a body, if bodies wait for memory.
    body_bytes: Option<usize>,
    /// The last chunked body. While it is held, actix-http closes the connection after an early
    /// answer. Otherwise it would read the body without limit.
    chunks: RefCell<Option<Rc<RefCell<Payload>>>>,
}

impl Exchanges {
    pub(super) fn new<T>(stream: &TimedStream<T>, body_bytes: Option<usize>) -> Rc<Self> {
        Rc::new(Self {
            activity: stream.activity(),
            traffic: stream.traffic().clone(),
            body_bytes,
            chunks: RefCell::default(),
        })
    }

    /// Makes a large body reserve memory, for as long as the result is kept.
    fn meter(&self, request: &mut Request) -> Option<Rc<Upload>> {
        let limit = self.body_bytes?;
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

    /// Notes that an answer of this size is about to be written.
    fn answering(&self, size: BodySize) {
        self.activity.answering();
        if let BodySize::Sized(bytes) = size
            && let Ok(bytes @ UNCOUNTED_BYTES..) = usize::try_from(bytes)
        {
            let charge = self.traffic.answers.charge(bytes);
            self.activity.set_unsent(Some(charge));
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
        upload = exchanges.as_ref().and_then(|e| e.meter(&mut request));
    }
    let answering = app.call(request);
    async move {
        let answer = answering.await.map(Into::<Response<B>>::into);
        drop(upload);
        let size = answer.as_ref().map_or(BodySize::None, |a| a.body().size());
        // A stream is busy until the next request, or until the connection ends.
        if let Some(exchanges) = exchanges.filter(|_| size != BodySize::Stream) {
            exchanges.answering(size);
        }
        answer.map(|mut answer| {
            if is_last {
                answer.head_mut().set_connection_type(ConnectionType::Close);
            }
            answer
        })
    }
}

/// The announced length of a body that is not chunked.
fn announced(request: &Request) -> usize {
    let length = request.headers().get(CONTENT_LENGTH);
    let length = length.and_then(|length| length.to_str().ok()?.trim().parse().ok());
    length.unwrap_or(0)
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
