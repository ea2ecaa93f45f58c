//! Turns copies of a cluster's data directories into a separate cluster with the same members and
//! data.

use std::path::Path;

use bytes::{Buf, BufMut};
use quorate_core::dynamo::key::fmix64;
use quorate_core::dynamo::membership::promise::Acceptor;
use quorate_core::dynamo::node_id::{Incarnation, NodeId};
use quorate_core::dynamo::ring::ClusterId;
use quorate_core::wire::ring::{decode_ring, encode_ring};

use super::{
    COPY, DataDirectory, DirectoryError, META_ACCEPTOR, META_RING, NODE, RECORDS, read_if_there,
    remove_if_there, take_lock,
};
use crate::engine::Cause;
use crate::identity::{self, Identity, checked_fields, with_checksum};
use crate::{Engine, FjallEngine, Mutation, Sync};

/// Stores the name of the last separation, so that repeating it changes nothing.
const META_SEPARATED: &str = "separated";

/// Why a directory could not be separated.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct SeparationError(Cause);

const NO_CLUSTER: &str =
    "the data directory belongs to no cluster yet: start its node without separating it";

/// A data directory's cluster before and after a separation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Separation {
    /// The previous id. It equals the new one if nothing changed.
    pub before: ClusterId,
    /// The new id.
    pub now: ClusterId,
}

/// Derives a new cluster id from the old one and the name, so all copies get the same id
/// independently. Addresses are cleared, so that the original members are never called.
pub(super) fn separate(engine: &dyn Engine, name: &NodeId) -> Result<Separation, Cause> {
    let (Some(ring), Some(identity)) = (engine.meta(META_RING)?, Identity::read(engine)?) else {
        return Err(NO_CLUSTER.into());
    };
    let ring = decode_ring(&ring).map_err(|why| format!("the stored ring is unreadable: {why}"))?;
    let before = ring.cluster;
    if let Some(note) = engine.meta(META_SEPARATED)? {
        let mut fields = checked_fields(META_SEPARATED, &note)?;
        let made = fields.try_get_u64().ok().map(ClusterId);
        if made == Some(before) && fields == name.as_str().as_bytes() {
            return Ok(Separation {
                before,
                now: before,
            });
        }
    }
    let ring = ring.separated(name);
    let now = ring.cluster;
    let identity = Identity {
        cluster: Some(now),
        incarnation: Incarnation(fmix64(identity.incarnation.0 ^ now.0)),
        ..identity
    };
    let mut note = vec![identity::VERSION];
    note.put_u64(now.0);
    note.put_slice(name.as_str().as_bytes());
    let acceptor = rmp_serde::to_vec_named(&Acceptor::default())?;
    let changes = vec![
        Mutation::Meta(META_RING, encode_ring(&ring)?.into()),
        Mutation::Meta(META_ACCEPTOR, acceptor.into()),
        Mutation::Meta(META_SEPARATED, with_checksum(note)),
        identity.change(),
    ];
    engine.commit(changes, Sync::Disk)?;
    Ok(Separation { before, now })
}

impl DataDirectory {
    /// Moves a stopped node's directory into a separate cluster with this name.
    pub fn separate(path: &Path, name: &NodeId, pid: u32) -> Result<Separation, SeparationError> {
        let separated = || {
            super::check_mounted(path)?;
            let records = path.join(RECORDS);
            let node = read_if_there(&path.join(NODE))?;
            let node = node.and_then(|node| NodeId::new(node.trim_end()).ok());
            let node = node.filter(|_| records.exists()).ok_or(NO_CLUSTER)?;
            let _lock = take_lock(path, &node, pid)?;
            let made = separate(&FjallEngine::open(&records)?, name)?;
            remove_if_there(&path.join(COPY))?;
            Ok(made)
        };
        separated().map_err(SeparationError)
    }

    /// Marks this copy as refused, which blocks further starts until an operator decides. Returns
    /// the error to show.
    pub fn refuse_copy(&self, why: &str) -> DirectoryError {
        let noted = super::write_whole(&self.path.join(COPY), &format!("{why}\n"));
        noted
            .err()
            .unwrap_or_else(|| Self::refused_copy(&self.path, why))
    }

    pub(super) fn refused_copy(path: &Path, why: &str) -> DirectoryError {
        let (at, copy) = (path.display(), path.join(COPY));
        DirectoryError(format!(
            "data directory {at}: {why}. If the original was stopped permanently and this copy \
             replaces it, remove the file {}",
            copy.display()
        ))
    }
}

#[cfg(test)]
mod tests {
    use quorate_core::dynamo::fixture::{id, ring};
    use quorate_core::dynamo::ring::Ring;

    use super::*;
    use crate::{Durability, MemoryEngine, Place};

    fn of_a_member(data_id: u64) -> (MemoryEngine, Ring) {
        let (engine, ring) = (MemoryEngine::default(), ring(&["n1", "n2", "n3"]));
        let begun = Identity::begin(&engine, Durability::Always, Place::default(), || data_id);
        assert!(begun.is_ok());
        let stored = Mutation::Meta(META_RING, encode_ring(&ring).unwrap().into());
        engine.commit(vec![stored], Sync::Disk).unwrap();
        (engine, ring)
    }

    #[test]
    fn copies_of_all_members_become_one_cluster_that_calls_nobody_of_the_old_one() {
        let staging = id("staging");
        let made = [1, 2].map(|data_id| {
            let (engine, old) = of_a_member(data_id);
            let before = Identity::read(&engine).unwrap().unwrap();
            let made = separate(&engine, &staging).unwrap();
            assert_eq!(made.before, old.cluster);
            let ring = decode_ring(&engine.meta(META_RING).unwrap().unwrap()).unwrap();
            assert_eq!((ring.cluster, ring.epoch), (made.now, old.epoch));
            assert!(
                ring.members
                    .iter()
                    .all(|member| member.addresses.are_unknown())
            );
            let identity = Identity::read(&engine).unwrap().unwrap();
            assert_eq!(identity.cluster, Some(made.now));
            assert_ne!(identity.incarnation, before.incarnation);
            // Repeating it changes nothing. Another name gives another cluster.
            let again = separate(&engine, &staging).unwrap();
            assert_eq!((again.before, again.now), (made.now, made.now));
            assert_ne!(separate(&engine, &id("other")).unwrap().now, made.now);
            made
        });
        assert_eq!(made[0], made[1]);
        assert_ne!(made[0].before, made[0].now);
    }

    #[test]
    fn a_directory_without_a_cluster_is_left_alone() {
        let refused = separate(&MemoryEngine::default(), &id("staging"));
        assert_eq!(refused.unwrap_err().to_string(), NO_CLUSTER);
    }
}
