//! Serves an application on a socket. All listeners of a node use this, so they share worker
//! threads, limits and connection handling.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use actix_http::body::{BoxBody, MessageBody};
use actix_http::{HttpMessage, HttpService, KeepAlive, Request, Response};
use actix_service::{
    IntoServiceFactory, Service, ServiceFactory, ServiceFactoryExt, apply_fn_factory, fn_service,
    map_config,
};
use actix_web::dev::AppConfig;
use actix_web::{Error, ResponseError};

use super::body::{announces_too_much, too_large};
use super::correlation::answer_with_id;
use super::exchange::{Exchanges, serve};
use super::import::BodyLimits;
use super::peer_api::stream::Upgrade;
pub use super::peer_api::stream::UpgradeTaker;
use crate::connections::{Connections, TimedStream, accept};
use crate::limits::Limits;
use crate::listeners::Listeners;
use crate::security::entrance::Entrance;
use crate::security::stream::Stream;

/// What distinguishes one listener of a node from the others.
pub struct HttpListener {
    /// Where it listens.
    pub address: SocketAddr,
    /// Decides the handshake.
    pub entrance: Entrance,
    /// At their limit, a new connection evicts an idle one, or is refused if none is idle.
    pub connections: Arc<Connections>,
    /// The application's body limit. A client that announces more with `Expect: 100-continue` is
    /// refused at once.
    pub body_bytes: usize,
    /// With this, other nodes or sites may upgrade a connection.
    pub streams: Option<UpgradeTaker>,
}

/// Adds a listener. The application is made once for each worker, on its thread.
pub fn listen<F, I, S, B>(
    listeners: &mut Listeners,
    HttpListener {
        address,
        entrance,
        connections,
        body_bytes,
        streams,
    }: HttpListener,
    limits: &Limits,
    app: F,
) where
    F: Fn() -> I + Send + 'static,
    I: IntoServiceFactory<S, Request>,
    S: ServiceFactory<Request, Config = AppConfig> + 'static,
    S::Error: Into<Error> + 'static,
    S::InitError: fmt::Debug,
    S::Response: Into<Response<B>> + 'static,
    <S::Service as Service<Request>>::Future: 'static,
    S::Service: 'static,
    B: MessageBody + 'static,
{
    let (stopping, limits) = (listeners.stopping(), limits.clone());
    listeners.add(address, move || {
        let upgrade = streams.clone().map(|node| {
            let stopping = stopping.clone();
            fn_service(move |upgrade: Upgrade| {
                let (node, stopping) = (node.clone(), stopping.clone());
                Box::pin(async move {
                    // The caller handles a stream that breaks.
                    drop(node.serve(upgrade, stopping.notified()).await);
                    Ok::<_, actix_http::Error>(())
                })
            })
        });
        let stopping = (stopping.clone(), connections.clone());
        let app = apply_fn_factory(app(), serve::<S::Service, B>);
        let (connections, entrance) = (connections.clone(), entrance.clone());
        let bodies = BodyLimits::new(body_bytes, &limits);
        // The batches and transfers of other nodes must not wait for clients.
        let client_body = (!matches!(streams, Some(UpgradeTaker::Peers(_)))).then_some(bodies);
        let timeouts = (limits.head_timeout, limits.exchange_timeout);
        let http = HttpService::build()
            .graceful_shutdown_signal(move || {
                let (server, connections) = stopping.clone();
                async move { connections.closing(server.notified()).await }
            })
            .keep_alive(KeepAlive::Timeout(limits.keep_alive))
            .client_request_timeout(limits.head_timeout)
            .client_disconnect_timeout(limits.linger)
            .local_addr(address)
            .on_connect_ext(move |stream: &TimedStream<Stream>, data| {
                data.insert(Exchanges::new(stream, client_body));
                if let Some(key) = stream.inner().peer_key() {
                    data.insert(key);
                }
            })
            .expect(fn_service(move |request: Request| async move {
                may_continue(request, bodies)
            }))
            .h1(map_config(
                app.map_err(|error| error.into().error_response()),
                |()| AppConfig::default(),
            ))
            .upgrade(upgrade);
        fn_service(move |stream| accept(stream, connections.admit(), entrance.clone(), timeouts))
            .map_err(actix_http::error::DispatchError::Io)
            .and_then(http)
    });
}

/// Answers `Expect: 100-continue`.
fn may_continue(request: Request, bodies: BodyLimits) -> Result<Request, Response<BoxBody>> {
    let limit = bodies.of(request.head());
    if !announces_too_much(request.headers(), limit) {
        return Ok(request);
    }
    let mut refusal = too_large(limit).error_response();
    answer_with_id(request.headers(), refusal.headers_mut());
    Err(refusal.into())
}
