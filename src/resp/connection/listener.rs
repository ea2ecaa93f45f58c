//! Serves Redis clients on a socket, on the worker threads of the node's other listeners.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use actix_service::fn_service;
use tokio::io::AsyncWriteExt;

use super::pipeline::{CommandPipeline, LoneCommand, RunAlone, RunOnShard};
use super::session::RespSession;
use super::socket::RespConnection;
use crate::actors::requests::handle::NodeHandle;
use crate::actors::watch::reader::WatchReader;
use crate::clock::monotonic;
use crate::commands::encoder::RespVersion;
use crate::connections::handshake;
use crate::listeners::Listeners;
use crate::metrics::redis::CloseReason;
use crate::resp::client::RespClient;
use crate::resp::database::{Database, ShardWays};
use crate::resp::server::RespServer;
use crate::security::entrance::Entrance;
use crate::socket::Socket;
use crate::wire::trace::TraceId;

/// The actors with which one worker serves Redis clients.
pub struct RedisWorker {
    pub node: NodeHandle,
    pub reader: WatchReader,
    pub shard: ShardWays,
}

/// Adds the listener. `open` is called once for each worker, on its thread.
pub fn listen(
    listeners: &mut Listeners,
    server: Arc<RespServer>,
    open: impl Fn() -> RedisWorker + Send + 'static,
) {
    let stopping = listeners.stopping();
    listeners.add(server.address, move || {
        let worker = open();
        let own = database_of(worker.node, worker.shard, &server);
        actix::spawn(server.clone().serve_tracking(worker.reader));
        let (own, stopping) = (Rc::new(own), stopping.clone());
        fn_service(move |stream: Socket| {
            let (own, stopping) = (own.clone(), stopping.clone());
            async move {
                let server = &own.server;
                // The rules say which engine has a key.
                if server.view.load().ring.is_none() {
                    Box::pin(own.node.await_start()).await;
                }
                let id = server.first_id + server.counts.opened();
                // Workers note their jobs over other connections, so all stay open until the pops are settled.
                let closing = async {
                    server.connections.closing(stopping.notified()).await;
                    Box::pin(server.pops.drain()).await;
                };
                let reason = serve(stream, id, &own, closing).await;
                server.counts.closed(reason);
                Ok::<_, io::Error>(())
            }
        })
    });
}

async fn serve(
    mut stream: Socket,
    id: u64,
    own: &Rc<Database>,
    stopping: impl Future<Output = ()>,
) -> CloseReason {
    let server = &own.server;
    let Some(permit) = server.connections.admit() else {
        if matches!(server.entrance, Entrance::Plain) {
            drop(
                stream
                    .write_all(b"-ERR max number of clients reached\r\n")
                    .await,
            );
        }
        return CloseReason::Refused;
    };
    let client = RespClient::new(id, stream.peer_addr());
    client.state().note_linking(server.view.load().linking());
    let shaken = handshake(stream, &permit, &server.entrance, server.handshake_timeout);
    // Boxed, because TLS needs kilobytes that a connection would keep.
    let Ok(stream) = Box::pin(shaken).await else {
        return CloseReason::Handshake;
    };
    let session = RespSession::new(server.clone(), client);
    let client = &session.client;
    let pipeline = CommandPipeline::new(
        runner(own.clone(), client.clone()),
        shard_runner(own.clone(), client.clone()),
    );
    let connection = RespConnection::new(stream, permit.activity(), session, pipeline);
    let reason = connection.serve(stopping).await;
    if server.pops.is_stopping() {
        Box::pin(server.pops.drain()).await;
    }
    reason
}

/// A worker's own handle, from which those of its clients are made.
fn database_of(node: NodeHandle, shard: ShardWays, server: &Arc<RespServer>) -> Database {
    Database {
        node: node.into(),
        shard: Some(shard.into()),
        server: server.clone(),
        client: Arc::default(),
        number: 0,
        caller: None,
        version: RespVersion::Two,
        collection: None,
        has_allowance: false,
        trace: TraceId::given_or_new(None),
    }
}

fn for_client(own: &Database, client: Arc<RespClient>) -> Database {
    Database {
        node: own.node.clone(),
        shard: own.shard.clone(),
        server: own.server.clone(),
        client,
        caller: None,
        collection: None,
        trace: TraceId::given_or_new(None),
        ..*own
    }
}

fn shard_runner(own: Rc<Database>, client: Arc<RespClient>) -> RunOnShard {
    Rc::new(move |mut works| {
        let mut database = for_client(&own, client.clone());
        Box::pin(async move { (database.run_works(&mut works).await, works) })
    })
}

/// Runs a command for the node, counts it, and notes it if it is slow.
fn runner(own: Rc<Database>, client: Arc<RespClient>) -> RunAlone {
    Rc::new(move |command: LoneCommand| {
        let database = Database {
            number: command.database,
            caller: command.caller,
            version: command.version,
            ..for_client(&own, client.clone())
        };
        Box::pin(async move {
            let (began, server, (row, words)) = (monotonic(), &database.server, &command.sent);
            database.node.await_start().await;
            let reply = database.run_on_several(row, words).await;
            let sender = (database.caller.as_ref(), &*database.client);
            server.note_answer((Some(row), words), &reply, sender);
            if !row.may_wait() {
                (server.slowlog).note(words, monotonic().duration_since(began), sender);
            }
            reply
        })
    })
}
