//! A node's steps in an existing ring: join, pull its new partitions, and finish the move.

use std::collections::BTreeSet;

use super::hello::{NodeState, Refusal, same_node};
use super::limits::{
    ADDRESS_LIFETIME, AFTER_RESTORE, DISCOVERY_TIME, GAINERS_FIRST, JOIN_ORDER_WAIT, pause,
};
use super::{Effect, LifecycleMachine, OwnVote};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, Departed, MemberChange, Ring};

/// The zone of a node that was given none.
pub const NO_ZONE: &str = "default";

impl LifecycleMachine {
    /// A member that owns nothing yet is PENDING. A serving member stays READY while it gains
    /// partitions.
    pub(super) fn current_state(&self) -> NodeState {
        let id = &self.me.member.id;
        match &self.ring {
            _ if self.draining || self.departure().is_some() => NodeState::Leaving,
            Some(_) if !self.is_member() => NodeState::New,
            Some(_) if self.recovering > 0 => NodeState::Pending,
            Some(ring) if ring.gains(id).next().is_some() && !owns_any(ring, id) => {
                NodeState::Pending
            }
            Some(_) => NodeState::Ready,
            None => NodeState::New,
        }
    }

    pub(super) fn is_member(&self) -> bool {
        let me = &self.me.member;
        let known = self.ring.as_ref().and_then(|r| r.member(&me.id));
        known.is_some_and(|m| same_node(m, me))
    }

    pub(super) fn is_moving(&self) -> bool {
        self.ring.as_ref().is_some_and(|r| r.is_moving())
    }

    /// The next step towards READY, and towards a ring at rest at the newest level.
    pub(super) fn follow(&mut self, ring: &Ring, out: &mut Vec<Effect>) {
        if self.proposing || self.now < self.not_before || self.departure().is_some() {
            return;
        }
        let change = if !self.is_member() {
            self.joining_change(ring, out)
        } else if self.may_retire(ring) {
            Some(Change::Retire)
        } else {
            (self.may_raise(ring) || self.may_regain_vote(ring))
                .then_some(Change::Raise(self.me.newest))
        };
        if let Some(change) = change {
            self.proposing = true;
            let epoch = ring.epoch + 1;
            out.push(Effect::Propose { epoch, change });
        }
    }

    /// Whether this node should propose a ring that differs only in its epoch. After a rollback, its vote is intact again
    /// after two new epochs. Without them, the loss of one other member could leave no majority, even months later.
    /// Below the newest level, the same proposal would raise the level.
    fn may_regain_vote(&self, ring: &Ring) -> bool {
        let is_due = match self.vote {
            OwnVote::Intact => false,
            OwnVote::Suspended => true,
            OwnVote::Tolerated => self.now >= AFTER_RESTORE && ring.voters().count() > 2,
        };
        let lately = self.now.saturating_sub(ADDRESS_LIFETIME);
        let mut others = ring.voters().filter(|it| it.id != self.me.member.id);
        is_due
            && self.state == NodeState::Ready
            && ring.level() == self.me.newest
            && !ring.is_moving()
            && others.all(|it| self.seen.has_greeted(it, lately))
    }

    /// The change that makes this node a member: recovery of its old membership, a join, or a
    /// staged join that an operator commits.
    fn joining_change(&mut self, ring: &Ring, out: &mut Vec<Effect>) -> Option<Change> {
        let me = self.me.member.clone();
        let recovers = ring.member(&me.id).is_some();
        let waits = ring.is_moving() && !recovers;
        let commits = self.me.auto_commit && !self.is_alone_in_zone_by_mistake();
        if self.join_cancelled || self.is_staged() && !commits {
            return None;
        }
        if waits || !self.is_my_turn(ring) {
            self.not_before = self.now + pause(self.dice);
            return None;
        }
        if recovers {
            return Some(Change::Recover(me));
        }
        if !self.permitted.join {
            return None;
        }
        if !self.me.fresh {
            // Its store may hold values that were deleted while it was away.
            out.push(Effect::Exit(Refusal::NotEmpty { name: me.id }));
            return None;
        }
        self.asked = true;
        Some(if commits {
            Change::Join(me)
        } else {
            Change::Stage(MemberChange::Join(me))
        })
    }

    /// Whether this node would own every partition only because some nodes have a zone and others
    /// have none. While there are at most N zones, each holds a replica of every partition.
    pub(super) fn is_alone_in_zone_by_mistake(&self) -> bool {
        let Some(ring) = &self.ring else { return false };
        let mut zones: BTreeSet<&str> = ring.members.iter().map(|m| m.zone.as_str()).collect();
        let is_alone = zones.insert(&self.me.member.zone);
        let is_mixed = is_alone && zones.contains(NO_ZONE);
        is_mixed && zones.len() <= ring.replicas && ring.members.len() >= ring.replicas
    }

    /// Whether the ring's staged changes make this node a member.
    pub(super) fn is_staged(&self) -> bool {
        let mut staged = self.ring.iter().flat_map(|ring| ring.staged_joiners());
        staged.any(|new| same_node(new, &self.me.member))
    }

    /// The record of this node's departure, if it is a former member.
    pub(super) fn departure(&self) -> Option<&Departed> {
        let me = &self.me.member;
        let ring = self.ring.as_ref()?;
        ring.departed(&me.id, me.data_id)
    }

    /// Whether this node should propose the end of the move. A node that gained partitions does so
    /// at once, and the others after [`GAINERS_FIRST`].
    fn may_retire(&mut self, ring: &Ring) -> bool {
        let me = &self.me.member.id;
        let gainers = ring.gainers();
        if gainers.is_empty()
            || ring.is_leaving(me)
            || self.shard_replicas.iter().any(|id| ring.is_leaving(id))
            || !gainers.iter().all(|id| self.has_pulled(ring, id))
        {
            self.retirable_since = None;
            return false;
        }
        let since = *self.retirable_since.get_or_insert(self.now);
        gainers.contains(me) || self.now.saturating_sub(since) >= GAINERS_FIRST
    }

    /// Whether a member has pulled all its new partitions. That is final, so an old report from the
    /// same data directory counts.
    pub(super) fn has_pulled(&self, ring: &Ring, id: &NodeId) -> bool {
        let epoch = Some(ring.move_epoch());
        if *id == self.me.member.id {
            return self.pulled == epoch;
        }
        let (member, word) = (ring.member(id), self.seen.last_of(id));
        let word = word.filter(|hello| member.is_some_and(|m| same_node(m, &hello.from)));
        word.is_some_and(|hello| hello.pulled == epoch)
    }

    /// Whether this node has the smallest name among the joining nodes, or has waited long enough
    /// for them. It first takes time to discover them.
    fn is_my_turn(&mut self, ring: &Ring) -> bool {
        let line = self.seen.joiners(self.now);
        let mut before = line.range(..self.me.member.id.clone());
        if self.now < DISCOVERY_TIME {
            return false;
        }
        let has_been =
            |id| ring.member(id).is_some() || ring.staged_joiners().any(|new| new.id == *id);
        if before.all(has_been) {
            return true;
        }
        let since = *self.deferring_since.get_or_insert(self.now);
        self.now.saturating_sub(since) >= JOIN_ORDER_WAIT
    }
}

fn owns_any(ring: &Ring, id: &NodeId) -> bool {
    ring.placements.iter().any(|p| p.owners.contains(id))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::super::{Expect, LifecycleEvent, Me};
    use super::*;
    use crate::dynamo::fixture::{id, member, ring};
    use crate::dynamo::ring::{ClusterId, plan};

    const OLD: [&str; 4] = ["n1", "n2", "n3", "n4"];

    /// The ring after these changes of the ring of the old members.
    fn after(changes: &[Change]) -> Arc<Ring> {
        let next = |ring: Ring, change: &Change| plan(Some(&ring), change).unwrap();
        Arc::new(changes.iter().fold(ring(&OLD), next))
    }

    fn machine(name: &str, ring: Arc<Ring>) -> LifecycleMachine {
        let me = Me {
            member: member(name),
            seeds: 1,
            expect: Expect::JoinOnly,
            replicas: 3,
            cluster: ClusterId(7),
            fresh: true,
            auto_commit: false,
            newest: crate::dynamo::ring::Level::NEWEST,
        };
        LifecycleMachine::start(me, Some(ring), None).0
    }

    fn leave() -> MemberChange {
        MemberChange::Leave(id("n4"))
    }

    fn tick(machine: &mut LifecycleMachine, seconds: u64) -> Vec<Effect> {
        let (now, dice) = (Duration::from_secs(seconds), 0);
        machine.handle(LifecycleEvent::Tick { now, dice })
    }

    #[track_caller]
    fn waits(machine: &LifecycleMachine, expected: &str) {
        let waiting = machine.waiting_for().unwrap();
        assert!(waiting.contains(expected), "{waiting}");
    }

    #[test]
    fn a_node_tells_what_a_move_waits_for() {
        let join = Change::Join(member("n5"));
        let moving = after(std::slice::from_ref(&join));
        let gains = moving.gains(&id("n5")).count();
        let mut joiner = machine("n5", moving.clone());
        waits(&joiner, &format!("fetching {gains} partitions"));
        waits(&machine("n6", moving.clone()), "waiting for n5 to fetch");
        joiner.handle(LifecycleEvent::TransfersDone {
            epoch: moving.move_epoch(),
        });
        waits(
            &joiner,
            "a majority of n1, n2, n3, n4, n5 to complete the change",
        );
    }

    #[test]
    fn a_node_that_is_staged_waits_for_an_operator_and_one_turned_away_for_a_new_start() {
        let stage = Change::Stage(MemberChange::Join(member("n5")));
        let mut joiner = machine("n5", after(&[]));
        waits(&joiner, "a majority of n1, n2, n3, n4; no answer from n1");
        let effects = (0..9).flat_map(|n| tick(&mut joiner, n));
        let proposed = Effect::Propose {
            epoch: 2,
            change: stage.clone(),
        };
        assert!(effects.collect::<Vec<_>>().contains(&proposed));
        joiner.handle(LifecycleEvent::RingChanged(after(std::slice::from_ref(
            &stage,
        ))));
        waits(&joiner, "quorate cluster plan, then commit");
        let reverted = after(&[stage, Change::Revert(None)]);
        joiner.handle(LifecycleEvent::RingChanged(reverted));
        waits(&joiner, "restart the node");
    }

    #[test]
    fn a_join_is_left_to_an_operator_if_a_missing_zone_would_give_the_node_every_partition() {
        let none = NO_ZONE;
        let rows: [(&[&str], &str, bool); 8] = [
            (&[none; 4], "a", true),
            (&[none; 3], "a", true),
            (&["a", "a", "b", "b"], none, true),
            (&[none, none, none, "a"], "b", true),
            (&[none; 4], none, false),
            // It gets its share.
            (&["a", "b", "c"], none, false),
            // Every node owns everything anyway.
            (&[none; 2], "a", false),
            // A third zone is meant to hold a replica of everything.
            (&["a", "a", "b", "b"], "c", false),
        ];
        for (zones, own, is_staged) in rows {
            let mut old = ring(&OLD[..zones.len()]);
            for (member, zone) in old.members.iter_mut().zip(zones) {
                member.zone = (*zone).to_owned();
            }
            let mut joiner = machine("n5", Arc::new(old.clone()));
            (joiner.me.auto_commit, joiner.me.member.zone) = (true, own.to_owned());
            let me = joiner.me.member.clone();
            let change = if is_staged {
                Change::Stage(MemberChange::Join(me))
            } else {
                Change::Join(me)
            };
            let next = Arc::new(plan(Some(&old), &change).unwrap());
            let proposed = Effect::Propose { epoch: 2, change };
            assert!(tick(&mut joiner, 2).contains(&proposed), "{zones:?} {own}");
            if is_staged {
                joiner.handle(LifecycleEvent::RingChanged(next));
                joiner.handle(LifecycleEvent::ProposalEnded(Ok(())));
                let is_proposal = |effect: &Effect| matches!(effect, Effect::Propose { .. });
                assert!(!tick(&mut joiner, 9).iter().any(is_proposal));
                waits(&joiner, "quorate cluster zone");
            }
        }
    }

    #[test]
    fn a_leave_ends_and_the_former_member_exits_only_when_the_shard_has_moved() {
        let mut changes = vec![Change::Stage(leave()), Change::Commit(vec![leave()])];
        let replicas =
            |nodes: &[&str]| LifecycleEvent::ShardReplicas(nodes.iter().map(|it| id(it)).collect());
        let replace = MemberChange::Replace {
            old: id("n4"),
            new: member("n5"),
        };
        let moving = after(&[
            Change::Stage(replace.clone()),
            Change::Commit(vec![replace]),
        ]);
        let mut gainer = machine("n5", moving.clone());
        gainer.handle(replicas(&["n1", "n4"]));
        let epoch = moving.move_epoch();
        gainer.handle(LifecycleEvent::TransfersDone { epoch });
        assert!(!gainer.may_retire(&moving));
        waits(&gainer, "the shard to move away from n4");
        gainer.shard_replicas.pop();
        assert!(gainer.may_retire(&moving));

        changes.push(Change::Retire);
        let mut gone = machine("n4", after(&changes));
        let exits = |effects: Vec<Effect>| effects.iter().any(|it| matches!(it, Effect::Exit(_)));
        gone.handle(replicas(&["n4"]));
        gone.handle(LifecycleEvent::KeepsForOthers(false));
        assert!(!exits(tick(&mut gone, 1)));
        assert!(exits(
            [gone.handle(replicas(&[])), tick(&mut gone, 2)]
                .into_iter()
                .flatten()
                .collect()
        ));
    }

    #[test]
    fn a_node_that_has_left_waits_until_its_hints_are_with_their_owners() {
        let commit = Change::Commit(vec![leave()]);
        let left = after(&[Change::Stage(leave()), commit, Change::Retire]);
        let mut gone = machine("n4", left);
        waits(&gone, "its hints to their owners");
        gone.handle(LifecycleEvent::KeepsForOthers(false));
        let ends = tick(&mut gone, 1);
        assert!(
            ends.iter()
                .any(|e| matches!(e, Effect::Exit(r) if r.is_farewell()))
        );
    }
}
