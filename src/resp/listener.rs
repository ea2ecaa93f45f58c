//! Serves Redis clients on a socket, on the worker threads of the node's other listeners.

use std::io;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;

use actix_server::ServerBuilder;
use actix_service::fn_service;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::batch::CommandBatch;
use super::connection::RespConnection;
use super::database::Database;
use super::pipeline::{CommandPipeline, RunBatch};
use super::reply::RespReply;
use super::server::RespServer;
use super::session::RespSession;
use crate::actors::requests::handle::NodeHandle;
use crate::connections::handshake;
use crate::metrics::redis::{CloseReason, RedisCounts};
use crate::security::entrance::Entrance;
use crate::wire::trace::TraceId;

/// Adds the listener to a server. `open` is called once for each worker, on its thread.
pub fn listen(
    builder: ServerBuilder,
    socket: TcpListener,
    server: RespServer,
    open: impl Fn() -> NodeHandle + Send + Clone + 'static,
) -> io::Result<ServerBuilder> {
    let (server, stopping) = (Arc::new(server), builder.graceful_shutdown_signal());
    builder.listen("redis", socket, move || {
        let run = runner(Rc::new(open()), server.counts.clone());
        let (server, stopping) = (server.clone(), stopping.clone());
        fn_service(move |stream: TcpStream| {
            let (server, stopping) = (server.clone(), stopping.clone());
            let run = run.clone();
            async move {
                let id = server.counts.opened();
                let reason = serve(stream, id, &server, run, stopping.notified()).await;
                server.counts.closed(reason);
                Ok::<_, io::Error>(())
            }
        })
    })
}

async fn serve(
    mut stream: TcpStream,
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
    let shaken = handshake(stream, &permit, &server.entrance, server.handshake_timeout);
    // Boxed, because TLS needs kilobytes that a connection would keep.
    let Ok(stream) = Box::pin(shaken).await else {
        return CloseReason::Handshake;
    };
    let (session, pipeline) = (
        RespSession::new(server.clone(), id),
        CommandPipeline::new(run),
    );
    let connection = RespConnection::new(stream, permit.activity(), session, pipeline);
    connection.serve(stopping).await
}

/// Runs batches on the node, and counts their commands.
fn runner(node: Rc<NodeHandle>, counts: Arc<RedisCounts>) -> RunBatch {
    Rc::new(move |batch: CommandBatch| {
        let database = Database {
            node: node.clone(),
            number: batch.database,
            caller: batch.caller,
            collection: batch.collection,
            trace: TraceId::given_or_new(None),
        };
        let counts = counts.clone();
        Box::pin(async move {
            let places: Vec<_> = batch
                .commands
                .iter()
                .map(|words| counts.place(words))
                .collect();
            let replies = database.execute(batch.commands).await;
            for (place, reply) in places.into_iter().zip(&replies) {
                counts.answered(place, matches!(reply, RespReply::Error(_)));
            }
            replies
        })
    })
}
