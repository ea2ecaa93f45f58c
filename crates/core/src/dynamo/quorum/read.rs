//! Counting and merging the replies to a read.
//!
//! After its flip, a moving partition is read from its incoming owners. A quorum of the previous
//! owners must also confirm the ring, with a record or by reporting the flip. The reason: a move
//! may be cancelled after the flip, and writes then need only the previous owners. W of those know
//! the newer ring and no longer confirm this one. So one of the two quorums always overlaps the
//! next ring's writes (as in the joint consensus of Ongaro and Ousterhout, 2014).

#[cfg(test)]
mod tests;

use std::borrow::Cow;

use super::{Acks, Decision, Fault, Shortfall, WriteQuorum, needed_of};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::record::{State, sync};
use crate::dynamo::ring::{OwnerSet, Placement};

/// The quorum of one read.
#[derive(Debug, Default)]
pub struct ReadQuorum {
    /// The owners that are read.
    read: Count,
    /// If the incoming owners are read: the previous owners, which confirm the ring.
    before: Option<Count>,
    /// The owners that are read and have replied, and whether each has all of the merged state.
    replies: Vec<(NodeId, bool)>,
    /// How many previous owners have confirmed the ring themselves.
    confirmed: usize,
    /// Replies of fallbacks.
    hinted: usize,
    faults: Vec<Fault>,
    has_busy_owner: bool,
    merged: Option<State>,
    /// Whether an excerpt and another reply each have writes that the other lacks.
    is_torn: bool,
}

/// Whether a reply has all that the merged state has.
fn is_current(reply: &State, merged: &State) -> bool {
    if reply.is_excerpt() || merged.is_excerpt() {
        reply.context == merged.context
    } else {
        reply == merged
    }
}

/// The outcomes in one owner set. A fallback counts as its owner.
#[derive(Debug, Default)]
struct Count {
    owners: Vec<NodeId>,
    needed: usize,
    /// The owners that have replied. One whose fallback has replied as well counts once.
    got: Vec<NodeId>,
    /// Outcomes that can still come.
    open: usize,
    /// How many have been asked, and how many should have been by now.
    asked: usize,
    wanted: usize,
}

/// The write-back of a strict read. Enough owners must hold its result that every later strict read
/// with the same quorum overlaps one of them.
#[derive(Debug)]
pub struct WriteBack {
    /// Counts the owners that hold the state, including those that replied with it.
    pub quorum: WriteQuorum,
    /// The owners, old and new, that are not known to hold it.
    pub missing: Vec<NodeId>,
    /// The state to write back.
    pub merged: State,
    /// Whether the write-back is needed. It is if the replies differ. During a move, equal replies
    /// are not enough, since later reads may ask the other owner set.
    pub is_owed: bool,
}

impl Count {
    /// Needs R of these owners; R is clamped to their number.
    fn new(owners: &[NodeId], r: usize) -> Self {
        let needed = needed_of(r, owners);
        Self {
            owners: owners.to_vec(),
            needed,
            got: Vec::new(),
            open: owners.len(),
            asked: 0,
            wanted: needed,
        }
    }

    fn has(&self, owner: &NodeId) -> bool {
        self.owners.contains(owner)
    }

    fn is_met(&self) -> bool {
        self.got.len() >= self.needed
    }

    fn note(&mut self, owner: &NodeId, counts: bool) {
        self.open = self.open.saturating_sub(1);
        if counts && !self.got.contains(owner) {
            self.got.push(owner.clone());
        } else if !self.is_met() {
            self.wanted += 1;
        }
    }

    fn shortfall(&self) -> Shortfall {
        Shortfall {
            needed: self.needed,
            got: self.got.len(),
        }
    }
}

impl ReadQuorum {
    /// Needs R owners of this set. For the incoming set, it also needs R previous owners.
    pub fn new(placement: &Placement, set: OwnerSet, r: usize) -> Self {
        let needs_confirmation = set == OwnerSet::Incoming;
        Self {
            read: Count::new(placement.set(set).unwrap_or_default(), r),
            before: needs_confirmation.then(|| Count::new(&placement.owners, r)),
            ..Self::default()
        }
    }

    /// All owners that may be asked, each once.
    pub fn owners(&self) -> Cow<'_, [NodeId]> {
        let read = &self.read;
        let Some(before) = &self.before else {
            return Cow::Borrowed(&read.owners);
        };
        let others = before.owners.iter().filter(|id| !read.has(id));
        Cow::Owned(read.owners.iter().chain(others).cloned().collect())
    }

    /// Whether the owner is read, as opposed to only confirming the ring.
    pub fn reads(&self, owner: &NodeId) -> bool {
        self.read.has(owner)
    }

    /// Registers a fallback that may answer for this owner.
    pub fn add_fallback(&mut self, owner: &NodeId) {
        for count in self.counts_of(owner) {
            count.open += 1;
        }
    }

    /// Whether this owner, or its fallback, has to be asked: fewer were asked than are needed, with
    /// one more for each that failed.
    pub fn wants(&self, owner: &NodeId) -> bool {
        self.counts()
            .any(|count| count.has(owner) && count.asked < count.wanted)
    }

    /// Whether a reply of this owner, or of its fallback, could still be of use.
    pub fn could_use(&self, owner: &NodeId) -> bool {
        self.counts()
            .any(|count| count.has(owner) && !count.is_met())
    }

    /// Notes that this owner, or its fallback, has been asked.
    pub fn ask(&mut self, owner: &NodeId) {
        for count in self.counts_of(owner) {
            count.asked += 1;
            count.wanted = count.wanted.max(count.asked);
        }
    }

    /// Notes the one outcome of an owner.
    pub fn record(&mut self, node: &NodeId, outcome: Result<State, Fault>) -> Decision {
        let is_read = self.read.has(node);
        let confirms = !is_read && matches!(outcome, Err(Fault::Flipped));
        let counts = outcome.is_ok() || confirms;
        self.count(node, counts);
        let is_before = self.before.as_ref().is_some_and(|count| count.has(node));
        self.confirmed += usize::from(counts && is_before);
        match outcome {
            Ok(state) => {
                let is_current = self.merge(state);
                if is_read {
                    self.replies.push((node.clone(), is_current));
                }
            }
            Err(_) if confirms => {}
            Err(fault) => {
                self.has_busy_owner |= is_read && fault.is_busy();
                self.faults.push(fault);
            }
        }
        self.decide()
    }

    /// Records a fallback's outcome for this owner. Fallbacks hold only hints and are not repaired.
    pub fn record_hint(&mut self, owner: &NodeId, outcome: Result<State, Fault>) -> Decision {
        self.count(owner, outcome.is_ok());
        match outcome {
            Ok(state) => {
                self.merge(state);
                let stands_in = self.counts().any(|count| count.has(owner));
                self.hinted += usize::from(stands_in);
            }
            Err(fault) => self.faults.push(fault),
        }
        self.decide()
    }

    fn counts(&self) -> impl Iterator<Item = &Count> {
        std::iter::once(&self.read).chain(&self.before)
    }

    fn counts_of(&mut self, owner: &NodeId) -> impl Iterator<Item = &mut Count> {
        let counts = std::iter::once(&mut self.read).chain(&mut self.before);
        counts.filter(|count| count.has(owner))
    }

    fn count(&mut self, owner: &NodeId, counts: bool) {
        for count in self.counts_of(owner) {
            count.note(owner, counts);
        }
    }

    /// Returns whether the state has all that the others had.
    fn merge(&mut self, state: State) -> bool {
        let (merged, has_all) = match &self.merged {
            None => (state, true),
            Some(merged) if is_current(&state, merged) => {
                if merged.is_excerpt() && !state.is_excerpt() {
                    self.merged = Some(state);
                }
                return true;
            }
            // Excerpts do not merge, but one that knows all writes of another needs nothing of it.
            Some(merged) if merged.is_excerpt() || state.is_excerpt() => {
                if !state.context.covers_all(&merged.context) {
                    self.is_torn |= !merged.context.covers_all(&state.context);
                    return false;
                }
                (state, true)
            }
            Some(merged) => {
                let both = sync(merged, &state);
                if both == *merged {
                    return false;
                }
                let has_all = both == state;
                (both, has_all)
            }
        };
        self.replies.iter_mut().for_each(|reply| reply.1 = false);
        self.merged = Some(merged);
        has_all
    }

    /// Whether the quorum is met, out of reach, or open.
    pub fn decide(&self) -> Decision {
        let out_of_reach = |count: &&Count| count.got.len() + count.open < count.needed;
        if let Some(lost) = self.counts().find(out_of_reach) {
            Decision::Failed(lost.shortfall())
        } else if self.counts().all(Count::is_met) {
            Decision::Done
        } else {
            Decision::Wait
        }
    }

    /// Lowers the quorum to `least`, and returns whether it was higher.
    pub fn settle_for(&mut self, least: usize) -> bool {
        let counts = std::iter::once(&mut self.read).chain(&mut self.before);
        let mut were_needed = false;
        for count in counts.filter(|count| count.needed > least) {
            (count.needed, were_needed) = (least, true);
        }
        were_needed
    }

    /// The merged state of the replies so far.
    pub fn merged(&self) -> State {
        self.merged.clone().unwrap_or_default()
    }

    /// The same without a copy, after the last outcome and if no owner [differs](Self::differs).
    pub fn take_merged(&mut self) -> State {
        self.merged.take().unwrap_or_default()
    }

    /// The replicas that have answered so far. When the incoming owners are read, a previous owner
    /// counts if it confirms the ring.
    pub fn acks(&self) -> Acks {
        let (read, hinted) = (self.replies.len(), self.hinted);
        let (home, incoming) = match self.before {
            None => (read, None),
            Some(_) => (self.confirmed, Some(read)),
        };
        Acks {
            home,
            incoming,
            hinted,
        }
    }

    /// Whether one of the owners that are read has replied.
    pub fn has_owner(&self) -> bool {
        !self.replies.is_empty()
    }

    /// Whether one of them was too busy to reply.
    pub fn has_busy_owner(&self) -> bool {
        self.has_busy_owner
    }

    /// The faults so far.
    pub fn faults(&self) -> &[Fault] {
        &self.faults
    }

    /// Whether an owner has replied with less than the merged state.
    pub fn differs(&self) -> bool {
        self.replies.iter().any(|(_, is_current)| !is_current)
    }

    /// Whether only whole states can give the result.
    pub fn is_torn(&self) -> bool {
        self.is_torn
    }

    /// Whether the merged state is an excerpt.
    pub fn has_only_excerpt(&self) -> bool {
        self.merged.as_ref().is_some_and(State::is_excerpt)
    }

    /// An owner that has replied with the merged state.
    pub fn holder(&self) -> Option<&NodeId> {
        self.holders().next()
    }

    fn holders(&self) -> impl Iterator<Item = &NodeId> {
        let replies = self.replies.iter();
        replies.filter_map(|(node, is_current)| is_current.then_some(node))
    }

    /// Plans the write-back to W owners, and to enough owners that R later replies cannot miss them
    /// all. This is the second phase of an atomic register's read (Attiya, Bar-Noy and Dolev,
    /// 1995). During a move, it applies to the incoming owners as well.
    pub fn write_back(&self, placement: &Placement, w: usize) -> WriteBack {
        let overlap = (placement.owners.len() + 1).saturating_sub(self.read.needed);
        let merged = self.merged();
        let mut quorum = WriteQuorum::new(placement, w.max(overlap));
        let holds = |id: &&NodeId| self.holders().any(|node| node == *id);
        let (holders, missing): (Vec<_>, Vec<_>) = placement.writers().partition(holds);
        for id in holders {
            quorum.record(id, Ok(()));
        }
        let is_shown = placement.incoming.is_some() && merged != State::default();
        let is_owed = self.differs() || is_shown && quorum.decide() != Decision::Done;
        WriteBack {
            is_owed,
            quorum,
            missing: missing.into_iter().cloned().collect(),
            merged,
        }
    }

    /// The replicas to repair after the last outcome, and the merged state that they lack. `None` if
    /// every replica that answered has it.
    pub fn finish(self) -> Option<(Vec<NodeId>, State)> {
        let merged = self.merged.unwrap_or_default();
        let behind = self
            .replies
            .into_iter()
            .filter(|(_, is_current)| !is_current);
        let stale: Vec<NodeId> = behind.map(|(node, _)| node).collect();
        (!stale.is_empty()).then_some((stale, merged))
    }
}
