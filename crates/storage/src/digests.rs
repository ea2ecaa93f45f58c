//! The digests as of a clean stop, so that the next run can compare replicas at once.
//!
//! They name the run that stored them. Any later run makes them invalid, also one of a release that
//! does not know them, since every start raises the boot number.

use bytes::{Buf, BufMut};
use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::merkle::{LEAVES, LeafDigests, PartitionDigests, Tree};

use super::identity::{VERSION, checked_fields, with_checksum};
use super::{Engine, Identity, Mutation};

const DIGESTS: &str = "digests";

/// The change that stores the tree. No record may change after it in this run.
pub fn digests_change(tree: &Tree, run: &Identity) -> Mutation {
    let mut out = vec![VERSION];
    out.put_u64(run.data_id);
    out.put_u64(run.boot);
    for (partition, digests) in Partition::all().filter_map(|it| Some((it, tree.of(it)?))) {
        let leaves = digests.leaves();
        let used = (0..).zip(leaves.as_slice()).filter(|(_, leaf)| **leaf != 0);
        out.put_u16(partition.number());
        out.put_u64(digests.records);
        out.put_u64(digests.values);
        out.put_u16(used.clone().map(|_| 1).sum());
        for (number, leaf) in used {
            out.put_u16(number);
            out.put_u64(*leaf);
        }
    }
    Mutation::Meta(DIGESTS, with_checksum(out))
}

/// The tree that the run before this one has stored, if it did and it is readable.
pub fn stored_digests(engine: &dyn Engine, run: &Identity) -> Option<Tree> {
    let stored = engine.meta(DIGESTS).ok()??;
    let mut fields = checked_fields(DIGESTS, &stored).ok()?;
    let by = (fields.try_get_u64().ok()?, fields.try_get_u64().ok()?);
    if by != (run.data_id, run.boot.checked_sub(1)?) {
        return None;
    }
    let mut partitions = Vec::new();
    while fields.has_remaining() {
        let partition = Partition::new(fields.try_get_u16().ok()?)?;
        let (records, values) = (fields.try_get_u64().ok()?, fields.try_get_u64().ok()?);
        let mut leaves = [0; LEAVES];
        for _ in 0..fields.try_get_u16().ok()? {
            let leaf = leaves.get_mut(usize::from(fields.try_get_u16().ok()?))?;
            *leaf = fields.try_get_u64().ok()?;
        }
        let leaves = LeafDigests::from_slice(&leaves)?;
        partitions.push((partition, PartitionDigests::new(leaves, records, values)));
    }
    Some(Tree::from_stored(partitions))
}
