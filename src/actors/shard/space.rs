//! What the free space of its disk means for a replica. The log is cut only behind a checkpoint, so one must always fit.

use crate::storage::Disk;

/// A checkpoint is due at this part of the free space.
const FREE_SHARE: u64 = 8;
const LEAST_CHECKPOINT_BYTES: usize = 1 << 20;

/// A checkpoint is written to a journal, and then to a table.
const COPIES: u64 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ReplicaSpace {
    /// A checkpoint is due when the changed rows, or the entries that a start would replay, have this size.
    pub(super) checkpoint_bytes: usize,
    /// Whether the leader must refuse requests that only add data.
    pub(super) is_full: bool,
}

impl ReplicaSpace {
    /// `unwritten` is the size of the rows that the disk lacks, and `memory` is the limit of a checkpoint.
    pub(super) fn on(disk: Option<Disk>, unwritten: usize, memory: usize) -> Self {
        let fitting = disk.and_then(|disk| usize::try_from(disk.free / FREE_SHARE).ok());
        Self {
            checkpoint_bytes: (fitting.unwrap_or(memory).max(LEAST_CHECKPOINT_BYTES)).min(memory),
            is_full: disk.is_some_and(|it| it.free < it.reserve + COPIES * unwritten as u64),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::Space;

    #[test]
    fn checkpoints_shrink_with_the_free_space_and_unwritten_rows_count_as_used() {
        let with = |free: u64, unwritten: usize| {
            let disk = Disk {
                space: Space::Ample,
                free: free << 20,
                reserve: 50 << 20,
            };
            let space = ReplicaSpace::on(Some(disk), unwritten << 20, 64 << 20);
            (space.checkpoint_bytes >> 20, space.is_full)
        };
        assert_eq!(with(10_000, 100), (64, false));
        assert_eq!(with(80, 15), (10, false));
        assert_eq!(with(80, 16), (10, true));
        assert_eq!(with(2, 0), (1, true));
    }
}
