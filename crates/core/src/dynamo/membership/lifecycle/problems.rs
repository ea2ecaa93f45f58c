//! Explains why a member is missing although a node answers for it. Such a member must not be
//! restarted or forgotten.

use std::collections::BTreeMap;

use super::LifecycleMachine;
use super::hello::{Refusal, same_node};
use super::limits::ADDRESS_LIFETIME;
use super::seeds::SeedOutcome;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Member;

impl LifecycleMachine {
    /// Notes that a node at an unknown address refuses this one as a copy. That node may be a copy
    /// itself, so the refusal only serves as an explanation.
    pub fn note_refusal_as_copy(&mut self, why: Refusal) {
        self.refused_as_copy = Some((self.now, why));
    }

    /// The cause and the remedy for each other member that has a known problem.
    pub fn problems(&self) -> BTreeMap<NodeId, String> {
        let isolation = self.isolation();
        let with_problem = |member: &Member| {
            let problem = isolation.clone().or_else(|| self.problem_of(member))?;
            Some((member.id.clone(), problem))
        };
        self.others().filter_map(with_problem).collect()
    }

    /// Why this node reaches no other member, if it is refused as a copy.
    pub(super) fn isolation(&self) -> Option<String> {
        let since = self.now.saturating_sub(ADDRESS_LIFETIME);
        let (_, why) = (self.refused_as_copy.as_ref()).filter(|(at, _)| *at >= since)?;
        if self.others().any(|m| self.seen.has_greeted(m, since)) {
            return None;
        }
        let Refusal::Outdated { name, last_at } = why else {
            return Some(why.to_string());
        };
        Some(format!(
            "the other members have moved, and refuse this data directory as an outdated copy, \
             because {name} last ran at {last_at}: start {name} at that peer address, or with an \
             empty data directory"
        ))
    }

    fn others(&self) -> impl Iterator<Item = &Member> {
        let members = self.ring.iter().flat_map(|ring| &ring.members);
        members.filter(|member| member.id != self.me.member.id)
    }

    fn problem_of(&self, member: &Member) -> Option<String> {
        let (name, at) = (&member.id, &member.addresses.peer);
        let mut greeted = self.seen.fresh(self.now).map(|hello| &hello.from);
        if greeted.any(|from| from.id == *name && !same_node(from, member)) {
            return Some(format!("{name} {LOST_DIRECTORY}"));
        }
        let is_misconfigured = |outcome: &SeedOutcome| {
            matches!(
                outcome,
                SeedOutcome::OtherSecret | SeedOutcome::OtherRelease | SeedOutcome::WithoutTls
            )
        };
        if let Some(outcome) = self.outcome_at(at).filter(is_misconfigured) {
            return Some(format!("{name} {outcome}"));
        }
        let (refused, copy_at) = self.claims.outdated.get(name)?;
        let is_recent = self.now.saturating_sub(*refused) < ADDRESS_LIFETIME;
        (is_recent && !self.seen.has_greeted(member, *refused)).then(|| {
            format!(
                "{name} does not answer at {at}, and an outdated copy of its data directory is \
                 refused at {copy_at}: restart {name} at {at}, or see the log of the copy"
            )
        })
    }
}

/// Follows the name of a member that runs with a new data directory.
pub(super) const LOST_DIRECTORY: &str = "has lost its data directory, and recovers once a majority \
    of the members runs with their data. If a majority has lost it, restore the whole cluster from a \
    backup, or save the records with quorate export --quorum 1";

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::super::{Answerer, Claimant, Effect, Expect, LifecycleEvent, Me};
    use super::*;
    use crate::dynamo::fixture::{id, member, ring};
    use crate::dynamo::ring::ClusterId;

    fn node(member: Member, fresh: bool) -> LifecycleMachine {
        let me = Me {
            member,
            seeds: 1,
            expect: Expect::JoinOnly,
            replicas: 3,
            cluster: ClusterId(7),
            fresh,
            auto_commit: false,
            newest: crate::dynamo::ring::Level::NEWEST,
        };
        LifecycleMachine::start(me, Some(Arc::new(ring(&["n1", "n2", "n3"]))), None).0
    }

    fn tick(machine: &mut LifecycleMachine, seconds: u64) -> Vec<Effect> {
        let (now, dice) = (Duration::from_secs(seconds), 0);
        machine.handle(LifecycleEvent::Tick { now, dice })
    }

    fn greet(machine: &mut LifecycleMachine, name: &str) {
        let hello = node(member(name), false).hello();
        machine.handle(LifecycleEvent::HelloReceived(Box::new(hello)));
    }

    #[test]
    fn a_node_that_strangers_refuse_as_a_copy_names_the_remedy_unless_a_member_accepts_it() {
        let mut n1 = node(member("n1"), false);
        let (name, last_at) = (id("n1"), "moved:8082".to_owned());
        n1.note_refusal_as_copy(Refusal::Outdated { name, last_at });
        let effects = tick(&mut n1, 1);
        assert!(!effects.iter().any(|one| matches!(one, Effect::Exit(_))));
        let why = n1.waiting_for().unwrap();
        assert!(why.contains("last ran at moved:8082") && why.contains("empty data directory"));
        let both = ["n2", "n3"].map(|name| (id(name), why.clone()));
        assert_eq!(n1.problems(), both.into());
        greet(&mut n1, "n2");
        assert_eq!((n1.waiting_for(), n1.problems()), (None, [].into()));
        tick(&mut n1, 20);
        assert_eq!(n1.waiting_for(), None, "the refusal is too old");
    }

    #[test]
    fn a_member_names_the_copy_that_it_refuses_until_the_original_is_back() {
        let mut n2 = node(member("n2"), false);
        let claimant = Claimant {
            process: 1,
            at: "elsewhere:8082",
            copied: None,
            is_older: true,
        };
        let judged = n2.judge_process(&member("n1"), claimant, Answerer::Nobody, false);
        assert!(judged.is_err());
        assert!(n2.problems()[&id("n1")].contains("refused at elsewhere:8082"));
        greet(&mut n2, "n1");
        assert_eq!(n2.problems(), [].into());
    }

    #[test]
    fn a_member_with_another_secret_is_not_taken_for_dead() {
        let mut n1 = node(member("n1"), false);
        for (outcome, count) in [(SeedOutcome::OtherSecret, 1), (SeedOutcome::Silent, 0)] {
            let address = member("n3").addresses.peer;
            n1.handle(LifecycleEvent::Greeted { address, outcome });
            let problems = n1.problems();
            assert_eq!(problems.len(), count);
            let start = "n3 refuses this node: the cluster secrets differ";
            assert!(problems.values().all(|text| text.starts_with(start)));
        }
    }

    #[test]
    fn a_lost_directory_is_named_on_both_sides() {
        let mut empty = member("n2");
        empty.data_id += 1;
        let (mut n1, mut n2) = (node(member("n1"), false), node(empty, true));
        assert!(n1.admit(&n2.hello()).is_err());
        tick(&mut n1, 4);
        n1.admit(&n2.hello()).unwrap();
        n1.handle(LifecycleEvent::HelloReceived(Box::new(n2.hello())));
        let lost = format!("n2 {LOST_DIRECTORY}");
        assert_eq!(n1.problems(), [(id("n2"), lost.clone())].into());
        greet(&mut n2, "n1");
        assert_eq!(n2.waiting_for(), Some(lost + "; no answer from n3"));
    }
}
