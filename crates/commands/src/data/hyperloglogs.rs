//! The commands on a `HyperLogLog`. Unlike in Redis, `PFCOUNT` only reads: it does not store its result in the string.

use bytes::Bytes;
use futures_util::TryStreamExt;

use super::several::read;
use crate::arguments::{KeyArguments, NO_ENTRIES, Parsed, SYNTAX, Translated, after_name, plain};
use crate::dynamo::command::{KeyCommand, RegisterChange};
use crate::engine::KeyAccess;
use crate::executor::{HyperLogLog, RegisterUnion};
use crate::reply::RespReply;
use crate::row::{ALL, ATOMIC, ON_DATA, RespCommand, on_key, on_keys};
use crate::security::tokens::Grant;

#[rustfmt::skip]
pub(crate) const ROWS: &[RespCommand] = &[
    on_key("pfadd", -2, Grant::Write, on_one_key),
    on_keys!("pfcount", -2, Some(Grant::Read), ALL, ON_DATA, pfcount).with_one_key(on_one_key),
    on_keys!("pfmerge", -2, Some(Grant::Write), ALL, ATOMIC, pfmerge).with_one_key(on_one_key),
];

#[expect(
    clippy::unnecessary_wraps,
    reason = "the signature of all translations"
)]
fn on_one_key(asked: KeyArguments<'_>) -> Parsed<Translated> {
    Ok(match asked.name {
        "pfadd" => {
            let ranks = asked
                .rest
                .iter()
                .map(|it| HyperLogLog::register_of(it))
                .collect();
            Translated::plain(KeyCommand::Raise(RegisterChange {
                ranks,
                merges_dense: None,
            }))
        }
        "pfmerge" => Translated::ok(KeyCommand::Raise(RegisterUnion::default().into())),
        _ => Translated::read_entries(&[], |content| {
            Ok(RespReply::Integer(
                HyperLogLog::of(content.as_ref())?.map_or(0, |it| it.count()),
            ))
        }),
    })
}

/// The change that merges these keys into another one. Only the union so far and one key are decoded at a time.
async fn merger_of(db: &KeyAccess, keys: &[Bytes]) -> Parsed<RegisterChange> {
    let all =
        read(db, keys, NO_ENTRIES).try_fold(RegisterUnion::default(), async |mut all, content| {
            all.extend(HyperLogLog::of(content.as_ref())?);
            Ok(all)
        });
    Ok(all.await?.into())
}

async fn pfcount(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let mut all = HyperLogLog::default();
    all.apply(&RegisterChange {
        merges_dense: Some(true),
        ..merger_of(&db, after_name(&args)).await?
    });
    Ok(RespReply::Integer(all.count()))
}

async fn pfmerge(db: KeyAccess, args: Vec<Bytes>) -> Parsed<RespReply> {
    let (to, sources) = after_name(&args).split_first().ok_or(SYNTAX)?;
    db.check(to, Grant::Write)?;
    let change = merger_of(&db, sources).await?;
    plain(db.one(to, KeyCommand::Raise(change)).await?).map(|_| RespReply::OK)
}
