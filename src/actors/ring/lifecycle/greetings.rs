//! The checks in a greeting: whether the other node is the process that it claims to be, and
//! whether its store was rolled back.

use actix::fut;
use actix::prelude::{
    ActorFutureExt, AsyncContext, Context, Handler, Message, ResponseActFuture, WrapFuture,
};
use slog::warn;

use super::{Greet, Lifecycle};
use crate::actors::peers::call::who_answers;
use crate::actors::peers::client::PeerClientError;
use crate::actors::ring::ring_keeper::{Announced, BeginRecovery, EpochReported};
use crate::actors::store::store_keeper::{DiscardHints, RenewIncarnation};
use crate::dynamo::membership::lifecycle::{Answerer, Claimant, Effect, LifecycleEvent, Refusal};
use crate::dynamo::membership::rollback_detection::Boot;
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{ClusterId, Member};
use crate::wire::hello::{HelloCall, HelloReply, Program};

/// A greeting of this node has ended.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(super) struct Greeted {
    /// The address that was greeted.
    pub(super) address: String,
    /// This node's boot number at the time of the greeting.
    pub(super) boot: Boot,
    pub(super) answer: Result<HelloReply, PeerClientError>,
}

/// An unknown process has called under a member's name, so a greeting is due.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "()")]
pub struct Unrecognised;

impl Lifecycle {
    /// After a change of address, checks whether the original process still answers at the old one.
    /// If so, this data directory is a copy, and the node sends no greeting.
    pub(super) fn check_for_original(&mut self, ctx: &mut Context<Self>) {
        let ring = self.ring.clone();
        let known = ring.as_ref().and_then(|ring| ring.member(&self.me.id));
        let is_elsewhere = |known: &&Member| {
            known.data_id == self.me.data_id
                && known.addresses.peer != self.me.addresses.peer
                && !known.addresses.are_unknown()
        };
        let (Some(ring), Some(known)) = (&ring, known.filter(is_elsewhere).cloned()) else {
            return self.begin(ctx);
        };
        let (peers, cluster) = (self.node.peers.clone(), ring.cluster);
        let process_id = self.rollback.own().process_id;
        let looking = async move {
            let found = who_answers(&peers, cluster, &known, process_id).await == Answerer::Another;
            (found, known)
        };
        ctx.wait(looking.into_actor(self).map(|(found, known), act, ctx| {
            if found {
                let (name, original) = (known.id, known.addresses.peer);
                act.carry_out(Effect::Exit(Refusal::Copied { name, original }), ctx);
            } else {
                act.begin(ctx);
            }
        }));
    }

    /// The member that a greeting claims to be, if its process or its address is new.
    fn claimed_member(&self, call: &HelloCall) -> Option<(ClusterId, Member)> {
        let (from, ring) = (&call.hello.from, self.ring.as_ref()?);
        let known = ring.member(&from.id)?;
        let is_of_ring = call
            .hello
            .ring
            .is_none_or(|theirs| theirs.cluster == ring.cluster);
        // The ring has the address of an accepted process only after a sync, so the process decides.
        let is_as_known = match self.processes.get(&from.id) {
            Some(accepted) => *accepted == call.boot.process_id,
            None => known.addresses.peer == from.addresses.peer,
        };
        let is_doubted = known.data_id == from.data_id
            && is_of_ring
            && !is_as_known
            && !known.addresses.are_unknown();
        is_doubted.then(|| (ring.cluster, known.clone()))
    }

    fn greeted(&mut self, call: HelloCall, ctx: &mut Context<Self>) -> HelloReply {
        let (hello, boot) = (call.hello, call.boot);
        let (data_id, store) = (hello.from.data_id, &self.node.store);
        if let Err(mut refusal) = self.machine.admit(&hello) {
            if let Refusal::Departed {
                epoch, outdated, ..
            } = &mut refusal
            {
                let is_old = self.rollback.note(data_id, boot, store).is_some();
                *outdated = is_old || *epoch <= self.node.view.load().reaped;
            }
            return HelloReply::Refused(refusal);
        }
        let rolled_back = self.rollback.note(data_id, boot, store);
        self.versions
            .insert(hello.from.id.clone(), call.program.version);
        self.processes
            .insert(hello.from.id.clone(), boot.process_id);
        self.announce(&hello.from);
        self.handle_event(LifecycleEvent::HelloReceived(Box::new(hello)), ctx);
        HelloReply::Hello {
            hello: Box::new(self.machine.hello()),
            rolled_back,
            program: Program::own(),
            boot: self.rollback.own(),
            forgetful: self.node.view.load().forgetful,
            addresses: self.machine.recent_addresses(),
        }
    }

    /// Whether this is the last known process of the node, or none is known.
    fn is_known_as(&self, name: &NodeId, process_id: u64) -> bool {
        self.processes
            .get(name)
            .is_none_or(|known| *known == process_id)
    }

    pub(super) fn announce(&self, member: &Member) {
        let (id, addresses) = (member.id.clone(), member.addresses.clone());
        self.node.ring_keeper.do_send(Announced { id, addresses });
    }

    /// Whether the replying node is the member that it claims to be. It must reply at the member's
    /// address, or be the process that last greeted under that name.
    fn recognises(&mut self, address: &str, from: &Member, boot: Boot) -> bool {
        let ring = self.ring.clone();
        let known = ring.as_ref().and_then(|ring| ring.member(&from.id));
        let known = known.filter(|known| known.data_id == from.data_id);
        let Some(known) = known else {
            return true;
        };
        if known.addresses.are_unknown() {
            self.announce(from);
        } else if known.addresses.peer != address {
            return self.is_known_as(&from.id, boot.process_id);
        }
        self.processes.insert(from.id.clone(), boot.process_id);
        // A rolled-back node learns of its rollback when it sends a greeting.
        self.rollback.note(from.data_id, boot, &self.node.store);
        true
    }

    /// Acts on another node's check of this start. `renew` is the boot number to continue with
    /// after a rollback, and `reported` is that node's epoch.
    fn on_verdict(
        &mut self,
        renew: Option<u64>,
        reported: Option<EpochReported>,
        ctx: &mut Context<Self>,
    ) {
        let Some(boot) = renew else {
            if let Some(reported) = reported.filter(|_| self.node.view.load().forgetful) {
                self.node.ring_keeper.do_send(reported);
            }
            return;
        };
        let (store, keeper) = (self.node.store.clone(), self.node.ring_keeper.clone());
        let is_news = self.rollback.note_rollback();
        let renewing = async move {
            // The rollback is stored first, so that a crash cannot lose it.
            let noted = !is_news || matches!(keeper.send(BeginRecovery).await, Ok(Ok(())));
            if let Some(reported) = reported {
                keeper.do_send(reported);
            }
            let renewed = store.send(RenewIncarnation { boot }).await;
            noted && renewed.is_ok_and(|done| done.is_ok())
        };
        ctx.spawn(renewing.into_actor(self).map(move |renewed, act, _| {
            if renewed {
                act.rollback.renewed(boot);
            } else {
                act.rollback.not_renewed();
            }
        }));
    }

    fn refused_by(&mut self, address: &str, why: Refusal, ctx: &mut Context<Self>) {
        match &why {
            Refusal::Departed { outdated, .. } => self.dismissed(*outdated, ctx),
            Refusal::NameContested { .. } => self.rollback.contested(self.started.elapsed()),
            // Only a member is trusted here. Otherwise a copy could make the original exit.
            why if why.is_of_copy() && !self.is_member_address(address) => {
                warn!(self.node.log, "a non-member reports this node as a copy";
                    "quorate.address.peer" => address, "error.message" => %why);
                return self.machine.note_refusal_as_copy(why.clone());
            }
            Refusal::Copied { .. }
            | Refusal::Outdated { .. }
            | Refusal::NameTaken { .. }
            | Refusal::OtherCluster { .. }
            | Refusal::NotEmpty { .. } => {}
        }
        self.handle_event(LifecycleEvent::Refused(why), ctx);
    }

    fn is_member_address(&self, address: &str) -> bool {
        let mut members = self.ring.iter().flat_map(|ring| &ring.members);
        members.any(|member| member.addresses.peer == address)
    }

    /// A member reports that this node was removed. Its hints are still delivered, unless
    /// tombstones may have been reaped since.
    fn dismissed(&mut self, outdated: bool, ctx: &mut Context<Self>) {
        if !outdated {
            return self.rollback.dismissed();
        }
        let discarding = self.node.store.send(DiscardHints).into_actor(self);
        ctx.spawn(discarding.map(|discarded, act, _| {
            if matches!(discarded, Ok(Ok(()))) {
                act.rollback.dismissed();
            }
        }));
    }
}

impl Handler<Greet> for Lifecycle {
    type Result = ResponseActFuture<Self, HelloReply>;

    fn handle(&mut self, Greet(call): Greet, ctx: &mut Context<Self>) -> Self::Result {
        let Some((cluster, known)) = self.claimed_member(&call) else {
            return Box::pin(fut::ready(self.greeted(call, ctx)));
        };
        let (peers, process_id) = (self.node.peers.clone(), call.boot.process_id);
        let looking = async move {
            let answerer = who_answers(&peers, cluster, &known, process_id).await;
            (answerer, known)
        };
        let looking = looking.into_actor(self);
        Box::pin(looking.map(move |(answerer, known), act, ctx| {
            if act.claimed_member(&call).is_none() {
                // Another greeting of the same process was accepted meanwhile.
                return act.greeted(call, ctx);
            }
            let at = call.hello.from.addresses.peer.as_str();
            let claimant = Claimant {
                process: process_id,
                at,
                copied: call.copied,
                is_older: act.rollback.is_older(known.data_id, call.boot),
            };
            let is_copy = act.rollback.copied().is_some();
            if let Err(refusal) = act
                .machine
                .judge_process(&known, claimant, answerer, is_copy)
            {
                warn!(act.node.log, "unknown process uses a member's name";
                    "quorate.peer" => %known.id, "quorate.address.peer" => at,
                    "error.message" => %refusal);
                return HelloReply::Refused(refusal);
            }
            act.greeted(call, ctx)
        }))
    }
}

impl Handler<Greeted> for Lifecycle {
    type Result = ();

    fn handle(&mut self, greeted: Greeted, ctx: &mut Context<Self>) {
        let address = &greeted.address;
        self.note_outcome(address, &greeted.answer, ctx);
        match greeted.answer {
            Ok(HelloReply::Hello {
                hello,
                rolled_back,
                program,
                boot,
                forgetful,
                addresses,
            }) => {
                if !self.recognises(address, &hello.from, boot) {
                    return;
                }
                let by = hello.from.id.clone();
                self.versions.insert(by.clone(), program.version);
                let reported = hello.ring.map(|ring| EpochReported {
                    from: by.clone(),
                    epoch: ring.epoch,
                    forgetful,
                });
                let renew = self.rollback.on_verdict(by, greeted.boot, rolled_back);
                self.on_verdict(renew, reported, ctx);
                self.handle_event(LifecycleEvent::HelloReceived(hello), ctx);
                self.handle_event(LifecycleEvent::AddressesReported(addresses), ctx);
            }
            Ok(HelloReply::Refused(why)) => self.refused_by(address, why, ctx),
            Err(_already_logged) => {}
        }
    }
}

impl Handler<Unrecognised> for Lifecycle {
    type Result = ();

    fn handle(&mut self, _: Unrecognised, _ctx: &mut Context<Self>) {
        self.machine.greet_soon();
    }
}
