//! Maintains the Merkle tree: updates by commits, and the scan that builds it in short slices
//! between them. After a start, that scan also finds the expiry times.

use std::time::Duration;

use actix::{AsyncContext, Context, Handler, Message, MessageResult};
use bytes::Bytes;
use tokio::time::Instant;

use super::StoreKeeper;
use super::store::{StagedRecord, Store, mark, presence};
use crate::dynamo::key::{Key, PARTITIONS, Partition};
use crate::dynamo::merkle::{Digest, LeafDigests, Mark, Tree};
use crate::storage::{Counts, EngineError};
use crate::wire::record::decode_record;
use crate::wire::state::decode_state;

/// How long a slice of the scan may hold up the commits.
const SLICE: Duration = Duration::from_millis(1);
/// The pause between two slices. It leaves most of the thread's time to commits.
const PAUSE: Duration = Duration::from_millis(3);
/// Records read at once; few, because a record may be large and a slice ends only between pages.
const PAGE: usize = 16;

/// Asks for the digest of every partition, in order; `None` for one that is not built yet.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Vec<Option<Digest>>")]
pub struct GetRoots;

/// Asks for the digest of a partition and how many records it stands for; `None` if it is not built
/// yet.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Option<(Digest, u64)>")]
pub struct GetDigest(pub Partition);

/// Asks how many readable records there are of every partition, in order; `None` where they are not
/// counted yet.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Vec<Option<Counts>>")]
pub struct GetCounts;

/// Asks for the digests of a partition's leaves; `None` if they are not built yet.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Option<LeafDigests>")]
pub struct GetLeaves(pub Partition);

/// Rebuilds the digests of a partition, for example after damage was found. Anti-entropy then
/// repairs the difference.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct RebuildDigests(pub Partition);

#[derive(Message)]
#[rtype(result = "()")]
struct Slice;

/// The update of the digests for one changed record.
pub(super) enum DigestUpdate {
    Replace { key: Key, old: Mark, new: Mark },
    Forget(Partition),
}

impl DigestUpdate {
    /// A damaged record's digest is unknown, so its partition is rebuilt.
    pub(super) fn of(key: &Key, before: &StagedRecord, new: Mark) -> Self {
        if before.was_damaged {
            return Self::Forget(key.hash().partition());
        }
        Self::Replace {
            key: key.clone(),
            old: before.mark,
            new,
        }
    }

    pub(super) fn apply(self, tree: &mut Tree) {
        match self {
            Self::Replace { key, old, new } => tree.replace(&key, old, new),
            Self::Forget(partition) => tree.forget(partition),
        }
    }
}

impl Store {
    /// Builds for one slice.
    fn build_digests(&mut self) -> Result<(), EngineError> {
        let until = Instant::now() + SLICE;
        while let Some((partition, after)) = self.tree.next_to_build() {
            let found = match self.engine.page(partition, after.as_ref(), PAGE) {
                Ok(found) => found,
                // The digests then differ from those of the other owners, which is intended.
                Err(EngineError::Damaged(_)) => {
                    self.engine.clear_cache();
                    Vec::new()
                }
                Err(error) => return Err(error),
            };
            let last = found.len() < PAGE;
            let page: Vec<(Key, Mark)> = found.into_iter().map(|e| self.scan_record(e)).collect();
            self.tree.build(partition, &page, last);
            if Instant::now() >= until {
                break;
            }
        }
        Ok(())
    }

    /// A damaged record counts as missing, so that it is repaired.
    fn scan_record(&self, (key, record): (Key, Bytes)) -> (Key, Mark) {
        let mark = match decode_record(record) {
            Ok(record) => decode_state(&record.state).map_or(Mark::NOTHING, |state| {
                self.records
                    .next_expiry()
                    .note(key.hash().partition(), state.ends());
                mark(&key, presence(&state), &record.state)
            }),
            Err(why) => {
                self.records.note_damage(&key, &why);
                self.engine.clear_cache();
                Mark::NOTHING
            }
        };
        (key, mark)
    }
}

/// The digest entry of a key with this encoded state; [`Mark::NOTHING`] if it is unreadable.
pub(crate) fn record_mark(key: &Key, state: &Bytes) -> Mark {
    match decode_state(state) {
        Ok(decoded) => mark(key, presence(&decoded), state),
        Err(_unreadable) => Mark::NOTHING,
    }
}

impl StoreKeeper {
    /// Schedules the next slice, if digests are missing and the store is open.
    pub(super) fn schedule_digest_scan(&mut self, ctx: &mut Context<Self>) {
        let due = self.ended.is_none() && self.store.tree.next_to_build().is_some();
        if due && !self.digest_scan_due {
            self.digest_scan_due = true;
            ctx.notify_later(Slice, PAUSE);
        }
    }
}

impl Handler<Slice> for StoreKeeper {
    type Result = ();

    fn handle(&mut self, _: Slice, ctx: &mut Context<Self>) {
        self.digest_scan_due = false;
        if self.ended.is_some() {
            return;
        }
        match self.store.build_digests() {
            Ok(()) => self.schedule_digest_scan(ctx),
            // After a full disk, the disk check resumes the scan.
            Err(error) => {
                self.failed(&error);
            }
        }
    }
}

impl Handler<GetRoots> for StoreKeeper {
    type Result = MessageResult<GetRoots>;

    fn handle(&mut self, _: GetRoots, _: &mut Context<Self>) -> Self::Result {
        let mut roots = Vec::with_capacity(usize::from(PARTITIONS));
        roots.extend(Partition::all().map(|partition| self.store.tree.root(partition)));
        MessageResult(roots)
    }
}

impl Handler<GetDigest> for StoreKeeper {
    type Result = MessageResult<GetDigest>;

    fn handle(&mut self, GetDigest(of): GetDigest, _: &mut Context<Self>) -> Self::Result {
        let tree = &self.store.tree;
        MessageResult(tree.root(of).zip(tree.records(of)))
    }
}

impl Handler<GetCounts> for StoreKeeper {
    type Result = MessageResult<GetCounts>;

    fn handle(&mut self, _: GetCounts, _: &mut Context<Self>) -> Self::Result {
        let tree = &self.store.tree;
        let counts = |partition| {
            let live = tree.values(partition)?;
            let deleted = tree.records(partition)?.saturating_sub(live);
            Some(Counts { live, deleted })
        };
        MessageResult(Partition::all().map(counts).collect())
    }
}

impl Handler<GetLeaves> for StoreKeeper {
    type Result = MessageResult<GetLeaves>;

    fn handle(&mut self, GetLeaves(of): GetLeaves, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.store.tree.leaves(of))
    }
}

impl Handler<RebuildDigests> for StoreKeeper {
    type Result = ();

    fn handle(&mut self, RebuildDigests(of): RebuildDigests, ctx: &mut Context<Self>) {
        self.store.tree.forget(of);
        // A cached record would hide the damage from the next write.
        self.store.engine.clear_cache();
        self.schedule_digest_scan(ctx);
    }
}
