//! How long a handover waits for a transaction.

use super::*;
use crate::dynamo::fixture::id;
use crate::dynamo::handover::{HandoverCall, HandoverMachine, HandoverStep, PartitionSet};
use crate::dynamo::replica_state::View;

impl LockingNode {
    /// Closes the gate, and returns whether a handover may go on.
    fn pause(&self) -> bool {
        let (from, step) = (id("b"), HandoverStep::Pause(PartitionSet::ALL));
        let (call, view) = (HandoverCall { from, step }, View::without_ring(id("a")));
        let mut handover = HandoverMachine::new(self.gate.clone());
        handover.answer(&call, &view, self.now).is_done
    }
}

#[test]
fn p19_a_handover_waits_until_the_locks_have_ended_at_the_owner_that_granted_them() {
    for end in [TransactionMachine::release, TransactionMachine::renewals] {
        let (mut node, mut machine) = (LockingNode::default(), transaction(1, "a b"));
        assert_eq!(node.advance(&mut machine, 0), "Run");
        assert!(!node.pause());
        let calls = end(&mut machine);
        assert!(!node.pause() && !node.takes_write("b"));
        node.answer(&mut machine, calls);
        assert!(node.pause() && node.takes_write("b"));
    }
}

#[test]
fn p19_a_handover_waits_for_a_request_for_a_lock_and_for_a_commit() {
    for is_commit in [false, true] {
        let (mut node, mut machine) = (LockingNode::default(), transaction(1, "a b"));
        if is_commit {
            machine = node.after_run([ADD, ADD]);
        }
        let TransactionStep::Call(calls) = machine.step(node.now, 0, &node.gate) else {
            panic!("it has calls to make")
        };
        assert!(!node.pause());
        let renewals = machine.renewals();
        node.answer(&mut machine, renewals);
        assert!(!node.pause(), "{calls:?}");
    }
}
