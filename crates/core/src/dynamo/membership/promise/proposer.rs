//! The Paxos proposer. It collects predictions, compares their hashes, and then asks the acceptors
//! to accept the change.

use std::fmt;
use std::sync::Arc;

use super::{AcceptReply, Accepted, Ballot, PredictReply, Proposal};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, Member, PlanError, Ring, RingHash, plan};

/// No answer came in time. The caller reports it, so that every proposal ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Unreachable;

/// What to do after an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ProposerStep {
    /// Nothing yet.
    Wait,
    /// A majority has promised: ask every acceptor to accept this under the same ballot. It is
    /// another node's proposal if that may have been chosen already.
    Accept(Proposal),
    /// The epoch is decided.
    Committed {
        /// The new ring.
        ring: Box<Ring>,
        /// False when an earlier proposal was finished instead of the proposer's own.
        mine: bool,
    },
    /// A majority is out of reach. Another proposer may still complete the change.
    Lost(Loss),
}

/// Why a proposal got no majority: the most informative of the acceptors' reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Loss {
    /// Too few acceptors answered, or they have an older ring.
    NoMajority,
    /// Another proposer has a higher ballot: wait, then outbid it.
    Outbid(Ballot),
    /// The change does not fit the acceptors' ring.
    CannotFollow(PlanError),
    /// An acceptor computes another ring from the same change.
    HashesDiffer {
        /// That acceptor.
        node: NodeId,
        /// The hash of the proposer's ring.
        own: RingHash,
        /// The hash of that acceptor's ring.
        theirs: RingHash,
    },
    /// The epoch was decided without this proposal: take the newer ring first.
    WrongEpoch {
        /// The newest reported epoch.
        current: u64,
    },
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMajority => f.write_str("too few members answered"),
            Self::Outbid(by) => write!(
                f,
                "superseded by a proposal of {} in round {}",
                by.proposer, by.round
            ),
            Self::CannotFollow(why) => {
                write!(f, "the change is invalid for the current ring: {why}")
            }
            Self::HashesDiffer { node, own, theirs } => {
                write!(f, "{node} computed ring {theirs} instead of {own}")
            }
            Self::WrongEpoch { current } => write!(f, "the ring is already at epoch {current}"),
        }
    }
}

/// One attempt to change the ring. Send [`Proposer::proposal`] as a prediction to all acceptors,
/// feed every answer in, and follow the steps.
#[derive(Debug, Clone)]
pub struct Proposer {
    ring: Arc<Ring>,
    ballot: Ballot,
    own: Proposal,
    next: Ring,
    phase: Phase,
    poll: Poll,
    dissent: Vec<(NodeId, RingHash)>,
}

#[derive(Debug, Clone)]
enum Phase {
    Predicting { earlier: Option<Accepted> },
    Accepting { mine: bool },
    Ended,
}

impl Proposer {
    /// A proposer of this change to this ring.
    pub fn new(ring: Arc<Ring>, ballot: Ballot, change: Change) -> Result<Self, PlanError> {
        ring.check_level_for(&change)?;
        let next = plan(Some(&ring), &change)?;
        let hash = next.hash();
        Ok(Self {
            own: Proposal { change, hash },
            phase: Phase::Predicting { earlier: None },
            poll: Poll::of(ring.voters()),
            dissent: Vec::new(),
            ring,
            ballot,
            next,
        })
    }

    /// The epoch that is being decided.
    pub fn epoch(&self) -> u64 {
        self.ring.epoch + 1
    }

    pub fn ballot(&self) -> &Ballot {
        &self.ballot
    }

    pub fn proposal(&self) -> &Proposal {
        &self.own
    }

    /// The acceptors: the members of the epoch before, except those that leave.
    pub fn acceptors(&self) -> Vec<Member> {
        self.ring.voters().cloned().collect()
    }

    /// The acceptors that computed another ring. This is an error even if a majority agreed.
    pub fn dissent(&self) -> &[(NodeId, RingHash)] {
        &self.dissent
    }

    /// Takes an acceptor's answer to the prediction; only its first one counts.
    pub fn on_predict(
        &mut self,
        from: &NodeId,
        reply: Result<PredictReply, Unreachable>,
    ) -> ProposerStep {
        let Phase::Predicting { earlier } = &mut self.phase else {
            return ProposerStep::Wait;
        };
        if !self.poll.admits(from) {
            return ProposerStep::Wait;
        }
        let vote = match reply {
            Ok(PredictReply::Promised { hash, accepted }) => {
                let vote = agree(from, self.own.hash, hash, &mut self.dissent);
                if vote.is_ok() && ballot_of(accepted.as_ref()) > ballot_of(earlier.as_ref()) {
                    *earlier = accepted;
                }
                vote
            }
            Ok(PredictReply::Outbid(by)) => Err(Loss::Outbid(by)),
            Ok(PredictReply::WrongEpoch { current }) => Err(Loss::WrongEpoch { current }),
            Ok(PredictReply::CannotFollow(why)) => Err(Loss::CannotFollow(why)),
            Err(Unreachable) => Err(Loss::NoMajority),
        };
        self.count(vote)
    }

    /// Takes an acceptor's answer to the request to accept; only its first one counts.
    pub fn on_accept(
        &mut self,
        from: &NodeId,
        reply: Result<AcceptReply, Unreachable>,
    ) -> ProposerStep {
        if !matches!(self.phase, Phase::Accepting { .. }) || !self.poll.admits(from) {
            return ProposerStep::Wait;
        }
        let vote = match reply {
            Ok(AcceptReply::Accepted) => Ok(()),
            Ok(AcceptReply::Outbid(by)) => Err(Loss::Outbid(by)),
            Ok(AcceptReply::WrongEpoch { current }) => Err(Loss::WrongEpoch { current }),
            Ok(AcceptReply::HashDiffers { hash }) => {
                agree(from, self.next.hash(), hash, &mut self.dissent)
            }
            Ok(AcceptReply::CannotFollow(why)) => Err(Loss::CannotFollow(why)),
            Err(Unreachable) => Err(Loss::NoMajority),
        };
        self.count(vote)
    }

    /// Counts a vote, and advances if it decides the phase.
    fn count(&mut self, vote: Result<(), Loss>) -> ProposerStep {
        let Some(decided) = self.poll.count(vote, self.ring.epoch) else {
            return ProposerStep::Wait;
        };
        match (decided, std::mem::replace(&mut self.phase, Phase::Ended)) {
            (Err(why), _) => ProposerStep::Lost(why),
            (Ok(()), Phase::Predicting { earlier }) => self.start_accepting(earlier),
            (Ok(()), Phase::Accepting { mine }) => ProposerStep::Committed {
                ring: Box::new(self.next.clone()),
                mine,
            },
            (Ok(()), Phase::Ended) => ProposerStep::Wait,
        }
    }

    /// Begins the second phase. An earlier accepted proposal may have been chosen, so it takes
    /// precedence.
    fn start_accepting(&mut self, earlier: Option<Accepted>) -> ProposerStep {
        let chosen = match earlier.map(|earlier| self.adopt(earlier)) {
            Some(Ok(proposal)) => proposal,
            Some(Err(why)) => return ProposerStep::Lost(why),
            None => self.own.clone(),
        };
        self.poll = Poll::of(self.ring.voters());
        self.phase = Phase::Accepting {
            mine: chosen == self.own,
        };
        ProposerStep::Accept(chosen)
    }

    fn adopt(&mut self, earlier: Accepted) -> Result<Proposal, Loss> {
        let Accepted { ballot, proposal } = earlier;
        self.next = plan(Some(&self.ring), &proposal.change).map_err(Loss::CannotFollow)?;
        let own = self.next.hash();
        agree(&ballot.proposer, own, proposal.hash, &mut self.dissent)?;
        Ok(proposal)
    }
}

fn ballot_of(accepted: Option<&Accepted>) -> Option<&Ballot> {
    accepted.map(|a| &a.ballot)
}

fn agree(
    node: &NodeId,
    own: RingHash,
    theirs: RingHash,
    dissent: &mut Vec<(NodeId, RingHash)>,
) -> Result<(), Loss> {
    if own == theirs {
        return Ok(());
    }
    dissent.push((node.clone(), theirs));
    Err(Loss::HashesDiffer {
        node: node.clone(),
        own,
        theirs,
    })
}

/// One phase's votes.
#[derive(Debug, Clone)]
struct Poll {
    silent: Vec<NodeId>,
    majority: usize,
    votes: usize,
    loss: Loss,
}

impl Poll {
    fn of<'a>(voters: impl Iterator<Item = &'a Member>) -> Self {
        let silent: Vec<NodeId> = voters.map(|m| m.id.clone()).collect();
        Self {
            majority: silent.len() / 2 + 1,
            silent,
            votes: 0,
            loss: Loss::NoMajority,
        }
    }

    /// Whether this is an acceptor's first reply.
    fn admits(&mut self, from: &NodeId) -> bool {
        let known = self.silent.iter().position(|id| id == from);
        known.map(|i| self.silent.swap_remove(i)).is_some()
    }

    /// Counts a vote, and returns the phase's result once it is certain.
    fn count(&mut self, vote: Result<(), Loss>, epoch: u64) -> Option<Result<(), Loss>> {
        match vote {
            Ok(()) => self.votes += 1,
            Err(Loss::WrongEpoch { current }) if current > epoch => {
                return Some(Err(Loss::WrongEpoch { current }));
            }
            Err(Loss::WrongEpoch { .. }) => {}
            Err(loss) if rank(&loss) > rank(&self.loss) => self.loss = loss,
            Err(_less_informative) => {}
        }
        if self.votes >= self.majority {
            Some(Ok(()))
        } else if self.votes + self.silent.len() < self.majority {
            Some(Err(self.loss.clone()))
        } else {
            None
        }
    }
}

/// Ranks reasons by how informative they are. The higher of two ballots ranks higher.
fn rank(loss: &Loss) -> (u8, Option<&Ballot>) {
    match loss {
        Loss::NoMajority => (0, None),
        Loss::Outbid(by) => (1, Some(by)),
        Loss::CannotFollow(_) => (2, None),
        Loss::HashesDiffer { .. } => (3, None),
        Loss::WrongEpoch { .. } => (4, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, join, ring};
    use crate::dynamo::ring::Level;

    fn ballot(round: u64, proposer: &str) -> Ballot {
        Ballot {
            round,
            proposer: id(proposer),
        }
    }

    fn proposer(change: Change) -> Proposer {
        let ring = Arc::new(ring(&["n1", "n2", "n3"]));
        Proposer::new(ring, ballot(2, "n5"), change).unwrap()
    }

    fn promised(hash: RingHash) -> PredictReply {
        let accepted = None;
        PredictReply::Promised { hash, accepted }
    }

    #[test]
    fn a_ring_that_awaits_its_level_takes_changes_of_members_but_no_newer_rule() {
        let early = Arc::new(ring(&["n1"]).at_level(Level::Handover));
        let refusal = |change| Proposer::new(early.clone(), ballot(2, "n1"), change).err();
        let strong = Change::Strong("x".into());
        assert_eq!(refusal(strong), Some(PlanError::LacksStrongLevel));
        assert_eq!(refusal(join("n2")), None);
    }

    #[test]
    fn an_attempt_ends_as_soon_as_its_majority_is_certain_or_impossible() {
        let own = proposer(join("n5")).own;
        let yes = || Ok(promised(own.hash));
        let outbid = |round| Ok(PredictReply::Outbid(ballot(round, "n9")));
        let epoch = |current| Ok(PredictReply::WrongEpoch { current });
        let silent = || Err(Unreachable);
        let unfit = || Ok(PredictReply::CannotFollow(PlanError::StillMoving));
        let fails = |why| ProposerStep::Lost(why);
        let cases = [
            (vec![yes()], ProposerStep::Wait),
            (vec![yes(), yes()], ProposerStep::Accept(own.clone())),
            (
                vec![yes(), outbid(3), yes()],
                ProposerStep::Accept(own.clone()),
            ),
            (vec![silent()], ProposerStep::Wait),
            (vec![silent(), silent()], fails(Loss::NoMajority)),
            (
                vec![silent(), outbid(3)],
                fails(Loss::Outbid(ballot(3, "n9"))),
            ),
            (
                vec![outbid(4), outbid(3)],
                fails(Loss::Outbid(ballot(4, "n9"))),
            ),
            (vec![epoch(0), epoch(0)], fails(Loss::NoMajority)),
            (vec![epoch(5)], fails(Loss::WrongEpoch { current: 5 })),
            (
                vec![unfit(), outbid(3)],
                fails(Loss::CannotFollow(PlanError::StillMoving)),
            ),
        ];
        for (replies, expected) in cases {
            let row = format!("{replies:?}");
            let mut proposer = proposer(join("n5"));
            let mut last = ProposerStep::Wait;
            for (from, reply) in ["n1", "n2", "n3"].into_iter().zip(replies) {
                assert_eq!(last, ProposerStep::Wait, "{row}");
                last = proposer.on_predict(&id(from), reply);
            }
            assert_eq!(last, expected, "{row}");
        }
    }

    #[test]
    fn only_the_first_answer_of_an_acceptor_counts_and_nobody_elses() {
        let mut p = proposer(join("n5"));
        let hash = p.proposal().hash;
        for from in ["n1", "n1", "n4", "n5"] {
            assert_eq!(
                p.on_predict(&id(from), Ok(promised(hash))),
                ProposerStep::Wait
            );
        }
        let accept = ProposerStep::Accept(p.proposal().clone());
        assert_eq!(p.on_predict(&id("n2"), Ok(promised(hash))), accept);
        assert_eq!(
            p.on_predict(&id("n3"), Ok(promised(hash))),
            ProposerStep::Wait
        );
        for from in ["n1", "n1", "n4"] {
            assert_eq!(
                p.on_accept(&id(from), Ok(AcceptReply::Accepted)),
                ProposerStep::Wait
            );
        }
        let step = p.on_accept(&id("n3"), Ok(AcceptReply::Accepted));
        assert!(
            matches!(step, ProposerStep::Committed { mine: true, .. }),
            "{step:?}"
        );
        assert_eq!(p.on_accept(&id("n2"), Err(Unreachable)), ProposerStep::Wait);
    }

    #[test]
    fn the_proposal_with_the_highest_accepted_ballot_is_finished_first() {
        let mut p = proposer(join("n5"));
        let hash = p.proposal().hash;
        let accepted = |round, name: &str| {
            let proposal = proposer(join(name)).own;
            let ballot = ballot(round, name);
            Some(Accepted { ballot, proposal })
        };
        let (old, new) = (accepted(1, "n7"), accepted(1, "n8"));
        for (from, accepted) in [("n1", new), ("n2", old)] {
            let step = p.on_predict(&id(from), Ok(PredictReply::Promised { hash, accepted }));
            if from == "n2" {
                assert_eq!(step, ProposerStep::Accept(proposer(join("n8")).own));
            }
        }
        p.on_accept(&id("n1"), Ok(AcceptReply::Accepted));
        let step = p.on_accept(&id("n2"), Ok(AcceptReply::Accepted));
        let ProposerStep::Committed { ring, mine } = step else {
            panic!("{step:?}")
        };
        assert!(!mine && ring.member(&id("n8")).is_some());
    }

    #[test]
    fn seed_defect_18_a_failed_or_different_prediction_never_counts_as_equal() {
        for replies in [
            [Err(Unreachable), Err(Unreachable)],
            [Ok(promised(RingHash(0))), Ok(promised(RingHash(0)))],
            [Err(Unreachable), Ok(promised(RingHash(0)))],
        ] {
            let row = format!("{replies:?}");
            let mut p = proposer(join("n5"));
            let own = p.proposal().hash;
            let differs = replies.iter().filter(|r| r.is_ok()).count();
            let [first, second] = replies;
            assert_eq!(p.on_predict(&id("n1"), first), ProposerStep::Wait, "{row}");
            let step = p.on_predict(&id("n2"), second);
            let theirs = RingHash(0);
            match &step {
                ProposerStep::Lost(Loss::NoMajority) => assert_eq!(differs, 0, "{row}"),
                ProposerStep::Lost(Loss::HashesDiffer {
                    own: o, theirs: t, ..
                }) => {
                    assert_eq!((*o, *t), (own, theirs), "{row}");
                }
                ProposerStep::Wait
                | ProposerStep::Accept(_)
                | ProposerStep::Committed { .. }
                | ProposerStep::Lost(_) => {
                    panic!("{row}: {step:?}")
                }
            }
            assert_eq!(p.dissent().len(), differs, "{row}");
        }
    }

    #[test]
    fn an_acceptor_that_computes_another_ring_does_not_accept() {
        let mut p = proposer(join("n5"));
        let own = p.proposal().hash;
        p.on_predict(&id("n1"), Ok(promised(own)));
        p.on_predict(&id("n2"), Ok(promised(own)));
        let theirs = RingHash(0);
        let reply = Ok(AcceptReply::HashDiffers { hash: theirs });
        p.on_accept(&id("n1"), reply);
        let node = id("n1");
        assert_eq!(
            p.on_accept(&id("n2"), Err(Unreachable)),
            ProposerStep::Lost(Loss::HashesDiffer { node, own, theirs })
        );
    }
}
