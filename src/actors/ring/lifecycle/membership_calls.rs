//! The lifecycle's calls: greetings, rings, founding promises and marks. Each call runs as
//! a task and reports its outcome to the actor.

use actix::prelude::{ActorFutureExt, AsyncContext, Context, WrapFuture};
use slog::{debug, warn};

use super::greetings::Greeted;
use super::{EffectOutcome, HELLO_TIME, Lifecycle};
use crate::actors::peers::client::{PeerClientError, To};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::ring_keeper::MarkDirectory;
use crate::actors::store::store_keeper::RaiseBootNumber;
use crate::actors::view::ring_view::InstallRing;
use crate::dynamo::membership::lifecycle::{Founding, LifecycleEvent};
use crate::dynamo::ring::{Level, Member, Ring};
use crate::wire::hello::{FoundReply, HelloCall, Program};
use crate::wire::ring::decode_ring;

impl Lifecycle {
    /// Raises the boot number and greets. The number stays until the rollback check has ended.
    pub(super) fn raise_boot_and_greet(&self, known: Vec<Member>, ctx: &mut Context<Self>) {
        if self.rollback.is_doubtful() {
            return self.greet(&known, ctx);
        }
        let counted = self.node.store.send(RaiseBootNumber).into_actor(self);
        ctx.spawn(counted.map(move |counted, act, ctx| {
            if let Ok(Ok(number)) = counted {
                act.rollback.boot_raised(number);
            }
            act.greet(&known, ctx);
        }));
    }

    fn greet(&self, known: &[Member], ctx: &mut Context<Self>) {
        let mut addresses: Vec<&String> = known.iter().map(|m| &m.addresses.peer).collect();
        addresses.extend(&self.parts.seeds);
        addresses.sort_unstable();
        addresses.dedup();
        addresses.retain(|address| **address != self.me.addresses.peer);
        let (hello, boot) = (self.machine.hello(), self.rollback.own());
        let Ok(body) = rmp_serde::to_vec_named(&HelloCall {
            hello,
            boot,
            program: Program::own(),
            copied: self.rollback.copied(),
        }) else {
            return;
        };
        for address in addresses {
            let (peers, address, body) = (self.node.peers.clone(), address.clone(), body.clone());
            let me = ctx.address();
            actix::spawn(async move {
                let call = peers.post(&address, "/peer/v1/hello", body, To::default(), HELLO_TIME);
                let answer = decoded(call.await);
                me.do_send(Greeted {
                    address,
                    boot,
                    answer,
                });
            });
        }
    }

    pub(super) fn fetch_ring(&self, from: Member) {
        let node = self.node.clone();
        actix::spawn(async move {
            let (peer, to) = (&from.addresses.peer, To::node(None, &from.id));
            let path = "/peer/v1/ring/get";
            let ring = node.peers.post(peer, path, vec![], to, HELLO_TIME).await;
            match ring.and_then(|bytes| decode_ring(&bytes).or(Err(PeerClientError::Broken))) {
                Ok(ring) => install(&node, ring).await,
                Err(error) => {
                    debug!(node.log, "fetching the ring failed"; "quorate.address.peer" => peer,
                    "error.message" => %error);
                }
            }
        });
    }

    /// The ring keeper logs a failure, and the state machine asks again.
    pub(super) fn mark_directory(&self, level: Level, ctx: &mut Context<Self>) {
        let marking = self.node.ring_keeper.send(MarkDirectory(level));
        ctx.spawn(marking.into_actor(self).map(move |marked, act, ctx| {
            if matches!(marked, Ok(Ok(()))) {
                act.handle_event(LifecycleEvent::Marked(level), ctx);
            }
        }));
    }

    pub(super) fn ask_to_found(&self, founding: &Founding, node: Member, ctx: &mut Context<Self>) {
        let Ok(body) = rmp_serde::to_vec_named(founding) else {
            return;
        };
        let (peers, me, attempt) = (self.node.peers.clone(), ctx.address(), founding.attempt);
        actix::spawn(async move {
            let (peer, to) = (&node.addresses.peer, To::node(None, &node.id));
            let call = peers.post(peer, "/peer/v1/found", body, to, HELLO_TIME);
            let answer = match decoded(call.await) {
                Ok(FoundReply::Promised) => Ok(()),
                Ok(FoundReply::Refused(why)) => Err(why),
                // The next round of greetings asks again.
                Err(_silent) => return,
            };
            me.do_send(EffectOutcome(LifecycleEvent::FoundAnswered {
                from: node.id,
                attempt,
                answer,
            }));
        });
    }
}

fn decoded<T: serde::de::DeserializeOwned>(
    answer: Result<bytes::Bytes, PeerClientError>,
) -> Result<T, PeerClientError> {
    rmp_serde::from_slice(&answer?).or(Err(PeerClientError::Broken))
}

pub(super) async fn install(node: &NodeContext, ring: Ring) {
    match node.ring_keeper.send(InstallRing(ring)).await {
        Ok(Ok(epoch)) => debug!(node.log, "ring installed"; "quorate.ring.epoch" => epoch),
        Ok(Err(why)) => warn!(node.log, "ring refused"; "error.message" => %why),
        Err(_closed) => debug!(node.log, "the ring keeper has stopped"),
    }
}
