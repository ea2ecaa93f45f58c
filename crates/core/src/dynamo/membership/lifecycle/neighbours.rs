//! A short-term memory of the other nodes' greetings.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::hello::{Hello, NodeState, same_node};
use super::limits::HELLO_LIFETIME;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Member;

/// The last hello of every node, and reports of NEW ones. Entries expire after [`HELLO_LIFETIME`], which
/// bounds how long a crashed node blocks others.
#[derive(Debug, Default)]
pub(super) struct Neighbours {
    greeted: BTreeMap<NodeId, (Duration, Hello)>,
    reported: BTreeMap<NodeId, (Duration, Member)>,
}

impl Neighbours {
    pub(super) fn note(&mut self, now: Duration, hello: Hello) {
        for member in &hello.news {
            let known = (now, member.clone());
            self.reported.insert(member.id.clone(), known);
        }
        self.greeted.insert(hello.from.id.clone(), (now, hello));
    }

    /// The last greeting of a node, however old.
    pub(super) fn last_of(&self, id: &NodeId) -> Option<&Hello> {
        self.greeted.get(id).map(|(_, hello)| hello)
    }

    /// Whether this member, with the same data directory, has greeted since then.
    pub(super) fn has_greeted(&self, member: &Member, since: Duration) -> bool {
        let last = self.greeted.get(&member.id);
        last.is_some_and(|(at, hello)| *at >= since && same_node(&hello.from, member))
    }

    pub(super) fn fresh(&self, now: Duration) -> impl Iterator<Item = &Hello> {
        let fresh = move |(at, hello)| is_fresh(now, at).then_some(hello);
        self.greeted
            .values()
            .map(|(at, h)| (*at, h))
            .filter_map(fresh)
    }

    /// The recently seen NEW nodes, by name.
    pub(super) fn new_nodes(&self, now: Duration) -> Vec<Member> {
        let new = self.fresh(now).filter(|h| h.state == NodeState::New);
        new.map(|h| h.from.clone()).collect()
    }

    /// The NEW nodes that this node or a recent neighbour has seen.
    pub(super) fn joiners(&self, now: Duration) -> BTreeSet<NodeId> {
        let new = self.new_nodes(now).into_iter().map(|m| m.id);
        new.chain(self.reported_only(now).map(|m| m.id.clone()))
            .collect()
    }

    /// All recently seen nodes.
    pub(super) fn known(&self, now: Duration) -> Vec<Member> {
        let greeted = self.fresh(now).map(|h| &h.from);
        greeted.chain(self.reported_only(now)).cloned().collect()
    }

    /// Nodes that others have reported, and that have not greeted this node recently.
    fn reported_only(&self, now: Duration) -> impl Iterator<Item = &Member> {
        let is_silent = move |id: &NodeId| self.fresh(now).all(|h| h.from.id != *id);
        let fresh = self
            .reported
            .values()
            .filter(move |(at, _)| is_fresh(now, *at));
        fresh.map(|(_, m)| m).filter(move |m| is_silent(&m.id))
    }
}

fn is_fresh(now: Duration, at: Duration) -> bool {
    now.saturating_sub(at) < HELLO_LIFETIME
}
