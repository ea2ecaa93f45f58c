//! Detects that a node's store has gone back in time. Every start of a node raises its durable boot
//! number, and a running node raises it every few seconds while it writes. Other nodes remember the
//! number. A node that starts with a number that another one has already seen has an older store
//! than before: a restored backup, or a disk that lost synced data. Under its old incarnation it
//! would use dots a second time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One start of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Boot {
    /// Rises with each start of a data directory, and periodically while the node writes.
    pub number: u64,
    /// A random number that distinguishes two starts with the same boot number.
    #[serde(rename = "life")]
    pub process_id: u64,
}

/// The last start seen of each data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownBoots(BTreeMap<u64, Boot>);

/// A start, compared with the last one that was seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootOrder {
    /// It is the known start.
    Before,
    /// It is later than the known start.
    Later,
    /// The store was rolled back: another run has already reached this boot number.
    RolledBack(u64),
}

impl KnownBoots {
    /// Restores the stored starts.
    pub fn from_parts(starts: impl IntoIterator<Item = (u64, Boot)>) -> Self {
        Self(starts.into_iter().collect())
    }

    /// The starts to store.
    pub fn parts(&self) -> impl Iterator<Item = (u64, Boot)> + '_ {
        self.0.iter().map(|(data_id, boot)| (*data_id, *boot))
    }

    /// The last start seen of a data directory.
    pub fn of(&self, data_id: u64) -> Option<Boot> {
        self.0.get(&data_id).copied()
    }

    /// Compares a start with the last known one.
    pub fn order(&self, data_id: u64, boot: Boot) -> BootOrder {
        match self.0.get(&data_id) {
            // A delayed message of the same process may carry a lower number.
            Some(known) if known.process_id == boot.process_id && known.number >= boot.number => {
                BootOrder::Before
            }
            Some(known) if known.number >= boot.number => BootOrder::RolledBack(known.number),
            Some(_) | None => BootOrder::Later,
        }
    }

    /// Records a start.
    pub fn note(&mut self, data_id: u64, boot: Boot) -> BootOrder {
        let order = self.order(data_id, boot);
        if order == BootOrder::Later {
            self.0.insert(data_id, boot);
        }
        order
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_seen_before_tells_a_rollback() {
        let boot = |number, process_id| Boot { number, process_id };
        let mut boots = KnownBoots::default();
        let rows = [
            ("first", 1, boot(1, 11), BootOrder::Later),
            ("the same process again", 1, boot(1, 11), BootOrder::Before),
            ("a restart", 1, boot(2, 12), BootOrder::Later),
            ("another directory", 2, boot(1, 13), BootOrder::Later),
            ("an older number", 1, boot(1, 14), BootOrder::RolledBack(2)),
            (
                "the same number, another process",
                1,
                boot(2, 15),
                BootOrder::RolledBack(2),
            ),
            ("past what was seen", 1, boot(3, 15), BootOrder::Later),
            ("it counts on", 1, boot(4, 15), BootOrder::Later),
            ("what it said before", 1, boot(3, 15), BootOrder::Before),
            (
                "the lost life comes late",
                1,
                boot(2, 12),
                BootOrder::RolledBack(4),
            ),
            (
                "a copy from while it ran",
                1,
                boot(4, 16),
                BootOrder::RolledBack(4),
            ),
        ];
        for (what, data_id, boot, expected) in rows {
            assert_eq!(boots.note(data_id, boot), expected, "{what}");
        }
        assert_eq!(KnownBoots::from_parts(boots.parts()), boots);
    }
}
