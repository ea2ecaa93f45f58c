//! Explains to an operator why a node does not serve yet.

use super::hello::NodeState;
use super::problems::LOST_DIRECTORY;
use super::{LifecycleMachine, Permission};
use crate::dynamo::node_id::NodeId;

impl LifecycleMachine {
    /// The reason for waiting; `None` when the node is leaving, or READY and not isolated.
    pub fn waiting_for(&self) -> Option<String> {
        let waiting = match self.state() {
            NodeState::Leaving if self.departure().is_some() && !self.holds_hints => {
                "no longer a member: waiting for the shard to move away: see quorate shards"
            }
            NodeState::Leaving if self.departure().is_some() => {
                "no longer a member: delivering its hints to their owners"
            }
            NodeState::Leaving => return None,
            NodeState::Ready => return self.isolation(),
            NodeState::Pending if self.isolation().is_some() => return self.isolation(),
            NodeState::Pending if self.recovering > 0 => {
                let left = partitions(self.recovering);
                return Some(format!("recovering {left} from other owners"));
            }
            NodeState::New if self.join_cancelled => {
                "its join was reverted or cancelled: restart the node to join again"
            }
            NodeState::New if self.is_staged() && self.is_alone_in_zone_by_mistake() => {
                "its join is staged, and would give it every partition, because only some nodes \
                have a zone: give each member one with quorate cluster zone NODE ZONE, then commit. \
                If this node lacks one: quorate cluster revert NODE, and restart it with --zone"
            }
            NodeState::New if self.is_staged() => {
                "its join is staged: quorate cluster plan, then commit"
            }
            NodeState::Pending => return Some(self.waiting_for_the_move()),
            NodeState::New if self.member_of_name(&self.me.member.id).is_some() => {
                let (me, silent) = (&self.me.member.id, self.silent(&self.voters()));
                return Some(format!("{me} {LOST_DIRECTORY}{silent}"));
            }
            NodeState::New if self.is_moving() => return Some(self.waiting_for_the_move()),
            NodeState::New if self.ring.is_none() => return Some(self.waiting_to_found()),
            NodeState::New if !self.permitted.join => {
                "waiting for the join lock in Consul: new nodes join one at a time. If this lasts, \
                check that this node is registered, and its log for errors of Consul"
            }
            NodeState::New => {
                let voters = self.voters();
                let (all, silent) = (list(&voters), self.silent(&voters));
                let turn = "waiting to be added to the ring by a majority of";
                return Some(format!("{turn} {all}{silent}"));
            }
        };
        Some(waiting.to_owned())
    }

    fn waiting_for_the_move(&self) -> String {
        let me = &self.me.member.id;
        let ring = self.ring.iter();
        let gainers = ring.flat_map(|ring| ring.gainers().into_iter().map(move |id| (ring, id)));
        let pulling = gainers.filter(|(ring, id)| !self.has_pulled(ring, id));
        let pulling: Vec<NodeId> = pulling.map(|(_, id)| id.clone()).collect();
        if pulling.contains(me) {
            let gains = self.ring.iter().flat_map(|ring| ring.gains(me)).count();
            let gains = partitions(gains);
            return format!("fetching {gains}: see quorate cluster transfers");
        }
        let mut leaving = self.shard_replicas.clone();
        leaving.retain(|id| self.ring.iter().any(|ring| ring.is_leaving(id)));
        if pulling.is_empty() && !leaving.is_empty() {
            let leaving = list(&leaving);
            return format!(
                "waiting for the shard to move away from {leaving}: see quorate shards"
            );
        } else if pulling.is_empty() {
            let voters = list(&self.voters());
            return format!(
                "waiting for a majority of {voters} to complete the change in progress"
            );
        }
        let pulling = list(&pulling);
        format!("waiting for {pulling} to fetch partitions for the change in progress")
    }

    fn waiting_to_found(&self) -> String {
        let me = &self.me.member;
        let new = self.seen.new_nodes(self.now);
        let (visible, expect, seeds) = (new.len() + 1, self.expect(), &self.seeds);
        let enough = expect.is_some_and(|expect| visible >= expect);
        match (self.promise.kept(), new.into_iter().map(|m| m.id).min()) {
            _ if self.claims.own => {
                format!("the members are checking which process runs as {}", me.id)
            }
            _ if self.knows_of_ring || self.promise.is_completed() => {
                "found a cluster: fetching its ring".to_owned()
            }
            (Some(kept), _) if !kept.is_by(me) => {
                let (id, silent) = (
                    &kept.founder,
                    self.silent(std::slice::from_ref(&kept.founder)),
                );
                format!("agreed to found a cluster with {id}: waiting for that node{silent}")
            }
            (Some(_), _) => {
                let missing = self.promise.missing(me).into_iter().map(|m| m.id);
                let missing: Vec<NodeId> = missing.collect();
                let (all, silent) = (list(&missing), self.silent(&missing));
                format!("founding a cluster: waiting for {all} to agree{silent}")
            }
            (None, Some(first)) if enough && first < me.id => {
                format!("waiting for {first} to found a cluster")
            }
            (None, _) if enough && !self.permitted.found => {
                "waiting for the list of nodes from discovery".to_owned()
            }
            (None, _) if self.permitted == Permission::NONE && visible == 1 => {
                "waiting for the list of nodes from discovery. If this lasts, check that this node \
                is registered, and its log for errors of Consul"
                    .to_owned()
            }
            (None, _) => {
                let Some(expect) = expect else {
                    return format!(
                        "waiting for a cluster to join; this node founds one only if it is one of \
                        its --seeds or has --bootstrap-expect{seeds}"
                    );
                };
                let more = match expect.saturating_sub(visible) {
                    0 => "about to found a cluster".to_owned(),
                    1 => "waiting for 1 more node to found a cluster".to_owned(),
                    more => format!("waiting for {more} more nodes to found a cluster"),
                };
                format!("{more}, {visible} of {expect} nodes are reachable{seeds}")
            }
        }
    }

    fn voters(&self) -> Vec<NodeId> {
        let voters = self.ring.iter().flat_map(|ring| ring.voters());
        voters.map(|member| member.id.clone()).collect()
    }

    /// Names those of the nodes that have not been seen recently.
    fn silent(&self, ids: &[NodeId]) -> String {
        let is_silent = |id: &&NodeId| self.seen.fresh(self.now).all(|h| h.from.id != **id);
        let others = ids.iter().filter(|id| **id != self.me.member.id);
        let silent: Vec<NodeId> = others.filter(is_silent).cloned().collect();
        if silent.is_empty() {
            return String::new();
        }
        format!("; no answer from {}", list(&silent))
    }
}

fn partitions(count: usize) -> String {
    format!("{count} partition{}", if count == 1 { "" } else { "s" })
}

fn list(ids: &[NodeId]) -> String {
    let ids: Vec<&str> = ids.iter().map(NodeId::as_str).collect();
    ids.join(", ")
}
