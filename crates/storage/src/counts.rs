//! The exact numbers of keys in the store. A batch that changes them also stores them.

use bytes::{Buf, BufMut};

use super::identity::{VERSION, fixed_fields, with_checksum};
use super::{Engine, IdentityError, Mutation};

const COUNTS: &str = "counts";

/// Whether a record is live, deleted or absent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Presence {
    /// There is no record.
    #[default]
    Absent,
    /// It has a value.
    Live,
    /// All its values were deleted.
    Deleted,
}

/// The numbers of live and deleted records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counts {
    /// Keys with a value.
    pub live: u64,
    /// Keys that have only a tombstone.
    pub deleted: u64,
}

impl Counts {
    /// The numbers as of the last batch.
    pub fn read(engine: &dyn Engine) -> Result<Self, IdentityError> {
        let Some(stored) = engine.meta(COUNTS)? else {
            return Ok(Self::default());
        };
        let mut fields = fixed_fields(COUNTS, &stored, 16)?;
        Ok(Self {
            live: fields.get_u64(),
            deleted: fields.get_u64(),
        })
    }

    /// Counts one key's change of presence.
    pub fn shift(&mut self, was: Presence, is: Presence) {
        if let Some(count) = self.of(was) {
            *count = count.saturating_sub(1);
        }
        if let Some(count) = self.of(is) {
            *count += 1;
        }
    }

    /// The change that stores them.
    pub fn change(&self) -> Mutation {
        let mut out = vec![VERSION];
        out.put_u64(self.live);
        out.put_u64(self.deleted);
        Mutation::Meta(COUNTS, with_checksum(out))
    }

    fn of(&mut self, presence: Presence) -> Option<&mut u64> {
        match presence {
            Presence::Absent => None,
            Presence::Live => Some(&mut self.live),
            Presence::Deleted => Some(&mut self.deleted),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryEngine, Sync};

    #[test]
    fn counts_follow_the_keys_and_are_read_back() {
        use Presence::{Absent, Deleted, Live};
        let engine = MemoryEngine::default();
        let mut counts = Counts::read(&engine).unwrap();
        let steps = [
            (Absent, Live),
            (Absent, Live),
            (Absent, Deleted),
            (Live, Deleted),
            (Deleted, Absent),
        ];
        for (was, is) in steps {
            counts.shift(was, is);
        }
        assert_eq!((counts.live, counts.deleted), (1, 1));
        engine.commit(vec![counts.change()], Sync::Disk).unwrap();
        assert_eq!(Counts::read(&engine).unwrap(), counts);
    }
}
