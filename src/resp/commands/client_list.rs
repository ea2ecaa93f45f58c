//! CLIENT LIST outside a transaction, where it can wait for the other nodes.

use bytes::Bytes;

use crate::commands::arguments::{Parsed, is};
use crate::commands::reply::RespReply;
use crate::resp::database::Database;
use crate::resp::server::RespServer;

pub(super) async fn list_clients(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let (caller, filter) = (db.caller.as_deref(), args.get(2..).unwrap_or_default());
    let mut text = db.server.list_clients(caller, filter)?;
    if filter.first().is_none_or(|word| is(word, "type")) {
        let view = db.server.view.load().clone();
        for (node, clients) in db.node.named_clients(&view).await {
            let clients = clients.unwrap_or_default();
            text += &RespServer::describe_remote((&node, &clients), caller, filter.get(1));
        }
    }
    Ok(RespReply::Text(text))
}
