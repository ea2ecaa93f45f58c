//! `CLIENT TRACKING`: tells clients when a key that they have cached may have changed, through whichever node.
//!
//! `server/tracker.rs` follows the shard's notices, and `client/tracking.rs` takes invalidations to a connection.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::commands::arguments::{Parsed, fixed};
use crate::commands::reply::RespReply;
use crate::resp::client::channel_of;
use crate::resp::database::Database;

/// How long the target of a redirection on another node may take to subscribe, and how often that is checked.
const TARGET_TIME: Duration = Duration::from_secs(1);
const TARGET_PAUSE: Duration = Duration::from_millis(10);

/// The part of `CLIENT TRACKING` that waits. The session has set the options, and accepts no command meanwhile.
pub(in crate::resp) async fn await_tracking(db: Database, _: Vec<Bytes>) -> Parsed<RespReply> {
    let Some(tracking) = db.client.state().tracking.clone() else {
        return Ok(RespReply::OK);
    };
    let until = Instant::now() + TARGET_TIME;
    while tracking
        .remote_target()
        .is_some_and(|id| db.server.channels.subscribers(&channel_of(id)) == 0)
    {
        if Instant::now() >= until {
            db.server.track(&db.client, None, None);
            return Err(fixed(
                "ERR The client ID you want redirect to does not exist. A client of another node must first subscribe to __redis__:invalidate",
            ));
        }
        sleep(TARGET_PAUSE).await;
    }
    if tracking.options.prefixes.is_some() {
        db.server.tracker.begin(&tracking).await;
    }
    Ok(RespReply::OK)
}
