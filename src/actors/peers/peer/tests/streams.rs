//! Both ends of a stream, over the real listener.

use actix_server::{Server, ServerHandle};
use actix_web::dev::Service;
use actix_web::{App, web};
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use super::*;
use crate::actors::handles::peer_handle::PeerHandle;
use crate::actors::peers::client::{LEVEL_HEADER, PeerClientError};
use crate::actors::view::standing::{Standing, StandingPublisher};
use crate::connections::Connections;
use crate::http::listener::{HttpListener, UpgradeTaker, listen};
use crate::http::peer_api;
use crate::limits::{Limits, MAX_PEER_MESSAGE_BYTES};
use crate::listeners::Listeners;
use crate::security::entrance::Entrance;
use crate::testing::fake_node::socket;
use crate::wire::peer::Op;

/// Node `b`, and the client of `a` with an open stream to it.
struct Linked {
    node: FakeNode,
    standing: StandingPublisher,
    address: String,
    server: ServerHandle,
    client: PeerClient,
    posts: Arc<AtomicUsize>,
}

impl Linked {
    async fn new() -> Self {
        Self::with(|_| {}).await
    }

    async fn with(change: fn(&mut PeerHandle)) -> Self {
        let (node, (socket, address)) = (FakeNode::new("b"), socket());
        node.install(ring_with(&address)).await;
        let (mut handle, standing) = (node.peer_handle(), StandingPublisher::default());
        handle.standing = standing.view();
        change(&mut handle);
        let posts = Arc::new(AtomicUsize::new(0));
        let (streams, counted) = (Some(handle.clone()), posts.clone());
        let app = move || {
            let counted = counted.clone();
            let app = App::new().app_data(web::Data::new(handle.clone()));
            app.configure(peer_api::configure)
                .wrap_fn(move |call, next| {
                    counted.fetch_add(1, SeqCst);
                    next.call(call)
                })
        };
        let listener = HttpListener {
            address: socket.local_addr().unwrap(),
            entrance: Entrance::Plain,
            connections: Connections::at_most(9),
            body_bytes: MAX_PEER_MESSAGE_BYTES,
            streams: streams.map(|it| UpgradeTaker::Peers(it.into())),
        };
        let server = Server::build()
            .workers(1)
            .disable_signals()
            .shutdown_timeout(600);
        let mut listeners = Listeners::default();
        listen(&mut listeners, listener, &Limits::default(), app);
        let sockets = vec![(socket.local_addr().unwrap(), socket)];
        let running = listeners.serve(server, sockets).unwrap();
        let server = running.handle();
        actix::spawn(running);
        let client = PeerClient::new(proof().shown_by(id("a"), 1));
        let linked = Self {
            node,
            standing,
            address,
            server,
            client,
            posts,
        };
        let began = Instant::now();
        while linked.send(Vec::new()).await != (Ok(()), 0) {
            assert!(began.elapsed() < PATIENCE, "no stream is used");
        }
        linked
    }

    /// The outcome, and how many posts it took.
    async fn write(&self, name: &str, state: &State) -> (Result<(), PeerClientError>, usize) {
        let ops = vec![Op {
            key: key(name),
            set: OwnerSet::Current,
            left: PATIENCE,
            trace: None,
            room: None,
            has_allowance: false,
            claimant: None,
            action: Action::Write(encode_state(state)),
        }];
        self.send(ops).await
    }

    async fn send(&self, ops: Vec<Op>) -> (Result<(), PeerClientError>, usize) {
        let batch = Batch {
            ahead: false,
            epoch: 5,
            ops,
            confirmed: Vec::new(),
        };
        let written = all_written(&batch);
        let to = (None, &id("b"));
        let sent = self
            .client
            .stream_once(&self.address, &batch, to, Instant::now() + PATIENCE);
        let outcome = sent.await.map(|reply| assert_eq!(reply, written));
        (outcome, self.posts.swap(0, SeqCst))
    }
}

#[actix::test]
async fn a_stream_carries_small_and_large_batches() {
    let linked = Linked::new().await;
    for bytes in [1, 70_000, 3_000_000] {
        let (name, mut state) = (bytes.to_string(), state(&[1]));
        state.siblings[0].body = Body::Value(vec![b'1'; bytes].into());
        assert_eq!(linked.write(&name, &state).await, (Ok(()), 0));
        assert_eq!(linked.node.state(&key(&name)), Some(state));
    }
}

#[actix::test]
async fn a_large_batch_that_gets_no_memory_is_refused_and_small_ones_pass() {
    let linked = Linked::with(|node| std::mem::forget(node.traffic.batches.charge(1 << 30))).await;
    assert_eq!(linked.write("small", &state(&[1])).await, (Ok(()), 0));
    let mut large = state(&[1]);
    large.siblings[0].body = Body::Value(vec![b'1'; 70_000].into());
    // The close of the stream may reach the sender as a reset. The second batch is posted.
    assert!(linked.write("large", &large).await.0.is_err());
    let refusal = linked.write("large", &large).await.0.unwrap_err();
    assert_eq!(Fault::from(&refusal), Fault::Unreachable, "{refusal}");
    assert_eq!(linked.node.state(&key("large")), None);
}

#[actix::test]
async fn a_process_that_is_replaced_can_do_nothing_on_its_open_stream() {
    let linked = Linked::new().await;
    linked.standing.publish(Standing {
        processes: [(id("a"), 2)].into(),
        ..Standing::clone(&linked.standing.view().load())
    });
    let (outcome, _) = linked.write("k", &state(&[1])).await;
    assert!(
        matches!(outcome, Err(PeerClientError::Refused { status: 409, .. })),
        "{outcome:?}"
    );
    assert_eq!(linked.node.state(&key("k")), None);
}

#[actix::test]
async fn p6_a_batch_that_a_stream_leaves_unanswered_may_have_been_applied() {
    // A store that has ended gives no answer.
    let linked = Linked::with(|node| node.store = Context::new().address()).await;
    let outcome = linked.write("k", &state(&[1])).await;
    assert_eq!(outcome, (Err(PeerClientError::Broken), 0));
}

#[actix::test]
async fn a_stream_in_use_has_a_successor_before_it_ends() {
    let linked = Linked::new().await;
    let send_after = async |seconds| {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(seconds)).await;
        tokio::time::resume();
        assert_eq!(linked.send(Vec::new()).await, (Ok(()), 0), "{seconds}");
    };
    send_after(10).await;
    let began = Instant::now();
    while !linked.client.has_young_stream() {
        assert!(began.elapsed() < PATIENCE, "no stream is opened");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    send_after(6).await;
}

#[actix::test]
async fn an_idle_stream_does_not_delay_a_stop() {
    let linked = Linked::new().await;
    tokio::time::timeout(PATIENCE, linked.server.stop(true))
        .await
        .unwrap();
    let (outcome, _) = linked.write("k", &state(&[1])).await;
    assert_eq!(outcome, Err(PeerClientError::Unreachable));
}

#[actix::test]
async fn a_caller_without_the_secret_gets_no_stream() {
    let linked = Linked::new().await;
    let upgrade = awc::Client::new().ws(format!("ws://{}{BATCH}", linked.address));
    let refusal = upgrade.header(LEVEL_HEADER, "3").connect().await.err();
    assert!(
        matches!(refusal, Some(awc::error::WsClientError::InvalidResponseStatus(status)) if status == 401)
    );
}
