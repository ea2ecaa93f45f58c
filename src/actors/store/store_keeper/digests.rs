//! Maintains the Merkle tree: updates by commits, and the scan that builds it in the read pool.
//!
//! The scan follows every start, also when the digests of a clean stop are used meanwhile. It finds
//! damage and the expiry times. Of a huge record it reads only the head.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::{ActorFutureExt, AsyncContext, Context, Handler, Message, WrapFuture};
use bytes::Bytes;

use super::StoreKeeper;
use super::staged::StagedRecord;
use super::store::Store;
use crate::actors::store::local_reader::LocalRecords;
use crate::actors::view::deferred::Deferred;
use crate::clock::monotonic;
use crate::decision::OpenRecord;
use crate::dynamo::key::{Key, Partition};
use crate::dynamo::merkle::{Digest, DigestEntry, LeafDigests, PartitionDigests, Tree};
use crate::dynamo::quorum::Fault;
use crate::storage::{Counts, Engine, EngineError, KeySource, Space, digests_change};

/// The limits of a page of the scan.
const PAGE_RECORDS: usize = 1024;
const PAGE_BYTES: usize = 4 << 20;
/// The scan pauses for as long as a page took, or this many times as long if it only checks known digests.
const CHECK_PAUSE: u32 = 7;
/// Shorter pauses add up until they are worth a timer.
const SHORTEST_PAUSE: Duration = Duration::from_millis(3);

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

/// Continues the scan.
#[derive(Default, Message)]
#[rtype(result = "()")]
struct NextPage {
    /// The pause that is not taken yet.
    owed: Duration,
}

#[derive(Default)]
struct ScannedPage {
    marks: BTreeMap<Key, DigestEntry>,
    has_more: bool,
    has_damage: bool,
}

/// The update of the digests for one changed record.
pub(super) enum DigestUpdate {
    Replace {
        key: Key,
        old: DigestEntry,
        new: DigestEntry,
    },
    Forget(Partition),
}

impl DigestUpdate {
    /// A damaged record's digest is unknown, so its partition is rebuilt.
    pub(super) fn of(key: &Key, before: &StagedRecord, new: DigestEntry) -> Self {
        if before.was_damaged {
            return Self::Forget(key.hash().partition());
        }
        Self::Replace {
            key: key.clone(),
            old: before.digested,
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
    /// Stores the digests for the next run. They are large, and left out if space is short.
    pub(super) fn save_digests(&mut self) -> Result<(), EngineError> {
        let disk = self.engine.disk();
        if disk.is_some_and(|disk| disk.space != Space::Ample) {
            return Ok(());
        }
        match self.commit_synced(vec![digests_change(&self.tree, &self.identity)]) {
            Err(EngineError::Full) => Ok(()),
            other => other,
        }
    }
}

/// Reads a partition's next records. A damaged one counts as missing, so that it is repaired.
fn read_page(
    records: &LocalRecords,
    partition: Partition,
    after: Option<&Key>,
) -> Result<ScannedPage, Fault> {
    let (mut page, mut bytes) = (ScannedPage::default(), 0);
    let visit = |key: &[u8], state: Option<&[u8]>| {
        let encoded = Bytes::copy_from_slice(state.unwrap_or_default());
        page.has_damage |= state.is_none();
        bytes += encoded.len();
        if let Ok(key) = Key::new(Bytes::copy_from_slice(key)) {
            let digested = OpenRecord::decode(&encoded).map_or(DigestEntry::NOTHING, |record| {
                records.next_expiry().note(partition, record.expiry_times());
                record.digest_entry(&key, &encoded)
            });
            page.marks.insert(key, digested);
        }
        page.has_more = page.marks.len() >= PAGE_RECORDS || bytes >= PAGE_BYTES;
        !page.has_more
    };
    match records.visit(&KeySource::Records(partition), (&[], after), visit) {
        // The digests then differ from those of the other owners, which is intended.
        Err(Fault::Damaged) => page.has_damage = true,
        other => other?,
    }
    Ok(page)
}

/// The digest entry of a key with this encoded state or head; [`DigestEntry::NOTHING`] if it is unreadable.
pub(crate) fn record_digest_entry(key: &Key, stored: &Bytes) -> DigestEntry {
    OpenRecord::decode(stored).map_or(DigestEntry::NOTHING, |it| it.digest_entry(key, stored))
}

impl StoreKeeper {
    /// Starts the scan, if partitions are left and the store is open.
    pub(super) fn schedule_digest_scan(&mut self, ctx: &mut Context<Self>) {
        if self.ended.is_none() && !self.store.tree.is_scanned() && !self.is_scanning {
            self.is_scanning = true;
            ctx.notify_later(NextPage::default(), SHORTEST_PAUSE);
        }
    }

    fn page_read(&mut self, page: ScannedPage, pause: Duration, ctx: &mut Context<Self>) {
        if page.has_damage {
            self.store.engine.clear_cache();
        }
        self.store.tree.build(page.marks, !page.has_more);
        if pause < SHORTEST_PAUSE {
            ctx.notify(NextPage { owed: pause });
        } else {
            ctx.notify_later(NextPage::default(), pause);
        }
    }
}

impl Handler<NextPage> for StoreKeeper {
    type Result = ();

    fn handle(&mut self, NextPage { owed }: NextPage, ctx: &mut Context<Self>) {
        let next = self.store.tree.next_to_build();
        let Some((partition, after)) = next.filter(|_| self.ended.is_none()) else {
            self.is_scanning = false;
            return;
        };
        let is_check = self.store.tree.of(partition).is_some();
        let read = self.store.records.in_pool(move |records| {
            let began = monotonic();
            let page = read_page(records, partition, after.as_ref())?;
            Ok((page, began.elapsed()))
        });
        ctx.spawn(
            read.into_actor(self)
                .map(move |read, keeper, ctx| match read {
                    Ok((page, took)) => {
                        let pause = if is_check { CHECK_PAUSE * took } else { took };
                        keeper.page_read(page, owed + pause, ctx);
                    }
                    // The engine is reopening. The disk check resumes the scan.
                    Err(Fault::Overloaded) => keeper.is_scanning = false,
                    Err(_) => keeper
                        .end_broken(&EngineError::Broken("a scan of the records failed".into())),
                }),
        );
    }
}

impl Handler<GetRoots> for StoreKeeper {
    type Result = Deferred<Vec<Option<Digest>>>;

    fn handle(&mut self, _: GetRoots, _: &mut Context<Self>) -> Self::Result {
        self.show_digests(|tree| {
            let root = |partition| tree.of(partition).map(PartitionDigests::root);
            Partition::all().map(root).collect()
        })
    }
}

impl Handler<GetDigest> for StoreKeeper {
    type Result = Deferred<Option<(Digest, u64)>>;

    fn handle(&mut self, GetDigest(of): GetDigest, _: &mut Context<Self>) -> Self::Result {
        self.show_digests(move |tree| tree.of(of).map(|known| (known.root(), known.records)))
    }
}

impl Handler<GetCounts> for StoreKeeper {
    type Result = Deferred<Vec<Option<Counts>>>;

    fn handle(&mut self, _: GetCounts, _: &mut Context<Self>) -> Self::Result {
        let counts = |known: &PartitionDigests| Counts {
            live: known.values,
            deleted: known.records.saturating_sub(known.values),
        };
        self.show_digests(move |tree| Partition::all().map(|it| tree.of(it).map(counts)).collect())
    }
}

impl Handler<GetLeaves> for StoreKeeper {
    type Result = Deferred<Option<LeafDigests>>;

    fn handle(&mut self, GetLeaves(of): GetLeaves, _: &mut Context<Self>) -> Self::Result {
        self.show_digests(move |tree| tree.of(of).map(PartitionDigests::leaves))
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
