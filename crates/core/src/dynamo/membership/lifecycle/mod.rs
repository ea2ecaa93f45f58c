//! A node's lifecycle, NEW → PENDING → READY → LEAVING, as a state machine: events in, effects out.
//!
//! NEW nodes wait while the ring moves, and then join in the order of their names. A join is
//! predicted and accepted, and the node is PENDING until it has pulled its partitions. Each step
//! rests on durable state: a [`Founding`] that its members have promised, or a ring epoch that a
//! majority has accepted.

mod addresses;
mod claims;
mod founding;
mod greeting;
mod hello;
mod joining;
mod limits;
mod neighbours;
mod problems;
mod raising;
mod seeds;
mod waiting;

#[cfg(test)]
mod sim;
#[cfg(test)]
mod tests;

pub use addresses::PeerAddresses;
pub use claims::{Answerer, Claimant, Copied};
pub use hello::{
    FoundRefusal, Founding, Hello, LevelReport, NO_MEMBER, NodeState, Refusal, RingStamp,
};
pub use joining::NO_ZONE;
pub use seeds::{Expect, SeedOutcome};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::promise::Loss;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, ClusterId, Departure, Level, Member, PlanError, Ring};
use claims::Claims;
use founding::FoundingPromise;
use hello::same_node;
use limits::{HELLO_EVERY, IDLE_HELLO_EVERY, pause};
use neighbours::Neighbours;
use raising::Raising;
use seeds::SeedOutcomes;

/// A node's own identity and settings.
#[derive(Debug, Clone)]
pub struct Me {
    /// This node as a member.
    pub member: Member,
    /// How many addresses other than its own it was given to start from.
    pub seeds: usize,
    /// How many nodes it needs to found a cluster.
    pub expect: Expect,
    /// N of a cluster that it founds.
    pub replicas: usize,
    /// A random id for the cluster that it may found.
    pub cluster: ClusterId,
    /// Whether its store is empty. Only then may it claim a member's name after a lost disk.
    pub fresh: bool,
    /// Whether it joins at once, if its zone fits. Otherwise its join is staged, and an operator commits it.
    pub auto_commit: bool,
    /// The highest level that it reads.
    pub newest: Level,
}

/// The inputs of the lifecycle.
#[derive(Debug, Clone)]
pub enum LifecycleEvent {
    /// A timer tick, several times a second.
    Tick {
        /// Since this node started.
        now: Duration,
        /// A random number.
        dice: u64,
    },
    /// A node has greeted, and was admitted, or has answered a greeting.
    HelloReceived(Box<Hello>),
    /// A node has answered a greeting with the addresses of the members that it hears from.
    AddressesReported(PeerAddresses),
    /// A node has refused this one's greeting.
    Refused(Refusal),
    /// The addresses of each seed; none if its name is unknown.
    SeedsFound(BTreeMap<String, BTreeSet<String>>),
    /// An address was greeted.
    Greeted {
        address: String,
        /// The result.
        outcome: SeedOutcome,
    },
    /// The ring keeper has a ring, and has stored it.
    RingChanged(Arc<Ring>),
    /// A founder asks for a promise.
    FoundAsked(Founding),
    /// A node has answered this founder's question.
    FoundAnswered {
        /// The sender.
        from: NodeId,
        /// The attempt that it was asked about.
        attempt: u64,
        /// Its promise, or why not.
        answer: Result<(), FoundRefusal>,
    },
    /// The requested proposal has ended. A resulting ring change is a separate event.
    ProposalEnded(Result<(), Loss>),
    /// Everything that this node gains in the move has been pulled and verified.
    TransfersDone {
        /// The epoch in which the move began.
        epoch: u64,
    },
    /// Whether this node holds undelivered hints.
    KeepsForOthers(bool),
    /// The nodes that have a replica of the shard. A move does not end while one of them is leaving, and a former member
    /// keeps running while it is one of them.
    ShardReplicas(Vec<NodeId>),
    /// The number of owned partitions that must be recovered after the loss of the store.
    Recovering(usize),
    /// What a rollback of its store means for this node's vote on the next ring.
    Vote(OwnVote),
    /// The data directory is marked for this level.
    Marked(Level),
    /// Discovery changes the node's permission to found or join.
    Permitted(Permission),
    /// The operator stops this node.
    Drain,
}

/// A node's vote on the next ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnVote {
    /// No rollback has erased a vote that still matters.
    Intact,
    /// A rollback may have erased votes, so the node must not vote.
    Suspended,
    /// The node votes despite its rollback, since no majority would be left otherwise.
    Tolerated,
}

/// Whether a new node may begin to found or join a cluster. Discovery can delay both, for example
/// until it holds a lock. Safety depends on promises alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Permission {
    /// To found a cluster. Promising another founder needs no permission.
    pub found: bool,
    /// To propose that it joins.
    pub join: bool,
}

impl Permission {
    /// No restriction.
    pub const ALL: Self = Self {
        found: true,
        join: true,
    };
    /// Neither is allowed yet.
    pub const NONE: Self = Self {
        found: false,
        join: false,
    };
}

/// The actions for the caller, in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Send [`LifecycleMachine::hello`] to every seed and to these nodes, and report each answer.
    SayHello {
        /// The members, at each address where they may be, and recently seen NEW nodes.
        known: Vec<Member>,
    },
    /// Fetch another node's ring. The ring keeper takes only newer rings of its own cluster.
    FetchRing {
        /// A node that has it.
        from: Member,
    },
    /// Store the founding before carrying out the following effects.
    KeepFounding(Founding),
    /// Ask these nodes to promise the founding.
    AskToFound {
        founding: Founding,
        /// The nodes that have not promised yet.
        of: Vec<Member>,
    },
    /// Answer the founder that has just asked.
    AnswerFounder(Result<(), FoundRefusal>),
    /// All have promised: make this the first ring, at this level.
    InstallFirstRing(Change, Level),
    /// Mark the data directory for this level, and report if that has succeeded.
    MarkDirectory(Level),
    /// Propose a change, for this epoch only: if the ring has moved on, the proposal has ended.
    Propose {
        /// The epoch that the change makes.
        epoch: u64,
        /// The proposed change.
        change: Change,
    },
    /// Pull the partitions that this node gains.
    StartTransfers {
        /// The epoch of the ring in which they move.
        epoch: u64,
    },
    /// The node's published state and readiness have changed.
    EnterState(NodeState),
    /// Stop: this node cannot take part.
    Exit(Refusal),
}

/// The state machine of one node.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts, of which every combination occurs"
)]
pub struct LifecycleMachine {
    me: Me,
    ring: Option<Arc<Ring>>,
    promise: FoundingPromise,
    seen: Neighbours,
    /// Reported addresses of members that differ from the ring's, and the time of the last report.
    elsewhere: BTreeMap<(NodeId, String), Duration>,
    seeds: SeedOutcomes,
    state: NodeState,
    draining: bool,
    now: Duration,
    dice: u64,
    next_hello: Duration,
    /// The earliest time for the next proposal.
    not_before: Duration,
    proposing: bool,
    /// Since when this node has waited for joining nodes with smaller names.
    deferring_since: Option<Duration>,
    /// A ring exists, so nothing is founded any more.
    knows_of_ring: bool,
    /// The last epoch whose transfers are done.
    pulled: Option<u64>,
    refused: Option<Refusal>,
    /// The last refusal as a copy from an address that is no member's, and its time.
    refused_as_copy: Option<(Duration, Refusal)>,
    claims: Claims,
    /// Partitions to be recovered.
    recovering: usize,
    vote: OwnVote,
    permitted: Permission,
    /// It has asked to join since this start.
    asked: bool,
    /// Its join was reverted or cancelled, so it does not ask again.
    join_cancelled: bool,
    /// It holds undelivered hints.
    holds_hints: bool,
    shard_replicas: Vec<NodeId>,
    /// Since when the move under way could end.
    retirable_since: Option<Duration>,
    raising: Raising,
}

impl LifecycleMachine {
    /// Starts from the node's settings and stored state, and returns the first effects.
    pub fn start(
        me: Me,
        ring: Option<Arc<Ring>>,
        founding: Option<Founding>,
    ) -> (Self, Vec<Effect>) {
        let mut machine = Self {
            me,
            ring: None,
            promise: FoundingPromise::from_disk(founding),
            seen: Neighbours::default(),
            elsewhere: BTreeMap::new(),
            seeds: SeedOutcomes::default(),
            state: NodeState::New,
            draining: false,
            now: Duration::ZERO,
            dice: 0,
            next_hello: Duration::ZERO,
            not_before: Duration::ZERO,
            proposing: false,
            deferring_since: None,
            knows_of_ring: false,
            pulled: None,
            refused: None,
            refused_as_copy: None,
            claims: Claims::default(),
            recovering: 0,
            vote: OwnVote::Intact,
            permitted: Permission::ALL,
            asked: false,
            join_cancelled: false,
            holds_hints: true,
            shard_replicas: Vec::new(),
            retirable_since: None,
            raising: Raising::default(),
        };
        let effects =
            ring.map_or_else(Vec::new, |r| machine.handle(LifecycleEvent::RingChanged(r)));
        (machine, effects)
    }

    /// This node's lifecycle state.
    pub fn state(&self) -> NodeState {
        self.state
    }

    /// Handles an event, and returns the effects to carry out.
    pub fn handle(&mut self, event: LifecycleEvent) -> Vec<Effect> {
        let mut out = Vec::new();
        match event {
            LifecycleEvent::Tick { now, dice } => self.tick(now, dice, &mut out),
            LifecycleEvent::HelloReceived(hello) => self.receive_hello(*hello, &mut out),
            LifecycleEvent::AddressesReported(reported) => self.addresses_reported(reported),
            LifecycleEvent::Refused(refusal) => self.refused(refusal, &mut out),
            LifecycleEvent::SeedsFound(seeds) => {
                self.seeds.found(seeds, &self.me.member.addresses.peer);
            }
            LifecycleEvent::Greeted { address, outcome } => self.seeds.greeted(address, outcome),
            LifecycleEvent::RingChanged(ring) => self.ring_changed(ring, &mut out),
            LifecycleEvent::FoundAsked(founding) => self.found_asked(founding, &mut out),
            LifecycleEvent::FoundAnswered {
                from,
                attempt,
                answer,
            } => self.found_answered(&from, attempt, answer, &mut out),
            LifecycleEvent::ProposalEnded(end) => self.proposal_ended(end, &mut out),
            LifecycleEvent::TransfersDone { epoch } => self.pulled = self.pulled.max(Some(epoch)),
            LifecycleEvent::Recovering(partitions) => self.recovering = partitions,
            LifecycleEvent::Vote(vote) => self.vote = vote,
            LifecycleEvent::Marked(level) => self.raising.marked = level,
            LifecycleEvent::Permitted(permission) => self.permitted = permission,
            LifecycleEvent::KeepsForOthers(keeps) => self.holds_hints = keeps,
            LifecycleEvent::ShardReplicas(nodes) => self.shard_replicas = nodes,
            LifecycleEvent::Drain => self.draining = true,
        }
        self.show_state(&mut out);
        out
    }

    /// Schedules an early round of greetings, because two nodes do not know each other yet.
    pub fn greet_soon(&mut self) {
        self.next_hello = self.next_hello.min(self.now + HELLO_EVERY);
    }

    fn show_state(&mut self, out: &mut Vec<Effect>) {
        let state = self.current_state();
        if state != self.state {
            self.state = state;
            out.push(Effect::EnterState(state));
        }
    }

    fn tick(&mut self, now: Duration, dice: u64, out: &mut Vec<Effect>) {
        self.now = now;
        self.dice = dice;
        if self.draining {
            return;
        }
        if let Some(refusal) = self.final_refusal().or_else(|| self.exit_reason()) {
            out.push(Effect::Exit(refusal));
            return;
        }
        match self.ring.clone() {
            Some(ring) => {
                self.prepare_level(&ring, out);
                self.follow(&ring, out);
            }
            None => self.found(now >= self.next_hello, out),
        }
        if now >= self.next_hello {
            let calm = self.state == NodeState::Ready && !self.is_moving();
            self.next_hello = now + if calm { IDLE_HELLO_EVERY } else { HELLO_EVERY };
            let known = self.known();
            self.seeds.keep(&self.me.member, &known);
            out.push(Effect::SayHello { known });
        }
    }

    fn ring_changed(&mut self, ring: Arc<Ring>, out: &mut Vec<Effect>) {
        let (me, me_fresh) = (&self.me.member, self.me.fresh);
        let holder = ring.member(&me.id).filter(|m| !same_node(m, me));
        if let Some(holder) = holder.filter(|_| !me_fresh || self.is_member()) {
            out.push(Effect::Exit(Refusal::NameTaken {
                name: me.id.clone(),
                holder: holder.addresses.peer.clone(),
            }));
            return;
        }
        let own_epoch = self.ring.as_ref().map(|own| own.epoch);
        if own_epoch >= Some(ring.epoch) {
            // A ring of the same epoch may carry newer addresses.
            if own_epoch == Some(ring.epoch) {
                self.ring = Some(ring);
            }
            return;
        }
        self.deferring_since = None;
        self.retirable_since = None;
        self.next_hello = self.now;
        let was_in = self.is_member() || self.is_staged();
        if ring.gains(&me.id).next().is_some() {
            out.push(Effect::StartTransfers { epoch: ring.epoch });
        }
        self.ring = Some(ring);
        let is_out = !self.is_member() && !self.is_staged() && self.departure().is_none();
        self.join_cancelled |= self.asked && was_in && is_out;
    }

    /// The reason for a former member to exit: at once if it was forgotten, otherwise after its
    /// hints are delivered.
    fn exit_reason(&self) -> Option<Refusal> {
        let gone = self.departure()?;
        let is_needed = self.holds_hints || self.shard_replicas.contains(&gone.id);
        let waits = is_needed && gone.how != Departure::Forgotten;
        (!waits).then(|| Refusal::departed(gone))
    }

    fn proposal_ended(&mut self, end: Result<(), Loss>, out: &mut Vec<Effect>) {
        self.proposing = false;
        self.not_before = self.now + pause(self.dice);
        if let Err(Loss::CannotFollow(PlanError::NameTaken(name))) = end {
            let member = self.ring.as_ref().and_then(|r| r.member(&name));
            let holder = member.map_or_else(String::new, |m| m.addresses.peer.clone());
            out.push(Effect::Exit(Refusal::NameTaken { name, holder }));
        }
    }
}
