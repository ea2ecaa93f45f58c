//! The phase in which the coordinator collects the copies of a majority.
//!
//! A read answers if a majority has the same stamp at first hand. Every later state then builds on that one. Without the
//! mark, repair could spread the write of a dead holder to a majority, and a later term would still replace it.
//! Otherwise the read sends the highest state to the owners as a fenced write, if that state's term is still running.
//! If it is not, or if a value seems to have expired, the holder settles the key and the read begins again.

use std::time::Duration;

use super::{
    CHECK_EVERY, CopyDetail, CopyHeader, HolderVisit, StrongCommand, StrongGoal, StrongKnowledge,
    StrongPhase, StrongStep, acks_of, checked_version,
};
use crate::dynamo::coordinator::{Failure, ReadAnswer};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::quorum::{Acks, Fault, LockRefusal};
use crate::dynamo::record::{State, Wanted, sync};
use crate::dynamo::ring::{Placement, Ring};
use crate::dynamo::version::{Term, WriteStamp};

use crate::dynamo::update::{AppliedWrite, IntentStep, LockStep};

/// An owner is slow after this many times the delay of a hedge.
const SLOW_AFTER: u32 = 2;

/// An intent usually ends within this time. A read that has waited longer asks the holder whether it is abandoned.
const INTENT_TIME: Duration = Duration::from_millis(50);

/// For this long, the comparison of a huge key waits for all owners that are not lost.
const ALL_OWNERS_TIME: Duration = Duration::from_millis(500);

#[derive(Debug)]
enum SurveyPurpose {
    Read,
    /// This node's own stamp tells whether the holder of this term will need a comparison.
    Probe(Term, NodeId),
    /// The holder of this term completes the majority.
    Comparison(Term, NodeId),
}

#[derive(Debug)]
struct OwnerCopy {
    owner: NodeId,
    header: CopyHeader,
    /// `None` if another copy with the same stamp has brought the state.
    state: Option<State>,
    /// Whether the state has all that the request needs.
    is_full: bool,
}

/// The copies of one attempt.
#[derive(Debug)]
pub(super) struct CopySurvey {
    purpose: SurveyPurpose,
    /// The owners that may still be asked, the preferred one last.
    unasked: Vec<NodeId>,
    /// The owners whose replies are pending, each with whether it was asked for all that the request needs.
    awaited: Vec<(NodeId, bool)>,
    copies: Vec<OwnerCopy>,
    /// The owners that have answered with a fault.
    failed: Vec<NodeId>,
}

impl CopySurvey {
    pub(super) fn needs_state(&self, stamp: WriteStamp) -> bool {
        match &self.purpose {
            SurveyPurpose::Probe(term, _) => stamp.term != *term,
            SurveyPurpose::Read | SurveyPurpose::Comparison(..) => {
                stamp == WriteStamp::NONE || self.full(stamp).is_none()
            }
        }
    }

    /// The place of a copy with this stamp that has all that the request needs.
    fn full(&self, stamp: WriteStamp) -> Option<usize> {
        (self.copies.iter())
            .position(|it| it.header.stamp == stamp && it.is_full && it.state.is_some())
    }

    fn has_replied(&self, owner: &NodeId) -> bool {
        let is_holder = matches!(&self.purpose, SurveyPurpose::Probe(_, it) | SurveyPurpose::Comparison(_, it) if it == owner);
        is_holder || self.copies.iter().any(|it| it.owner == *owner)
    }

    fn has_at_first_hand(&self, owner: &NodeId, stamp: WriteStamp) -> bool {
        let mut own = self.copies.iter().filter(|it| it.owner == *owner);
        own.any(|it| it.header.stamp == stamp && it.header.is_first_hand)
    }

    /// The stamp that a majority has at first hand.
    fn settled(&self, placement: &Placement) -> Option<WriteStamp> {
        let mut stamps = self.copies.iter().map(|it| it.header.stamp);
        stamps.find(|stamp| placement.has_majority(|id| self.has_at_first_hand(id, *stamp)))
    }

    fn highest(&self) -> WriteStamp {
        let stamps = self.copies.iter().map(|it| it.header.stamp);
        stamps.max().unwrap_or_default()
    }
}

impl<K: StrongKnowledge> StrongStep<'_, K> {
    fn survey(&self, ring: &Ring, purpose: SurveyPurpose) -> CopySurvey {
        let placement = ring.placement(self.request.partition());
        let mut unasked = match placement.incoming {
            None => self.node.for_reading(&placement.owners),
            Some(_) => self
                .node
                .for_reading(&placement.writers().cloned().collect::<Vec<_>>()),
        };
        unasked.retain(|id| !self.node.has_lost(id));
        unasked.reverse();
        CopySurvey {
            purpose,
            unasked,
            awaited: Vec::new(),
            copies: Vec::new(),
            failed: Vec::new(),
        }
    }

    pub(super) fn read(&mut self, ring: &Ring) -> StrongPhase {
        let survey = self.survey(ring, SurveyPurpose::Read);
        self.ask_majority(survey, ring)
    }

    /// Fetches what the holder probably needs, and then calls it. A node that owns the key first looks at its own copy,
    /// which costs no message. Any other node first tries without a comparison.
    pub(super) fn compare_for(&mut self, ring: &Ring, term: Term, holder: NodeId) -> StrongPhase {
        let me = &self.request.view.me;
        // These steps follow a write of the same term, or need no record.
        let is_current = self.request.operation.lock_step().is_some_and(|step| {
            step.is_about_lease()
                || matches!(
                    step,
                    LockStep::Intent(
                        IntentStep::Commit { .. } | IntentStep::End { .. } | IntentStep::Forget(_)
                    )
                )
        });
        if self.request.detail > CopyDetail::Least {
            let mut survey = self.survey(ring, SurveyPurpose::Comparison(term, holder.clone()));
            survey.unasked.retain(|id| *id != holder);
            return self.go_on(survey, ring);
        } else if is_current || !ring.placement(self.request.partition()).involves(me) {
            return self.decide(ring, (term, holder), None);
        }
        let mut survey = CopySurvey {
            purpose: SurveyPurpose::Probe(term, holder),
            unasked: vec![me.clone()],
            awaited: Vec::new(),
            copies: Vec::new(),
            failed: Vec::new(),
        };
        self.ask_next(&mut survey);
        self.waiting(StrongPhase::Looking(survey), CHECK_EVERY)
    }

    /// Returns whether an owner was left to ask.
    fn ask_next(&mut self, survey: &mut CopySurvey) -> bool {
        let Some(owner) = survey.unasked.pop() else {
            return false;
        };
        let asks_all = self.request.detail == CopyDetail::Full;
        let is_first = survey.awaited.is_empty() && survey.copies.is_empty();
        let (wanted, is_full) = match (&survey.purpose, &self.request.goal) {
            (SurveyPurpose::Probe(..), _) => (Wanted::Context, false),
            (SurveyPurpose::Read, StrongGoal::Read(wanted)) if asks_all || is_first => {
                (wanted.clone(), true)
            }
            (SurveyPurpose::Comparison(..), _) if asks_all => (Wanted::Whole, true),
            // A small record comes whole all the same.
            _ => (Wanted::Entries(Vec::new()), false),
        };
        self.request.note_call(&owner);
        survey.awaited.push((owner.clone(), is_full));
        let round = self.request.round;
        self.out.push(StrongCommand::Look {
            round,
            owner,
            wanted,
        });
        true
    }

    /// Asks as many owners as a majority still needs.
    fn ask_majority(&mut self, mut survey: CopySurvey, ring: &Ring) -> StrongPhase {
        let placement = ring.placement(self.request.partition());
        let may_reply = |survey: &CopySurvey, id: &NodeId| {
            survey.has_replied(id) || survey.awaited.iter().any(|(it, _)| it == id)
        };
        while !placement.has_majority(|id| may_reply(&survey, id)) {
            if !self.ask_next(&mut survey) {
                return self.pause();
            }
        }
        let slow = SLOW_AFTER * self.node.hedge_delay();
        self.waiting(StrongPhase::Looking(survey), slow)
    }

    /// Gives up on the owners that are lost, and asks one more if the others are slow.
    pub(super) fn hedge(&mut self, mut survey: CopySurvey) -> StrongPhase {
        let (node, Some(ring)) = (self.node, self.ring()) else {
            return self.pause();
        };
        if node.view().epoch() != ring.epoch {
            return self.attempt();
        }
        let awaited = survey.awaited.len();
        survey.awaited.retain(|(id, _)| !node.has_lost(id));
        // The wait for all owners of a huge key may be over.
        let has_majority = ring
            .placement(self.request.partition())
            .has_majority(|id| survey.has_replied(id));
        if survey.awaited.len() < awaited
            || has_majority && matches!(survey.purpose, SurveyPurpose::Comparison(..))
        {
            return self.go_on(survey, &ring);
        }
        let is_stuck = survey.awaited.iter().any(|(id, _)| !node.prefers(id));
        if !survey.unasked.is_empty() && (is_stuck || node.may_hedge()) {
            self.ask_next(&mut survey);
        }
        self.waiting(
            StrongPhase::Looking(survey),
            node.elapsed().min(CHECK_EVERY),
        )
    }

    pub(super) fn looked(
        &mut self,
        mut survey: CopySurvey,
        owner: NodeId,
        outcome: Result<(CopyHeader, Option<State>), Fault>,
    ) -> StrongPhase {
        let Some(ring) = self.ring() else {
            return self.pause();
        };
        let asked = survey.awaited.extract_if(.., |(id, _)| *id == owner).next();
        survey
            .failed
            .extend(outcome.is_err().then(|| owner.clone()));
        let mut copy = outcome.ok().map(|(header, state)| OwnerCopy {
            is_full: asked.is_some_and(|(_, is_full)| is_full)
                || state.as_ref().is_some_and(|it| !it.is_excerpt()),
            owner,
            header,
            state,
        });
        if let SurveyPurpose::Probe(term, holder) = survey.purpose {
            if copy.as_ref().is_some_and(|it| it.header.stamp.term == term) {
                return self.decide(&ring, (term, holder), None);
            }
            // A probe brings only a context, which is the whole state of an absent key.
            copy.take_if(|it| {
                it.owner == holder || !it.state.as_ref().is_some_and(State::is_empty)
            });
            survey = self.survey(&ring, SurveyPurpose::Comparison(term, holder.clone()));
            survey
                .unasked
                .retain(|id| *id != holder && copy.iter().all(|it| it.owner != *id));
        }
        if let SurveyPurpose::Comparison(term, _) = survey.purpose {
            // An owner without this promise could still accept a write of an earlier term.
            copy.take_if(|it| it.header.promise != term);
        }
        survey.copies.extend(copy);
        self.go_on(survey, &ring)
    }

    /// Whether a comparison goes on although it has a majority. The previous holder may have a write that no other owner
    /// has. If the new term left that write out, that holder would have to copy the whole of a huge key.
    fn awaits_other_copies(&self, survey: &CopySurvey, placement: &Placement) -> bool {
        let is_huge = |it: &OwnerCopy| it.state.as_ref().is_some_and(|it| it.huge().is_some());
        matches!(survey.purpose, SurveyPurpose::Comparison(..))
            && survey.copies.iter().any(is_huge)
            && self.node.elapsed() < ALL_OWNERS_TIME
            && (placement.owners.iter()).any(|id| {
                !survey.has_replied(id) && !survey.failed.contains(id) && !self.node.has_lost(id)
            })
    }

    fn go_on(&mut self, mut survey: CopySurvey, ring: &Ring) -> StrongPhase {
        let placement = ring.placement(self.request.partition());
        if !placement.has_majority(|id| survey.has_replied(id)) {
            return self.ask_majority(survey, ring);
        }
        if self.awaits_other_copies(&survey, placement) {
            if survey.awaited.is_empty() && !self.ask_next(&mut survey) {
                return self.pause();
            }
            return self.waiting(StrongPhase::Looking(survey), CHECK_EVERY);
        }
        if let SurveyPurpose::Comparison(term, holder) = survey.purpose {
            return self.compared(survey.copies, ring, (term, holder));
        }
        let (settled, highest) = (survey.settled(placement), survey.highest());
        let term = self.node.term(self.request.partition());
        let is_running = highest.term == term && term.era == ring.era();
        if settled.is_none() && !is_running {
            // The remaining owners may settle it without a write.
            if !survey.awaited.is_empty() || self.ask_next(&mut survey) {
                return self.waiting(StrongPhase::Looking(survey), CHECK_EVERY);
            }
            return self.visit_holder();
        }
        let stamp = settled.unwrap_or(highest);
        let holders = survey.copies.iter().map(|it| &it.owner);
        let holders: Vec<_> = holders
            .filter(|id| survey.has_at_first_hand(id, stamp))
            .cloned()
            .collect();
        // A copy that has no stamp and is not first-hand holds values that no majority has confirmed.
        survey
            .copies
            .retain(|it| it.header.is_first_hand || it.header.stamp > WriteStamp::NONE);
        let found = survey
            .full(stamp)
            .map(|place| survey.copies.swap_remove(place));
        let Some(OwnerCopy {
            owner,
            state: Some(state),
            ..
        }) = found
        else {
            if survey.awaited.iter().any(|(_, is_full)| *is_full)
                && self.request.detail < CopyDetail::Full
            {
                return self.waiting(StrongPhase::Looking(survey), CHECK_EVERY);
            }
            self.request.detail = CopyDetail::Full;
            return self.attempt();
        };
        if self.seems_expired(&state) {
            self.visit_holder()
        } else if settled.is_some() {
            let acks = acks_of(placement, |id| holders.contains(id));
            self.answer_read(state, acks).unwrap_or(StrongPhase::Done)
        } else {
            self.write_back(ring, state, owner, holders)
        }
    }

    /// Only the holder judges a lifetime. Once it has, the read shows whatever it has left.
    fn seems_expired(&self, state: &State) -> bool {
        let first = state.expiry_times().min();
        let is_over = |end| self.node.cluster_time().is_none_or(|now| end <= now);
        first.is_some_and(is_over) && self.request.visit == HolderVisit::Unneeded
    }

    pub(super) fn visit_holder(&mut self) -> StrongPhase {
        let is_again = self.request.visit == HolderVisit::Made;
        self.request.visit = HolderVisit::Due;
        if is_again {
            self.pause()
        } else {
            self.attempt()
        }
    }

    /// Answers with a state that a majority has. Returns the next phase instead if the read must wait for an intent.
    pub(super) fn answer_read(&mut self, mut state: State, acks: Acks) -> Option<StrongPhase> {
        let request = &mut *self.request;
        if let Some(version) = checked_version(&request.operation) {
            let is_unchanged = state.strong_version() == version;
            // The transaction may have read a state that only the holder has.
            if !is_unchanged && request.visit == HolderVisit::Unneeded {
                return Some(self.visit_holder());
            }
            self.out.push(if is_unchanged && state.intent().is_none() {
                StrongCommand::AnswerWrite(request.operation.answer(
                    AppliedWrite::unchanged(Vec::new()),
                    request.anonymous,
                    acks,
                ))
            } else {
                StrongCommand::Fail(Failure::Locked(LockRefusal::Lost))
            });
            return None;
        }
        // An intent that came after the read began lies on a value that the key had during the read.
        if let Some(intent) = state.intent()
            && request.visit != HolderVisit::Made
            && *request.met_intent.get_or_insert(intent.id) == intent.id
        {
            return Some(if self.node.elapsed() < INTENT_TIME {
                self.pause()
            } else {
                self.visit_holder()
            });
        }
        state.ledger = None;
        self.out
            .push(StrongCommand::AnswerRead(ReadAnswer::of(state, acks)));
        None
    }

    /// Takes the highest state of the copies to the holder. States from before the rule are merged.
    fn compared(
        &mut self,
        copies: Vec<OwnerCopy>,
        ring: &Ring,
        holder: (Term, NodeId),
    ) -> StrongPhase {
        let highest = copies
            .iter()
            .map(|it| it.header.stamp)
            .max()
            .unwrap_or_default();
        let is_settled =
            (copies.iter()).all(|it| it.header.stamp == highest && it.header.is_first_hand);
        let copies = copies.into_iter().filter(|it| it.header.stamp == highest);
        let states: Vec<State> = copies.filter_map(|it| it.state).collect();
        if highest == WriteStamp::NONE && states.len() > 1 && states.iter().any(State::is_excerpt) {
            self.request.detail = CopyDetail::Full;
            return self.attempt();
        }
        let state = states.into_iter().reduce(|a, b| sync(&a, &b));
        self.decide(ring, holder, Some((state.unwrap_or_default(), is_settled)))
    }
}
