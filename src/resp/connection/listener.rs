//! Serves Redis clients on a socket, on the worker threads of the node's other listeners.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use actix_service::fn_service;
use tokio::io::AsyncWriteExt;

use super::batch::CommandBatch;
use super::execute::give_way;
use super::pipeline::{CommandPipeline, RunBatch};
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
use crate::resp::database::Database;
use crate::resp::server::RespServer;
use crate::security::entrance::Entrance;
use crate::socket::Socket;
use crate::wire::trace::TraceId;

/// Adds the listener. `open` is called once for each worker, on its thread.
pub fn listen(
    listeners: &mut Listeners,
    server: Arc<RespServer>,
    open: impl Fn() -> (NodeHandle, WatchReader) + Send + 'static,
) {
    let stopping = listeners.stopping();
    listeners.add(server.address, move || {
        let (node, reader) = open();
        let node = Rc::new(node);
        let own = database_of(&node, &server, Arc::default());
        actix::spawn(server.clone().serve_tracking(reader, own.options()));
        actix::spawn(own.settle_pops());
        let run = runner(node.clone(), server.clone());
        let (server, stopping) = (server.clone(), stopping.clone());
        fn_service(move |stream: Socket| {
            let (server, stopping) = (server.clone(), stopping.clone());
            let (node, run) = (node.clone(), run.clone());
            async move {
                // The session needs the rules to decide how a MULTI runs.
                if server.view.load().ring.is_none() {
                    Box::pin(node.await_start()).await;
                }
                let id = server.first_id + server.counts.opened();
                // Workers note their jobs over other connections, so all stay open until the pops are settled.
                let closing = async {
                    server.connections.closing(stopping.notified()).await;
                    Box::pin(server.pops.drain()).await;
                };
                let reason = serve(stream, id, &server, run, closing).await;
                server.counts.closed(reason);
                Ok::<_, io::Error>(())
            }
        })
    });
}

async fn serve(
    mut stream: Socket,
    id: u64,
    server: &Arc<RespServer>,
    run: RunBatch,
    stopping: impl Future<Output = ()>,
) -> CloseReason {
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
    let shaken = handshake(stream, &permit, &server.entrance, server.handshake_timeout);
    // Boxed, because TLS needs kilobytes that a connection would keep.
    let Ok(stream) = Box::pin(shaken).await else {
        return CloseReason::Handshake;
    };
    let (session, pipeline) = (
        RespSession::new(server.clone(), client),
        CommandPipeline::new(run),
    );
    let connection = RespConnection::new(stream, permit.activity(), session, pipeline);
    let reason = connection.serve(stopping).await;
    if server.pops.is_stopping() {
        Box::pin(server.pops.drain()).await;
    }
    reason
}

fn database_of(
    node: &Rc<NodeHandle>,
    server: &Arc<RespServer>,
    client: Arc<RespClient>,
) -> Database {
    Database {
        node: node.clone(),
        server: server.clone(),
        client,
        number: 0,
        caller: None,
        version: RespVersion::Two,
        collection: None,
        scope: None,
        seeds: None,
        has_allowance: false,
        patient_until: None,
        tracked: None,
        trace: TraceId::given_or_new(None),
    }
}

/// Runs batches on the node, counts their commands, and notes the slow ones.
fn runner(node: Rc<NodeHandle>, server: Arc<RespServer>) -> RunBatch {
    Rc::new(move |batch: CommandBatch| {
        let database = Database {
            number: batch.database,
            caller: batch.caller,
            version: batch.version,
            collection: batch.collection,
            tracked: batch.tracked,
            ..database_of(&node, &server, batch.client)
        };
        Box::pin(async move {
            let (began, server) = (monotonic(), &database.server);
            let run = async |db: &Database| match &batch.watched {
                None => db.execute_joined(&batch.commands, &batch.seams).await,
                Some(watched) => Box::pin(db.execute_isolated(&batch.commands, watched)).await,
            };
            let may_wait = batch.commands.first().is_some_and(|it| it.0.may_wait());
            let replies = if database.serves_workers(&batch.commands) {
                Box::pin(database.with_patience(run)).await
            } else {
                run(&database).await
            };
            let sender = (database.caller.as_ref(), &*database.client);
            let answered = batch.commands.iter().rev().zip(replies.iter().rev());
            for (done, ((command, words), reply)) in answered.enumerate() {
                give_way(done).await;
                server.note_answer((Some(command), words), reply, sender);
            }
            if let Some((_, first)) = batch.commands.first().filter(|_| !may_wait) {
                server
                    .slowlog
                    .note(first, monotonic().duration_since(began), sender);
            }
            replies
        })
    })
}
