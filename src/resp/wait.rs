//! WAIT. Other sites take the place of Redis's replicas, since a write is on W nodes when it is answered.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::arguments::{Parsed, count, fixed, integer};
use super::database::Database;
use super::reply::RespReply;
use crate::actors::requests::request::AwaitSites;

/// Stands for a timeout of 0, which never ends.
const LONGEST: Duration = Duration::from_hours(24 * 365);

/// `WAIT numreplicas timeout`
pub(super) async fn wait(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let word = |place: usize| args.get(place).map_or(&[][..], |word| word);
    let sites = usize::try_from(integer(word(1))?).unwrap_or(0);
    let millis =
        integer(word(2)).or(Err(fixed("ERR timeout is not an integer or out of range")))?;
    let time = match u64::try_from(millis).or(Err(fixed("ERR timeout is negative")))? {
        0 => LONGEST,
        millis => Duration::from_millis(millis).min(LONGEST),
    };
    let deadline = Instant::now() + time;
    Ok(count(
        db.node.await_sites(AwaitSites { sites, deadline }).await,
    ))
}
