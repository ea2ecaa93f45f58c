//! The parts of a store that go into a backup, and the changes that make a restored store safe.

use quorate_core::dynamo::key::Key;
use quorate_core::dynamo::membership::rollback_detection::Boot;
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::wire::backup::{BackupHead, StoredItem};
use quorate_core::wire::ring::decode_ring;
use quorate_core::wire::site::{META_LINKS, StoredLinks};

use super::engine::{Cause, RowShelf, not_a_key};
use super::identity::Identity;
use super::{Counts, Engine, EngineSnapshot, HintTally, META_RING, Mutation, Place, Sync};

/// Name of the metadata with the last known start of each other data directory.
pub const META_BOOTS: &str = "boots";

/// Notes whose name begins like this describe the records at a clean stop. They are not backed up.
const DIGESTS: &str = "digests";

const NO_MEMBER: &str = "the store belongs to no cluster";

/// Takes a snapshot of a member's store.
pub fn begin_backup(
    engine: &dyn Engine,
    node: NodeId,
) -> Result<(BackupHead, EngineSnapshot), Cause> {
    let identity = Identity::read(engine)?.ok_or(NO_MEMBER)?;
    let (counts, hints) = (Counts::read(engine)?, HintTally::read(engine)?);
    let hints: u64 = hints.iter().map(|(_, sum)| sum.count).sum();
    let rows: u64 = engine
        .paged_heads()?
        .iter()
        .map(|(_, head)| head.row_count())
        .sum();
    let is_digests = |item: &Result<StoredItem, _>| matches!(item, Ok(StoredItem::Note(name, _)) if name.starts_with(DIGESTS));
    let mut items = engine.snapshot()?.filter(move |item| !is_digests(item));
    let mut notes = Vec::new();
    let ring = loop {
        let Some(StoredItem::Note(name, value)) = items.next().transpose()? else {
            return Err(NO_MEMBER.into());
        };
        let ring = (name == META_RING).then(|| decode_ring(&value));
        notes.push(Ok(StoredItem::Note(name, value)));
        if let Some(ring) = ring {
            break ring?;
        }
    };
    let head = BackupHead {
        node,
        cluster: ring.cluster.to_string(),
        epoch: ring.epoch,
        data_id: identity.data_id,
        boot: identity.boot,
        estimate: counts.live + counts.deleted + hints + rows,
        has_shard: false,
    };
    Ok((head, Box::new(notes.into_iter().chain(items))))
}

/// Writes items of a backup to a new store.
pub fn load(engine: &dyn Engine, items: Vec<StoredItem>) -> Result<(), Cause> {
    let key = |bytes| Key::new(bytes).or(Err(not_a_key()));
    let changes = items.into_iter().map(|item| match item {
        // A store has few notes, and the command ends soon.
        StoredItem::Note(name, value) => Ok(Mutation::Meta(name.leak(), value)),
        StoredItem::Record(bytes, record) => {
            key(bytes).map(|key| Mutation::Put(key.hash().partition(), key, record))
        }
        StoredItem::Row(generation, number, row) => Ok(Mutation::Row(
            RowShelf::Generation(generation),
            number,
            Some(row),
        )),
        StoredItem::Hint(target, bytes, record) => {
            key(bytes).map(|key| Mutation::PutHint(target, key, record))
        }
        StoredItem::ShardRow(..) => Err(not_a_key()),
    });
    Ok(engine.commit(changes.collect::<Result<_, _>>()?, Sync::Os)?)
}

/// Makes a loaded store safe to start, and syncs it. `heads` are those of all nodes of the backup.
///
/// - The store is at no place, so its first start takes a new incarnation on any file system.
/// - It starts with a boot number that the original has used. A member that knows the original
///   detects the rollback, however soon after the backup the original was lost.
/// - It accepts those boot numbers from the other nodes of the backup. Otherwise a node of a
///   restored cluster could discard records and hints that no other node has.
/// - If the whole site was restored, its link to other sites is suspended.
pub(super) fn mark_restored(engine: &dyn Engine, heads: &[BackupHead]) -> Result<(), Cause> {
    // A start adds one.
    let restored_boot = |data_id| {
        let head = heads.iter().find(|head| head.data_id == data_id)?;
        Some(head.boot.saturating_sub(1))
    };
    let mut identity = Identity::read(engine)?.ok_or(NO_MEMBER)?;
    identity.boot = restored_boot(identity.data_id).ok_or(NO_MEMBER)?;
    identity.clean_shutdown = false;
    let mut known: Vec<(u64, Boot)> = engine.note(META_BOOTS)?.unwrap_or_default();
    for (data_id, boot) in &mut known {
        boot.number = restored_boot(*data_id).map_or(boot.number, |n| n.min(boot.number));
    }
    let known = Mutation::Meta(META_BOOTS, rmp_serde::to_vec_named(&known)?.into());
    let mut changes = vec![identity.change(), known, Place::default().change()];
    if decode_ring(&engine.meta(META_RING)?.unwrap_or_default())?
        .membership
        .linking
        .is_some()
    {
        let stored = engine.note(META_LINKS)?.unwrap_or_default();
        let links = StoredLinks {
            is_restored: true,
            ..stored
        };
        changes.push(Mutation::Meta(
            META_LINKS,
            rmp_serde::to_vec_named(&links)?.into(),
        ));
    }
    Ok(engine.commit(changes, Sync::Disk)?)
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::fixture::{id, ring};
    use quorate_core::dynamo::membership::rollback_detection::{BootOrder, KnownBoots};
    use quorate_core::wire::ring::encode_ring;

    use super::*;
    use crate::{Durability, MemoryEngine, StartState};

    /// The store of a running member, which has seen these boot numbers of other data directories.
    fn running(data_id: u64, boot: u64, seen: &[(u64, u64)]) -> MemoryEngine {
        let (engine, place) = (MemoryEngine::default(), Place::without_files(1, 1));
        let begun = Identity::begin(&engine, Durability::Always, place, || data_id);
        let (identity, _) = begun.unwrap();
        let seen = seen.iter().map(|&(of, number)| {
            (
                of,
                Boot {
                    number,
                    process_id: 1,
                },
            )
        });
        let seen = rmp_serde::to_vec_named(&seen.collect::<Vec<_>>()).unwrap();
        let ring = encode_ring(&ring(&["n1", "n2"])).unwrap();
        let changes = vec![
            Identity { boot, ..identity }.change(),
            Mutation::Meta(META_RING, ring.into()),
            Mutation::Meta(META_BOOTS, seen.into()),
            Mutation::Meta("digests/7", "stale".into()),
        ];
        engine.commit(changes, Sync::Disk).unwrap();
        engine
    }

    fn verdict(by: &dyn Engine, on: Identity) -> BootOrder {
        let known: Vec<(u64, Boot)> = by.note(META_BOOTS).unwrap().unwrap();
        let (number, process_id) = (on.boot, 2);
        KnownBoots::from_parts(known).order(on.data_id, Boot { number, process_id })
    }

    /// The second node has heard of a boot number that the first one reached after its snapshot.
    #[test]
    fn restored_nodes_accept_each_other_and_the_original_members_detect_them() {
        let originals = [running(1, 5, &[(2, 1)]), running(2, 1, &[(1, 6)])];
        let backups = [0, 1].map(|n| begin_backup(&originals[n], id("n")).unwrap());
        let heads = backups.each_ref().map(|(head, _)| head.clone());
        let restored = backups.map(|(_, items)| {
            let engine = MemoryEngine::default();
            load(&engine, items.map(Result::unwrap).collect()).unwrap();
            mark_restored(&engine, &heads).unwrap();
            engine
        });
        for (me, other) in [(0, 1), (1, 0)] {
            assert_eq!(restored[me].meta("digests/7").unwrap(), None);
            // At the place of the original, as on a file system that reuses inodes.
            let place = Place::without_files(1, 1);
            let begun = Identity::begin(&restored[me], Durability::Always, place, || 99);
            let (identity, found) = begun.unwrap();
            assert_eq!((found, identity.incarnation.0), (StartState::Copied, 99));
            assert_eq!(verdict(&restored[other], identity), BootOrder::Later);
            let by_original = verdict(&originals[other], identity);
            assert!(matches!(by_original, BootOrder::RolledBack(_)), "{me}");
        }
    }
}
