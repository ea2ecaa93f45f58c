//! Monitors free disk space, logs changes, and resumes the engine when there is space again.

use actix::Context;
use slog::{error, info, warn};
use tokio::time::Instant;

use super::StoreKeeper;
use super::store::{Generations, Store};
use crate::dynamo::merkle::Tree;
use crate::dynamo::quorum::Fault;
use crate::storage::{
    Counts, Disk, Engine, EngineError, HintTally, Identity, IdentityError, OrdinalLease, Place,
    Space,
};

impl Store {
    /// Lets the engine react to free space. If it reopens, all derived state is reloaded, since an
    /// interrupted write may or may not be stored.
    fn resume(&mut self) -> Result<(), IdentityError> {
        self.outdated |= self.engine.tend()?;
        if !self.outdated {
            return Ok(());
        }
        self.tree = Tree::default();
        // Rows of a copy that were not synced may be lost.
        self.generations = Generations::default();
        let place = Place::last(&*self.engine)?.unwrap_or_default();
        let durability = self.identity.durability;
        let (identity, found) =
            Identity::begin(&*self.engine, durability, place, &mut self.random)?;
        self.identity = identity;
        self.lease = OrdinalLease::resume(&*self.engine)?;
        self.counts = Counts::read(&*self.engine)?;
        let hints = HintTally::read(&*self.engine)?;
        self.note_hints(hints, Instant::now());
        (self.unsynced, self.outdated) = (false, false);
        info!(self.log, "store reopened"; "quorate.incarnation" => %identity.incarnation,
            "quorate.boot" => identity.boot, "quorate.found" => ?found);
        Ok(())
    }
}

impl StoreKeeper {
    /// Handles an engine error, and returns the fault for the caller. A full disk is not fatal.
    pub(super) fn failed(&mut self, error: &EngineError) -> Fault {
        match error {
            EngineError::Full => Fault::StorageFull,
            EngineError::Interrupted(why) => {
                // If it was outdated already, the next disk check retries.
                if !std::mem::replace(&mut self.store.outdated, true) {
                    warn!(self.store.log, "the disk became full during a write; reopening the \
                        store"; "error.message" => %why);
                    self.resume();
                }
                Fault::Broken
            }
            EngineError::Damaged(_) | EngineError::Broken(_) => {
                self.end_broken(error);
                Fault::Broken
            }
        }
    }

    /// Resumes the engine if possible. Until then, writes are refused and reads are served.
    fn resume(&mut self) {
        match self.store.resume() {
            Ok(())
            | Err(IdentityError::Engine(EngineError::Full | EngineError::Interrupted(_))) => {}
            Err(IdentityError::Engine(error)) => self.end_broken(&error),
            Err(unreadable) => self.end_broken(&EngineError::Broken(Box::new(unreadable))),
        }
    }

    /// Reclaims the space of removed records.
    fn compact(&mut self) -> Result<(), EngineError> {
        let is_running = self.store.engine.compact()?;
        let (counts, commits) = (self.store.counts, self.store.data_commits);
        let space = self.store.disk.map_or(Space::Ample, |disk| disk.space);
        if !is_running && self.shrinkage.observe(counts, space, commits) {
            self.store.engine.want_compaction();
        }
        Ok(())
    }

    pub(super) fn check_disk(&mut self, ctx: &mut Context<Self>) {
        self.settle();
        if self.ended.is_some() {
            return;
        }
        (self.store.engine).reserve_for_others(self.store.boards.shard().reserve());
        self.resume();
        if self.ended.is_none()
            && !self.store.outdated
            && let Err(why) = self.compact()
        {
            // The old tables stay in use. The next disk check detects a stopped engine.
            warn!(self.store.log, "compaction failed"; "error.message" => %why);
        }
        self.schedule_digest_scan(ctx);
        let mut disk = self.store.engine.disk();
        if let Some(disk) = &mut disk {
            // A disk may be full only while a table is written, between two checks.
            if std::mem::take(&mut self.store.refused) > 0 {
                disk.space = Space::Full;
            }
            self.log_disk_change(*disk);
            let own = self.store.boards.health().of(&self.view.load().me);
            own.note_full(disk.space == Space::Full);
        }
        self.store.disk = disk;
    }

    /// Logs each change of the disk's state once.
    fn log_disk_change(
        &self,
        Disk {
            space,
            free,
            reserve,
        }: Disk,
    ) {
        let (log, was) = (&self.store.log, self.store.disk.map(|disk| disk.space));
        match (was.unwrap_or(Space::Ample), space) {
            (Space::Ample, Space::Low) => {
                warn!(log, "the disk is nearly full; writes will be refused once free space falls \
                    below the reserve"; "event.action" => "disk-low",
                    "quorate.disk.free" => free, "quorate.disk.reserve" => reserve);
            }
            (Space::Ample | Space::Low, Space::Full) => {
                error!(log, "the disk is full; writes other than deletes are refused until free \
                    space exceeds the reserve"; "event.action" => "disk-full",
                    "quorate.disk.free" => free, "quorate.disk.reserve" => reserve);
            }
            (Space::Full, Space::Ample | Space::Low) => {
                info!(log, "disk space available again; accepting writes";
                    "event.action" => "disk-freed",
                    "quorate.disk.free" => free, "quorate.disk.reserve" => reserve);
            }
            (Space::Ample | Space::Low, Space::Ample)
            | (Space::Low, Space::Low)
            | (Space::Full, Space::Full) => {}
        }
    }
}
