//! Carries one proposal of a ring change to the members and back.

use std::sync::Arc;
use std::time::Duration;

use actix::dev::ToEnvelope;
use actix::{Actor, Handler, Message};
use futures_util::future::join;
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use slog::{debug, error};

use crate::actors::peers::client::To;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::ring_keeper::{Accept, Predict, RingKeeper};
use crate::actors::view::ring_view::{InstallRing, KeeperError};
use crate::dynamo::membership::promise::{
    Ballot, Loss, Proposal, Proposer, ProposerStep, Unreachable,
};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, Member, Ring};
use crate::wire::membership::VoteCall;
use crate::wire::ring::encode_ring;

/// How long a member may take to promise or accept, which it stores first.
const PHASE_TIME: Duration = Duration::from_secs(3);

/// Has the change predicted, accepted, and made known; `Ok` when it is in force here. An earlier
/// proposal that had to be finished first ends this one with the epoch that it made.
pub async fn propose(
    node: &NodeContext,
    ring: Arc<Ring>,
    ballot: Ballot,
    change: Change,
) -> Result<(), Loss> {
    let mut proposer = Proposer::new(ring.clone(), ballot, change).map_err(Loss::CannotFollow)?;
    let accepted = predict(node, &mut proposer).await?;
    let (next, mine) = accept(node, &mut proposer, accepted).await?;
    for (member, theirs) in proposer.dissent() {
        error!(node.log, "a member computes another ring"; "quorate.peer" => %member,
            "quorate.ring.refused_hash" => %theirs);
    }
    let current = next.epoch;
    make_known(node, &ring, next).await;
    if mine {
        Ok(())
    } else {
        Err(Loss::WrongEpoch { current })
    }
}

async fn predict(node: &NodeContext, proposer: &mut Proposer) -> Result<Proposal, Loss> {
    let call = VoteCall {
        epoch: proposer.epoch(),
        ballot: proposer.ballot().clone(),
        proposal: proposer.proposal().clone(),
    };
    let mut replies = votes(node, proposer, "/peer/v1/predict", &call, Predict);
    while let Some((member, reply)) = replies.next().await {
        match proposer.on_predict(&member, reply) {
            ProposerStep::Accept(proposal) => return Ok(proposal),
            ProposerStep::Lost(loss) => return Err(loss),
            ProposerStep::Wait | ProposerStep::Committed { .. } => {}
        }
    }
    Err(Loss::NoMajority)
}

async fn accept(
    node: &NodeContext,
    proposer: &mut Proposer,
    proposal: Proposal,
) -> Result<(Ring, bool), Loss> {
    let call = VoteCall {
        epoch: proposer.epoch(),
        ballot: proposer.ballot().clone(),
        proposal,
    };
    let mut replies = votes(node, proposer, "/peer/v1/accept", &call, Accept);
    while let Some((member, reply)) = replies.next().await {
        match proposer.on_accept(&member, reply) {
            ProposerStep::Committed { ring, mine } => return Ok((*ring, mine)),
            ProposerStep::Lost(loss) => return Err(loss),
            ProposerStep::Wait | ProposerStep::Accept(_) => {}
        }
    }
    Err(Loss::NoMajority)
}

/// The votes of all acceptors, this node's among them, as they arrive.
fn votes<'a, M, R>(
    node: &'a NodeContext,
    proposer: &Proposer,
    path: &'static str,
    call: &'a VoteCall,
    own: fn(VoteCall) -> M,
) -> FuturesUnordered<impl Future<Output = (NodeId, Result<R, Unreachable>)> + use<'a, M, R>>
where
    M: Message<Result = Result<R, KeeperError>> + Send + 'static,
    R: DeserializeOwned + Send + 'static,
    RingKeeper: Handler<M>,
    <RingKeeper as Actor>::Context: ToEnvelope<RingKeeper, M>,
{
    let acceptors = proposer.acceptors().into_iter();
    let votes = acceptors.map(move |member| async move {
        let vote = if member.id == node.me() {
            let own = node.ring_keeper.send(own(call.clone())).await;
            own.ok().and_then(Result::ok).ok_or(Unreachable)
        } else {
            ask(node, &member, path, call).await
        };
        (member.id, vote)
    });
    votes.collect()
}

async fn ask<T: Serialize, R: DeserializeOwned>(
    node: &NodeContext,
    member: &Member,
    path: &str,
    call: &T,
) -> Result<R, Unreachable> {
    let body = rmp_serde::to_vec_named(call).or(Err(Unreachable))?;
    let peer = &member.addresses.peer;
    let answer = node
        .peers
        .post(peer, path, body, To::node(None, &member.id), PHASE_TIME)
        .await
        .map_err(|error| {
            debug!(node.log, "no vote"; "quorate.peer" => %member.id,
                    "error.message" => %error);
            Unreachable
        })?;
    rmp_serde::from_slice(&answer).or(Err(Unreachable))
}

/// Puts the committed ring in force here and sends it to every member, old and new, at the same
/// time. Requests between nodes with different rings are tried again. A member that does not get it
/// learns it from the next batch or hello.
async fn make_known(node: &NodeContext, before: &Ring, next: Ring) {
    let body = encode_ring(&next);
    let gone = before
        .members
        .iter()
        .filter(|m| next.member(&m.id).is_none());
    let members: Vec<Member> = next.members.iter().chain(gone).cloned().collect();
    let own = node.ring_keeper.send(InstallRing(next));
    let (own, ()) = join(own, tell(node, before, &members, body.ok())).await;
    if let Ok(Err(why)) = own {
        error!(node.log, "the committed ring is not in force here"; "error.message" => %why);
    }
}

async fn tell(node: &NodeContext, before: &Ring, members: &[Member], body: Option<Vec<u8>>) {
    let Some(body) = body else { return };
    let me = node.me();
    let told: FuturesUnordered<_> = members
        .iter()
        .filter(|member| member.id != me)
        .map(|member| {
            let (peer, body) = (&member.addresses.peer, body.clone());
            node.peers.post(
                peer,
                "/peer/v1/ring",
                body,
                To::node(Some(before.cluster), &member.id),
                PHASE_TIME,
            )
        })
        .collect();
    let heard = told
        .filter(|answer| std::future::ready(answer.is_ok()))
        .count()
        .await;
    debug!(node.log, "told the members of a ring"; "quorate.ring.reachable" => heard);
}
