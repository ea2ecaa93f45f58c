//! A small world of acceptors and proposers whose messages are lost, copied and put in any order,
//! and whose processes restart: whatever happens, an epoch has one ring.

use crate::dynamo::fixture::seeds;
use std::sync::Arc;

use super::{AcceptReply, Acceptor, Ballot, Loss, PredictReply, Proposal, Proposer, ProposerStep};
use super::{Accepted, Unreachable};
use crate::dynamo::fixture::{Dice, id, join, member, ring};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, Ring, plan};

#[derive(Debug, Clone)]
enum Body {
    Predict(Proposal),
    Promise(PredictReply),
    Accept(Proposal),
    Accepted(AcceptReply),
}

/// Between one life of a proposer and one acceptor.
#[derive(Debug, Clone)]
struct Message {
    ballot: Ballot,
    life: usize,
    proposer: usize,
    acceptor: usize,
    body: Body,
}

struct World {
    dice: Dice,
    ring: Arc<Ring>,
    /// What is on each member's disk; an acceptor has nothing else.
    acceptors: Vec<Acceptor>,
    proposers: Vec<Candidate>,
    flying: Vec<Message>,
    committed: Vec<Ring>,
}

/// A joiner: it remembers nothing over a restart, neither its round nor its weight.
struct Candidate {
    name: NodeId,
    life: usize,
    seen: Option<Ballot>,
    attempt: Option<Proposer>,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut dice = Dice(seed);
        let members = ["a1", "a2", "a3", "a4", "a5"];
        let size = 3 + dice.below(3);
        let names = ["p1", "p2", "p3"].into_iter().take(2 + dice.below(2));
        let candidate = |name| Candidate {
            name: id(name),
            life: 0,
            seen: None,
            attempt: None,
        };
        Self {
            ring: Arc::new(ring(&members[..size])),
            acceptors: vec![Acceptor::default(); size],
            proposers: names.map(candidate).collect(),
            flying: Vec::new(),
            committed: Vec::new(),
            dice,
        }
    }

    fn propose(&mut self, who: usize) {
        let p = &mut self.proposers[who];
        let ballot = Ballot::above(p.seen.as_ref(), p.name.clone());
        let mut joiner = member(p.name.as_str());
        joiner.weight = 1 + u32::from(self.dice.hits(50));
        let change = Change::Join(joiner);
        let attempt = Proposer::new(Arc::clone(&self.ring), ballot, change).unwrap();
        p.life += 1;
        let body = Body::Predict(attempt.proposal().clone());
        p.attempt = Some(attempt);
        self.ask_all(who, &body);
    }

    fn ask_all(&mut self, proposer: usize, body: &Body) {
        let p = &self.proposers[proposer];
        let ballot = p.attempt.as_ref().unwrap().ballot();
        for acceptor in 0..self.acceptors.len() {
            self.flying.push(Message {
                ballot: ballot.clone(),
                life: p.life,
                proposer,
                acceptor,
                body: body.clone(),
            });
        }
    }

    fn deliver(&mut self, mut message: Message) {
        let acceptor = &mut self.acceptors[message.acceptor];
        let (ring, ballot) = (&self.ring, &message.ballot);
        match message.body {
            Body::Predict(p) => {
                message.body = Body::Promise(acceptor.predict(ring, 2, ballot, &p));
                self.flying.push(message);
            }
            Body::Accept(p) => {
                message.body = Body::Accepted(acceptor.accept(ring, 2, ballot, &p));
                self.flying.push(message);
            }
            Body::Promise(reply) => {
                let life = message.life;
                self.answer(message.proposer, life, message.acceptor, |p, from| {
                    p.on_predict(from, Ok(reply))
                });
            }
            Body::Accepted(reply) => {
                let life = message.life;
                self.answer(message.proposer, life, message.acceptor, |p, from| {
                    p.on_accept(from, Ok(reply))
                });
            }
        }
    }

    fn answer(
        &mut self,
        who: usize,
        life: usize,
        from: usize,
        say: impl FnOnce(&mut Proposer, &NodeId) -> ProposerStep,
    ) {
        let p = &mut self.proposers[who];
        let Some(attempt) = p.attempt.as_mut().filter(|_| p.life == life) else {
            return;
        };
        match say(attempt, &self.ring.members[from].id) {
            ProposerStep::Wait => {}
            ProposerStep::Accept(proposal) => self.ask_all(who, &Body::Accept(proposal)),
            ProposerStep::Committed { ring, mine } => {
                assert!(!mine || ring.member(&p.name).is_some());
                self.committed.push(*ring);
                p.attempt = None;
            }
            ProposerStep::Lost(why) => {
                if let Loss::Outbid(by) = why {
                    p.seen = p.seen.take().max(Some(by));
                }
                p.attempt = None;
            }
        }
    }

    /// Anything may happen.
    fn chaos(&mut self) {
        for _ in 0..self.dice.below(200) {
            if self.flying.is_empty() || self.dice.hits(9) {
                let who = self.dice.below(self.proposers.len());
                if self.dice.hits(70) {
                    self.proposers[who].seen = None;
                }
                self.propose(who);
                continue;
            }
            let pick = self.dice.below(self.flying.len());
            let message = self.flying[pick].clone();
            let (lost, copied) = (self.dice.hits(20), self.dice.hits(10));
            if !copied {
                self.flying.swap_remove(pick);
            }
            if !lost {
                self.deliver(message);
            }
        }
    }

    /// Messages get through again and one proposer perseveres.
    fn calm(&mut self) {
        self.flying.clear();
        let before = self.committed.len();
        for _ in 0..5 {
            self.propose(0);
            while let Some(message) = self.flying.pop() {
                self.deliver(message);
            }
            if self.committed.len() > before {
                return;
            }
        }
        panic!("nothing was committed");
    }
}

fn run(seed: u64) -> usize {
    let mut world = World::new(seed);
    world.chaos();
    let in_chaos = world.committed.len();
    world.calm();
    let first = &world.committed[0];
    assert!(
        world.committed.iter().all(|r| r == first),
        "seed {seed}: two rings in one epoch"
    );
    in_chaos
}

#[test]
fn whatever_is_lost_copied_or_restarted_an_epoch_has_one_ring() {
    let decided = seeds(250).filter(|seed| run(*seed) > 0).count();
    let all = seeds(250).count();
    assert!((all / 5..all).contains(&decided), "{decided} of {all} bit");
}

/// The seed's joiners read the predicted ring, found it free, and both went on.
#[test]
fn seed_defect_18_a_predicted_ring_is_a_promise_not_a_read() {
    let ring = Arc::new(ring(&["a1", "a2", "a3"]));
    let mut acceptors = vec![Acceptor::default(); 3];
    let mut joiner = |name: &str, round| {
        let ballot = Ballot {
            round,
            proposer: id(name),
        };
        let change = join(name);
        let mut p = Proposer::new(Arc::clone(&ring), ballot.clone(), change).unwrap();
        let mut last = ProposerStep::Wait;
        for (a, m) in acceptors.iter_mut().zip(&ring.members) {
            let reply = a.predict(&ring, 2, &ballot, p.proposal());
            match p.on_predict(&m.id, Ok(reply)) {
                ProposerStep::Wait => {}
                step @ (ProposerStep::Accept(_)
                | ProposerStep::Committed { .. }
                | ProposerStep::Lost(_)) => last = step,
            }
        }
        (p, last)
    };
    let (mut early, step) = joiner("n4", 1);
    let ProposerStep::Accept(first) = step else {
        panic!("{step:?}")
    };
    let (_late, step) = joiner("n5", 2);
    assert!(matches!(step, ProposerStep::Accept(_)), "{step:?}");
    let ballot = early.ballot().clone();
    let refused: Vec<_> = acceptors
        .iter_mut()
        .zip(&ring.members)
        .map(|(a, m)| early.on_accept(&m.id, Ok(a.accept(&ring, 2, &ballot, &first))))
        .collect();
    let outbid = Ballot {
        round: 2,
        proposer: id("n5"),
    };
    assert_eq!(refused[1], ProposerStep::Lost(Loss::Outbid(outbid)));
}

/// A proposer that dies after one member accepted has not blocked the epoch: the next one finds
/// what was accepted and finishes that.
#[test]
fn a_proposal_left_half_accepted_is_finished_by_the_next_proposer() {
    let ring = Arc::new(ring(&["a1", "a2", "a3"]));
    let change = join("n4");
    let hash = plan(Some(&ring), &change).unwrap().hash();
    let left = Accepted {
        ballot: Ballot::above(None, id("n4")),
        proposal: Proposal { change, hash },
    };
    let ballot = left.ballot.clone();
    let mut a1 = Acceptor {
        epoch: 2,
        promised: Some(ballot.clone()),
        accepted: Some(left.clone()),
    };
    let next = Ballot::above(Some(&ballot), id("n5"));
    let mut p = Proposer::new(Arc::clone(&ring), next.clone(), join("n5")).unwrap();
    let promise = a1.predict(&ring, 2, &next, p.proposal());
    assert_eq!(p.on_predict(&id("a1"), Ok(promise)), ProposerStep::Wait);
    assert_eq!(
        p.on_predict(&id("a2"), Err(Unreachable)),
        ProposerStep::Wait
    );
    let promise = Acceptor::default().predict(&ring, 2, &next, p.proposal());
    let step = p.on_predict(&id("a3"), Ok(promise));
    assert_eq!(step, ProposerStep::Accept(left.proposal));
}

/// A joiner that restarts with another weight starts again at round 1. If its old ballot were
/// promised twice, accepts of both lives could each find a majority.
#[test]
fn two_lives_of_a_proposer_never_share_a_ballot() {
    let ring = Arc::new(ring(&["a1", "a2", "a3"]));
    let ballot = Ballot::above(None, id("n4"));
    let mut acceptors = vec![Acceptor::default(); 3];
    let mut life = |weight, reached: [usize; 2]| {
        let mut joiner = member("n4");
        joiner.weight = weight;
        let change = Change::Join(joiner);
        let mut p = Proposer::new(Arc::clone(&ring), ballot.clone(), change).unwrap();
        reached.map(|i| {
            let reply = acceptors[i].predict(&ring, 2, &ballot, p.proposal());
            p.on_predict(&ring.members[i].id, Ok(reply))
        })
    };
    assert!(matches!(
        life(1, [0, 1]),
        [ProposerStep::Wait, ProposerStep::Accept(_)]
    ));
    assert_eq!(life(2, [1, 2]), [ProposerStep::Wait, ProposerStep::Wait]);
    let outbid = ProposerStep::Lost(Loss::Outbid(ballot.clone()));
    assert_eq!(life(2, [0, 1]), [ProposerStep::Wait, outbid]);
}
