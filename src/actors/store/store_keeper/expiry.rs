//! Removes expired values with a delete that covers exactly their dots, so that concurrent writes
//! stay.

use std::collections::BTreeMap;

use actix::{AsyncContext, Context, Handler, Message, ResponseFuture};
use bytes::Bytes;
use tokio::time::Instant;

use super::batch::GroupCommit;
use super::outcome::PendingReply;
use super::staged::StagedRecord;
use super::store::Destination;
use super::{RemoveIfUnchanged, StoreKeeper};
use crate::actors::view::replica::{Ahead, DecideReply, ReplicaContext, ReplicaDecide};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::dynamo::record::LONG_REQUEST_STEPS;
use crate::storage::EngineError;
use crate::threads::spawn_blocking;

/// Removes the expired values of these records. Returns the changed records with their encoded
/// states, which are durable.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<Vec<(Key, Bytes)>, Fault>")]
pub struct RemoveExpired {
    /// Each key, with the moment up to which its values are removed.
    pub due: Vec<(u64, Key)>,
    /// The digests that all sites have confirmed. A shared record that has another one stays as it is.
    pub confirmed: BTreeMap<Key, u64>,
    /// The ring and the deadline.
    pub context: ReplicaContext,
}

fn may_remove(view: &View, key: &Key, entry: &StagedRecord, confirmed: Option<u64>) -> bool {
    let is_shared = view.linking().is_some_and(|it| it.shares(key.as_bytes()));
    !is_shared || confirmed == Some(entry.digested.digest)
}

impl GroupCommit<'_> {
    fn remove_expired(
        &mut self,
        expires: u64,
        (key, confirmed): (&Key, Option<u64>),
        context: &ReplicaContext,
    ) -> Result<PendingReply<Option<Bytes>>, EngineError> {
        let admitted = self.admit(key, context, View::admit_decision);
        self.on_staged(key, admitted, |batch, entry| {
            entry.record.check_undamaged()?;
            if !may_remove(&batch.view, key, entry, confirmed) {
                return Ok(None);
            }
            let id = (batch.store.random)().into();
            let Some(write) = entry.edit(&batch.store.records, key, |it| {
                it.removal_of_expired(expires, id)
            })?
            else {
                return Ok(None);
            };
            let reply = batch.decide_on(key, entry, &write, false, None)?;
            batch.note_for_sites(key, &reply);
            Ok(if let DecideReply::Applied(applied) = reply {
                Some(applied.state)
            } else {
                None
            })
        })
    }
}

impl StoreKeeper {
    fn remove_expired(
        &mut self,
        RemoveExpired {
            due,
            confirmed,
            context,
        }: RemoveExpired,
    ) -> Result<Vec<(Key, Bytes)>, EngineError> {
        let view = self.view.load();
        let mut batch = GroupCommit::new(&mut self.store, view, Instant::now(), due.len());
        let mut answers = Vec::with_capacity(due.len());
        for (expires, key) in due {
            let answer =
                batch.remove_expired(expires, (&key, confirmed.get(&key).copied()), &context)?;
            answers.push((key, answer));
        }
        let committed = batch.commit()?;
        let removed = answers.into_iter().filter_map(|(key, answer)| {
            let state = answer.after(committed).ok().flatten()?;
            Some((key, state))
        });
        Ok(removed.collect())
    }

    /// Reads the record beside the store's thread, since that may take all of it. The removal is a long write.
    fn remove_from_large(
        &mut self,
        (expires, key): (u64, Key),
        asked: &RemoveExpired,
        ctx: &Context<Self>,
    ) -> impl Future<Output = Option<(Key, Bytes)>> + use<> {
        let (records, view) = (
            self.store.records.without_damage_reports(),
            self.view.load(),
        );
        let (keeper, id) = (ctx.address(), (self.store.random)().into());
        let (confirmed, context) = (asked.confirmed.get(&key).copied(), asked.context);
        let prepare = move || {
            let mut entry =
                StagedRecord::load(&records, &Destination::Record, &key, 0, None).ok()?;
            may_remove(&view, &key, &entry, confirmed).then_some(())?;
            let write = entry.edit(&records, &key, |it| it.removal_of_expired(expires, id));
            let (write, ahead) = (write.ok()??.into(), Ahead::No);
            Some(RemoveIfUnchanged(
                ReplicaDecide {
                    key,
                    write,
                    context,
                    ahead,
                },
                entry.digested.digest,
            ))
        };
        async move {
            let removal = spawn_blocking(prepare).await.ok()??;
            let key = removal.0.key.clone();
            let DecideReply::Applied(applied) = keeper.send(removal).await.ok()?.ok()? else {
                return None;
            };
            Some((key, applied.state))
        }
    }
}

impl Handler<RemoveExpired> for StoreKeeper {
    type Result = ResponseFuture<Result<Vec<(Key, Bytes)>, Fault>>;

    fn handle(&mut self, mut asked: RemoveExpired, ctx: &mut Context<Self>) -> Self::Result {
        let finished = self.finish_pending();
        let records = &self.store.records;
        let is_large = |(_, key): &mut (u64, Key)| {
            (records.head(key)).is_some_and(|it| it.totals.count() > LONG_REQUEST_STEPS)
        };
        let large: Vec<_> = asked.due.extract_if(.., is_large).collect();
        let large = large.into_iter();
        let large: Vec<_> = large
            .map(|it| self.remove_from_large(it, &asked, ctx))
            .collect();
        let removed = finished
            .and_then(|()| (self.remove_expired(asked)).map_err(|error| self.failed(&error)));
        Box::pin(async move {
            let mut removed = removed?;
            for removal in large {
                removed.extend(removal.await);
            }
            Ok(removed)
        })
    }
}
