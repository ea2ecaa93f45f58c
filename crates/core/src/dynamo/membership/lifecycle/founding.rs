//! Founds a cluster. Among the NEW nodes that see each other, the first by name is the founder. It
//! needs a promise from all of them, so one set of nodes never founds two clusters.
//!
//! This is safe because only the founder completes a founding, and only its latest attempt. A node
//! stores one founding. It replaces it only when that one can never complete: the same founder
//! makes a later attempt; the founder has promised another node's founding; or it is the node's own
//! unfinished one, and a founder with a smaller name asks. A node that has promised another's
//! founding never founds, so delayed messages are harmless.

use std::collections::BTreeSet;
use std::time::Duration;

use super::hello::{FoundRefusal, Founding, Hello, same_node};
use super::limits::{DISCOVERY_TIME, PROMISE_TIMEOUT};
use super::neighbours::Neighbours;
use super::{Effect, LifecycleMachine};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{ClusterId, Member};

/// The founding that this node has promised, and its progress if this node is the founder.
#[derive(Debug, Default)]
pub(super) struct FoundingPromise {
    kept: Option<Founding>,
    promised: BTreeSet<NodeId>,
    asking_since: Option<Duration>,
    completed: bool,
}

impl FoundingPromise {
    pub(super) fn from_disk(kept: Option<Founding>) -> Self {
        Self {
            kept,
            ..Self::default()
        }
    }

    pub(super) fn kept(&self) -> Option<&Founding> {
        self.kept.as_ref()
    }

    /// The founding, if this node is its founder.
    pub(super) fn own(&self, me: &Member) -> Option<&Founding> {
        self.kept.as_ref().filter(|f| f.is_by(me))
    }

    pub(super) fn is_completed(&self) -> bool {
        self.completed
    }

    /// Replaces the promised founding. The caller must store it before it replies.
    pub(super) fn keep(&mut self, founding: Founding) {
        *self = Self::from_disk(Some(founding));
    }

    /// Whether this node may promise the founding it is asked about.
    pub(super) fn judge(
        &self,
        me: &Member,
        asked: &Founding,
        seen: &Neighbours,
    ) -> Result<(), FoundRefusal> {
        if let Some(kept) = self.kept.as_ref().filter(|k| *k != asked) {
            let free = if kept.cluster == asked.cluster {
                kept.attempt < asked.attempt
            } else {
                self.yields_to(me, asked) || given_up(kept, seen)
            };
            if !free {
                return Err(FoundRefusal::Promised(Box::new(kept.clone())));
            }
        }
        asked.names(me).then_some(()).ok_or(FoundRefusal::NotNamed)
    }

    /// Whether this node gives up its unfinished founding for a founder with a smaller name.
    pub(super) fn yields_to(&self, me: &Member, other: &Founding) -> bool {
        self.own(me).is_some() && !self.completed && other.founder < me.id
    }

    /// Whether this node may adopt the ring of that cluster. After a promise it adopts no other
    /// ring while the founder may still rely on it.
    pub(super) fn may_adopt(&self, me: &Member, cluster: ClusterId, from: &Member) -> bool {
        match &self.kept {
            None => true,
            Some(kept) if kept.is_by(me) => !self.completed,
            Some(kept) => kept.cluster == cluster || kept.is_by(from),
        }
    }

    /// The nodes that have yet to promise this node's own founding.
    pub(super) fn missing(&self, me: &Member) -> Vec<Member> {
        let open = |m: &&Member| m.id != me.id && !self.promised.contains(&m.id);
        let own = self.own(me).into_iter().flat_map(|f| &f.members);
        own.filter(open).cloned().collect()
    }

    /// Records a promise.
    pub(super) fn promised_by(&mut self, from: &NodeId, attempt: u64) {
        if self.kept.as_ref().is_some_and(|f| f.attempt == attempt) {
            self.promised.insert(from.clone());
        }
    }

    /// Returns this node's own founding once, when all have promised.
    pub(super) fn complete(&mut self, me: &Member) -> Option<Founding> {
        let done = self.own(me)?.clone();
        if self.completed || !self.missing(me).is_empty() {
            return None;
        }
        self.completed = true;
        Some(done)
    }

    /// The next attempt without the silent nodes, after a timeout and if enough nodes remain.
    pub(super) fn revised(
        &mut self,
        now: Duration,
        me: &Member,
        visible: Vec<Member>,
        expect: usize,
    ) -> Option<Founding> {
        let since = *self.asking_since.get_or_insert(now);
        let own = self.own(me).filter(|_| !self.completed)?;
        let is_gone = |m: &Member| visible.iter().all(|v| !same_node(v, m));
        let waits_for_the_gone = self.missing(me).iter().any(is_gone);
        let patient = now.saturating_sub(since) < PROMISE_TIMEOUT;
        if patient || !waits_for_the_gone || visible.len() < expect {
            return None;
        }
        Some(Founding {
            attempt: own.attempt + 1,
            members: visible,
            ..own.clone()
        })
    }
}

/// Whether the founder is known to have promised another founding, which is final.
fn given_up(kept: &Founding, seen: &Neighbours) -> bool {
    let founder = seen.last_of(&kept.founder);
    founder.is_some_and(|h| {
        let keeps = h.founding.as_ref();
        kept.is_by(&h.from) && keeps.is_some_and(|k| k.founder != kept.founder)
    })
}

impl LifecycleMachine {
    pub(super) fn found(&mut self, asks: bool, out: &mut Vec<Effect>) {
        let me = &self.me.member;
        let mut visible = self.seen.new_nodes(self.now);
        visible.push(me.clone());
        visible.sort_by(|a, b| a.id.cmp(&b.id));
        // Without an expected size, no new founding begins.
        let expect = self.expect().unwrap_or(usize::MAX);
        if visible.len() >= expect && self.may_found(&visible) {
            self.keep(self.first_founding(visible), out);
        } else if let Some(next) = self.promise.revised(self.now, me, visible, expect) {
            let level = self.first_level(&next.members);
            self.keep(Founding { level, ..next }, out);
        }
        self.complete(out);
        let of = self.promise.missing(&self.me.member);
        if let Some(founding) = self.promise.own(&self.me.member).cloned()
            && asks
            && !of.is_empty()
        {
            out.push(Effect::AskToFound { founding, of });
        }
    }

    fn may_found(&self, visible: &[Member]) -> bool {
        let looked_around = self.me.seeds == 0 || self.now >= DISCOVERY_TIME;
        let begun = |h: &Hello| h.ring.is_some() || h.founding.is_some();
        let first = visible.first().map(|m| &m.id);
        looked_around
            && self.permitted.found
            && !self.knows_of_ring
            && self.promise.kept().is_none()
            && first == Some(&self.me.member.id)
            && !self.seen.fresh(self.now).any(begun)
    }

    fn first_founding(&self, members: Vec<Member>) -> Founding {
        Founding {
            founder: self.me.member.id.clone(),
            attempt: 1,
            cluster: self.me.cluster,
            replicas: self.me.replicas,
            level: self.first_level(&members),
            members,
        }
    }

    fn keep(&mut self, founding: Founding, out: &mut Vec<Effect>) {
        self.promise.keep(founding.clone());
        out.push(Effect::KeepFounding(founding));
    }

    pub(super) fn yield_to(&mut self, other: Founding, out: &mut Vec<Effect>) {
        if self.ring.is_none() && self.promise.yields_to(&self.me.member, &other) {
            self.keep(other, out);
        }
    }

    fn complete(&mut self, out: &mut Vec<Effect>) {
        if let Some(done) = self.promise.complete(&self.me.member) {
            out.push(Effect::InstallFirstRing(done.change(), done.level));
        }
    }

    pub(super) fn found_asked(&mut self, asked: Founding, out: &mut Vec<Effect>) {
        let answer = if self.ring.is_some() || self.knows_of_ring {
            Err(FoundRefusal::RingExists)
        } else {
            self.promise.judge(&self.me.member, &asked, &self.seen)
        };
        if answer.is_ok() && self.promise.kept() != Some(&asked) {
            self.keep(asked, out);
        }
        out.push(Effect::AnswerFounder(answer));
    }

    pub(super) fn found_answered(
        &mut self,
        from: &NodeId,
        attempt: u64,
        answer: Result<(), FoundRefusal>,
        out: &mut Vec<Effect>,
    ) {
        if self.ring.is_some() {
            return;
        }
        match answer {
            Ok(()) => self.promise.promised_by(from, attempt),
            Err(FoundRefusal::Promised(other)) => self.yield_to(*other, out),
            Err(FoundRefusal::RingExists | FoundRefusal::NotNamed) => {}
        }
        self.complete(out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dynamo::fixture::{id, member};
    use crate::dynamo::membership::lifecycle::{LevelReport, NodeState};
    use crate::dynamo::ring::Level;

    /// A founding by the first of the names; its cluster follows from the founder's.
    fn by(names: &[&str], attempt: u64) -> Founding {
        let founder = member(names[0]);
        Founding {
            founder: founder.id,
            attempt,
            cluster: ClusterId(founder.data_id),
            replicas: 3,
            members: names.iter().map(|n| member(n)).collect(),
            level: Level::Plain,
        }
    }

    fn hello(from: &str, keeps: &Founding) -> Hello {
        Hello {
            from: member(from),
            state: NodeState::New,
            ring: None,
            founding: Some(keeps.clone()),
            pulled: None,
            news: Vec::new(),
            fresh: false,
            level: LevelReport::default(),
        }
    }

    #[test]
    fn a_founding_is_exchanged_only_for_one_that_proves_it_dead() {
        let (n1, n2) = (by(&["n1", "n3"], 1), by(&["n2", "n3"], 1));
        let own = by(&["n3", "n4"], 1);
        let mut wiped = by(&["n3", "n4"], 1);
        wiped.members[0].data_id = 99;
        let cases = [
            // kept, heard from n2 to keep, asked, promised?
            (None, None, n2.clone(), true),
            (Some(&n2), None, n2.clone(), true),
            (Some(&n2), None, by(&["n2", "n3"], 2), true),
            (Some(&by(&["n2", "n3"], 2)), None, n2.clone(), false),
            (Some(&n2), None, n1.clone(), false),
            (Some(&n1), None, n2.clone(), false),
            (Some(&n2), Some(&n2), n1.clone(), false),
            (Some(&n2), Some(&n1), n1.clone(), true),
            (Some(&own), None, n1.clone(), true),
            (Some(&own), None, by(&["n4", "n3"], 1), false),
            (Some(&wiped), None, n1.clone(), false),
        ];
        for (kept, greeted, asked, promised) in cases {
            let row = format!("{kept:?}, {greeted:?}, {asked:?}");
            let promise = FoundingPromise::from_disk(kept.cloned());
            let mut seen = Neighbours::default();
            if let Some(keeps) = greeted {
                seen.note(Duration::ZERO, hello("n2", keeps));
            }
            let answer = promise.judge(&member("n3"), &asked, &seen);
            let kept = kept.map(|k| FoundRefusal::Promised(Box::new(k.clone())));
            assert_eq!(answer.err(), kept.filter(|_| !promised), "{row}");
        }
    }

    #[test]
    fn a_founding_that_does_not_name_this_data_directory_is_not_promised() {
        let promise = FoundingPromise::default();
        let mut asked = by(&["n1", "n3"], 1);
        asked.members[1].data_id = 99;
        for asked in [asked, by(&["n1", "n2"], 1)] {
            let answer = promise.judge(&member("n3"), &asked, &Neighbours::default());
            assert_eq!(answer, Err(FoundRefusal::NotNamed));
        }
    }

    #[test]
    fn a_completed_founding_yields_to_nobody() {
        let mut promise = FoundingPromise::from_disk(Some(by(&["n3"], 1)));
        let (me, n1) = (member("n3"), by(&["n1", "n3"], 1));
        assert!(promise.yields_to(&me, &n1));
        assert_eq!(promise.complete(&me), Some(by(&["n3"], 1)));
        assert!(!promise.yields_to(&me, &n1));
        assert!(!promise.may_adopt(&me, n1.cluster, &member("n1")));
        assert_eq!(promise.complete(&me), None);
    }

    #[test]
    fn one_who_has_promised_takes_a_ring_of_its_founders_cluster_or_from_its_founder() {
        let founding = by(&["n1", "n3"], 1);
        let (ours, other) = (founding.cluster, ClusterId(5));
        let mut namesake = member("n1");
        namesake.data_id = 99;
        let cases = [
            (None, other, member("n2"), true),
            (Some(&founding), ours, member("n2"), true),
            (Some(&founding), other, member("n2"), false),
            (Some(&founding), other, member("n1"), true),
            (Some(&founding), other, namesake, false),
        ];
        for (kept, cluster, from, takes) in cases {
            let promise = FoundingPromise::from_disk(kept.cloned());
            let row = format!("{kept:?} {cluster} {}", from.id);
            assert_eq!(
                promise.may_adopt(&member("n3"), cluster, &from),
                takes,
                "{row}"
            );
        }
    }

    #[test]
    fn only_promises_of_the_latest_attempt_count_and_all_are_needed() {
        let me = member("n1");
        let mut promise = FoundingPromise::from_disk(Some(by(&["n1", "n2", "n3"], 2)));
        promise.promised_by(&id("n2"), 2);
        promise.promised_by(&id("n3"), 1);
        assert_eq!(promise.complete(&me), None);
        assert_eq!(promise.missing(&me), [member("n3")]);
        promise.promised_by(&id("n3"), 2);
        assert!(promise.complete(&me).is_some());
    }
}
