//! The rules of a handover, one by one. The simulation runs them under load.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::dynamo::fixture::{id, member, ring};
use crate::dynamo::key::Partition;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::Fault;
use crate::dynamo::replica_state::View;
use crate::dynamo::ring::{Change, Ring, plan};

const NAMES: [&str; 3] = ["a", "b", "c"];

struct HandingNode {
    machine: HandoverMachine,
    gate: Arc<WriteGate>,
    view: View,
    /// If set, every call to this node fails with this fault, and the node does nothing.
    fault: Option<Fault>,
    /// The node that its failure detector takes for lost.
    lost: Option<NodeId>,
    reports: Vec<HandoverReport>,
}

/// Three nodes whose calls take no time, and carry no ring.
struct HandingCluster {
    nodes: BTreeMap<NodeId, HandingNode>,
    ring: Arc<Ring>,
    now: Duration,
}

impl HandingCluster {
    fn new() -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            ring: Arc::new(ring(&NAMES)),
            now: Duration::ZERO,
        };
        for name in NAMES {
            cluster.launch(name).machine.plan(PlannedStep::Start);
        }
        cluster.run(200);
        cluster
    }

    fn launch(&mut self, name: &str) -> &mut HandingNode {
        let gate = Arc::<WriteGate>::default();
        let node = HandingNode {
            machine: HandoverMachine::new(gate.clone()),
            gate,
            view: View::without_ring(id(name)).under(self.ring.clone(), member(name).data_id),
            fault: None,
            lost: None,
            reports: Vec::new(),
        };
        self.nodes.insert(id(name), node);
        self.node(name)
    }

    fn node(&mut self, name: &str) -> &mut HandingNode {
        self.nodes.get_mut(&id(name)).unwrap()
    }

    fn run(&mut self, millis: u64) {
        let until = self.now + Duration::from_millis(millis);
        while self.now < until {
            self.now += POLL_INTERVAL;
            for name in NAMES {
                self.poll(name);
            }
        }
    }

    fn poll(&mut self, name: &str) {
        let (now, node) = (self.now, self.node(name));
        if node.fault.is_some() {
            return;
        }
        let is_lost = |id: &NodeId| node.lost.as_ref() == Some(id);
        for command in node.machine.poll(&node.view, is_lost, now) {
            match command {
                HandoverCommand::Done(_, report) => self.node(name).reports.push(report),
                HandoverCommand::Call(to, ticket, call) => {
                    let called = self.node(to.as_str());
                    let outcome = match called.fault {
                        None => Ok(called.machine.answer(&call, &called.view, now)),
                        Some(fault) => Err(fault),
                    };
                    let node = self.node(name);
                    node.machine
                        .replied((&to, ticket), outcome, &node.view, now);
                }
            }
        }
    }

    /// Returns a partition whose first owner is the node `name`.
    fn partition_of(&self, name: &str) -> Partition {
        let is_its = |it: &Partition| self.ring.placement(*it).owners[0] == id(name);
        Partition::all().find(is_its).unwrap()
    }

    fn enter(&mut self, at: &str, owner: &str) -> Option<GatePass> {
        let partition = self.partition_of(owner);
        self.node(at).gate.enter(partition)
    }

    /// Stops `a` while `b` coordinates a write to one of the partitions that `a` decides.
    fn stop_behind_a_write(&mut self) -> GatePass {
        let pass = self.enter("b", "a").unwrap();
        self.node("a").machine.plan(PlannedStep::Stop);
        self.run(100);
        pass
    }
}

#[test]
fn p19_a_stop_holds_back_the_writes_of_its_partitions_until_the_earlier_ones_are_answered() {
    let mut cluster = HandingCluster::new();
    let pass = cluster.stop_behind_a_write();
    assert!(pass.is_awaited() && cluster.node("a").gate.decides());
    for name in NAMES {
        assert!(cluster.enter(name, "a").is_none() && cluster.enter(name, "b").is_some());
    }
    drop(pass);
    cluster.run(40);
    assert!(!cluster.node("a").gate.decides() && cluster.enter("c", "a").is_some());
    let report = cluster.node("a").reports.pop().unwrap();
    assert!((80..=90).contains(&report.partitions) && report.missed.is_empty());
    assert!(cluster.node("c").machine.stopped().contains(&id("a")));
}

#[test]
fn p19_a_node_that_starts_waits_for_a_round_that_has_missed_it_and_decides_after_its_own() {
    let mut cluster = HandingCluster::new();
    cluster.node("c").fault = Some(Fault::Unreachable);
    let pass = cluster.stop_behind_a_write();
    cluster.launch("c").machine.plan(PlannedStep::Start);
    cluster.run(100);
    assert!(cluster.enter("c", "a").is_none() && !cluster.node("c").gate.decides());
    drop(pass);
    cluster.run(100);
    assert!(cluster.enter("c", "a").is_some() && cluster.node("c").gate.decides());
    assert!(cluster.node("c").machine.stopped().contains(&id("a")));
}

#[test]
fn p19_a_round_waits_for_a_node_that_has_started_before_the_failure_detector_knows_it() {
    let mut cluster = HandingCluster::new();
    cluster.run(5000);
    cluster.node("a").lost = Some(id("b"));
    cluster.launch("b");
    cluster.run(20);
    let pass = cluster.stop_behind_a_write();
    assert!(pass.is_awaited() && cluster.node("a").gate.decides());
}

#[test]
fn a_round_does_not_call_a_node_that_has_been_lost_for_long() {
    let mut cluster = HandingCluster::new();
    cluster.node("b").fault = Some(Fault::TimedOut);
    cluster.node("a").lost = Some(id("b"));
    cluster.run(5000);
    cluster.node("a").machine.plan(PlannedStep::Stop);
    cluster.run(100);
    assert!(!cluster.node("a").gate.decides());
    assert!(cluster.node("a").reports.pop().unwrap().missed.is_empty());
}

#[test]
fn p19_a_gate_opens_only_with_the_new_ring() {
    let mut cluster = HandingCluster::new();
    let (node, down) = (id("a"), true);
    let next = Arc::new(plan(Some(&cluster.ring), &Change::Steer { node, down }).unwrap());
    cluster
        .node("b")
        .machine
        .plan(PlannedStep::Ring(next.clone()));
    for name in ["b", "c"] {
        cluster.run(100);
        assert!(cluster.enter(name, "a").is_none() && cluster.enter(name, "c").is_some());
        let node = cluster.node(name);
        node.view = node.view.under(next.clone(), member(name).data_id);
        node.machine.release();
        cluster.run(20);
        assert!(cluster.enter(name, "a").is_some());
    }
}

#[test]
fn p19_a_gate_opens_when_the_node_that_has_closed_it_fails() {
    for fault in [Fault::Unreachable, Fault::TimedOut] {
        let mut cluster = HandingCluster::new();
        let _pass = cluster.stop_behind_a_write();
        cluster.node("a").fault = Some(fault);
        cluster.run(8);
        assert!(cluster.enter("c", "a").is_some());
        assert!(cluster.node("c").machine.stopped().is_empty());
    }
}

#[test]
fn p19_a_round_goes_on_without_a_late_or_silent_node_and_says_so() {
    for (fault, millis) in [(None, 1500), (Some(Fault::TimedOut), 40)] {
        let mut cluster = HandingCluster::new();
        let _pass = cluster.stop_behind_a_write();
        cluster.node("b").fault = fault;
        cluster.run(millis);
        let report = cluster.node("a").reports.pop().unwrap();
        assert_eq!(Vec::from_iter(report.missed), [id("b")]);
        assert!(cluster.enter("c", "a").is_some());
        assert!(cluster.node("c").machine.stopped().is_empty());
    }
}

#[test]
fn p19_of_two_nodes_that_stop_at_once_the_second_hands_over_what_it_has_just_received() {
    let mut cluster = HandingCluster::new();
    for name in ["b", "a"] {
        cluster.node(name).machine.plan(PlannedStep::Stop);
    }
    cluster.run(200);
    let [first, second] = ["a", "b"].map(|name| cluster.node(name).reports.pop().unwrap());
    assert!(
        first.partitions < 90 && second.partitions > 110,
        "{first:?} {second:?}"
    );
}
