//! What a node knows of the shard's replicas, for errors, the verdict and `quorate shards`.

use std::collections::BTreeMap;

use super::handle::ShardHandle;
use crate::dynamo::node_id::NodeId;
use crate::shard::ReplicaHome;
use crate::wire::shard_figures::{ReplicaFigures, ShardRole};

fn nodes_of<'a>(homes: impl Iterator<Item = &'a ReplicaHome>) -> Vec<NodeId> {
    let mut nodes = Vec::from_iter(homes.map(|home| home.node.clone()));
    nodes.sort_unstable();
    nodes
}

impl ShardHandle {
    /// The voters that are silent or have lost their replicas. Before the shard is founded, the silent members.
    pub fn silent(&self) -> Vec<NodeId> {
        let roster = self.board.own_now().roster.clone();
        let reports = self.board.reports();
        let Some(mut roster) = roster else {
            let view = self.view.load();
            let members = view.ring.iter().flat_map(|ring| &ring.members);
            let silent = members.filter(|member| !reports.contains_key(&member.id));
            return silent.map(|member| member.id.clone()).collect();
        };
        (roster.voters)
            .retain(|id, home| reports.get(&home.node).is_none_or(|it| it.replica != *id));
        nodes_of(roster.voters.values())
    }

    /// The keys and the size of the rows are left at zero.
    pub fn figures(&self) -> ReplicaFigures {
        let own = self.board.own_now().clone();
        let lineage = own.lineage();
        let (voters, learners): (BTreeMap<_, _>, _) =
            own.roster.map_or_default(|it| (it.voters, it.learners));
        let role = match own.leads {
            Some(_) => ShardRole::Leader,
            None if voters.contains_key(&own.replica) => ShardRole::Voter,
            None if learners.contains_key(&own.replica) => ShardRole::Learner,
            None => ShardRole::None,
        };
        let reports = self.board.reports();
        let others = reports
            .values()
            .filter(|it| role != ShardRole::None && it.lineage() == lineage);
        let most_kept = others.map(|it| it.kept).max().unwrap_or(0);
        drop(reports);
        let leadership = self.leadership().borrow().clone();
        let measured = self.board.measured.borrow().clone();
        ReplicaFigures {
            role,
            term: leadership.as_ref().map_or(0, |it| it.term),
            leader: leadership.map(|it| it.node),
            voters: nodes_of(voters.values()),
            learners: nodes_of(learners.values()),
            silent: self.silent(),
            entries_behind: most_kept.saturating_sub(own.kept),
            ..measured
        }
    }
}
