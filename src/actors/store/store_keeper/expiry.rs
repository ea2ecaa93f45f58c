//! Removes expired values with a delete that covers exactly their dots, so that concurrent writes
//! stay.

use std::collections::BTreeMap;

use actix::{Context, Handler, Message};
use bytes::Bytes;
use tokio::time::Instant;

use super::StoreKeeper;
use super::batch::GroupCommit;
use super::outcome::PendingReply;
use crate::actors::view::replica::{DecideReply, ReplicaContext};
use crate::actors::view::ring_view::View;
use crate::dynamo::key::Key;
use crate::dynamo::quorum::Fault;
use crate::storage::EngineError;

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
            let is_shared = batch
                .view
                .linking()
                .is_some_and(|it| it.shares(key.as_bytes()));
            if is_shared && confirmed != Some(entry.digested.digest) {
                return Ok(None);
            }
            let id = (batch.store.random)().into();
            let Some(write) = entry.edit(&batch.store.records, key, |it| {
                it.removal_of_expired(expires, id)
            })?
            else {
                return Ok(None);
            };
            let reply = batch.decide_on(key, entry, &write.into(), false, None)?;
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
}

impl Handler<RemoveExpired> for StoreKeeper {
    type Result = Result<Vec<(Key, Bytes)>, Fault>;

    fn handle(&mut self, asked: RemoveExpired, _: &mut Context<Self>) -> Self::Result {
        self.finish_pending()?;
        let removed = self.remove_expired(asked);
        removed.map_err(|error| self.failed(&error))
    }
}
