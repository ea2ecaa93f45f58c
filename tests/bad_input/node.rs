//! A real client listener, with the real coordinators and three real stores behind it.

mod replicas;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use actix::{Actor, Addr, Context, Handler, ResponseFuture, System};
use actix_server::{Server, ServerHandle};
use arc_swap::ArcSwapOption;
use quorate::actors::requests::admission::Admission;
use quorate::actors::requests::handle::{NodeHandle, Readiness};
use quorate::actors::requests::request::{
    Applied, Failure, List, ListAnswer, Read, ReadAnswer, Write, WriteAnswer,
};
use quorate::connections::Connections;
use quorate::dynamo::key::Key;
use quorate::dynamo::quorum::Shortfall;
use quorate::dynamo::ring::ClusterId;
use quorate::dynamo::version::Clock;
use quorate::http::access::{Access, Audience};
use quorate::http::client_api::{self, ClientApi};
use quorate::http::listener::{HttpListener, listen};
use quorate::limits::Limits;
use quorate::listeners::Listeners;
use quorate::security::entrance::Entrance;
use quorate::security::tokens::Tokens;
use quorate::security::watched::Watched;
use quorate::wire::clock::ClockCodec;
use tokio::sync::{Semaphore, watch};

/// A node that listens until it is dropped.
pub(crate) struct Node {
    pub(crate) address: SocketAddr,
    pub(crate) clocks: Arc<ArcSwapOption<ClockCodec>>,
    pub(crate) readiness: watch::Sender<Readiness>,
    server: ServerHandle,
    thread: Option<JoinHandle<()>>,
}

impl Node {
    /// Starts a node with these timeouts and otherwise the default limits.
    pub(crate) fn start(head: Duration, body: Duration, exchange: Duration) -> Self {
        Self::within(Limits {
            head_timeout: head,
            body_timeout: body,
            exchange_timeout: exchange,
            ..Limits::default()
        })
    }

    /// Starts a node with these limits.
    pub(crate) fn within(limits: Limits) -> Self {
        Self::guarded(limits, None)
    }

    /// Starts a node with these limits that admits only these tokens, if there are any.
    pub(crate) fn guarded(limits: Limits, tokens: Option<Tokens>) -> Self {
        let access = Access {
            tokens: tokens.map(Watched::fixed),
            audience: Audience::Clients,
            hosts: Vec::new(),
        };
        let clocks = Arc::new(ArcSwapOption::from_pointee(codec(b"secret", 1)));
        let (readiness, watched) = watch::channel(Readiness::Ready);
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let (started, server) = mpsc::channel();
        let of_thread = clocks.clone();
        let run = move || {
            let server = serve(socket, limits, access, of_thread, watched, &started);
            let system = System::new();
            system.block_on(server).unwrap();
            // This ends the threads of the stores.
            System::current().stop();
            system.run().unwrap();
        };
        let thread = Some(std::thread::spawn(run));
        let server = server.recv_timeout(Duration::from_secs(10)).unwrap();
        Self {
            address,
            clocks,
            readiness,
            server,
            thread,
        }
    }

    /// With timeouts that no test reaches.
    pub(crate) fn patient() -> Self {
        let long = Duration::from_mins(1);
        Self::start(long, long, long)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The call sends the stop command. The future only waits for it to complete.
        drop(self.server.stop(false));
        self.thread.take().unwrap().join().unwrap();
    }
}

pub(crate) fn codec(secret: &[u8], cluster: u64) -> ClockCodec {
    ClockCodec::new(&[secret], ClusterId(cluster))
}

async fn serve(
    socket: TcpListener,
    limits: Limits,
    access: Access,
    clocks: Arc<ArcSwapOption<ClockCodec>>,
    readiness: watch::Receiver<Readiness>,
    started: &mpsc::Sender<ServerHandle>,
) -> std::io::Result<()> {
    let front = FailingKeys(replicas::start().await).start();
    let (read, write) = (front.clone().recipient(), front.clone().recipient());
    let list = front.recipient();
    let for_apps = limits.clone();
    let app = move || {
        let (clocks, readiness) = (clocks.clone(), readiness.clone());
        client_api::app(ClientApi {
            node: NodeHandle::new(read.clone(), write.clone(), list.clone(), clocks, readiness),
            limits: for_apps.clone(),
            log: slog::Logger::root(slog::Discard, slog::o!()),
            requests: Arc::default(),
            many_turns: Arc::new(Semaphore::new(for_apps.many_turns())),
            access: access.clone(),
        })
    };
    let server = Server::build().workers(1).disable_signals();
    let listener = HttpListener {
        address: socket.local_addr()?,
        entrance: Entrance::Plain,
        connections: Connections::at_most(limits.client_connections),
        body_bytes: limits.body_bytes(),
        streams: None,
    };
    let mut listeners = Listeners::default();
    listen(&mut listeners, listener, &limits, app);
    let server = listeners.serve(server, vec![(socket.local_addr()?, socket)])?;
    started.send(server.handle()).unwrap();
    server.await
}

/// Passes requests on to the coordinators. A key that begins with `fail:` gets the failure that it names
/// instead, so that the listener's answer to each failure can be checked.
struct FailingKeys(Addr<Admission>);

impl Actor for FailingKeys {
    type Context = Context<Self>;
}

impl Handler<Read> for FailingKeys {
    type Result = ResponseFuture<Result<ReadAnswer, Failure>>;

    fn handle(&mut self, read: Read, _: &mut Self::Context) -> Self::Result {
        let sent = named_failure(read.key.as_bytes()).map(|()| self.0.send(read));
        Box::pin(async move { sent?.await.unwrap() })
    }
}

impl Handler<Write> for FailingKeys {
    type Result = ResponseFuture<Result<WriteAnswer, Failure>>;

    fn handle(&mut self, write: Write, _: &mut Self::Context) -> Self::Result {
        let sent = named_failure(write.operation.key.as_bytes()).map(|()| self.0.send(write));
        Box::pin(async move { sent?.await.unwrap() })
    }
}

impl Handler<List> for FailingKeys {
    type Result = ResponseFuture<Result<ListAnswer, Failure>>;

    fn handle(&mut self, list: List, _: &mut Self::Context) -> Self::Result {
        let sent = named_failure(&list.range.prefix).map(|()| self.0.send(list));
        Box::pin(async move { sent?.await.unwrap() })
    }
}

fn named_failure(key: &[u8]) -> Result<(), Failure> {
    let shortfall = Shortfall { needed: 2, got: 1 };
    match key {
        b"fail:quorum_not_met" => Err(Failure::short_of(shortfall, Applied::No)),
        b"fail:quorum_unknown" => Err(Failure::short_of(shortfall, Applied::Unknown)),
        b"fail:deadline_exceeded" => Err(Failure::DeadlineExceeded(Applied::Unknown)),
        b"fail:overloaded" => Err(Failure::Overloaded),
        b"fail:huge_key" => Err(Failure::Huge(quorate::dynamo::record::ValueType::List)),
        b"fail:not_ready" => Err(Failure::NotServing),
        b"fail:storage_full" => Err(Failure::StorageFull(Applied::No)),
        _ => Ok(()),
    }
}

/// The clock of a client that has seen no version of this key.
pub(crate) fn empty_clock(codec: &ClockCodec, key: &str) -> String {
    let key = Key::new(key.to_owned().into()).unwrap();
    codec.encode(&key, &Clock::default())
}
