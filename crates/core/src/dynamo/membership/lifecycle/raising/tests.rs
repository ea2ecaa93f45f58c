//! When a node marks its data directory, and when the level rises.

use std::sync::Arc;

use super::super::sim::Sim;
use super::super::{Expect, LifecycleEvent, Me, NodeState, RingStamp};
use super::*;
use crate::dynamo::fixture::seeds;
use crate::dynamo::fixture::{id, member, ring};
use crate::dynamo::ring::{Change, ClusterId, MemberChange, plan};

const NAMES: [&str; 3] = ["n1", "n2", "n3"];
const OLD: LevelReport = report(0, 0);
const PREVIOUS: LevelReport = report(5, 5);
const NEW: LevelReport = report(6, 0);
const MARKED: LevelReport = report(6, 6);
const MARK: Effect = Effect::MarkDirectory(Level::NEWEST);

const fn report(reads: u8, marked: u8) -> LevelReport {
    LevelReport { reads, marked }
}

/// The first ring of an older release, after these changes.
fn plain(changes: &[Change]) -> Ring {
    let first = ring(&NAMES).at_level(Level::Plain);
    let next = |ring: Ring, change: &Change| plan(Some(&ring), change).unwrap();
    changes.iter().fold(first, next)
}

/// The lifecycle of n1.
struct Upgraded(LifecycleMachine);

impl Upgraded {
    fn under(ring: Option<Ring>) -> Self {
        let me = Me {
            member: member("n1"),
            seeds: 2,
            expect: Expect::Nodes(3),
            replicas: 3,
            cluster: ClusterId(7),
            fresh: true,
            auto_commit: true,
            newest: Level::NEWEST,
        };
        Self(LifecycleMachine::start(me, ring.map(Arc::new), None).0)
    }

    /// These nodes greet, and a second passes. Returns the steps towards a level.
    fn hears(&mut self, reports: &[(&str, LevelReport)]) -> Vec<Effect> {
        for (name, level) in reports {
            let hello = Hello {
                from: member(name),
                level: *level,
                ..self.0.hello()
            };
            if self.0.admit(&hello).is_ok() {
                self.0
                    .handle(LifecycleEvent::HelloReceived(Box::new(hello)));
            }
        }
        let now = self.0.now + Duration::from_secs(1);
        let mut effects = self.0.handle(LifecycleEvent::Tick { now, dice: 0 });
        effects.retain(|e| !matches!(e, Effect::SayHello { .. } | Effect::AskToFound { .. }));
        effects
    }

    #[track_caller]
    fn waits(&mut self, reports: &[(&str, LevelReport)], holders: &[&str]) {
        assert_eq!(self.hears(reports), []);
        let holders: Vec<NodeId> = holders.iter().map(|name| id(name)).collect();
        assert_eq!(self.0.holding_level_back(), holders);
    }
}

#[test]
fn a_node_marks_once_all_read_the_level_and_proposes_it_once_all_have_marked() {
    let mut n1 = Upgraded::under(Some(plain(&[])));
    n1.waits(&[], &["n2", "n3"]);
    n1.waits(&[("n2", NEW), ("n3", OLD)], &["n3"]);
    n1.waits(&[("n2", NEW), ("n3", PREVIOUS)], &["n3"]);
    // A later release reads this level too.
    let all = [("n2", NEW), ("n3", report(9, 0))];
    n1.waits(&all, &["n2", "n3"]);
    assert_eq!(n1.hears(&all), [MARK]);
    assert_eq!(n1.0.hello().level, NEW);
    n1.0.handle(LifecycleEvent::Marked(Level::NEWEST));
    assert_eq!(n1.0.hello().level, MARKED);
    n1.waits(&[("n2", MARKED)], &["n3"]);
    let change = Change::Raise(Level::NEWEST);
    let proposal = Effect::Propose { epoch: 2, change };
    assert_eq!(n1.hears(&[("n3", MARKED)]), [proposal]);
}

#[test]
fn a_member_that_was_stopped_to_go_back_keeps_the_others_from_marking() {
    let mut n1 = Upgraded::under(Some(plain(&[])));
    n1.waits(&[("n2", NEW), ("n3", OLD)], &["n3"]);
    n1.waits(&[("n3", NEW)], &["n2", "n3"]);
    n1.waits(&[("n3", NEW)], &["n2"]);
    n1.waits(&[("n2", OLD), ("n3", NEW)], &["n2"]);
}

#[test]
fn a_directory_that_cannot_be_marked_holds_the_level_back_and_is_tried_again() {
    let mut n1 = Upgraded::under(Some(plain(&[])));
    let others = [("n2", MARKED), ("n3", MARKED)];
    let effects: Vec<Effect> = (0..8).flat_map(|_| n1.hears(&others)).collect();
    assert_eq!(effects, [MARK, MARK]);
    assert_eq!(n1.0.holding_level_back(), [id("n1")]);
}

#[test]
fn an_older_node_holds_the_level_back_while_it_is_staged_or_hands_over_its_hints() {
    let all = [("n2", NEW), ("n3", NEW), ("n4", OLD)];
    let staged = plain(&[Change::Stage(MemberChange::Join(member("n4")))]);
    let mut n1 = Upgraded::under(Some(staged));
    (0..5).for_each(|_| n1.waits(&all[..2], &["n4"]));

    let leave = Change::Commit(vec![MemberChange::Leave(id("n4"))]);
    let join = Change::Join(member("n4"));
    let mut n1 = Upgraded::under(Some(plain(&[join, Change::Retire, leave, Change::Retire])));
    (0..5).for_each(|_| n1.waits(&all, &["n4"]));
    let effects: Vec<Effect> = (0..4).flat_map(|_| n1.hears(&all[..2])).collect();
    assert_eq!(effects, [MARK]);
}

#[test]
fn a_cluster_is_founded_at_a_level_that_takes_writes() {
    for (third, level) in [(NEW, Level::NEWEST), (OLD, Level::OLDEST_PEER)] {
        let effects = Upgraded::under(None).hears(&[("n2", NEW), ("n3", third)]);
        let [Effect::KeepFounding(founding)] = effects.as_slice() else {
            panic!("{effects:?}")
        };
        assert_eq!(founding.level, level);
    }
}

#[test]
fn the_level_rises_despite_losses_and_kills_but_not_while_a_member_is_away() {
    for seed in seeds(80) {
        let mut sim = Sim::new(seed);
        sim.loss = 20;
        for name in NAMES {
            sim.add(member(name), &NAMES, 3);
            sim.put_ring(name, Arc::new(plain(&[])));
        }
        sim.start_all(&NAMES[..2]);
        sim.run(Duration::from_secs(10));
        assert_eq!(sim.machine("n1").hello().level, NEW, "seed {seed}");
        for _ in 0..4 {
            sim.start_all(&NAMES);
            let time = Duration::from_millis(sim.dice.below(2500) as u64);
            sim.run(time);
            let victim = NAMES[sim.dice.below(3)];
            sim.kill(victim);
        }
        sim.start_all(&NAMES);
        sim.run(Duration::from_mins(1));
        for name in NAMES {
            let ring = sim.ring(name).unwrap();
            assert_eq!(ring.level(), Level::NEWEST, "seed {seed}");
            let (hello, cluster) = (sim.machine(name).hello(), ring.cluster);
            let stamp = Some(RingStamp { cluster, epoch: 2 });
            assert_eq!((hello.state, hello.ring), (NodeState::Ready, stamp));
        }
    }
}
