//! WATCH, which makes a transaction on one key conditional.

use bytes::Bytes;

use super::arguments::{Parsed, plain};
use super::client::{ONE_KEY, WatchedKey};
use super::database::{Database, UNKNOWN};
use super::reply::RespReply;
use super::several::after_name;
use crate::dynamo::version::KeyCommand;

/// Notes the version of a key. EXEC makes it the condition of its write.
pub(super) async fn watch(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let mut watched = db.client.state().watched.take();
    for key in after_name(&args) {
        watched = Some(match watched {
            Some(Ok(one)) if (one.database, &one.key) != (db.number, key) => Err(ONE_KEY),
            Some(earlier) => earlier,
            None => match db.one(key, KeyCommand::Version).await.and_then(plain) {
                Ok(RespReply::Integer(version)) => Ok(WatchedKey {
                    database: db.number,
                    key: Bytes::copy_from_slice(key),
                    version,
                }),
                other => other.and(Err(UNKNOWN)),
            },
        });
    }
    let refusal = watched.as_ref().and_then(|it| it.as_ref().err().cloned());
    db.client.state().watched = watched;
    refusal.map_or(Ok(RespReply::OK), Err)
}
