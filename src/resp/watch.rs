//! WATCH, which makes a transaction on one key conditional.

use bytes::Bytes;

use super::arguments::{Parsed, plain};
use super::client::{ONE_KEY, WatchedKey};
use super::database::{Database, UNKNOWN};
use super::reply::RespReply;
use super::row::CommandFlag::Immediate;
use super::row::{ALL, RespCommand, on_keys};
use super::several::after_name;
use crate::dynamo::command::KeyCommand;
use crate::security::tokens::Grant::Read;

#[rustfmt::skip]
pub(super) const ROWS: &[RespCommand] = &[
    on_keys!("watch", -2, Some(Read), ALL, &[Immediate], watch),
];

/// Notes the version of a key. EXEC makes it the condition of its write.
async fn watch(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let noted = note(&db, after_name(&args)).await;
    let refuse = |why: &RespReply| db.client.state().refused_watch = Some(why.clone());
    noted.inspect_err(refuse).map(|()| RespReply::OK)
}

async fn note(db: &Database, keys: &[Bytes]) -> Parsed<()> {
    let earlier = db.client.state().watched.clone();
    let key = keys.first().ok_or(ONE_KEY)?;
    let is_other = |it: &WatchedKey| (it.database, &it.key) != (db.number, key);
    if keys.iter().any(|other| other != key) || earlier.iter().any(is_other) {
        return Err(ONE_KEY);
    }
    if earlier.is_none() {
        let RespReply::Integer(version) = plain(db.one(key, KeyCommand::Version).await?)? else {
            return Err(UNKNOWN);
        };
        db.client.state().watched = Some(WatchedKey {
            database: db.number,
            key: Bytes::copy_from_slice(key),
            version,
        });
    }
    Ok(())
}
