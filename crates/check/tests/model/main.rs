//! Model-checks membership changes. Explores every order of events in a cluster of three nodes and
//! a fourth node, within the bounds below. The model drives the product's own functions: `plan`,
//! `Acceptor`, `Proposer`, `Lifecycle`, the thresholds of `Placement`, the admission checks of
//! `View`, and `ReadQuorum`. The model itself defines only the messages and when they arrive.
//!
//! There are four nodes, with N = 3 and W = R = 2. Two proposers compete: an operator at one node,
//! and either another operator or the joining node's lifecycle. Lifecycles also propose the end of
//! a move. A request may arrive at any time or never, even after its proposer has crashed or given
//! up. Its answer arrives at once or is lost. Late answers would add no behaviour: any event in
//! between can also happen before this request or the next one arrives. A crash erases a node's
//! memory and keeps its disk. Downtime is modelled as a period in which no message reaches the
//! node. During a move, one step covers all partitions: a node pulls from one old owner, or makes
//! one old owner flip (stop serving reads).
//!
//! The search is exhaustive within these bounds: each scenario limits the total number of attempts
//! to change the ring, of crashes and of lost answers. There is one write of one key in a moving
//! partition.

#![allow(
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::disallowed_methods,
    clippy::expect_used,
    clippy::wildcard_enum_match_arm,
    reason = "a failure here fails the test"
)]

mod calm;
mod facts;
mod numbers;
mod reads;
mod steps;
mod syncs;
mod tables;
mod world;

use quorate_core::dynamo::ring::{Change, MemberChange, Ring};
use stateright::{Checker, HasDiscoveries, Model};

use tables::{id, member, ring_after};
use world::World;

pub(crate) const TWO_RINGS: &str = "an epoch has one ring";
pub(crate) const UNVERIFIED: &str = "owners go when the new ones are verified";
pub(crate) const STALE_READ: &str = "no quorum misses what was acknowledged";
pub(crate) const UNAVAILABLE: &str = "a read succeeds while all nodes are up";
pub(crate) const NEVER_ENDS: &str = "once failures stop a change ends";
pub(crate) const NO_WAY_BACK: &str = "without its new node a change can be cancelled";
pub(crate) const NEEDS_GIVER: &str = "a dead giver blocks nothing";
pub(crate) const MOVE_ENDS: &str = "a move ends";

/// An operator's goal.
#[derive(Clone, Copy)]
pub(crate) enum Wish {
    /// Stage this change, then commit it.
    Change(fn() -> MemberChange),
    /// Cancel the move in progress. Without force, the operator proposes this only while no node is
    /// seen to have flipped.
    Cancel { force: bool },
    /// Revert all staged changes.
    Revert,
}

const CANCEL: Wish = Wish::Cancel { force: true };

/// A rule that is broken on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// An acceptor accepts every proposal, regardless of its promises.
    AcceptsWithoutPromise,
    /// A node restarts without its promises and accepted proposals.
    ForgetsPromises,
    /// Not a fault: the node forgets its promises, but suspends voting as the product does.
    ForgetsAndFallsSilent,
    /// A node ends a move although no receiver has reported that it has pulled.
    RetiresUnverified,
    /// An old owner reports that it has flipped, but still serves reads.
    GoesOnServing,
    /// A read of a flipped partition uses the incoming owners and ignores the old owners.
    AsksNobodyBefore,
    /// A receiver reports that it has all data after pulling from one owner.
    PullsFromTooFew,
    /// A receiver never reports that its transfers are done.
    KeepsItsEndToItself,
    /// An old owner that has flipped does not answer proposals to cancel the move.
    HoldsToItsFlips,
    /// A receiver insists on pulling from every old owner.
    PullsFromAll,
    /// A receiver makes the old owners flip without waiting for the other receivers.
    FlipsAlone,
}

#[derive(Clone)]
pub(crate) struct Scenario {
    pub(crate) first: fn() -> Ring,
    /// The key is in the first partition that this change moves.
    pub(crate) key_moves_by: fn() -> MemberChange,
    /// Each operator's node and goal. A joining node proposes its own join.
    pub(crate) operators: Vec<(u8, Wish)>,
    pub(crate) tries: u8,
    pub(crate) crashes: u8,
    pub(crate) losses: u8,
    pub(crate) writes: bool,
    /// Whether a node pulls from all owners in one step, and makes them all flip in one step.
    pub(crate) coarse: bool,
    /// Whether a move can end within `tries` attempts.
    pub(crate) ends: bool,
    pub(crate) fault: Fault,
}

fn join() -> MemberChange {
    MemberChange::Join(member(3))
}

fn leave() -> MemberChange {
    MemberChange::Leave(id(2))
}

fn replace() -> MemberChange {
    let new = member(3);
    MemberChange::Replace { old: id(2), new }
}

/// An operator commits that the third node leaves, while the fourth one joins by itself.
fn a_leave_and_a_join() -> Scenario {
    Scenario {
        first: || ring_after(&[Change::Stage(leave())]),
        key_moves_by: leave,
        operators: vec![(0, Wish::Change(leave))],
        tries: 3,
        crashes: 0,
        losses: 0,
        writes: false,
        coarse: true,
        ends: true,
        fault: Fault::None,
    }
}

/// An operator commits that the fourth node replaces the third, and another operator cancels.
fn a_replacement_and_a_cancel() -> Scenario {
    Scenario {
        first: || ring_after(&[Change::Stage(join()), Change::Stage(replace())]),
        key_moves_by: replace,
        operators: vec![(0, Wish::Change(replace)), (1, CANCEL)],
        ..a_leave_and_a_join()
    }
}

/// The fourth node has begun to pull what the third one owns, and an operator cancels.
fn a_replacement_under_way() -> Scenario {
    Scenario {
        first: || {
            let commit = Change::Commit(vec![replace()]);
            ring_after(&[Change::Stage(join()), Change::Stage(replace()), commit])
        },
        key_moves_by: replace,
        operators: vec![(0, CANCEL)],
        tries: 2,
        ..a_leave_and_a_join()
    }
}

/// A replacement without a cancel, modelled message by message, and one write.
fn a_replacement_and_a_write() -> Scenario {
    Scenario {
        operators: Vec::new(),
        tries: 1,
        crashes: 1,
        writes: true,
        coarse: false,
        ..a_replacement_under_way()
    }
}

/// An operator is about to stage that the fourth node replaces the third. Another operator reverts
/// all staged changes, and the fourth node commits its own join.
fn a_stage_and_a_revert() -> Scenario {
    Scenario {
        first: || ring_after(&[Change::Stage(join())]),
        key_moves_by: replace,
        operators: vec![(0, Wish::Change(replace)), (1, Wish::Revert)],
        tries: 2,
        ..a_leave_and_a_join()
    }
}

/// The fourth node has begun to pull the third node's partitions, and an operator forgets the
/// fourth node.
fn a_forgotten_receiver() -> Scenario {
    fn forget() -> MemberChange {
        MemberChange::Forget(id(3))
    }
    Scenario {
        first: || {
            let commit = Change::Commit(vec![replace()]);
            let staged = [Change::Stage(join()), Change::Stage(replace())];
            ring_after(&[&staged[..], &[commit, Change::Stage(forget())]].concat())
        },
        operators: vec![(0, Wish::Change(forget))],
        tries: 1,
        ..a_replacement_under_way()
    }
}

/// The third node has begun to leave. An operator commits that the fourth node replaces the second,
/// which is due to receive the third node's partitions.
fn a_replaced_receiver() -> Scenario {
    fn instead() -> MemberChange {
        let new = member(3);
        MemberChange::Replace { old: id(1), new }
    }
    Scenario {
        first: || {
            let commit = Change::Commit(vec![leave()]);
            ring_after(&[Change::Stage(leave()), commit, Change::Stage(instead())])
        },
        key_moves_by: instead,
        operators: vec![(0, Wish::Change(instead))],
        ..a_replacement_under_way()
    }
}

/// The third node has begun to leave, so both others pull. Modelled message by message.
fn two_receivers() -> Scenario {
    Scenario {
        first: || ring_after(&[Change::Stage(leave()), Change::Commit(vec![leave()])]),
        key_moves_by: leave,
        crashes: 0,
        ..a_replacement_and_a_write()
    }
}

/// Returns the violated properties, if any. Explores all states and stops at the first violation.
fn broken(scenario: Scenario) -> Vec<&'static str> {
    let ends = scenario.ends;
    let told = format!(
        "{:?}, {} tries, {} crashes, {} losses",
        scenario.fault, scenario.tries, scenario.crashes, scenario.losses
    );
    let checker = World::new(scenario).checker();
    let checker = checker.finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    println!(
        "{told}: {} states, {} deep",
        checker.unique_state_count(),
        checker.max_depth()
    );
    let mut found: Vec<&str> = checker.discoveries().into_keys().collect();
    let has_ended = found.contains(&MOVE_ENDS);
    found.retain(|found| *found != MOVE_ENDS);
    found.sort_unstable();
    if found.is_empty() {
        // Ensures that the properties about the end of a move did not hold vacuously.
        assert_eq!(has_ended, ends, "{told}: whether a move has ended");
    }
    found
}

#[test]
#[ignore = "make test"]
fn a_leave_and_a_join_at_once_make_one_ring_after_the_other() {
    let scenario = Scenario {
        tries: 2,
        losses: 1,
        ..a_leave_and_a_join()
    };
    assert_eq!(broken(scenario), [""; 0]);
}

#[test]
#[ignore = "make test"]
fn what_is_staged_is_committed_or_reverted_whoever_crashes_or_is_not_heard() {
    for (crashes, losses) in [(1, 0), (0, 1)] {
        let scenario = Scenario {
            crashes,
            losses,
            ..a_stage_and_a_revert()
        };
        assert_eq!(broken(scenario), [""; 0]);
    }
}

#[test]
#[ignore = "make test"]
fn a_receiver_forgotten_or_replaced_in_the_middle_leaves_a_move_that_ends() {
    for (crashes, losses) in [(1, 0), (0, 1)] {
        for scenario in [a_forgotten_receiver(), a_replaced_receiver()] {
            let scenario = Scenario {
                crashes,
                losses,
                ..scenario
            };
            assert_eq!(broken(scenario), [""; 0]);
        }
    }
}

#[test]
#[ignore = "make test"]
fn a_replacement_is_agreed_or_cancelled_whoever_crashes() {
    let scenario = Scenario {
        tries: 2,
        crashes: 1,
        ..a_replacement_and_a_cancel()
    };
    assert_eq!(broken(scenario), [""; 0]);
}

#[test]
#[ignore = "make test"]
fn a_replacement_under_way_ends_or_goes_back_whoever_crashes() {
    let scenario = Scenario {
        crashes: 1,
        ..a_replacement_under_way()
    };
    assert_eq!(broken(scenario), [""; 0]);
}

#[test]
#[ignore = "make test"]
fn a_replacement_under_way_ends_or_goes_back_whatever_answer_is_lost() {
    let scenario = Scenario {
        losses: 1,
        ..a_replacement_under_way()
    };
    assert_eq!(broken(scenario), [""; 0]);
}

#[test]
#[ignore = "make test"]
fn no_read_misses_a_write_while_a_replacement_goes_its_way() {
    let from_the_start = Scenario {
        tries: 1,
        crashes: 1,
        losses: 1,
        writes: true,
        coarse: false,
        ends: false,
        ..a_replacement_and_a_cancel()
    };
    assert_eq!(broken(from_the_start), [""; 0]);
    for (crashes, losses) in [(1, 0), (0, 1)] {
        let under_way = Scenario {
            crashes,
            losses,
            ..a_replacement_and_a_write()
        };
        assert_eq!(broken(under_way), [""; 0]);
    }
}

#[test]
#[ignore = "make test"]
fn p9_every_read_is_answered_while_two_nodes_receive_the_same_partitions() {
    assert_eq!(broken(two_receivers()), [""; 0]);
    let hasty = Scenario {
        fault: Fault::FlipsAlone,
        ..two_receivers()
    };
    assert_eq!(broken(hasty), [UNAVAILABLE]);
}

/// An operator cancels when all partitions of the fourth node may have flipped. A write follows.
fn a_cancel_of_what_has_flipped(force: bool) -> Scenario {
    Scenario {
        operators: vec![(0, Wish::Cancel { force })],
        crashes: 0,
        ..a_replacement_and_a_write()
    }
}

/// Also runs without force, because a partition may flip between the operator's check and the new
/// ring.
#[test]
#[ignore = "make test"]
fn no_read_misses_a_write_after_a_cancel_of_what_has_flipped() {
    for (force, losses) in [(true, 1), (false, 0)] {
        let scenario = Scenario {
            losses,
            ..a_cancel_of_what_has_flipped(force)
        };
        assert_eq!(broken(scenario), [""; 0]);
    }
}

/// A node restored from a backup behaves like this. `ForgetsPromises` shows what happens if it
/// keeps voting. The test explores so many states that it runs only with `make soak`.
#[test]
#[ignore = "make soak"]
fn a_node_that_forgets_its_promises_and_falls_silent_makes_no_second_ring() {
    let scenario = Scenario {
        tries: 2,
        crashes: 1,
        fault: Fault::ForgetsAndFallsSilent,
        ..a_leave_and_a_join()
    };
    assert_eq!(broken(scenario), [""; 0]);
}

#[test]
#[ignore = "make test"]
fn a_rule_that_is_broken_is_caught() {
    let coarse = |scenario: Scenario, tries, crashes, fault| Scenario {
        tries,
        crashes,
        fault,
        ..scenario
    };
    let fine = |fault| Scenario {
        fault,
        ..a_replacement_and_a_write()
    };
    let before_the_move = |fault| Scenario {
        tries: 1,
        writes: true,
        coarse: false,
        fault,
        ..a_replacement_and_a_cancel()
    };
    let cancelled = |force| Scenario {
        fault: Fault::AsksNobodyBefore,
        ..a_cancel_of_what_has_flipped(force)
    };
    let (at_rest, moving) = (a_leave_and_a_join, a_replacement_under_way);
    let uncancelled = Scenario {
        operators: Vec::new(),
        ..coarse(moving(), 1, 0, Fault::HoldsToItsFlips)
    };
    let rows: [(Scenario, &[&str]); 10] = [
        (
            coarse(at_rest(), 2, 0, Fault::AcceptsWithoutPromise),
            &[TWO_RINGS],
        ),
        (
            coarse(at_rest(), 2, 1, Fault::ForgetsPromises),
            &[TWO_RINGS],
        ),
        (
            coarse(moving(), 1, 0, Fault::RetiresUnverified),
            &[UNVERIFIED],
        ),
        (
            coarse(moving(), 1, 0, Fault::KeepsItsEndToItself),
            &[NEEDS_GIVER, NEVER_ENDS],
        ),
        (uncancelled, &[NO_WAY_BACK]),
        (coarse(moving(), 1, 0, Fault::PullsFromAll), &[NEEDS_GIVER]),
        (fine(Fault::GoesOnServing), &[UNVERIFIED]),
        // A write acknowledged before the move may exist only on the other owners.
        (before_the_move(Fault::PullsFromTooFew), &[STALE_READ]),
        (cancelled(true), &[STALE_READ]),
        (cancelled(false), &[STALE_READ]),
    ];
    for (scenario, wanted) in rows {
        let fault = scenario.fault;
        assert_eq!(broken(scenario), wanted, "{fault:?}");
    }
}
