//! Greetings: which nodes are admitted, their effect, and which refusals are fatal.

use super::hello::{Hello, Refusal, RingStamp};
use super::limits::{SETTLING_TIME, STARTING};
use super::{Effect, LifecycleMachine};
use crate::dynamo::ring::{Departed, Member};

impl LifecycleMachine {
    /// This node's greeting.
    pub fn hello(&self) -> Hello {
        Hello {
            from: self.me.member.clone(),
            state: self.state,
            ring: self.ring.as_ref().map(|r| RingStamp {
                cluster: r.cluster,
                epoch: r.epoch,
            }),
            founding: self.promise.kept().cloned(),
            pulled: self.pulled,
            news: self.seen.new_nodes(self.now),
            fresh: self.me.fresh,
            level: self.level_report(),
        }
    }

    /// Accepts or refuses a greeting.
    pub fn admit(&mut self, hello: &Hello) -> Result<(), Refusal> {
        let from = &hello.from;
        let cluster = self.ring.as_ref().map(|r| r.cluster);
        if let (Some(cluster), Some(theirs)) = (cluster, hello.ring)
            && cluster != theirs.cluster
        {
            let at = self.me.member.addresses.peer.clone();
            return Err(Refusal::OtherCluster { at, cluster });
        }
        self.note_release(hello);
        if let Some(gone) = self.gone(from) {
            return Err(Refusal::departed(gone));
        }
        match self.holder_of_name(from).cloned() {
            None => Ok(()),
            Some(holder) => self.judge_claim(hello, &holder),
        }
    }

    /// The former member with this data directory.
    fn gone(&self, from: &Member) -> Option<&Departed> {
        let ring = self.ring.as_ref()?;
        ring.departed(&from.id, from.data_id)
    }

    /// The node with the same name and another data directory. A node that has just started does
    /// not defend its own name, because the other node may have been first.
    fn holder_of_name(&self, from: &Member) -> Option<&Member> {
        let in_ring = self.member_of_name(&from.id);
        let me = (self.now >= SETTLING_TIME).then_some(&self.me.member);
        let greeted = self.seen.fresh(self.now).map(|h| &h.from);
        let greeted = greeted.filter(|m| m.addresses.peer != from.addresses.peer);
        let others = me.into_iter().chain(greeted).find(|m| m.id == from.id);
        let holder = in_ring.or(others)?;
        let other = holder.data_id != from.data_id;
        (other && !self.is_known_claim(from)).then_some(holder)
    }

    pub(super) fn known(&self) -> Vec<Member> {
        let members = self.ring.iter().flat_map(|r| &r.members);
        let mut known: Vec<Member> = members.cloned().collect();
        for member in self.seen.known(self.now) {
            if known.iter().all(|k| k.id != member.id) {
                known.push(member);
            }
        }
        known.extend(self.members_elsewhere());
        known.retain(|k| k.id != self.me.member.id);
        known
    }

    pub(super) fn receive_hello(&mut self, hello: Hello, out: &mut Vec<Effect>) {
        let me = &self.me.member;
        let stranger = match (&self.ring, hello.ring) {
            (Some(own), Some(theirs)) => own.cluster != theirs.cluster,
            (None, _) | (_, None) => false,
        };
        let refused =
            self.holder_of_name(&hello.from).is_some() || self.gone(&hello.from).is_some();
        if hello.from.id == me.id || stranger || refused {
            return;
        }
        if let Some(theirs) = hello.ring {
            let newer = match &self.ring {
                Some(own) => own.epoch < theirs.epoch,
                None => self.promise.may_adopt(me, theirs.cluster, &hello.from),
            };
            if newer {
                self.knows_of_ring = true;
                let from = hello.from.clone();
                out.push(Effect::FetchRing { from });
            }
        }
        let founding = hello.founding.clone();
        self.seen.note(self.now, hello);
        if let Some(founding) = founding {
            self.yield_to(founding, out);
        }
    }

    /// A taken name is fatal for a node that is not a member. A refusal by another cluster counts
    /// only during startup, and is deferred, because this node's own cluster may still answer.
    pub(super) fn refused(&mut self, refusal: Refusal, out: &mut Vec<Effect>) {
        match refusal {
            Refusal::NameTaken { .. } | Refusal::NameContested { .. } if self.is_member() => {}
            Refusal::NameContested { .. } => {
                // Only a node with a ring sends this refusal.
                self.knows_of_ring = true;
                self.claims.own = true;
            }
            // It may have hints to hand over, so it gets the newer ring first.
            Refusal::Departed { .. } if self.ring.is_some() => {
                let others = self.known().into_iter();
                out.extend(others.map(|from| Effect::FetchRing { from }));
            }
            Refusal::NameTaken { .. }
            | Refusal::Departed { .. }
            | Refusal::NotEmpty { .. }
            | Refusal::Copied { .. }
            | Refusal::Outdated { .. } => out.push(Effect::Exit(refusal)),
            Refusal::OtherCluster { .. } if self.now < STARTING => self.refused = Some(refusal),
            Refusal::OtherCluster { .. } => {}
        }
    }

    pub(super) fn final_refusal(&mut self) -> Option<Refusal> {
        if self.now < SETTLING_TIME {
            return None;
        }
        let refusal = self.refused.take()?;
        let cluster = self.ring.as_ref().map(|r| r.cluster);
        let ours = |h: &Hello| h.ring.map(|r| r.cluster) == cluster;
        (!self.seen.fresh(self.now).any(ours)).then_some(refusal)
    }
}
