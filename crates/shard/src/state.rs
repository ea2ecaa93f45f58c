//! The data of a replica as a sequence of entries. A leader's data runs ahead of the log, and can be taken back.

use std::collections::VecDeque;

use bytes::Bytes;
use serde::Deserialize;

use crate::checkpoint::{SavedTotals, ShardCheckpoint};
use crate::data::{LoadedKey, ShardData, ShardTotals};
use crate::effect::{
    EntryHeader, EntryName, KeyEffect, ShardEffect, SharingEffect, append_encoded, encoded,
};
use crate::notices::NoticeLog;
use crate::rows::{LayeredRows, SavedRows};

/// The buffer of the open entry keeps this capacity.
const KEPT_BYTES: usize = 1 << 20;

/// What a committed entry has done to the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EntryOutcome {
    /// It is the oldest entry that this replica has proposed.
    Own(EntryName),
    /// Its effects were applied, and all that was not committed is gone.
    Applied,
    /// It does not follow the last entry, and has changed nothing.
    Skipped,
}

pub(crate) struct ShardState {
    pub(crate) data: ShardData,
    /// The totals after the last committed entry, after each proposed one, and before the running request.
    committed: ShardTotals,
    proposed: VecDeque<ShardTotals>,
    kept: ShardTotals,
    /// The effects of the open entry. Those of the running request begin at `kept_bytes`.
    effects: Vec<u8>,
    kept_bytes: usize,
    has_flushed: bool,
    /// The next record for other sites. The part of the running request begins at `kept_outgoing`.
    pub(crate) outgoing: Vec<u8>,
    kept_outgoing: usize,
    /// Random for each run of a leader.
    pub(crate) run: u64,
    /// Only a leader has it, and only while some node listens.
    pub(crate) notices: Option<NoticeLog>,
}

impl ShardState {
    pub(crate) fn open(source: Box<dyn SavedRows>, cache_bytes: usize) -> Self {
        let totals = SavedTotals::read(&*source).map_or_default(|it| it.totals);
        Self::of(LayeredRows::new(source, cache_bytes), &totals)
    }

    pub(crate) fn of(rows: LayeredRows, totals: &ShardTotals) -> Self {
        Self {
            data: ShardData::new(rows, totals),
            committed: *totals,
            proposed: VecDeque::new(),
            kept: *totals,
            effects: Vec::new(),
            kept_bytes: 0,
            has_flushed: false,
            outgoing: Vec::new(),
            kept_outgoing: 0,
            run: 0,
            notices: None,
        }
    }

    /// Adds an effect to the running request. Returns the count of writes, which names what it has made.
    pub(crate) fn emit(&mut self, effect: ShardEffect) -> u64 {
        self.append(&effect);
        self.data.apply(effect);
        self.data.totals.writes
    }

    pub(crate) fn emit_on(&mut self, key: &mut LoadedKey, mut effect: KeyEffect) {
        if let KeyEffect::Put(.., replaced) = &mut effect
            // A cache counts the size of the former value, so its replicas must read that.
            && self.data.cache_part_of(&key.name).is_none()
        {
            *replaced = key.head.as_replaced();
        }
        let effect = ShardEffect::OnKey(key.name.clone(), effect);
        self.append(&effect);
        if let ShardEffect::OnKey(_, effect) = effect {
            self.data.change(key, effect);
        }
    }

    /// Adds an effect to the open entry, before it is applied.
    fn append(&mut self, effect: &ShardEffect) {
        append_encoded(&mut self.effects, effect);
        self.has_flushed |= matches!(effect, ShardEffect::Flush(_));
        if let Some(log) = &mut self.notices {
            log.note(effect, self.data.totals.writes + 1, self.kept.writes);
        }
    }

    /// The size of the running request: that of its effects, or half that of its rows.
    pub(crate) fn request_bytes(&self) -> usize {
        let outgoing = self.outgoing.len() - self.kept_outgoing;
        (self.effects.len() - self.kept_bytes + outgoing).max(self.data.rows.request_bytes() / 2)
    }

    pub(crate) fn committed(&self) -> &ShardTotals {
        &self.committed
    }

    pub(crate) fn open_bytes(&self) -> usize {
        self.effects.len()
    }

    /// The size of the open entry, by the same rule as that of a request. A few bytes of effects can change many pages.
    pub(crate) fn open_size(&self) -> usize {
        (self.effects.len() + self.outgoing.len()).max(self.data.rows.open_bytes() / 2)
    }

    pub(crate) fn keep_request(&mut self) {
        if self.kept_bytes < self.effects.len() {
            self.data.rows.keep_request();
            self.kept = self.data.totals;
            self.kept_bytes = self.effects.len();
            self.kept_outgoing = self.outgoing.len();
        }
    }

    /// Keeps the running request, and adds what other sites must learn to the outbox.
    pub(crate) fn seal_outgoing(&mut self) {
        if !self.outgoing.is_empty() {
            let record = SharingEffect::Record(self.run, std::mem::take(&mut self.outgoing).into());
            self.emit(ShardEffect::Sharing(record));
        }
        self.keep_request();
    }

    pub(crate) fn drop_request(&mut self) {
        self.data.rows.drop_request();
        self.data.totals = self.kept;
        self.effects.truncate(self.kept_bytes);
        self.outgoing.truncate(self.kept_outgoing);
        if let Some(log) = &mut self.notices {
            log.take_back(self.kept.writes);
        }
    }

    /// Closes the open entry, and returns it for the log.
    pub(crate) fn propose(&mut self, name: EntryName, time: Option<u64>) -> Bytes {
        self.seal_outgoing();
        let has_flushed = std::mem::take(&mut self.has_flushed);
        let header = EntryHeader {
            name,
            after: std::mem::replace(&mut self.data.totals.last_entry, name),
            writes: self.data.totals.writes,
            time: time.map(|now| now + u64::from(has_flushed)),
        };
        let mut entry = Vec::with_capacity(64 + self.effects.len());
        append_encoded(&mut entry, &header);
        entry.append(&mut self.effects);
        self.effects.shrink_to(KEPT_BYTES);
        self.kept_bytes = 0;
        self.kept = self.data.totals;
        self.proposed.push_back(self.kept);
        self.data.rows.propose();
        entry.into()
    }

    pub(crate) fn drop_uncommitted(&mut self) {
        self.data.rows.drop_uncommitted();
        self.proposed.clear();
        self.notices = None;
        self.kept = self.committed;
        (self.kept_bytes, self.kept_outgoing) = (0, 0);
        self.drop_request();
    }

    pub(crate) fn commit(&mut self, entry: &[u8]) -> EntryOutcome {
        let mut reader = rmp_serde::Deserializer::from_read_ref(entry);
        let header = EntryHeader::deserialize(&mut reader).unwrap_or_else(|_| self.unreadable());
        if header.after != self.committed.last_entry {
            return EntryOutcome::Skipped;
        }
        if let Some(totals) = (self.proposed).pop_front_if(|it| it.last_entry == header.name) {
            self.committed = totals;
            self.data.rows.commit_proposed();
            return EntryOutcome::Own(header.name);
        }
        self.drop_uncommitted();
        while self.data.totals.writes < header.writes {
            let effect = ShardEffect::deserialize(&mut reader);
            self.data
                .apply(effect.unwrap_or_else(|_| self.unreadable()));
        }
        self.data.totals.last_entry = header.name;
        self.data.rows.commit_request();
        self.committed = self.data.totals;
        self.kept = self.committed;
        EntryOutcome::Applied
    }

    fn unreadable(&self) -> ! {
        self.data.rows.source.unreadable("an entry of the log")
    }

    /// Takes all that is committed, which is the log up to `place`. `None` while the previous one is being written.
    pub(crate) fn begin_checkpoint(&mut self, place: Bytes) -> Option<ShardCheckpoint> {
        let totals = self.committed;
        Some(ShardCheckpoint {
            rows: self.data.rows.begin_saving()?,
            totals: encoded(&SavedTotals { totals, place }),
        })
    }
}
