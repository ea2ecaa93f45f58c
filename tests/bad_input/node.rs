//! A real client listener in front of a single replica. The replica keeps its records in a map and
//! uses the product's decision logic.

use std::collections::HashMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use actix::{Actor, Context as ActorContext, Handler};
use actix_server::{Server, ServerHandle};
use arc_swap::ArcSwapOption;
use quorate::actors::requests::handle::{NodeHandle, Readiness};
use quorate::actors::requests::request::{
    Applied, Failure, List, ListAnswer, Listed, Read, ReadAnswer, Write, WriteAnswer,
};
use quorate::connections::Connections;
use quorate::dynamo::key::Key;
use quorate::dynamo::node_id::{Incarnation, NodeId};
use quorate::dynamo::quorum::{Acks, Shortfall};
use quorate::dynamo::record::{State, TimeAndLimits};
use quorate::dynamo::ring::ClusterId;
use quorate::dynamo::update::{DecideRequest, RefusalKind, decide};
use quorate::dynamo::version::{Clock, Reason, RequestId, WriterId};
use quorate::http::access::{Access, Audience};
use quorate::http::client_api::{self, ClientApi};
use quorate::http::listener::{HttpListener, listen};
use quorate::limits::Limits;
use quorate::security::entrance::Entrance;
use quorate::security::tokens::Tokens;
use quorate::security::watched::Watched;
use quorate::wire::clock::ClockCodec;
use tokio::sync::{Semaphore, watch};

const ACKS: Acks = Acks {
    home: 2,
    incoming: None,
    hinted: 0,
};
const BOUNDS: TimeAndLimits = TimeAndLimits {
    values: 5,
    entries: 5,
    ..TimeAndLimits::NONE
};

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
            audience: Audience::LocalClients,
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
            actix::System::new().block_on(server).unwrap();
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
    let replica = OneReplica::default().start();
    let (read, write) = (replica.clone().recipient(), replica.clone().recipient());
    let list = replica.recipient();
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
        name: "client",
        socket,
        entrance: Entrance::Plain,
        connections: Connections::at_most(limits.client_connections),
        body_bytes: limits.body_bytes(),
        streams: None,
    };
    let server = listen(server, listener, &limits, app)?.run();
    started.send(server.handle()).unwrap();
    server.await
}

#[derive(Default)]
struct OneReplica {
    records: HashMap<Key, (State, Option<WriterId>)>,
    ordinals: u64,
    requests: u128,
}

impl Actor for OneReplica {
    type Context = ActorContext<Self>;
}

impl Handler<Read> for OneReplica {
    type Result = Result<ReadAnswer, Failure>;

    fn handle(&mut self, read: Read, _: &mut Self::Context) -> Self::Result {
        fail_if_told_to(&read.key)?;
        let record = self.records.get(&read.key);
        let state = record.map(|(state, _)| state.clone()).unwrap_or_default();
        Ok(ReadAnswer::of(state, ACKS))
    }
}

impl Handler<Write> for OneReplica {
    type Result = Result<WriteAnswer, Failure>;

    fn handle(&mut self, write: Write, _: &mut Self::Context) -> Self::Result {
        let write = write.operation;
        fail_if_told_to(&write.key)?;
        let (record, own_writer) = self.records.entry(write.key.clone()).or_default();
        self.requests += 1;
        let anonymous = RequestId {
            id: self.requests,
            fingerprint: 0,
        };
        let is_retry = write
            .request
            .and_then(|r| record.written_by(r.id))
            .is_some();
        if !is_retry && !write.condition.holds(record) {
            return Err(Failure::Refused(
                RefusalKind::ConditionFailed.of(record.clone()),
                ACKS,
            ));
        }
        let now = || Clock::of(record);
        let (seen, request) = (write.clock.clone(), write.request);
        let (op, seen) = (write.op.clone(), seen.unwrap_or_else(now));
        let mut to_decide = DecideRequest::new(op, seen, request.unwrap_or(anonymous));
        to_decide.remember = request.filter(|_| write.remember).map(|_| Reason::Keyed);
        let ordinals = &mut self.ordinals;
        let open = || {
            *ordinals += 1;
            WriterId {
                incarnation: Incarnation(0xa),
                ordinal: *ordinals,
            }
        };
        match decide(record, *own_writer, &to_decide, BOUNDS, open) {
            Ok(decided) => {
                *record = decided.state;
                *own_writer = decided.own_writer;
                Ok(WriteAnswer {
                    clock: decided.answer,
                    siblings: record.values().len(),
                    state: quorate::wire::state::encode_state(record),
                    wraps: false,
                    tag: record.is_live().then(|| record.tag()),
                    acks: ACKS,
                    returned: Vec::new(),
                })
            }
            Err(refusal) if refusal.kind == RefusalKind::ConditionFailed => Err(Failure::Refused(
                RefusalKind::AlreadyExists.of(*refusal.state),
                ACKS,
            )),
            Err(refusal) => Err(Failure::Refused(refusal, ACKS)),
        }
    }
}

impl Handler<List> for OneReplica {
    type Result = Result<ListAnswer, Failure>;

    fn handle(&mut self, list: List, _: &mut Self::Context) -> Self::Result {
        if let Ok(prefix) = Key::new(list.range.prefix.clone()) {
            fail_if_told_to(&prefix)?;
        }
        let (start, mut page) = (list.range.start(), ListAnswer::default());
        let live = self.records.iter().filter(|(key, (state, _))| {
            let is_asked_for = key.as_bytes().starts_with(&list.range.prefix);
            state.is_live() && is_asked_for && Some(*key) > start.as_ref()
        });
        let mut live: Vec<_> = live.collect();
        live.sort_by_key(|(key, _)| *key);
        let is_cut = live.len() > list.limit;
        let listed = live
            .into_iter()
            .take(list.limit)
            .map(|(key, (state, _))| Listed {
                expiries: Vec::new(),
                key: key.clone(),
                siblings: state.live().len(),
                bytes: 1,
                state: list.with_values.then(|| state.clone()),
                types: Vec::new(),
            });
        page.keys = listed.collect();
        let end = page.keys.last().filter(|_| is_cut);
        page.next = end.map(|end| end.key.as_bytes().clone());
        Ok(page)
    }
}

/// Keys that begin with `fail:` simulate cluster failures.
fn fail_if_told_to(key: &Key) -> Result<(), Failure> {
    let shortfall = Shortfall { needed: 2, got: 1 };
    match key.as_bytes().as_ref() {
        b"fail:quorum_not_met" => Err(Failure::QuorumNotMet(shortfall, Applied::No)),
        b"fail:quorum_unknown" => Err(Failure::QuorumNotMet(shortfall, Applied::Unknown)),
        b"fail:deadline_exceeded" => Err(Failure::DeadlineExceeded(Applied::Unknown)),
        b"fail:overloaded" => Err(Failure::Overloaded),
        b"fail:not_ready" => Err(Failure::NotServing),
        b"fail:storage_full" => Err(Failure::StorageFull(Applied::No)),
        b"fail:member_too_old" => Err(Failure::MemberTooOld(NodeId::new("n3").unwrap())),
        _ => Ok(()),
    }
}

/// The clock of a client that has seen no version of this key.
pub(crate) fn empty_clock(codec: &ClockCodec, key: &str) -> String {
    let key = Key::new(key.to_owned().into()).unwrap();
    codec.encode(&key, &Clock::default())
}
