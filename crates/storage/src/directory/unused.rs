//! Directories that can safely be reset: set up under a mistyped name, or started alone before
//! seeds were configured.

use std::path::{Path, PathBuf};

use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::wire::ring::decode_ring;

use super::decommissioned::{decommission, free_name, move_shard_aside};
use super::{DataDirectory, DirectoryError, LEFT, NODE, RECORDS, io_error, write_whole};
use crate::{Engine, EngineError, FjallEngine};

/// Name of the stored ring.
pub const META_RING: &str = "ring";
/// Name of the stored promises about the next ring.
pub const META_ACCEPTOR: &str = "acceptor";
/// Name of the stored promise to take part in the founding of a cluster.
pub const META_FOUNDING: &str = "founding";
/// Name of the shard's stored voters. They are not kept with the shard's files, so that a node that has lost those files
/// still knows that the shard exists.
pub const META_SHARD: &str = "shard";

/// Whether another node name may take over the directory. An unreadable store counts as used.
pub(super) fn is_unused(path: &Path) -> bool {
    let records = path.join(RECORDS);
    let is_free = |engine: FjallEngine| {
        holds_nothing(&engine).unwrap_or(false) && matches!(engine.meta(META_SHARD), Ok(None))
    };
    let is_empty = || FjallEngine::open(&records).is_ok_and(is_free);
    !path.join(LEFT).exists() && (!records.exists() || is_empty())
}

/// Whether the store has no record or hint, and no other node relies on its membership, vote or
/// promise. A single-node cluster in its first epoch never had another member.
fn holds_nothing(engine: &dyn Engine) -> Result<bool, EngineError> {
    for partition in Partition::all() {
        if !engine.page(partition, None, 1)?.entries.is_empty() {
            return Ok(false);
        }
    }
    if !engine.hint_targets()?.is_empty() || engine.meta(META_ACCEPTOR)?.is_some() {
        return Ok(false);
    }
    Ok(match engine.meta(META_RING)? {
        Some(ring) => decode_ring(&ring).is_ok_and(|r| r.epoch == 1 && r.members.len() == 1),
        None => engine.meta(META_FOUNDING)?.is_none(),
    })
}

/// Whether the node has founded a single-node cluster whose ring was never used. Its shard may have been.
pub fn is_unused_ring(engine: &dyn Engine) -> Result<bool, EngineError> {
    // Most stores have no single-node ring, and need no scan.
    let ring = engine
        .meta(META_RING)?
        .and_then(|ring| decode_ring(&ring).ok());
    Ok(ring.is_some_and(|ring| ring.members.len() == 1) && holds_nothing(engine)?)
}

impl DataDirectory {
    /// Removes an [unused](is_unused_ring) store. It is not archived, since a node whose only
    /// seed is its own alias would add one at every start. The shard is only moved aside.
    pub fn begin_anew(&self, node: &NodeId) -> Result<(), DirectoryError> {
        match take_over(&self.path, node)? {
            Some(unused) => std::fs::remove_dir_all(&unused).map_err(io_error("remove", &unused)),
            None => Ok(()),
        }
    }
}

/// Assigns the directory to this node, with an empty store. Returns the path of the unused store,
/// if any.
pub(super) fn take_over(path: &Path, node: &NodeId) -> Result<Option<PathBuf>, DirectoryError> {
    move_shard_aside(path)?;
    let kept = path.join(RECORDS).exists().then(|| free_name(path));
    if let Some(kept) = &kept {
        decommission(path, kept)?;
    }
    write_whole(&path.join(NODE), &format!("{node}\n"))?;
    Ok(kept)
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::fixture::{id, join, ring};
    use quorate_core::dynamo::key::Key;
    use quorate_core::dynamo::ring::{Ring, plan};
    use quorate_core::wire::ring::encode_ring;
    use tempfile::TempDir;

    use super::*;
    use crate::{Durability, Identity, Mutation, Place, Sync};

    /// Creates a store with an identity and these changes.
    fn store(dir: &TempDir, changes: Vec<Mutation>) {
        let opened = DataDirectory::open(dir.path(), &id("typo"), 1).unwrap();
        let engine = FjallEngine::open(&opened.records()).unwrap();
        Identity::begin(&engine, Durability::Always, Place::default(), || 7).unwrap();
        engine.commit(changes, Sync::Disk).unwrap();
    }

    fn meta(name: &'static str) -> Mutation {
        Mutation::Meta(name, "x".into())
    }

    fn stored(ring: &Ring) -> Mutation {
        Mutation::Meta(META_RING, encode_ring(ring).unwrap().into())
    }

    #[test]
    fn a_directory_is_another_nodes_once_it_has_a_record_a_cluster_or_a_promise() {
        let key = || Key::new("k".into()).unwrap();
        let put = Mutation::Put(key().hash().partition(), key(), "v".into());
        let alone = ring(&["typo"]);
        let joined = plan(Some(&alone), &join("n2")).unwrap();
        let rows = [
            ("nothing", vec![], true),
            ("others' starts", vec![meta("boots")], true),
            (
                "a cluster of its own",
                vec![stored(&alone), meta(META_FOUNDING)],
                true,
            ),
            ("a record", vec![put.clone()], false),
            (
                "a record of a cluster of its own",
                vec![stored(&alone), put],
                false,
            ),
            (
                "a hint",
                vec![Mutation::PutHint(id("n2"), key(), "v".into())],
                false,
            ),
            ("a shard", vec![stored(&alone), meta(META_SHARD)], false),
            ("a founding", vec![meta(META_FOUNDING)], false),
            ("a vote", vec![stored(&alone), meta(META_ACCEPTOR)], false),
            (
                "a cluster of two",
                vec![stored(&ring(&["n2", "typo"]))],
                false,
            ),
            ("one that another joined", vec![stored(&joined)], false),
            ("an unreadable ring", vec![meta(META_RING)], false),
        ];
        for (row, changes, is_free) in rows {
            let dir = TempDir::new().unwrap();
            store(&dir, changes);
            let opened = DataDirectory::open(dir.path(), &id("n1"), 1);
            match opened {
                Ok(opened) => {
                    assert!(is_free, "{row}");
                    assert!(opened.decommissioned().unwrap().exists(), "{row}");
                    assert!(!opened.records().exists(), "{row}");
                }
                Err(refused) => {
                    assert!(!is_free, "{row}: {refused}");
                    assert!(
                        DataDirectory::open(dir.path(), &id("typo"), 1).is_ok(),
                        "{row}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_cluster_of_one_that_nobody_used_is_given_up_for_another() {
        let key = || Key::new("k".into()).unwrap();
        let put = Mutation::Put(key().hash().partition(), key(), "v".into());
        let alone = || stored(&ring(&["typo"]));
        let rows = [
            (vec![], false),
            (vec![alone()], true),
            (vec![alone(), put], false),
            (vec![stored(&ring(&["n2", "typo"]))], false),
        ];
        for (changes, is_given_up) in rows {
            let dir = TempDir::new().unwrap();
            store(&dir, changes);
            let engine = FjallEngine::open(&dir.path().join(RECORDS)).unwrap();
            assert_eq!(is_unused_ring(&engine).unwrap(), is_given_up);
        }
    }

    #[test]
    fn a_directory_whose_node_has_left_is_no_other_nodes() {
        let dir = TempDir::new().unwrap();
        store(&dir, Vec::new());
        let opened = DataDirectory::open(dir.path(), &id("typo"), 1).unwrap();
        opened.retire("typo left the cluster").unwrap();
        drop(opened);
        assert!(DataDirectory::open(dir.path(), &id("n1"), 1).is_err());
    }
}
