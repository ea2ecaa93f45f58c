//! The handlers of the commands that need the node. Their rows are in the table of all commands.

pub(super) mod channels;
mod client_list;
mod info;
pub(super) mod keyspace;
mod script_store;
pub(super) mod sentinel;
mod unsupported;
mod wait;
mod watch;

use bytes::Bytes;

use super::database::Database;
use super::tracking::await_tracking;
use crate::commands::arguments::Parsed;
use crate::commands::reply::RespReply;
use crate::commands::row::NodeCommand;

/// Runs a command with all its words.
pub(super) async fn run_on_node(
    command: NodeCommand,
    db: Database,
    args: Vec<Bytes>,
) -> Parsed<RespReply> {
    match command {
        NodeCommand::Info => info::info(db, args).await,
        NodeCommand::Wait => wait::wait(db, args).await,
        NodeCommand::Watch => watch::watch(db, args).await,
        NodeCommand::Script => script_store::script(db, args).await,
        NodeCommand::Publish => channels::publish(db, args).await,
        NodeCommand::Pubsub => channels::pubsub(&db, &args),
        NodeCommand::Subscribe => channels::subscribe(db, args).await,
        NodeCommand::Unsubscribe => channels::unsubscribe(db, args).await,
        NodeCommand::ClientList => client_list::list_clients(db, args).await,
        NodeCommand::ClientTracking => await_tracking(db, args).await,
    }
}
