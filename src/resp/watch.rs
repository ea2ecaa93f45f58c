//! WATCH, which makes a transaction conditional on the versions of keys.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::arguments::{Parsed, fixed, plain};
use super::batch::SentCommand;
use super::client::{ONE_KEY, WatchedKeys};
use super::database::{Database, KEYS_AT_ONCE, UNKNOWN};
use super::reply::RespReply;
use super::row::CommandFlag::Immediate;
use super::row::{ALL, CommandRun, RespCommand, on_keys};
use super::several::after_name;
use super::transaction::{TransactionBody, not_atomic};
use crate::dynamo::command::KeyCommand;
use crate::limits::{TRANSACTION_KEYS, VALUE_BYTES};
use crate::security::tokens::Grant::Read;

#[rustfmt::skip]
pub(super) const ROWS: &[RespCommand] = &[
    on_keys!("watch", -2, Some(Read), ALL, &[Immediate], watch),
];

const TOO_MANY: RespReply =
    fixed("UNSUPPORTED a connection may WATCH 10000 keys, whose names take 1 MiB in all");

/// Notes the versions of keys. EXEC makes them the condition of its writes.
async fn watch(db: Database, args: Vec<Bytes>) -> Parsed<RespReply> {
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
    if all.len() > TRANSACTION_KEYS || all.keys().map(|it| it.1.len()).sum::<usize>() > VALUE_BYTES
    {
        return Err(TOO_MANY);
    } else if all.len() > 1 && !db.server.has_locks() {
        return Err(ONE_KEY);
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

/// The watched key with its version, if there is just one and all these commands name only that.
pub(super) fn only_watched<'a>(
    watched: &WatchedKeys,
    database: u8,
    mut keys: impl Iterator<Item = Option<&'a Bytes>>,
) -> Option<(Bytes, i64)> {
    let ((number, key), version) = watched.first_key_value()?;
    let is_only = watched.len() == 1 && *number == database && keys.all(|it| it == Some(key));
    is_only.then(|| (key.clone(), *version))
}

impl Database {
    /// Runs the commands of a transaction if no watched key has changed. That condition gets the first answer.
    pub(super) async fn execute_watched(
        &self,
        commands: &[SentCommand],
        watched: &WatchedKeys,
    ) -> Vec<RespReply> {
        let keys = commands
            .iter()
            .map(|(command, args)| command.only_key(args));
        let only = only_watched(watched, self.number, keys);
        // Commands on one key need no lock, since they are one write.
        if only.is_none()
            || commands
                .iter()
                .any(|it| matches!(it.0.run, CommandRun::Script))
        {
            let body = TransactionBody::Commands(commands.to_vec(), watched.clone());
            match self.transact(body).await {
                Ok(Ok(replies)) => return [RespReply::OK].into_iter().chain(replies).collect(),
                Ok(Err(error)) => return vec![error],
                Err(why) if only.is_none() => {
                    return vec![not_atomic("transaction after WATCH", why)];
                }
                Err(_) => {}
            }
        }
        self.execute_in_stages(commands, only).await
    }
}
