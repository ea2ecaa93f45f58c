//! Chooses the voter to which a leader hands over.

use std::collections::BTreeSet;

use openraft::async_runtime::WatchReceiver;

use super::{ReplicaRole, ShardReplica};
use crate::shard::ShardRoster;

impl ShardReplica {
    /// Asks another voter to take over. Returns false if none can.
    pub(super) fn yield_lead(&mut self, term: u64, why: &str) -> bool {
        let Some(successor) = self.successor() else {
            return false;
        };
        self.yield_to(successor, term, why);
        true
    }

    /// Lets the master of Sentinel clients lead, so that their commands need no further hop. Moving the clients to the leader
    /// would break their connections. A replica tries that once for each choice of a master, so a master that keeps losing
    /// the lead does not keep getting it.
    pub(super) fn yield_to_master(&mut self, term: u64, roster: &ShardRoster) {
        let reports = self.parts.board.reports();
        let master = reports.values().max_by_key(|it| it.master_term);
        let able = master.filter(|it| {
            it.master_term > self.tried_master_term
                && it.replica != self.parts.store.replica()
                && roster.voters.contains_key(&it.replica)
                && it.may_lead
                && it.kept >= self.earlier_kept.1
        });
        let able = able.map(|it| (it.replica, it.master_term));
        drop(reports);
        if let Some((replica, master_term)) = able {
            self.tried_master_term = master_term;
            self.yield_to(replica, term, "Sentinel clients use another voter");
        }
    }

    fn yield_to(&mut self, successor: u64, term: u64, why: &str) {
        self.step_down(why, self.hang().is_none());
        self.role = ReplicaRole::Yielding(term);
        let raft = self.run.raft.clone();
        actix::spawn(async move { raft.trigger().transfer_leader(successor).await });
    }

    /// The voter that can take over, has the longest log, and has answered last.
    fn successor(&self) -> Option<u64> {
        let metrics = self.run.raft.metrics().borrow_watched().clone();
        let reports = self.parts.board.reports();
        let mut voters = BTreeSet::from_iter(self.run.raft.voter_ids());
        voters.remove(self.run.raft.node_id());
        let able =
            (reports.values()).filter(|report| report.may_lead && voters.contains(&report.replica));
        let progress = able.filter_map(|report| {
            let id = report.replica;
            let synced = *metrics.replication.as_ref()?.get(&id)?;
            let answered = *metrics.heartbeat.as_ref()?.get(&id)?;
            Some((synced, answered?.into_inner(), id))
        });
        progress.max().map(|(.., id)| id)
    }
}
