//! The boards of a node. A board holds facts that several threads post and read without a message, because a request
//! could not wait for one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::act_board::ActBoard;
use super::cache_board::CacheBoard;
use super::client_board::ClientBoard;
use super::cluster_time::ClusterTime;
use super::flush_board::FlushBoard;
use super::health::HealthBoard;
use super::key_board::KeyBoard;
use super::move_board::MoveBoard;
use super::shard_figures::ShardFigures;
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::KeyTable;

/// A handle to all boards of one node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct NodeBoards(Arc<AllBoards>);

#[derive(Debug, Default)]
struct AllBoards {
    health: HealthBoard,
    time: ClusterTime,
    caches: CacheBoard,
    flushes: FlushBoard,
    acts: ActBoard,
    moves: MoveBoard,
    keys: KeyBoard,
    clients: ClientBoard,
    shard: ShardFigures,
    has_shard: AtomicBool,
}

impl NodeBoards {
    /// Empty boards. The members' clocks correct `time`.
    pub fn new(time: ClusterTime) -> Self {
        Self(Arc::new(AllBoards {
            time,
            ..AllBoards::default()
        }))
    }

    /// The health of the other nodes.
    pub fn health(&self) -> &HealthBoard {
        &self.0.health
    }

    /// The cluster's time.
    pub fn time(&self) -> &ClusterTime {
        &self.0.time
    }

    /// The last uses of the cached keys.
    pub fn caches(&self) -> &CacheBoard {
        &self.0.caches
    }

    /// The latest flushes that have begun on this node.
    pub fn flushes(&self) -> &FlushBoard {
        &self.0.flushes
    }

    /// The acts of clients and operators that have not been published as events yet.
    pub fn acts(&self) -> &ActBoard {
        &self.0.acts
    }

    /// What the move of keys waits for.
    pub fn moves(&self) -> &MoveBoard {
        &self.0.moves
    }

    /// The keys that an operator should look at.
    pub fn keys(&self) -> &KeyBoard {
        &self.0.keys
    }

    /// The Redis clients of this node.
    pub fn clients(&self) -> &ClientBoard {
        &self.0.clients
    }

    /// The figures of this node's replica of the shard.
    pub fn shard(&self) -> &ShardFigures {
        &self.0.shard
    }

    /// A node with a shard calls this before it serves.
    pub fn note_shard(&self) {
        self.0.has_shard.store(true, Relaxed);
    }

    pub fn has_shard(&self) -> bool {
        self.0.has_shard.load(Relaxed)
    }

    /// The table that says which keys are on the shard, if the node has one.
    pub fn key_table<'a>(&self, view: &'a View) -> Option<&'a KeyTable> {
        self.has_shard().then(|| view.key_table())
    }
}
