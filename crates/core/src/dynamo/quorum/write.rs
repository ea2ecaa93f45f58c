//! Counting the acknowledgements of a write, in both owner sets while a partition moves.
//!
//! Every owner is a slot, filled by the owner itself or by a fallback that keeps a hint for it. No
//! fallback stands in two slots, so W filled slots are W nodes.

use std::collections::VecDeque;

use super::{Acks, Decision, Fault, Objection, Shortfall, needed_of};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::Placement;

/// The quorum of one write.
#[derive(Debug)]
pub struct WriteQuorum {
    sets: Vec<OwnerCount>,
    /// One per owner, old or new, in the order of [`Placement::writers`].
    slots: Vec<Slot>,
    /// Unassigned fallbacks, the nearest first.
    spare: VecDeque<NodeId>,
    /// Whether an owner knows a rival of the write. Fallbacks then no longer count.
    has_rival: bool,
}

#[derive(Debug)]
struct OwnerCount {
    is_incoming: bool,
    owners: usize,
    needed: usize,
}

type Outcome = Result<(), Fault>;

#[derive(Debug)]
struct Slot {
    owner: NodeId,
    /// Whether the owner is in the current set, and whether in the incoming one.
    is_current: bool,
    is_incoming: bool,
    home: Option<Outcome>,
    /// The last assigned fallback, and its outcome.
    fallback: Option<(NodeId, Option<Outcome>)>,
    /// Whether the owner receives the write without counting for the quorum.
    discounted: bool,
}

impl Slot {
    fn fallback_outcome(&self) -> Option<Outcome> {
        self.fallback.as_ref().and_then(|(_, outcome)| *outcome)
    }

    fn is_home(&self) -> bool {
        self.home == Some(Ok(()))
    }

    fn is_filled(&self) -> bool {
        self.is_home() || self.fallback_outcome() == Some(Ok(()))
    }

    /// Whether a fallback has acknowledged, or its outcome is pending.
    fn has_fallback(&self) -> bool {
        self.fallback
            .as_ref()
            .is_some_and(|(_, outcome)| outcome.is_none_or(|o| o.is_ok()))
    }

    /// Whether no pending call can fill it.
    fn is_lost(&self) -> bool {
        matches!(self.home, Some(Err(_))) && !self.has_fallback()
    }
}

impl WriteQuorum {
    /// W of the owners and, while the partition moves, W of the incoming owners too; W is clamped
    /// to the size of each set.
    pub fn new(placement: &Placement, w: usize) -> Self {
        let incoming = placement.incoming.as_ref();
        let sets = std::iter::once((false, &placement.owners)).chain(incoming.map(|o| (true, o)));
        let count = |(is_incoming, owners): (bool, &Vec<NodeId>)| OwnerCount {
            is_incoming,
            owners: owners.len(),
            needed: needed_of(w, owners),
        };
        let slot = |owner: &NodeId| Slot {
            owner: owner.clone(),
            is_current: placement.owners.contains(owner),
            is_incoming: incoming.is_some_and(|owners| owners.contains(owner)),
            home: None,
            fallback: None,
            discounted: false,
        };
        Self {
            sets: sets.map(count).collect(),
            slots: placement.writers().map(slot).collect(),
            spare: VecDeque::new(),
            has_rival: false,
        }
    }

    /// Excludes the acknowledgements of owners that are recovering lost records. A node that does
    /// not know of the loss may still read from the owner's earlier process, which lacks this
    /// write. By the end of recovery, enough nodes know.
    pub fn discount(&mut self, is_discounted: impl Fn(&NodeId) -> bool) {
        for slot in &mut self.slots {
            slot.discounted = is_discounted(&slot.owner);
        }
    }

    /// Registers the available fallbacks, the nearest first.
    pub fn add_fallbacks(&mut self, fallbacks: impl IntoIterator<Item = NodeId>) {
        self.spare.extend(fallbacks);
    }

    /// How many fallbacks are left.
    pub fn spare(&self) -> usize {
        self.spare.len()
    }

    /// The first owner whose slot is not filled and has no fallback.
    pub fn vacancy(&self) -> Option<&NodeId> {
        let vacant = |slot: &&Slot| !slot.is_filled() && !slot.has_fallback();
        self.slots.iter().find(vacant).map(|slot| &slot.owner)
    }

    /// Assigns the next fallback to an owner, and expects its outcome. `None` if none is left or
    /// the slot needs none.
    pub fn assign_fallback(&mut self, owner: &NodeId) -> Option<NodeId> {
        let slot = self.slots.iter_mut().find(|slot| slot.owner == *owner)?;
        if slot.is_filled() || slot.has_fallback() {
            return None;
        }
        let fallback = self.spare.pop_front()?;
        slot.fallback = Some((fallback.clone(), None));
        Some(fallback)
    }

    /// Notes an owner's outcome. A later outcome of the same owner replaces a fault, never an
    /// acknowledgement. An owner that objects has the write, and does not count.
    pub fn record(&mut self, node: &NodeId, outcome: Outcome) -> Decision {
        let slot = self.slots.iter_mut().find(|slot| slot.owner == *node);
        if let Some(slot) = slot.filter(|slot| !slot.is_home()) {
            if let Err(Fault::Objects(objection)) = outcome {
                slot.home = Some(Ok(()));
                slot.discounted = true;
                self.has_rival |= objection == Objection::Rival;
            } else {
                slot.home = Some(outcome);
            }
        }
        self.decide()
    }

    /// Records the outcome of a fallback that was assigned to an owner.
    pub fn record_hint(&mut self, owner: &NodeId, node: &NodeId, outcome: Outcome) -> Decision {
        let slots = self.slots.iter_mut().filter(|slot| slot.owner == *owner);
        for (fallback, known) in slots.filter_map(|slot| slot.fallback.as_mut()) {
            if fallback == node && known.is_none_or(|known| known.is_err()) {
                *known = Some(outcome);
            }
        }
        self.decide()
    }

    /// Whether the owner or its fallback has acknowledged.
    pub fn is_filled(&self, owner: &NodeId) -> bool {
        self.slot(owner).is_some_and(Slot::is_filled)
    }

    /// The outcome of the owner itself, if it has one yet.
    pub fn outcome(&self, owner: &NodeId) -> Option<Result<(), Fault>> {
        self.slot(owner).and_then(|slot| slot.home)
    }

    /// Whether the quorum is met, out of reach, or open.
    pub fn decide(&self) -> Decision {
        let mut decision = Decision::Done;
        for set in &self.sets {
            let got = self.count(set, |slot| self.counts(slot));
            let excluded = self.count(set, |slot| self.excludes(slot));
            let vacant = self.count(set, |slot| slot.is_lost() && !self.excludes(slot));
            let lost = excluded + vacant.saturating_sub(self.spare.len());
            if set.owners - lost < set.needed {
                let needed = set.needed;
                return Decision::Failed(Shortfall { needed, got });
            }
            if got < set.needed {
                decision = Decision::Wait;
            }
        }
        decision
    }

    /// Whether an owner has reported a rival of the write.
    pub fn has_rival(&self) -> bool {
        self.has_rival
    }

    /// Whether the quorum counts hints while reachable owners may yet acknowledge. Waiting for
    /// these is better: an owner that returns may be read before it has got its hints, and then the
    /// owners that are read with it must have the write.
    pub fn may_do_without_hints(&self, is_reachable: impl Fn(&NodeId) -> bool) -> bool {
        let may_come = |slot: &Slot| {
            !slot.discounted
                && slot.home.is_none()
                && !slot.has_fallback()
                && is_reachable(&slot.owner)
        };
        let mut is_hinted = false;
        for set in &self.sets {
            let home = self.count(set, |slot| slot.is_home() && !slot.discounted);
            let missing = set.needed.saturating_sub(home);
            if missing > 0 && missing > self.count(set, may_come) {
                return false;
            }
            is_hinted |= missing > 0;
        }
        is_hinted
    }

    /// Whether the reachable owners can meet the quorum.
    pub fn foresee(&self, is_reachable: impl Fn(&NodeId) -> bool) -> Decision {
        for set in &self.sets {
            let counts = |slot: &Slot| !slot.discounted && is_reachable(&slot.owner);
            let got = self.count(set, counts);
            if got < set.needed {
                let needed = set.needed;
                return Decision::Failed(Shortfall { needed, got });
            }
        }
        self.decide()
    }

    /// The replicas that have acknowledged so far.
    pub fn acks(&self) -> Acks {
        let mut home = self.sets.iter().map(|set| self.count(set, Slot::is_home));
        let is_hinted = |slot: &&Slot| slot.is_filled() && !slot.is_home();
        Acks {
            home: home.next().unwrap_or_default(),
            incoming: home.next(),
            hinted: self.slots.iter().filter(is_hinted).count(),
        }
    }

    /// The faults so far, of owners and fallbacks.
    pub fn faults(&self) -> impl Iterator<Item = Fault> + '_ {
        let outcomes = |slot: &Slot| [slot.home, slot.fallback_outcome()];
        let outcomes = self.slots.iter().flat_map(outcomes);
        outcomes.flatten().filter_map(Result::err)
    }

    /// The count of the owner set that lacks the most acknowledgements.
    pub fn shortfall(&self) -> Shortfall {
        let of = |s: &OwnerCount| Shortfall {
            needed: s.needed,
            got: self.count(s, |slot| self.counts(slot)),
        };
        let missing = |s: &Shortfall| s.needed.saturating_sub(s.got);
        self.sets
            .iter()
            .map(of)
            .max_by_key(missing)
            .unwrap_or(Shortfall { needed: 1, got: 0 })
    }

    /// The owners that lack the write, and for which no node has a hint.
    pub fn missing(&self) -> Vec<NodeId> {
        let missing = self.slots.iter().filter(|slot| !slot.is_filled());
        missing.map(|slot| slot.owner.clone()).collect()
    }

    /// The nodes that could keep one more hint: the fallbacks left, then the owners that
    /// acknowledged.
    pub fn keepers(&self) -> impl Iterator<Item = &NodeId> {
        let home = self.slots.iter().filter(|slot| slot.is_home());
        self.spare.iter().chain(home.map(|slot| &slot.owner))
    }

    /// Whether a slot does not count, however it is filled.
    fn excludes(&self, slot: &Slot) -> bool {
        slot.discounted || self.has_rival && !slot.is_home() && slot.fallback.is_some()
    }

    fn counts(&self, slot: &Slot) -> bool {
        slot.is_filled() && !self.excludes(slot)
    }

    fn slot(&self, owner: &NodeId) -> Option<&Slot> {
        self.slots.iter().find(|slot| slot.owner == *owner)
    }

    fn count(&self, set: &OwnerCount, which: impl Fn(&Slot) -> bool) -> usize {
        let is_in_set = |slot: &&Slot| {
            if set.is_incoming {
                slot.is_incoming
            } else {
                slot.is_current
            }
        };
        let slots = self.slots.iter().filter(is_in_set);
        slots.filter(|slot| which(slot)).count()
    }
}

#[cfg(test)]
mod tests;
