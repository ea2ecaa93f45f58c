//! WATCH, which makes a transaction conditional on the versions of keys.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use crate::commands::arguments::{Parsed, after_name, fixed, plain};
use crate::commands::engine::KEYS_AT_ONCE;
use crate::commands::failures::UNKNOWN;
use crate::commands::reply::RespReply;
use crate::dynamo::command::KeyCommand;
use crate::limits::{VALUE_BYTES, WATCHED_KEYS};
use crate::resp::database::Database;

const TOO_MANY: RespReply =
    fixed("UNSUPPORTED a connection may WATCH 10000 keys, whose names take 1 MiB in all");

/// Notes the versions of keys. EXEC makes them the condition of its writes.
pub(super) async fn watch(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
    let noted = note(&db, after_name(&args)).await;
    let refuse = |why: &RespReply| db.client.state().refused_watch = Some(why.clone());
    noted.inspect_err(refuse).map(|()| RespReply::OK)
}

async fn note(db: &Database, keys: &[Bytes]) -> Parsed<()> {
    let (mut all, mut new) = (db.client.state().watched.clone(), Vec::new());
    for key in keys {
        let place = all.entry((db.number, Bytes::copy_from_slice(key)));
        place.or_insert_with(|| {
            new.push(key);
            0
        });
    }
    if all.len() > WATCHED_KEYS || all.keys().map(|it| it.1.len()).sum::<usize>() > VALUE_BYTES {
        return Err(TOO_MANY);
    }
    let read = async |key: &Bytes| {
        Parsed::Ok((key.clone(), plain(db.one(key, KeyCommand::Version).await?)?))
    };
    let mut versions = std::pin::pin!(stream::iter(new).map(read).buffered(KEYS_AT_ONCE));
    while let Some((key, version)) = versions.try_next().await? {
        let RespReply::Integer(version) = version else {
            return Err(UNKNOWN);
        };
        all.insert((db.number, key), version);
    }
    db.client.state().watched = all;
    Ok(())
}
