//! Runs a [walk](crate::walk) on another thread, on a snapshot of the leader's data, with the same code as on the leader.
//!
//! Its answer joins the turn that is open when it ends. So it leaves when all that the snapshot has is committed, and a
//! majority has confirmed the leader.

use std::cell::RefCell;
use std::mem::take;
use std::rc::Rc;

use crate::data::ShardTotals;
use crate::effect::{EntryName, ShardKeyName};
use crate::keyspace::ShardKeys;
use crate::leader::ShardLeader;
use crate::protocol::BatchAnswer;
use crate::request::{RunningRequest, ShardMemory, ShardSurroundings};
use crate::rows::{RowSnapshot, SavedRows};
use crate::state::ShardState;
use crate::waiters::AnswerAddress;
use crate::walk::KeyWalk;

/// A walk with its snapshot.
pub(crate) struct StartedWalk {
    walk: KeyWalk,
    rows: RowSnapshot,
    totals: ShardTotals,
    now: Option<u64>,
    memory: ShardMemory,
    seed: u64,
}

pub(crate) struct EndedWalk {
    pub(crate) address: AnswerAddress,
    pub(crate) answer: BatchAnswer,
    /// The keys that the walk has deleted in its snapshot, since they had expired at `now`.
    expired: Vec<ShardKeyName>,
    now: Option<u64>,
}

impl KeyWalk {
    pub(crate) fn start(self, leader: &mut RunningRequest, seed: u64) -> StartedWalk {
        StartedWalk {
            walk: self,
            rows: leader.state.data.rows.snapshot(),
            totals: leader.state.data.totals,
            now: leader.around.now(),
            memory: leader.memory,
            seed,
        }
    }
}

impl StartedWalk {
    pub(crate) fn run(
        self,
        source: Box<dyn SavedRows>,
        around: Box<dyn ShardSurroundings>,
    ) -> EndedWalk {
        let state = ShardState::of(self.rows.over(source), &self.totals);
        let mut request = RunningRequest::new(state, around, self.memory);
        request.set_time(self.now);
        let keys = Rc::new(ShardKeys(RefCell::new(request)));
        let answer =
            ShardLeader::new(keys.clone(), EntryName::default(), self.seed).run_walk(&self.walk);
        let mut request = keys.0.borrow_mut();
        // A walk that has passed a limit has shown nothing, and its deletions are gone.
        if request.state.data.totals.writes == self.totals.writes {
            request.changed.clear();
        }
        EndedWalk {
            address: self.walk.address,
            answer,
            expired: take(&mut request.changed),
            now: self.now,
        }
    }
}

impl EndedWalk {
    /// Deletes the keys that the walk has left out, so that no later leader shows them again.
    pub(crate) fn delete_expired(&mut self, leader: &mut RunningRequest) {
        leader.set_time(self.now);
        for name in take(&mut self.expired) {
            leader.open(name);
        }
        leader.keep_upkeep();
    }
}
