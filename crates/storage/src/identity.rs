//! The node's durable identity: its data directory, its incarnation, how the last run ended, and
//! its lease of ordinals.
//!
//! Each is one small value of the engine's metadata: a version byte, numbers, a CRC-32C.

use bytes::{Buf, BufMut, Bytes};
use quorate_core::dynamo::membership::lifecycle::Copied;
use quorate_core::dynamo::node_id::Incarnation;
use quorate_core::dynamo::ring::ClusterId;

use super::engine::ADVICE;
use super::{Engine, EngineError, Mutation, Place};

/// The number of ordinals that one lease adds.
pub const ORDINAL_BLOCK: u64 = 65_536;

/// Name of the metadata that says how the directory was copied. The lifecycle updates it.
pub const META_COPIED: &str = "copied";

/// When a write is acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// After it is synced to disk
    #[default]
    Always,
    /// After it reaches the operating system; a sync follows within a fraction of a second
    Interval,
    /// After it reaches the operating system, which decides when to sync it
    Os,
}

const IDENTITY: &str = "identity";
const ORDINAL_LEASE: &str = "epoch_lease";
/// Where the lease ended at the last crash.
const SINCE_CRASH: &str = "epoch_since_crash";
pub(super) const VERSION: u8 = 1;

/// The identity stored in the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// A random id, created with the data directory.
    pub data_id: u64,
    /// The incarnation under which this node decides.
    pub incarnation: Incarnation,
    /// The number of starts.
    pub boot: u64,
    /// Whether the last run ended with everything on the disk; false while the node runs.
    pub clean_shutdown: bool,
    /// The durability of the current run, or of the last one after a crash.
    pub durability: Durability,
    /// The cluster it has joined.
    pub cluster: Option<ClusterId>,
}

/// How a data directory was found at a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartState {
    /// It is new.
    New,
    /// It holds all that was ever acknowledged.
    Whole,
    /// The last run was cut short and may have lost acknowledged writes; the incarnation is new.
    MayHaveLost,
    /// It may be a copy of a directory that has been used since; the incarnation is new.
    Copied,
}

/// Why the node's metadata cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A newer version of the program wrote it.
    #[error("this data directory's {0} has format {1}, written by a newer version of quorate")]
    Newer(&'static str, u8),
    /// It is damaged.
    #[error("this node's stored {0} is damaged; {ADVICE}")]
    Damaged(&'static str),
}

impl Identity {
    /// Reads the identity for a new run and makes the start durable: the boot number rises, and
    /// the incarnation is new when the last run may have lost what it acknowledged, or when the
    /// directory may be a copy. A directory without an identity gets one.
    ///
    /// The incarnation is not renewed at every start, because it stays in the clock of each key
    /// that is written under it.
    pub fn begin(
        engine: &dyn Engine,
        durability: Durability,
        place: Place,
        mut random: impl FnMut() -> u64,
    ) -> Result<(Self, StartState), IdentityError> {
        let before = Place::last(engine)?;
        let last = Self::read(engine)?;
        let is_elsewhere = before.is_some_and(|before| place.is_of_another_file(before));
        let was_stopped = last.is_some_and(|last| last.clean_shutdown);
        let copied = Copied::at_start(copied(engine)?, is_elsewhere, was_stopped);
        let (mut identity, found) = match last {
            None => (Self::fresh(durability, &mut random), StartState::New),
            Some(last) if !last.clean_shutdown && last.durability != Durability::Always => {
                (last, StartState::MayHaveLost)
            }
            Some(last) if place.may_be_copy(before, last.clean_shutdown) => {
                (last, StartState::Copied)
            }
            Some(last) => (last, StartState::Whole),
        };
        if matches!(found, StartState::MayHaveLost | StartState::Copied) {
            identity.incarnation = Incarnation(random());
        }
        identity.boot += 1;
        identity.clean_shutdown = false;
        identity.durability = durability;
        let copied = Mutation::Meta(META_COPIED, copied_bytes(copied));
        let mut changes = vec![identity.change(), place.change(), copied];
        if !was_stopped && let Some(end) = engine.meta(ORDINAL_LEASE)? {
            changes.push(Mutation::Meta(SINCE_CRASH, end));
        }
        let save = || engine.commit(changes.clone(), super::Sync::Disk);
        if let Err(EngineError::Full | EngineError::Interrupted(_)) = save() {
            // The disk has filled up since the engine was opened. It needs little space for this.
            engine.tend()?;
            save()?;
        }
        Ok((identity, found))
    }

    /// The change that stores it; to be committed with [`Sync::Disk`](super::Sync::Disk).
    pub fn change(&self) -> Mutation {
        let mut out = Vec::with_capacity(48);
        out.put_u8(VERSION);
        out.put_u64(self.data_id);
        out.put_u64(self.incarnation.0);
        out.put_u64(self.boot);
        out.put_u8(u8::from(self.clean_shutdown));
        out.put_u8(match self.durability {
            Durability::Always => 0,
            Durability::Interval => 1,
            Durability::Os => 2,
        });
        out.put_u8(u8::from(self.cluster.is_some()));
        out.put_u64(self.cluster.map_or(0, |cluster| cluster.0));
        Mutation::Meta(IDENTITY, with_checksum(out))
    }

    fn fresh(durability: Durability, random: &mut impl FnMut() -> u64) -> Self {
        Self {
            data_id: random(),
            incarnation: Incarnation(random()),
            boot: 0,
            clean_shutdown: true,
            durability,
            cluster: None,
        }
    }

    pub(super) fn read(engine: &dyn Engine) -> Result<Option<Self>, IdentityError> {
        let Some(stored) = engine.meta(IDENTITY)? else {
            return Ok(None);
        };
        let mut fields = fixed_fields(IDENTITY, &stored, 35)?;
        let identity = Self {
            data_id: fields.get_u64(),
            incarnation: Incarnation(fields.get_u64()),
            boot: fields.get_u64(),
            clean_shutdown: fields.get_u8() == 1,
            durability: match fields.get_u8() {
                0 => Durability::Always,
                1 => Durability::Interval,
                2 => Durability::Os,
                _ => return Err(IdentityError::Damaged(IDENTITY)),
            },
            cluster: (fields.get_u8() == 1).then(|| ClusterId(fields.get_u64())),
        };
        Ok(Some(identity))
    }
}

/// How the data directory was copied, if it is a copy that the other members have not seen yet.
pub fn copied(engine: &dyn Engine) -> Result<Option<Copied>, IdentityError> {
    let Some(stored) = engine.meta(META_COPIED)? else {
        return Ok(None);
    };
    rmp_serde::from_slice(&stored).or(Err(IdentityError::Damaged(META_COPIED)))
}

/// Encodes the value that [`copied`] reads.
pub fn copied_bytes(copied: Option<Copied>) -> Bytes {
    rmp_serde::to_vec_named(&copied).unwrap_or_default().into()
}

/// The ordinals that this node may open: `next..end`. All ordinals below a stored end may have been
/// used, so a restart continues from there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OrdinalLease {
    next: u64,
    end: u64,
    since_crash: u64,
}

impl OrdinalLease {
    /// The lease of a new run, after [`Identity::begin`]: empty, at the end of the last one's.
    pub fn resume(engine: &dyn Engine) -> Result<Self, IdentityError> {
        let ordinal = |name| match engine.meta(name)? {
            Some(stored) => fixed_fields(name, &stored, 8).map(|mut fields| fields.get_u64()),
            None => Ok(1),
        };
        let (end, since_crash) = (ordinal(ORDINAL_LEASE)?, ordinal(SINCE_CRASH)?);
        Ok(Self {
            next: end.max(1),
            end,
            since_crash,
        })
    }

    /// The first ordinal after the last run that did not end cleanly.
    pub fn since_crash(&self) -> u64 {
        self.since_crash
    }

    /// The first ordinal that was never opened.
    pub fn next_ordinal(&self) -> u64 {
        self.next
    }

    /// Takes an ordinal, if one is left.
    pub fn take(&mut self) -> Option<u64> {
        let ordinal = self.next;
        let left = ordinal < self.end;
        self.next += u64::from(left);
        left.then_some(ordinal)
    }

    /// Whether the next [`OrdinalLease::take`] finds nothing.
    pub fn is_used_up(&self) -> bool {
        self.next == self.end
    }

    /// Returns the lease extended by one block, and the change that must be synced before it is
    /// used.
    pub fn renewed(self) -> (Self, Mutation) {
        let end = self.end + ORDINAL_BLOCK;
        let mut out = vec![VERSION];
        out.put_u64(end);
        (
            Self { end, ..self },
            Mutation::Meta(ORDINAL_LEASE, with_checksum(out)),
        )
    }
}

pub(super) fn with_checksum(mut out: Vec<u8>) -> Bytes {
    out.put_u32(crc32c::crc32c(&out));
    out.into()
}

/// Like [`checked_fields`], for a value with exactly `length` bytes of fields.
pub(super) fn fixed_fields<'a>(
    name: &'static str,
    stored: &'a [u8],
    length: usize,
) -> Result<&'a [u8], IdentityError> {
    match checked_fields(name, stored)? {
        fields if fields.len() == length => Ok(fields),
        _ => Err(IdentityError::Damaged(name)),
    }
}

/// Verifies the checksum and version of a stored value, and returns its fields.
pub(super) fn checked_fields<'a>(
    name: &'static str,
    stored: &'a [u8],
) -> Result<&'a [u8], IdentityError> {
    let damaged = IdentityError::Damaged(name);
    let Some((body, sum)) = stored.split_last_chunk() else {
        return Err(damaged);
    };
    if crc32c::crc32c(body) != u32::from_be_bytes(*sum) {
        return Err(damaged);
    }
    match body.split_first() {
        Some((&VERSION, fields)) => Ok(fields),
        Some((&version, _)) if version > VERSION => Err(IdentityError::Newer(name, version)),
        Some(_) | None => Err(damaged),
    }
}

#[cfg(test)]
mod copies;
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryEngine, Sync};

    fn counting() -> impl FnMut() -> u64 {
        let mut last = 100;
        move || {
            last += 1;
            last
        }
    }

    #[test]
    fn a_new_directory_gets_an_identity_that_stays() {
        let engine = MemoryEngine::default();
        let mut random = counting();
        let (first, found) =
            Identity::begin(&engine, Durability::Always, Place::default(), &mut random).unwrap();
        assert_eq!(
            (found, first.boot, first.cluster),
            (StartState::New, 1, None)
        );
        assert_ne!(first.data_id, first.incarnation.0);
        let cluster = Some(ClusterId(7));
        let joined = Identity { cluster, ..first };
        engine.commit(vec![joined.change()], Sync::Disk).unwrap();
        let (second, found) =
            Identity::begin(&engine, Durability::Always, Place::default(), &mut random).unwrap();
        assert_eq!(
            (found, second),
            (StartState::Whole, Identity { boot: 2, ..joined })
        );
    }

    #[test]
    fn the_incarnation_is_new_only_after_a_run_that_may_have_lost_what_it_acknowledged() {
        let rows = [
            (Durability::Always, false, StartState::Whole),
            (Durability::Always, true, StartState::Whole),
            (Durability::Interval, false, StartState::MayHaveLost),
            (Durability::Interval, true, StartState::Whole),
            (Durability::Os, false, StartState::MayHaveLost),
            (Durability::Os, true, StartState::Whole),
        ];
        for (durability, clean_shutdown, expected) in rows {
            let engine = MemoryEngine::default();
            let mut random = counting();
            let (last, _) =
                Identity::begin(&engine, durability, Place::default(), &mut random).unwrap();
            let ended = Identity {
                clean_shutdown,
                ..last
            };
            engine.commit(vec![ended.change()], Sync::Disk).unwrap();
            let row = format!("{durability:?}, clean: {clean_shutdown}");
            let (now, found) =
                Identity::begin(&engine, Durability::Os, Place::default(), &mut random).unwrap();
            assert_eq!(found, expected, "{row}");
            let renewed = now.incarnation != last.incarnation;
            assert_eq!(renewed, expected == StartState::MayHaveLost, "{row}");
            assert_eq!((now.data_id, now.boot), (last.data_id, 2), "{row}");
            assert!(
                !now.clean_shutdown && now.durability == Durability::Os,
                "{row}"
            );
        }
    }

    #[test]
    fn epochs_are_leased_before_use_and_never_given_twice() {
        let engine = MemoryEngine::default();
        let lease = OrdinalLease::resume(&engine).unwrap();
        assert!(lease.is_used_up());
        let (mut lease, change) = lease.renewed();
        engine.commit(vec![change], Sync::Disk).unwrap();
        assert_eq!((lease.take(), lease.take()), (Some(1), Some(2)));
        assert_eq!(lease.next_ordinal(), 3);
        let mut after = OrdinalLease::resume(&engine).unwrap();
        assert_eq!(
            (after.next_ordinal(), after.take()),
            (1 + ORDINAL_BLOCK, None)
        );
        let rest = std::iter::from_fn(|| lease.take()).count();
        assert_eq!((rest as u64, lease.is_used_up()), (ORDINAL_BLOCK - 2, true));
    }

    #[test]
    fn damage_and_newer_formats_are_told_apart() {
        let engine = MemoryEngine::default();
        let begin = || Identity::begin(&engine, Durability::Always, Place::default(), counting());
        let (identity, _) = begin().unwrap();
        let Mutation::Meta(name, good) = identity.change() else {
            panic!("an identity is metadata")
        };
        let body = &good[..good.len() - 4];
        let with = |at: usize, byte: u8| {
            let mut bytes = body.to_vec();
            bytes[at] = byte;
            with_checksum(bytes)
        };
        let mut flipped = good.to_vec();
        flipped[3] ^= 1;
        let rows: [(&str, Bytes, &str); 6] = [
            ("flipped", flipped.into(), "damaged"),
            ("short", good.slice(..2), "damaged"),
            ("cut", with_checksum(body[..20].to_vec()), "damaged"),
            ("mode", with(26, 9), "damaged"),
            ("old", with(0, 0), "damaged"),
            ("newer", with(0, 2), "newer version"),
        ];
        for (row, bytes, expected) in rows {
            engine
                .commit(vec![Mutation::Meta(name, bytes)], Sync::Disk)
                .unwrap();
            let error = begin().unwrap_err().to_string();
            assert!(error.contains(expected), "{row}: {error}");
        }
    }
}
