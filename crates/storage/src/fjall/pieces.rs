//! Compaction in pieces, for a disk without space for a second copy of all tables.
//!
//! A piece merges some tables with those below them. A table of tombstones is small and may lie above
//! the whole store, so it must be split first. Only a merge out of level 0 can do that. A round therefore
//! gathers all levels but the last in level 0, splits them, and drains them into the last level. The next
//! round splits the remainder more finely. Levels that are too large to gather are drained as they are.
//!
//! The engine accepts no strategy of ours, so its own is steered through its parameters. If a worker
//! changes the levels meanwhile, it may choose another merge, but always one that is safe for the data.
//! Only [`PieceStep::gather`] moves tables by itself.
//!
//! A piece that exceeds the free space is skipped, which can leave garbage in a store of several
//! hundred times that space.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use fjall::{AbstractTree, Keyspace, SeqNo};
use lsm_tree::compaction::{Leveled, MoveDown};
use lsm_tree::{KeyRange, Table};

use super::blobs::FileSizes;
use super::space::Room;

/// Keys before and behind all records, and too short to be one. A table with their removals overlaps
/// every other table, so the engine rewrites tables that it would otherwise skip or move.
pub(super) const OUTER_KEYS: [[u8; 1]; 2] = [[0], [u8::MAX]];
/// A step waits until there is space for this many tables.
pub(super) const MIN_SPARE_TABLES: u64 = 4;

const LAST_LEVEL: u8 = 6;
/// The engine merges into at most this multiple of the size of the tables that it writes.
const MAX_WINDOW: u64 = 50;
/// The size limit of a gathered level, in tables. If it is left behind, the engine waits for as many
/// flushes before it merges again, and it slows writes down at 20.
const MAX_GATHERED: u64 = 14;
/// A split aims at pieces of the spare space divided by this.
const PIECE_PART: u64 = 16;
/// The limits for the tables of a split. The engine's time to choose a merge is cubic in their number.
const MIN_SPLIT: u64 = 64;
const MAX_SPLIT: u64 = 1024;
/// Pieces write smaller tables than the engine only while a level stays within this many.
const LEVEL_TABLES: u64 = 128;
/// A step ends when it has read the spare space divided by this. The rest is left to the engine's workers.
const STEP_PART: u64 = 3;
/// A round that moves fewer records down is the last one. Any round may move its own [`OUTER_KEYS`].
const MIN_DRAINED: u64 = 100;
/// A pass also ends after this many steps that gather or split, even if writes keep refilling the levels …
const MAX_GATHERS: u32 = 16;
/// … or when its pieces have read this multiple of all tables.
const MAX_REWRITES: u64 = 16;

/// The progress of a compaction in pieces.
#[derive(Debug, Clone, Copy)]
pub(super) struct PiecePass {
    pub(super) stage: PieceStage,
    gathers_left: u32,
    bytes_left: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PieceStage {
    /// The thread that commits must flush the removals of [`OUTER_KEYS`].
    Mark,
    Gather,
    Drain {
        level: u8,
        /// The records that this round has moved down.
        drained: u64,
    },
}

impl PiecePass {
    pub(super) fn new(records: &Keyspace) -> Self {
        Self {
            stage: PieceStage::Mark,
            gathers_left: MAX_GATHERS,
            bytes_left: MAX_REWRITES * FileSizes::of(records).tables,
        }
    }
}

/// The merges between two releases of old tables.
pub(super) struct PieceStep {
    pub(super) records: Keyspace,
    pub(super) room: Room,
    /// The size of the engine's own tables.
    pub(super) table: u64,
    pub(super) watermark: SeqNo,
}

impl PieceStep {
    /// Returns what is left of the pass.
    pub(super) fn run(
        &self,
        mut pass: PiecePass,
        stop: &AtomicBool,
    ) -> fjall::Result<Option<PiecePass>> {
        let PieceStage::Drain {
            mut level,
            mut drained,
        } = pass.stage
        else {
            pass.gathers_left = pass.gathers_left.saturating_sub(1);
            pass.stage = self.gather_or_split()?;
            return Ok(self.within_limits(pass));
        };
        let (spare, mut read) = (self.room.spare(), 0);
        while level < LAST_LEVEL {
            let table = self.table_below(level);
            let Some(bytes) = self.next_piece(level, table).filter(|it| *it <= spare) else {
                level += 1;
                continue;
            };
            if read > 0 && read + bytes > spare / STEP_PART || stop.load(Ordering::Relaxed) {
                pass.stage = PieceStage::Drain { level, drained };
                return Ok(self.within_limits(pass));
            }
            let before = self.count(level);
            self.merge(self.draining(level).with_table_target_size(table))?;
            read += bytes;
            pass.bytes_left = pass.bytes_left.saturating_sub(bytes);
            match before.saturating_sub(self.count(level)) {
                // A worker was in the way. The next round returns to this level.
                0 => level += 1,
                records => drained += records,
            }
        }
        pass.stage = PieceStage::Mark;
        Ok((drained >= MIN_DRAINED).then_some(pass))
    }

    /// A full disk has no limits. No writes refill its levels, and perhaps no commit starts another pass.
    fn within_limits(&self, pass: PiecePass) -> Option<PiecePass> {
        (pass.gathers_left > 0 && pass.bytes_left > 0 || self.room.is_full()).then_some(pass)
    }

    fn gather_or_split(&self) -> fjall::Result<PieceStage> {
        let spare = self.room.spare();
        let upper: u64 = (0..LAST_LEVEL).map(|level| self.size(level)).sum();
        if upper <= spare.min(MAX_GATHERED * self.table) {
            if self.middle_levels().next().is_some() {
                self.gather(upper)?;
                return Ok(PieceStage::Mark);
            }
            if self.records.tree.l0_run_count() < 2 {
                return Ok(PieceStage::Mark);
            }
            let tables = PIECE_PART * self.size(LAST_LEVEL) / spare.max(1);
            self.merge_level_0(upper / tables.clamp(MIN_SPLIT, MAX_SPLIT))?;
        }
        Ok(PieceStage::Drain {
            level: 1,
            drained: 0,
        })
    }

    /// Merges level 0 and the top level into one table of at most `bytes`, and lifts that to level 0.
    fn gather(&self, bytes: u64) -> fjall::Result<()> {
        let tree = &self.records.tree;
        if tree.l0_run_count() == 0 {
            // A worker has merged it. The top level has many tables then, and would be merged straight back.
            return Ok(());
        }
        // A flush during the merge prevents the lift. It waits only if the space is needed.
        let early = self.room.is_tight().then(|| tree.get_flush_lock());
        self.merge_level_0(bytes)?;
        let _no_flush = early.unwrap_or_else(|| tree.get_flush_lock());
        // A lift past newer tables would bring old values back. Once level 0 is empty and nothing is
        // flushed, no table can arrive above the top level. So the order of these checks matters.
        if tree.l0_run_count() == 0
            && let Some(top) = self.middle_levels().next()
        {
            tree.compact(Arc::new(MoveDown(top, 0)), self.watermark)?;
        }
        Ok(())
    }

    /// Merges level 0 into the top level if that is no larger than a `table`, and else into a new one.
    fn merge_level_0(&self, table: u64) -> fjall::Result<()> {
        let strategy = Leveled::default().with_l0_threshold(1);
        self.merge(strategy.with_table_target_size(table.max(1)))
    }

    /// The strategy for which this level is the most overfull. The top level's target size is the threshold
    /// in tables, and each ratio gives the next one. Of the levels with a target of 0, the deepest wins.
    fn draining(&self, level: u8) -> Leveled {
        let top = self.middle_levels().next().unwrap_or(level);
        let ratios = (top + 1..=LAST_LEVEL).map(|it| match it.checked_sub(level) {
            Some(0) => 1e-12,
            Some(1) => 1e24,
            _ => 1.0,
        });
        Leveled::default()
            .with_l0_threshold(self.middle_levels().any(|it| it > level).into())
            .with_level_ratio_policy(ratios.collect())
    }

    /// The size of the tables that a piece writes. Small ones keep later pieces small.
    fn table_below(&self, level: u8) -> u64 {
        let least = self.size(level + 1) / LEVEL_TABLES;
        least.max(self.room.spare() / MAX_WINDOW).min(self.table)
    }

    /// The bytes that the engine reads for its next merge out of this level, if it finds one. It takes the
    /// smallest window of the next level that wholly contains a table.
    fn next_piece(&self, level: u8, table: u64) -> Option<u64> {
        let version = self.records.tree.current_version();
        let run = |level: u8| version.level(level.into())?.first_run();
        let upper = run(level)?;
        // The target of the top one of several levels is not 0, so it competes with level 0.
        if self.middle_levels().next() == Some(level)
            && self.middle_levels().count() > 1
            && bytes_of(upper) <= table * version.l0().table_count().max(1) as u64
        {
            return None;
        }
        let Some(lower) = run(level + 1) else {
            return Some(0);
        };
        let is_moved = |it: &Table| lower.get_overlapping(&it.metadata.key_range).is_empty();
        if upper.iter().any(is_moved) {
            return Some(0);
        }
        let windows = (1..=lower.len()).flat_map(|count| lower.windows(count));
        let windows = windows.take_while(|window| bytes_of(window) <= MAX_WINDOW * table);
        let pieces = windows.filter_map(|window| {
            let range = KeyRange::aggregate(window.iter().map(|it| &it.metadata.key_range));
            let contained = bytes_of(upper.get_contained(&range));
            (contained > 0).then(|| contained + bytes_of(window))
        });
        pieces.min()
    }

    fn merge(&self, strategy: Leveled) -> fjall::Result<()> {
        let tree = &self.records.tree;
        Ok(tree.compact(Arc::new(strategy), self.watermark)?)
    }

    /// The levels with tables between level 0 and the last one. The first of them is the top level.
    fn middle_levels(&self) -> impl Iterator<Item = u8> {
        (1..LAST_LEVEL).filter(|level| self.size(*level) > 0)
    }

    fn size(&self, level: u8) -> u64 {
        self.sum(level, |table| table.metadata.file_size)
    }

    fn count(&self, level: u8) -> u64 {
        self.sum(level, |table| table.metadata.item_count)
    }

    fn sum(&self, level: u8, of: fn(&Table) -> u64) -> u64 {
        let version = self.records.tree.current_version();
        let runs = version
            .level(level.into())
            .into_iter()
            .flat_map(|it| it.iter());
        runs.flat_map(|run| run.iter()).map(of).sum()
    }
}

fn bytes_of(tables: &[Table]) -> u64 {
    tables.iter().map(|table| table.metadata.file_size).sum()
}

#[cfg(test)]
pub(super) mod tests;
