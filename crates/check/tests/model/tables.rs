//! Memoizes the product's pure functions. A state of the model is therefore a few small numbers,
//! and a step is a few lookups.

use std::collections::BTreeMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use fnv::FnvHashMap;
use quorate_core::dynamo::key::Partition;
use quorate_core::dynamo::membership::lifecycle::{
    Effect, Expect, Hello, LifecycleEvent, LifecycleMachine, Me, NodeState, RingStamp,
};
use quorate_core::dynamo::membership::promise::{
    AcceptReply, Acceptor, Ballot, Loss, PredictReply, Proposal, Proposer, ProposerStep,
    VoteSuspension,
};
use quorate_core::dynamo::node_id::NodeId;
use quorate_core::dynamo::ring::{Addresses, Change, ClusterId, Member, Ring, plan};

use super::Fault as Planted;
use super::facts::{Facts, Row, arrived, facts};
use super::numbers::Numbered;
use super::reads::{Admitted, Says};

/// Nodes in a set: a bit for each.
pub(crate) type Bits = u8;
/// A ballot: its round, 0 for none, and the node.
pub(crate) type Rank = (u8, u8);

/// W and R; N is the ring's.
pub(crate) const WRITE: usize = 2;
pub(crate) const READ: usize = 2;

pub(crate) const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// A proposer's request to the acceptors.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Ask {
    epoch: u64,
    ballot: Ballot,
    proposal: Proposal,
}

#[derive(Clone, PartialEq)]
enum Reply {
    Promise(PredictReply),
    Accept(AcceptReply),
}

/// A proposer's state, identified by its initial arguments and the answers it has received.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Past {
    ring: u8,
    node: u8,
    rank: Rank,
    change: u16,
    /// Whether the proposer has enough promises and ignores later ones.
    asked: bool,
    answers: [BTreeMap<u8, u16>; 2],
}

/// What a proposer does next.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Next {
    Wait,
    /// Asks all acceptors to accept this proposal.
    Ask(u16),
    Committed(u8),
    Lost(Rank),
}

/// A proposer's inputs: its ring, its node, the highest ballot it has seen, and the change.
type Making = (u8, u8, Rank, u16);

pub(crate) struct Tables {
    pub(crate) fault: Planted,
    /// The partition of the key that is written.
    pub(crate) key: Partition,
    rings: Vec<(Arc<Ring>, &'static Facts)>,
    ring_numbers: FnvHashMap<(u64, u64), u8>,
    arrivals: FnvHashMap<(u8, u8), Vec<Row>>,
    /// For a ring and the index of an operator: the change that the operator requests.
    pub(crate) wishes: FnvHashMap<(u8, usize), Option<u16>>,
    acceptors: Numbered<Acceptor>,
    changes: Numbered<Change>,
    asks: Numbered<Ask>,
    replies: Vec<Reply>,
    silences: Numbered<Option<VoteSuspension>>,
    proposers: Vec<(Past, Proposer)>,
    proposer_numbers: FnvHashMap<Past, u16>,
    made: FnvHashMap<Making, Option<(u16, u16)>>,
    voted: FnvHashMap<(bool, u16, u8, u16), (u16, u16)>,
    answered: FnvHashMap<(u16, u8, u16), (u16, Next)>,
    lives: FnvHashMap<(u8, u8, bool, Bits), Option<u16>>,
    pub(crate) admitted: FnvHashMap<(u8, u8, bool, Bits), Admitted>,
    pub(crate) answers: FnvHashMap<(u8, bool, [Says; 4]), bool>,
}

pub(crate) fn id(node: u8) -> NodeId {
    NodeId::new(NAMES[usize::from(node)]).expect("a name")
}

fn number_of(id: &NodeId) -> u8 {
    let place = NAMES.iter().position(|name| *name == id.as_str());
    u8::try_from(place.expect("a node of the model")).expect("few nodes")
}

pub(crate) fn member(node: u8) -> Member {
    let address = |port| format!("{}:{port}", NAMES[usize::from(node)]);
    Member {
        id: id(node),
        data_id: u64::from(node) + 1,
        zone: "z".to_owned(),
        weight: 1,
        addresses: Addresses {
            client: address(1),
            admin: address(2),
            peer: address(3),
        },
    }
}

/// The nodes of a set.
pub(crate) fn each(bits: Bits) -> impl Iterator<Item = u8> {
    (0..4).filter(move |n| bits & 1 << n != 0)
}

pub(crate) fn bits<'a>(ids: impl IntoIterator<Item = &'a NodeId>) -> Bits {
    ids.into_iter().map(|id| 1 << number_of(id)).sum()
}

impl Tables {
    pub(crate) fn new(fault: Planted, key: Partition) -> Self {
        Self {
            fault,
            key,
            rings: Vec::new(),
            ring_numbers: FnvHashMap::default(),
            arrivals: FnvHashMap::default(),
            wishes: FnvHashMap::default(),
            acceptors: Numbered::new(),
            changes: Numbered::new(),
            asks: Numbered::new(),
            replies: Vec::new(),
            silences: Numbered::new(),
            proposers: Vec::new(),
            proposer_numbers: FnvHashMap::default(),
            made: FnvHashMap::default(),
            voted: FnvHashMap::default(),
            answered: FnvHashMap::default(),
            lives: FnvHashMap::default(),
            admitted: FnvHashMap::default(),
            answers: FnvHashMap::default(),
        }
    }

    pub(crate) fn ring_number(&mut self, ring: Ring) -> u8 {
        let next = u8::try_from(self.rings.len()).expect("few rings");
        let (rings, key) = (&mut self.rings, self.key);
        *self
            .ring_numbers
            .entry((ring.epoch, ring.hash().0))
            .or_insert_with(|| {
                // There are few rings, and counting references takes a large part of a step.
                let facts = Box::leak(Box::new(facts(&ring, key)));
                rings.push((Arc::new(ring), facts));
                next
            })
    }

    pub(crate) fn ring(&self, number: u8) -> &Arc<Ring> {
        &self.rings[usize::from(number)].0
    }

    pub(crate) fn facts(&self, number: u8) -> &'static Facts {
        self.rings[usize::from(number)].1
    }

    /// The rows of the ring `was` whose move ends with the ring `is`.
    pub(crate) fn arrived(&mut self, was: u8, is: u8) -> &[Row] {
        let ring = |number: u8| &self.rings[usize::from(number)].0;
        let known = self.arrivals.entry((was, is));
        known.or_insert_with(|| arrived(ring(was), ring(is)))
    }

    pub(crate) fn blank_acceptor(&mut self) -> u16 {
        self.acceptors.number(Acceptor::default())
    }

    /// The vote suspension of a node that has forgotten nothing: none.
    pub(crate) fn no_silence(&mut self) -> u16 {
        self.silences.number(None)
    }

    /// The vote suspension of a node that has just forgotten its promises and immediately learns
    /// the other nodes' rings.
    pub(crate) fn silence(&mut self, others: impl Iterator<Item = (u8, u8)>) -> u16 {
        let mut silence = VoteSuspension::default();
        for (node, ring) in others {
            silence.note_epoch(id(node), self.facts(ring).epoch);
        }
        self.silences.number(Some(silence))
    }

    /// The vote suspension after the node installs this ring.
    pub(crate) fn silence_under(&mut self, silence: u16, node: u8, ring: u8) -> u16 {
        let mut silence = self.silences.all[usize::from(silence)].clone();
        if let Some(silence) = &mut silence {
            silence.follow(&id(node), self.ring(ring));
        }
        self.silences.number(silence)
    }

    pub(crate) fn is_silent(&self, silence: u16, ring: u8) -> bool {
        let silence = &self.silences.all[usize::from(silence)];
        silence.as_ref().is_some_and(|s| s.binds(self.ring(ring)))
    }

    pub(crate) fn change_number(&mut self, change: Change) -> u16 {
        self.changes.number(change)
    }

    /// Whether a request proposes to cancel the move.
    pub(crate) fn cancels(&self, ask: u16) -> bool {
        self.asks.all[usize::from(ask)].proposal.change == Change::Cancel
    }

    /// A new proposer and its request; `None` if the change does not apply to the ring.
    pub(crate) fn propose(
        &mut self,
        ring: u8,
        node: u8,
        seen: Rank,
        change: u16,
    ) -> Option<(u16, u16)> {
        if let Some(known) = self.made.get(&(ring, node, seen, change)) {
            return *known;
        }
        let seen_ballot = ballot(seen);
        let ballot = Ballot::above(seen_ballot.as_ref(), id(node));
        let rank = (u8::try_from(ballot.round).expect("few rounds"), node);
        let wanted = self.changes.all[usize::from(change)].clone();
        let proposer = Proposer::new(self.ring(ring).clone(), ballot.clone(), wanted);
        let made = proposer.ok().map(|proposer| {
            let ask = Ask {
                epoch: proposer.epoch(),
                ballot,
                proposal: proposer.proposal().clone(),
            };
            let past = Past {
                ring,
                node,
                rank,
                change,
                asked: false,
                answers: Default::default(),
            };
            (self.proposer_number(past, proposer), self.asks.number(ask))
        });
        self.made.insert((ring, node, seen, change), made);
        made
    }

    fn proposer_number(&mut self, past: Past, proposer: Proposer) -> u16 {
        let next = u16::try_from(self.proposers.len()).expect("few proposers");
        let proposers = &mut self.proposers;
        *self
            .proposer_numbers
            .entry(past)
            .or_insert_with_key(|past| {
                proposers.push((past.clone(), proposer));
                next
            })
    }

    /// Handles a prediction or an accept request. Returns the acceptor's new state and its answer.
    pub(crate) fn vote(&mut self, accept: bool, acceptor: u16, ring: u8, ask: u16) -> (u16, u16) {
        let place = (accept, acceptor, ring, ask);
        if let Some(known) = self.voted.get(&place) {
            return *known;
        }
        let mut voter = self.acceptors.all[usize::from(acceptor)].clone();
        let (ring, ask) = (
            self.ring(ring).clone(),
            self.asks.all[usize::from(ask)].clone(),
        );
        let reply = if accept {
            if self.fault == Planted::AcceptsWithoutPromise {
                voter = Acceptor::default();
            }
            Reply::Accept(voter.accept(&ring, ask.epoch, &ask.ballot, &ask.proposal))
        } else {
            Reply::Promise(voter.predict(&ring, ask.epoch, &ask.ballot, &ask.proposal))
        };
        let known = self.replies.iter().position(|other| *other == reply);
        let number = known.unwrap_or_else(|| {
            self.replies.push(reply);
            self.replies.len() - 1
        });
        let number = u16::try_from(number).expect("few replies");
        let both = (self.acceptors.number(voter), number);
        self.voted.insert(place, both);
        both
    }

    /// Delivers an answer to a proposer.
    pub(crate) fn answer(&mut self, proposer: u16, from: u8, reply: u16) -> (u16, Next) {
        if let Some(known) = self.answered.get(&(proposer, from, reply)) {
            return *known;
        }
        let (mut past, mut live) = self.proposers[usize::from(proposer)].clone();
        let is_promise = matches!(self.replies[usize::from(reply)], Reply::Promise(_));
        if past.asked && is_promise {
            return (proposer, Next::Wait);
        }
        let (step, phase) = match self.replies[usize::from(reply)].clone() {
            Reply::Promise(reply) => (live.on_predict(&id(from), Ok(reply)), 0),
            Reply::Accept(reply) => (live.on_accept(&id(from), Ok(reply)), 1),
        };
        past.answers[phase].insert(from, reply);
        past.asked |= matches!(step, ProposerStep::Accept(_));
        let next = match step {
            ProposerStep::Wait => Next::Wait,
            ProposerStep::Accept(proposal) => Next::Ask(self.asks.number(Ask {
                epoch: live.epoch(),
                ballot: live.ballot().clone(),
                proposal,
            })),
            ProposerStep::Committed { ring, .. } => Next::Committed(self.ring_number(*ring)),
            ProposerStep::Lost(Loss::Outbid(by)) => {
                let round = u8::try_from(by.round).expect("few rounds");
                Next::Lost((round, number_of(&by.proposer)))
            }
            ProposerStep::Lost(_) => Next::Lost((0, 0)),
        };
        let answered = (self.proposer_number(past, live), next);
        self.answered.insert((proposer, from, reply), answered);
        answered
    }

    /// The change that a node's lifecycle proposes by itself. `done` says whether its own transfers
    /// are done, and `reported` holds the nodes that have reported theirs as done.
    pub(crate) fn wants(&mut self, node: u8, ring: u8, done: bool, reported: Bits) -> Option<u16> {
        let (done, reported) = if self.fault == Planted::RetiresUnverified {
            (true, 0b1111)
        } else {
            (done, reported)
        };
        let place = (node, ring, done, reported);
        if let Some(known) = self.lives.get(&place) {
            return *known;
        }
        let wanted = wanted(node, self.ring(ring), done, reported);
        let wanted = wanted.map(|change| self.changes.number(change));
        self.lives.insert(place, wanted);
        wanted
    }
}

fn ballot((round, node): Rank) -> Option<Ballot> {
    (round > 0).then(|| Ballot {
        round: round.into(),
        proposer: id(node),
    })
}

/// Runs a lifecycle from this ring for a few simulated seconds with these reports, and returns the
/// change it proposes.
fn wanted(node: u8, ring: &Arc<Ring>, done: bool, reported: Bits) -> Option<Change> {
    let me = Me {
        member: member(node),
        seeds: 3,
        expect: Expect::Nodes(3),
        replicas: ring.replicas,
        cluster: ClusterId(1),
        fresh: true,
        auto_commit: true,
        newest: quorate_core::dynamo::ring::Level::NEWEST,
    };
    let (mut life, mut effects) = LifecycleMachine::start(me, Some(ring.clone()), None);
    let epoch = ring.move_epoch();
    if done {
        effects.extend(life.handle(LifecycleEvent::TransfersDone { epoch }));
    }
    let tick = |now, dice| LifecycleEvent::Tick {
        now: Duration::from_secs(now),
        dice,
    };
    effects.extend(life.handle(tick(0, 0)));
    for other in each(reported).filter(|other| *other != node) {
        let hello = Hello {
            from: member(other),
            state: NodeState::Ready,
            ring: Some(RingStamp {
                cluster: ring.cluster,
                epoch: ring.epoch,
            }),
            founding: None,
            pulled: Some(epoch),
            news: Vec::new(),
            fresh: false,
            level: quorate_core::dynamo::membership::lifecycle::LevelReport::default(),
        };
        effects.extend(life.handle(LifecycleEvent::HelloReceived(Box::new(hello))));
    }
    for now in [2, 4, 8] {
        effects.extend(life.handle(tick(now, 0)));
    }
    effects.into_iter().find_map(|effect| match effect {
        Effect::Propose { epoch, change } if epoch == ring.epoch + 1 => Some(change),
        _ => None,
    })
}

/// The initial ring of a, b and c, with these changes applied.
pub(crate) fn ring_after(changes: &[Change]) -> Ring {
    let first = Change::Found {
        cluster: ClusterId(1),
        replicas: 3,
        members: (0..3).map(member).collect(),
    };
    let first = plan(None, &first).expect("a first ring");
    changes.iter().fold(first, |ring, change| {
        plan(Some(&ring), change).expect("a change that fits")
    })
}
