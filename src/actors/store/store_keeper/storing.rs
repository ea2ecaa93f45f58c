//! Ends a group commit: writes its changes to the engine, and then updates the state that is derived from them, such as
//! the counts and the digests.

use super::batch::GroupCommit;
use super::digests::DigestUpdate;
use super::outcome::{CommitNews, Committed};
use crate::actors::view::ring_view::View;
use crate::crash_point::CrashPoint;
use crate::dynamo::key::Partition;
use crate::storage::{Counts, EngineError, Mutation, Space};

/// The record changes of a batch.
struct RecordChanges {
    changes: Vec<Mutation>,
    digests: Vec<DigestUpdate>,
    counts: Counts,
    /// When their values expire.
    ends: Vec<(Partition, u64)>,
}

impl GroupCommit<'_> {
    /// Writes all changes as one batch, and waits until the engine has stored it.
    pub(super) fn commit(self) -> Result<Committed, EngineError> {
        Ok(self.end(false)?.0)
    }

    /// Like `commit`, but does not wait if another thread can sync the batch. In that case it also returns the commit's
    /// notifications, which must wait for the sync.
    pub(super) fn commit_apart(self) -> Result<(Committed, Option<CommitNews>), EngineError> {
        let may_be_apart = self.space == Space::Ample && self.store.syncs_apart();
        self.end(may_be_apart)
    }

    fn end(mut self, may_be_apart: bool) -> Result<(Committed, Option<CommitNews>), EngineError> {
        let went_ahead = !self.ahead.is_empty();
        for send in self.ahead.drain(..) {
            send();
            CrashPoint::SentAhead.pass();
        }
        let meta = std::mem::take(&mut self.meta);
        let view = self.view.clone();
        let records = self.records(&view)?;
        let hints = self.hints();
        let (tally, now) = (std::mem::take(&mut self.tally), self.now);
        self.store.has_written |= !records.changes.is_empty() || !hints.is_empty();
        let synced = !meta.is_empty();
        let mut changes = records.changes;
        changes.extend(hints.into_iter().chain(meta.iter().cloned()));
        let mut news = Some(CommitNews {
            watched: self.store.records.commits().keys_of(&changes),
            ends: records.ends,
        });
        let is_apart = may_be_apart && !changes.is_empty() && !synced;
        let committed = match (changes.is_empty(), synced) {
            (true, _) => Ok(()),
            (false, false) if is_apart => {
                self.store.engine.accept(changes);
                self.store.data_commits += 1;
                Ok(())
            }
            (false, true) => self.store.commit_synced(changes),
            (false, false) if self.must_sync => self.store.commit_synced(changes),
            (false, false) => self.store.commit(changes),
        };
        self.store.requests.commit(committed.is_ok());
        // After a commit, reads must learn which nodes have hints here, since they look hints up by target. A failed
        // commit may still have reached the disk, so the cached state of large records is then dropped.
        if committed.is_ok() {
            self.store.note_hints(tally, now);
        } else {
            self.store.records.large().forget_all();
        }
        if let Some(news) = news.take_if(|_| !is_apart) {
            news.publish(&self.store.records);
        }
        let committed = match committed {
            Ok(()) => {
                self.store.counts = records.counts;
                for digest in records.digests {
                    digest.apply(&mut self.store.tree);
                }
                Ok(Committed::All)
            }
            // Other replicas have dots that this node failed to store. It recovers as after a
            // crash.
            Err(full @ EngineError::Full) if went_ahead => {
                Err(EngineError::Interrupted(full.into()))
            }
            Err(EngineError::Full) if synced => match self.store.commit_synced(meta) {
                Ok(()) => Ok(Committed::OnlyMeta),
                Err(EngineError::Full) => Ok(Committed::Nothing),
                Err(other) => Err(other),
            },
            Err(EngineError::Full) => Ok(Committed::OnlyMeta),
            Err(other) => Err(other),
        };
        Ok((committed?, news))
    }

    fn records(&mut self, view: &View) -> Result<RecordChanges, EngineError> {
        let mut out = RecordChanges {
            changes: Vec::with_capacity(self.entries.len() + 1),
            digests: Vec::with_capacity(self.entries.len()),
            counts: self.store.counts,
            ends: Vec::new(),
        };
        let entries = std::mem::take(&mut self.entries).into_iter();
        for (key, mut entry) in entries.filter(|(_, entry)| entry.record.changed) {
            let partition = key.hash().partition();
            (out.ends).extend(entry.record.expiry_times().map(|end| (partition, end)));
            entry.despite_damage(&self.store.records, &key, |it| {
                it.lay_out(|| view.is_shared(&key))
            })?;
            self.store
                .note_generations(&key, &mut entry, &mut out.changes)?;
            self.store
                .boards
                .keys()
                .note_write(&key, entry.record.split());
            let (is, new) = entry.store(&key, &mut out.changes, &mut self.store.known_digests);
            out.counts.shift(entry.was, is);
            out.digests.push(DigestUpdate::of(&key, &entry, new));
        }
        if out.counts != self.store.counts {
            out.changes.push(out.counts.change());
        }
        Ok(out)
    }

    /// The changed hints, and their sums.
    fn hints(&mut self) -> Vec<Mutation> {
        let dirty = self.hints.drain().filter(|(_, entry)| entry.record.changed);
        let mut changes: Vec<Mutation> = dirty
            .map(|((target, key), mut entry)| match entry.hint_size {
                None => Mutation::RemoveHint(target, key),
                Some(_) => Mutation::PutHint(target, key, entry.record.encode().0),
            })
            .collect();
        if self.tally != self.store.hints {
            changes.push(self.tally.change());
        }
        changes
    }
}
