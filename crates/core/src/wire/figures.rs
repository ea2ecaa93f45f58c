//! A node's statistics for the cluster overview. All fields are optional, since other versions omit
//! or add some.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::findings::Symptom;
use super::shard_figures::ReplicaFigures;
use crate::dynamo::usage::CacheRefusal;

/// A node's figures at one moment; counters since its start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Figures {
    /// The version of its program.
    pub version: String,
    /// Its lifecycle state.
    pub state: String,
    /// Its reason for waiting, if any.
    pub waiting_for: Option<String>,
    /// The epoch of its ring.
    pub epoch: u64,
    /// Its uptime, from which rates are computed.
    pub uptime_ms: u64,
    /// Its client requests, by operation.
    pub operations: BTreeMap<String, OperationFigures>,
    /// Keys with a value.
    pub keys: u64,
    /// Keys that have only a tombstone.
    pub tombstones: u64,
    /// The size of its store.
    pub bytes: u64,
    /// The free bytes of its disk.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub free_bytes: Option<u64>,
    /// Its hints, by target node.
    pub hints: BTreeMap<String, HintFigures>,
    /// Hints that it has delivered.
    pub hints_delivered: u64,
    /// Reads by how many values they showed: 0, 1, 2, 3, up to 5, 10, 25, 50, 100, more.
    pub siblings: Vec<u64>,
    /// Replicas that its reads found behind.
    pub read_repairs: u64,
    /// Keys that anti-entropy brought into agreement.
    pub keys_repaired: u64,
    /// Partitions that differed from another owner's in the last comparison.
    pub differing: u64,
    /// Damaged records found, and repaired.
    pub damaged: (u64, u64),
    /// Operations in flight, and how many may be.
    pub in_flight: (u64, u64),
    /// Partitions that it gains and does not hold yet.
    pub gaining: u64,
    /// Partitions whose lost records it is still recovering.
    pub recovering: u64,
    /// Bytes of background work, by kind.
    pub background: BTreeMap<String, u64>,
    /// Its CPU time.
    pub cpu_ms: u64,
    /// Its memory.
    pub resident_bytes: u64,
    /// The commands of Redis clients that it lacks, or has refused as unsupported.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unsupported: BTreeMap<String, u64>,
    /// For each other owner, the number of partitions that anti-entropy has not confirmed with that owner.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub unconfirmed: BTreeMap<String, u64>,
    /// Its own problems, such as a full disk, each in a few words.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub troubles: Vec<String>,
    /// Whether the node has begun to stop. Its reported state shows that only later.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stopping: bool,
    /// The caches for which it refuses writes, by their prefix.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[expect(clippy::zero_sized_map_values, reason = "`/figures` names the reason")]
    pub refusing: BTreeMap<String, CacheRefusal>,
    /// What it has observed to be wrong, and since when.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub symptoms: Option<Vec<Symptom>>,
    /// Its part in the moves of keys.
    #[serde(skip_serializing_if = "MoveFigures::is_empty")]
    pub strong: MoveFigures,
    /// Its part in the shard, if the cluster has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<ReplicaFigures>,
}

/// A node's part in the moves of keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveFigures {
    /// What a pending change of the strong rules waits for.
    pub waiting_for: Vec<String>,
    /// How many keys had siblings when keys last became strong, as far as it has heard.
    pub keys_with_siblings: u64,
    /// The huge keys on which it is catching up.
    pub pulls: u64,
}

impl MoveFigures {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One operation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OperationFigures {
    /// How many were answered, whatever the answer.
    pub answered: u64,
    /// How many of them failed through a fault of the cluster.
    pub failed: u64,
    /// The latency histogram: one count for each bound in `bounds_us`, and a last one for all
    /// above.
    pub steps: Vec<u64>,
}

/// The hints for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HintFigures {
    /// How many writes.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
    /// How long there have been hints without a break.
    pub oldest_seconds: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_of_another_version_are_taken_as_far_as_they_go() {
        #[derive(Serialize)]
        struct Later {
            state: &'static str,
            keys: u64,
            moons: u8,
        }
        let later = Later {
            state: "READY",
            keys: 7,
            moons: 2,
        };
        let bytes = rmp_serde::to_vec_named(&later).unwrap();
        let figures: Figures = rmp_serde::from_slice(&bytes).unwrap();
        assert_eq!((figures.state.as_str(), figures.keys), ("READY", 7));
        assert_eq!(figures.operations.len(), 0);
    }
}
