//! The client for other nodes: HTTP over TLS, by which both sides prove that they share a secret.
//! Each worker thread has its own, since connections belong to their thread.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::fmt;
use std::io;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix_http::body::{MessageBody, SizedStream};
use actix_service::{Service, fn_service};
use actix_tls::connect::{
    ConnectError as TcpConnectError, ConnectInfo, Connection, ConnectorService,
};
use awc::ClientRequest;
use awc::error::{ConnectError, SendRequestError};
use awc::http::StatusCode;
use awc::http::Uri;
use awc::http::header::EXPECT;
use awc::http::uri::Authority;
use awc::ws::WebsocketsRequest;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use rustls::pki_types::ServerName;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::distance::Distances;
use super::streams::{StreamPool, Streamed};
use crate::actors::view::health::Attempt;
use crate::actors::view::ring_view::RingView;
use crate::actors::view::timely::timely;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::ring::{ClusterId, Level};
use crate::limits::MAX_PEER_MESSAGE_BYTES;
use crate::names;
use crate::platform::simulated;
use crate::security::peers::{ClusterKeys, PeerIdentity, format_process_id};
use crate::security::stream::Stream;
use crate::socket::Socket;
use crate::wire::peer::{Action, BATCH_PATH, Batch, FROM_HEADER};

/// The connector's input.
type Target = ConnectInfo<Uri>;

/// Names the cluster that a call is about; absent while the caller has none.
pub const CLUSTER_HEADER: &str = "x-quorate-cluster";
/// Names the node that a call is for. Another node may have its address by now, and one node must
/// not answer for two.
pub const TO_HEADER: &str = "x-quorate-to";
/// The feature level of the caller's ring, counted from 1. Released nodes expect this name.
pub const RING_LEVEL_HEADER: &str = "x-quorate-protocol";
/// The number of the highest feature level that the caller reads.
pub const LEVEL_HEADER: &str = "x-quorate-level";
/// Identifies the calling process, to distinguish two processes with the same node name.
pub const PROCESS_HEADER: &str = "x-quorate-life";
/// Stands in for TLS in a cluster without a secret.
pub const PROOF_HEADER: &str = "x-quorate-proof";

/// The refusal for a caller with another secret.
pub const NO_SECRET: &str = "the caller does not have this cluster's secret";
/// The reason why a caller with a secret does not talk to a server.
pub const NO_TLS: &str = "the other side does not use TLS";

/// The timeout for each step of a new connection: TCP and TLS.
const CONNECT_TIME: Duration = Duration::from_secs(1);
/// Idle connections are kept shorter than the listeners keep them (75 s).
const IDLE_TIME: Duration = Duration::from_secs(15);
/// A busy connection is replaced after this time, in case its name has a new address.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(75);
/// Connections to all nodes together; batches in flight are bounded far below it.
const MAX_CONNECTIONS: usize = 256;

/// The addressee of a call. Any other node refuses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct To<'a> {
    /// Its cluster; `None` while the caller has none.
    pub cluster: Option<ClusterId>,
    /// Its name; `None` for any node at the address.
    pub node: Option<&'a NodeId>,
}

impl<'a> To<'a> {
    /// A current or joining member of the caller's cluster.
    pub fn node(cluster: Option<ClusterId>, node: &'a NodeId) -> Self {
        Self {
            cluster,
            node: Some(node),
        }
    }
}

/// Calls other nodes.
#[derive(Clone)]
pub struct PeerClient {
    pub(super) proof: PeerIdentity,
    view: Option<RingView>,
    lifetime: Duration,
    pool: Rc<RefCell<Rc<PeerPool>>>,
}

/// The connections and streams that were opened since the secrets last changed.
struct PeerPool {
    keys: Arc<ClusterKeys>,
    client: awc::Client,
    streams: StreamPool,
    distances: Rc<Distances>,
}

/// Why a call has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerClientError {
    /// Nothing was sent.
    #[error("cannot connect")]
    Unreachable,
    /// Something was sent, and the connection broke or the answer made no sense.
    #[error("the connection broke before the response")]
    Broken,
    /// Something was sent, and no answer came in time.
    #[error("no answer in time")]
    TimedOut,
    /// The node refuses to talk to this one.
    #[error("refused with {status}: {message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The node's explanation.
        message: String,
    },
}

impl PeerClientError {
    /// Reports the failed call to the failure detector. After a timeout, the detector keeps measuring
    /// the silence.
    pub(super) fn report(&self, attempt: Attempt) {
        match self {
            Self::TimedOut => drop(attempt),
            Self::Unreachable | Self::Broken | Self::Refused { .. } => attempt.failed(),
        }
    }
}

impl From<&PeerClientError> for Fault {
    fn from(error: &PeerClientError) -> Self {
        match error {
            // The node may have applied the request before it failed.
            PeerClientError::Refused { status: 500.., .. } | PeerClientError::Broken => {
                Self::Broken
            }
            PeerClientError::Unreachable | PeerClientError::Refused { .. } => Self::Unreachable,
            PeerClientError::TimedOut => Self::TimedOut,
        }
    }
}

impl fmt::Debug for PeerClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerClient")
    }
}

impl PeerPool {
    fn new(proof: &PeerIdentity, lifetime: Duration) -> Rc<Self> {
        let (tcp, identity) = (names::connector(), proof.clone());
        let distances = Rc::new(Distances::default());
        let measured = distances.clone();
        let connect = move |request: Target| {
            let (tcp, identity, measured) = (tcp.clone(), identity.clone(), measured.clone());
            async move { connect_peer(&tcp, &identity, &measured, request).await }
        };
        let connector = awc::Connector::new()
            .connector(fn_service(connect))
            .timeout(3 * CONNECT_TIME)
            .conn_keep_alive(IDLE_TIME)
            .conn_lifetime(lifetime)
            .limit(MAX_CONNECTIONS);
        let client = awc::ClientBuilder::new()
            .connector(connector)
            .disable_redirects()
            .disable_timeout()
            .finish();
        Rc::new(Self {
            keys: proof.keys(),
            client,
            streams: StreamPool::default(),
            distances,
        })
    }
}

impl PeerClient {
    /// Makes the client of this thread.
    pub fn new(proof: PeerIdentity) -> Self {
        Self::keeping_connections(proof, CONNECTION_LIFETIME)
    }

    /// The same with another lifetime of busy connections.
    pub fn keeping_connections(proof: PeerIdentity, lifetime: Duration) -> Self {
        let pool = Rc::new(RefCell::new(PeerPool::new(&proof, lifetime)));
        Self {
            proof,
            view: None,
            lifetime,
            pool,
        }
    }

    /// Makes the calls follow the feature level of the node's ring.
    #[must_use]
    pub fn under(self, view: RingView) -> Self {
        let view = Some(view);
        Self { view, ..self }
    }

    /// The connections for the next call. After a change of the secrets both sides authenticate
    /// again, so nothing is sent to a node that has only a removed secret. Calls in flight finish.
    fn pool(&self) -> Rc<PeerPool> {
        let mut pool = self.pool.borrow_mut();
        if !Arc::ptr_eq(&pool.keys, &self.proof.keys()) {
            *pool = PeerPool::new(&self.proof, self.lifetime);
        }
        pool.clone()
    }

    /// The time that a call to this address gets beyond its limit, because of the node's distance.
    pub fn allowance(&self, address: &str) -> Duration {
        self.pool().distances.allowance(address)
    }

    /// Posts a message and returns the answer's body. If the connection breaks, it is posted once
    /// more: every message between nodes may be delivered twice. Both attempts share the time
    /// limit and the [allowance](Self::allowance), and the last one's error is returned.
    pub async fn post(
        &self,
        address: &str,
        path: &str,
        body: impl Into<Bytes>,
        to: To<'_>,
        time: Duration,
    ) -> Result<Bytes, PeerClientError> {
        let (body, pool) = (body.into(), self.pool());
        let attempts = async {
            match self.send(address, path, body.clone(), to).await {
                Err(PeerClientError::Broken) => self.send(address, path, body, to).await,
                other => other,
            }
        };
        let outcome = pool.distances.limit(address, time, attempts).await;
        outcome.unwrap_or(Err(PeerClientError::TimedOut))
    }

    /// Posts a message once, for a caller that must know whether it may have been delivered.
    pub(crate) async fn post_once(
        &self,
        address: &str,
        path: &str,
        body: Bytes,
        to: To<'_>,
        deadline: Instant,
    ) -> Result<Bytes, PeerClientError> {
        let outcome = timely(deadline, self.send(address, path, body, to)).await;
        outcome.unwrap_or(Err(PeerClientError::TimedOut))
    }

    fn request(&self, address: &str, path: &str, to: To<'_>) -> ClientRequest {
        let call = self.pool().client.post(format!("http://{address}{path}"));
        (self.headers(address, to)).fold(call, ClientRequest::insert_header)
    }

    /// The request that turns a connection into a stream.
    pub(super) fn upgrade(&self, address: &str, path: &str, to: To<'_>) -> WebsocketsRequest {
        let call = self.pool().client.ws(format!("ws://{address}{path}"));
        (self.headers(address, to)).fold(call, |call, (name, value)| call.header(name, value))
    }

    async fn send(
        &self,
        address: &str,
        path: &str,
        body: Bytes,
        to: To<'_>,
    ) -> Result<Bytes, PeerClientError> {
        Box::pin(exchange(self.request(address, path, to), body)).await
    }

    /// Posts a batch only after the node has accepted its head. A node that stops finishes such a call,
    /// but drops idle and new connections, and the caller could not tell that from a crash.
    async fn post_if_accepted(
        &self,
        address: &str,
        batch: Bytes,
        to: To<'_>,
    ) -> Result<Bytes, PeerClientError> {
        // The first connection may be an old one that the node has just closed.
        for _ in 0..2 {
            let is_sent = Rc::new(Cell::new(false));
            let noted = is_sent.clone();
            let body = stream::iter([Ok::<_, Infallible>(batch.clone())]);
            let body = SizedStream::new(batch.len() as u64, body.inspect(move |_| noted.set(true)));
            let call = self.request(address, BATCH_PATH, to);
            match Box::pin(exchange(call.insert_header((EXPECT, "100-continue")), body)).await {
                Err(PeerClientError::Broken) if !is_sent.get() => {}
                outcome => return outcome,
            }
        }
        Err(PeerClientError::Unreachable)
    }

    /// Sends a batch once. If it has to be posted, a stream is opened for the next one.
    pub(super) async fn stream_once(
        &self,
        address: &str,
        batch: &Batch,
        (cluster, node): (Option<ClusterId>, &NodeId),
        deadline: Instant,
    ) -> Result<Bytes, PeerClientError> {
        let (pool, body) = (self.pool(), Bytes::from(batch.encode()));
        let to = To::node(cluster, node);
        let streamed = timely(deadline, pool.streams.exchange(node, address, body.clone())).await;
        let reply = match streamed.or(Err(PeerClientError::TimedOut))? {
            Streamed::Reply(reply) => return Ok(reply),
            Streamed::Aging(reply) => reply,
            Streamed::Broken => return Err(PeerClientError::Broken),
            // Only the outcome of a decision depends on whether it has arrived.
            Streamed::Unsent
                if (batch.ops.iter()).any(|op| matches!(op.action, Action::Decide(_))) =>
            {
                let posted = timely(deadline, self.post_if_accepted(address, body, to)).await;
                posted.or(Err(PeerClientError::TimedOut))??
            }
            Streamed::Unsent => (self.post_once(address, BATCH_PATH, body, to, deadline)).await?,
        };
        let upgrade = self.upgrade(address, BATCH_PATH, to);
        let (node, address) = (node.clone(), address.to_owned());
        actix::spawn(async move { pool.streams.open(node, address, upgrade).await });
        Ok(reply)
    }

    #[cfg(test)]
    pub(super) fn has_young_stream(&self) -> bool {
        self.pool().streams.has_young()
    }

    fn headers(&self, address: &str, to: To<'_>) -> impl Iterator<Item = (&'static str, String)> {
        let level = self.view.as_ref().map(|view| view.load().level());
        // A node that reads less than the oldest level then refuses this one in turn, whatever the ring says.
        let level = level.unwrap_or_default().max(Level::OLDEST_PEER);
        let proof = self.proof.proof().map(|proof| proof.to_string());
        // A node without a secret listens on loopback, and refuses other names, such as a seed's.
        let host = proof.as_ref().map_or(address, |_| "localhost");
        let headers = [
            ("host", Some(host.to_owned())),
            (RING_LEVEL_HEADER, Some((level.number() + 1).to_string())),
            (LEVEL_HEADER, Some(Level::NEWEST.number().to_string())),
            (PROOF_HEADER, proof),
            (FROM_HEADER, self.proof.caller().map(NodeId::to_string)),
            (
                PROCESS_HEADER,
                self.proof.process_id().map(format_process_id),
            ),
            (
                CLUSTER_HEADER,
                to.cluster.map(|cluster| cluster.to_string()),
            ),
            (TO_HEADER, to.node.map(NodeId::to_string)),
        ];
        (headers.into_iter()).filter_map(|(name, value)| Some((name, value?)))
    }
}

/// Connects to a node and authenticates.
async fn connect_peer(
    tcp: &ConnectorService,
    identity: &PeerIdentity,
    distances: &Distances,
    target: Target,
) -> Result<Connection<Uri, Stream>, TcpConnectError> {
    let began = Instant::now();
    let (stream, node) = connect_tcp(tcp, target).await?.into_parts();
    let address = node.authority().map_or("", Authority::as_str);
    distances.note_at_least(address, began.elapsed());
    // Nodes are authenticated by key, not by host name.
    let name = ServerName::IpAddress(Ipv4Addr::UNSPECIFIED.into());
    let stream = match identity.client() {
        None => Stream::Plain(stream),
        Some(config) => {
            let tls = step(TlsConnector::from(config).connect(name, stream)).await?;
            Stream::Tls(Box::new(tls.map_err(TcpConnectError::Io)?.into()))
        }
    };
    distances.note(address, began.elapsed());
    Ok(Connection::new(node, stream))
}

/// Limits one step of a new connection.
async fn step<F: Future>(step: F) -> Result<F::Output, TcpConnectError> {
    let outcome = timeout(CONNECT_TIME, step).await;
    outcome.map_err(|late| TcpConnectError::Io(late.into()))
}

async fn connect_tcp(
    tcp: &ConnectorService,
    target: Target,
) -> Result<Connection<Uri, Socket>, TcpConnectError> {
    if let Some(platform) = simulated() {
        let node = target.request().clone();
        let socket = step(platform.connect(node.authority().map_or("", Authority::as_str))).await?;
        return Ok(Connection::new(node, socket.map_err(TcpConnectError::Io)?));
    }
    let connection = step(Service::<Target>::call(tcp, target)).await??;
    let (stream, node) = connection.into_parts();
    stream.set_nodelay(true).map_err(TcpConnectError::Io)?;
    Ok(Connection::new(node, Socket::Tcp(stream)))
}

/// Whether a handshake failed because the other side does not know TLS.
fn lacks_tls(why: &io::Error) -> bool {
    matches!(tls_error(why), Some(rustls::Error::InvalidMessage(_)))
}

/// Whether one side does not accept the key of the other: they have different secrets.
fn is_secret_mismatch(why: &io::Error) -> bool {
    use rustls::{AlertDescription, Error};
    matches!(
        tls_error(why),
        Some(
            Error::InvalidCertificate(_)
                | Error::AlertReceived(
                    AlertDescription::AccessDenied
                        | AlertDescription::BadCertificate
                        | AlertDescription::CertificateUnknown
                        | AlertDescription::DecryptError
                )
        )
    )
}

fn tls_error(why: &io::Error) -> Option<&rustls::Error> {
    why.get_ref()?.downcast_ref()
}

/// Sends a call, and returns the answer's body.
async fn exchange(
    call: ClientRequest,
    body: impl MessageBody + 'static,
) -> Result<Bytes, PeerClientError> {
    // An invalid address is unreachable.
    let call = call.freeze().or(Err(PeerClientError::Unreachable))?;
    let mut answer = call
        .send_body(body)
        .await
        .map_err(|error| call_error(&error))?;
    let limited = answer.body().limit(MAX_PEER_MESSAGE_BYTES);
    let body = limited.await.or(Err(PeerClientError::Broken))?;
    if answer.status() == StatusCode::OK {
        return Ok(body);
    }
    let message = String::from_utf8_lossy(&body).into_owned();
    Err(PeerClientError::Refused {
        status: answer.status().as_u16(),
        message,
    })
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "awc may add variants; all are the same here"
)]
fn call_error(error: &SendRequestError) -> PeerClientError {
    match error {
        SendRequestError::Connect(ConnectError::Io(why)) | SendRequestError::Send(why)
            if is_secret_mismatch(why) =>
        {
            PeerClientError::Refused {
                status: StatusCode::UNAUTHORIZED.as_u16(),
                message: NO_SECRET.to_owned(),
            }
        }
        SendRequestError::Connect(ConnectError::Io(why)) if lacks_tls(why) => {
            PeerClientError::Refused {
                status: StatusCode::UPGRADE_REQUIRED.as_u16(),
                message: NO_TLS.to_owned(),
            }
        }
        // awc reports a connection that ended before its answer as a failure to connect.
        SendRequestError::Connect(ConnectError::Disconnected) => PeerClientError::Broken,
        SendRequestError::Connect(_) | SendRequestError::Url(_) => PeerClientError::Unreachable,
        SendRequestError::Timeout => PeerClientError::TimedOut,
        // Whatever else went wrong, something may have been sent.
        _ => PeerClientError::Broken,
    }
}
