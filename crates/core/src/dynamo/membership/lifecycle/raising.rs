//! Raises the feature level, in three steps:
//!
//! 1. Each node reports in its greetings which level its program reads.
//! 2. Once all members read the newest level, each marks its data directory, so that older programs
//!    refuse it, and reports that. Until then, any node can go back to its older program.
//! 3. Once all members have marked their directories, one of them proposes the new level.

use std::time::Duration;

use super::hello::{Hello, LevelReport, same_node};
use super::limits::{HELLO_LIFETIME, MARK_AGAIN};
use super::{Effect, LifecycleMachine};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Level, Member, Ring};

/// This node's progress towards the newest level.
#[derive(Debug, Default)]
pub(super) struct Raising {
    /// The level for which the data directory was marked since the start.
    pub(super) marked: Level,
    /// Since when the last greetings of all members say that they read the newest level.
    all_read_since: Option<Duration>,
    /// The earliest time for the next attempt to mark the directory.
    next_mark: Duration,
    /// The last node of an older release that has greeted with this cluster's ring, and when.
    last_older: Option<(NodeId, Duration)>,
}

impl LifecycleMachine {
    /// The nodes for which the next step towards the newest level waits.
    pub fn holding_level_back(&self) -> Vec<NodeId> {
        let Some(ring) = self.ring.as_ref().filter(|r| r.level() < self.me.newest) else {
            return Vec::new();
        };
        let mut nodes = self.older(ring);
        if nodes.is_empty() && self.raising.marked < self.me.newest {
            nodes = self.unconfirmed(ring);
        }
        if nodes.is_empty() {
            nodes = self.unmarked(ring);
        }
        nodes
    }

    pub(super) fn level_report(&self) -> LevelReport {
        // The ring keeper marks the directory before it stores a ring.
        let of_ring = self.ring.as_ref().map_or(Level::Plain, |ring| ring.level());
        LevelReport {
            reads: self.me.newest.number(),
            marked: self.raising.marked.max(of_ring).number(),
        }
    }

    /// The level of a cluster that these nodes found.
    pub(super) fn first_level(&self, founders: &[Member]) -> Level {
        let read = founders.iter().map(|member| self.report_of(member).reads);
        // A founder may not have greeted since this node's start, but it cannot promise if it reads less.
        let least = read.min().map_or(self.me.newest, Level::up_to);
        least.max(Level::OLDEST_PEER)
    }

    /// Notes a greeting, also one that will be refused because its sender has left.
    pub(super) fn note_release(&mut self, hello: &Hello) {
        if hello.ring.is_some() && !hello.level.reads(self.me.newest) {
            self.raising.last_older = Some((hello.from.id.clone(), self.now));
        }
    }

    /// Marks the data directory when it is time.
    pub(super) fn prepare_level(&mut self, ring: &Ring, out: &mut Vec<Effect>) {
        if ring.level() >= self.me.newest || !self.older(ring).is_empty() {
            self.raising.all_read_since = None;
            return;
        }
        self.raising.all_read_since.get_or_insert(self.now);
        self.greet_soon();
        let is_due = self.raising.marked < self.me.newest && self.now >= self.raising.next_mark;
        if is_due && self.unconfirmed(ring).is_empty() {
            self.raising.next_mark = self.now + MARK_AGAIN;
            out.push(Effect::MarkDirectory(self.me.newest));
        }
    }

    /// Whether this node should propose the newest level.
    pub(super) fn may_raise(&self, ring: &Ring) -> bool {
        ring.level() < self.me.newest
            && !ring.is_leaving(&self.me.member.id)
            && self.holding_level_back().is_empty()
    }

    /// The nodes that are not known to read the newest level. A former member counts while it
    /// still greets: it could not hand over its hints at that level.
    fn older(&self, ring: &Ring) -> Vec<NodeId> {
        let mut older = concerned(ring, |member| !self.report_of(member).reads(self.me.newest));
        if let Some((id, at)) = &self.raising.last_older
            && self.now < *at + HELLO_LIFETIME
            && ring.member(id).is_none()
            && !older.contains(id)
        {
            older.push(id.clone());
        }
        older
    }

    /// The nodes that have not greeted since all were known to read the newest level. One of them
    /// may be on its way back to an older release.
    fn unconfirmed(&self, ring: &Ring) -> Vec<NodeId> {
        let since = self.raising.all_read_since.unwrap_or(Duration::MAX);
        concerned(ring, |member| {
            !same_node(member, &self.me.member) && !self.seen.has_greeted(member, since)
        })
    }

    fn unmarked(&self, ring: &Ring) -> Vec<NodeId> {
        concerned(ring, |member| {
            !self.report_of(member).is_marked(self.me.newest)
        })
    }

    /// The last report from the member's data directory.
    fn report_of(&self, member: &Member) -> LevelReport {
        if same_node(member, &self.me.member) {
            return self.level_report();
        }
        let hello = self.seen.last_of(&member.id);
        let hello = hello.filter(|hello| same_node(&hello.from, member));
        hello.map_or_default(|hello| hello.level)
    }
}

/// The members, and the nodes that are staged to join, that match.
fn concerned(ring: &Ring, matches: impl Fn(&Member) -> bool) -> Vec<NodeId> {
    let nodes = ring.members.iter().chain(ring.staged_joiners());
    nodes.filter(|m| matches(m)).map(|m| m.id.clone()).collect()
}

#[cfg(test)]
mod tests;
