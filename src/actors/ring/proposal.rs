//! Runs the Paxos round for one change of the ring.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use futures_util::future::{join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::de::DeserializeOwned;
use slog::{debug, error};

use crate::actors::peers::client::To;
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::ring_keeper::{Accept, Predict, RingKeeper};
use crate::actors::view::ring_view::{InstallRing, KeeperError};
use crate::dynamo::membership::promise::{Ballot, Loss, Proposer, ProposerStep, Unreachable};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, Member, Ring};
use crate::wire::membership::VoteCall;
use crate::wire::ring::encode_ring;

/// The timeout of a vote, including the time to store it.
const PHASE_TIME: Duration = Duration::from_secs(3);

/// The highest ballot that this node has used or seen. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Ballots(Rc<RefCell<Option<Ballot>>>);

impl Ballots {
    /// A ballot that outbids all earlier ones.
    fn next(&self, me: NodeId) -> Ballot {
        let ballot = Ballot::above(self.0.take().as_ref(), me);
        self.0.replace(Some(ballot.clone()));
        ballot
    }

    /// Remembers the ballot of a competing proposer.
    fn note(&self, loss: &Loss) {
        if let Loss::Outbid(by) = loss {
            self.0.replace(self.0.take().max(Some(by.clone())));
        }
    }
}

/// Runs both Paxos phases and publishes the new ring. If an earlier proposal had to be finished
/// instead, the error names the epoch that it made.
pub(super) async fn propose(
    node: &NodeContext,
    ring: Arc<Ring>,
    ballots: &Ballots,
    change: Change,
) -> Result<(), Loss> {
    let ballot = ballots.next(node.me());
    let mut proposer = Proposer::new(ring.clone(), ballot, change).map_err(Loss::CannotFollow)?;
    let decided = decide(node, &mut proposer).await;
    let (next, mine) = decided.inspect_err(|loss| ballots.note(loss))?;
    for (member, theirs) in proposer.dissent() {
        error!(node.log, "a member computed a different ring"; "quorate.peer" => %member,
            "quorate.ring.refused_hash" => %theirs);
    }
    let current = next.epoch;
    publish(node, &ring, next).await;
    if mine {
        Ok(())
    } else {
        Err(Loss::WrongEpoch { current })
    }
}

/// Returns the decided ring, and whether that ring is the proposer's own.
async fn decide(node: &NodeContext, proposer: &mut Proposer) -> Result<(Ring, bool), Loss> {
    let mut call = VoteCall {
        epoch: proposer.epoch(),
        ballot: proposer.ballot().clone(),
        proposal: proposer.proposal().clone(),
    };
    let phase = ("/peer/v1/predict", Predict(call.clone()));
    let step = poll(node, proposer, &call, phase, Proposer::on_predict).await?;
    let ProposerStep::Accept(proposal) = step else {
        return Err(Loss::NoMajority);
    };
    call.proposal = proposal;
    let phase = ("/peer/v1/accept", Accept(call.clone()));
    let step = poll(node, proposer, &call, phase, Proposer::on_accept).await?;
    let ProposerStep::Committed { ring, mine } = step else {
        return Err(Loss::NoMajority);
    };
    Ok((*ring, mine))
}

/// Runs one phase: counts the acceptors' votes as they arrive, until they decide it. Other nodes
/// are called at `path`, and this node's ring keeper gets the message `own`.
async fn poll<M, R>(
    node: &NodeContext,
    proposer: &mut Proposer,
    call: &VoteCall,
    (path, own): (&str, M),
    count: fn(&mut Proposer, &NodeId, Result<R, Unreachable>) -> ProposerStep,
) -> Result<ProposerStep, Loss>
where
    M: Message<Result = Result<R, KeeperError>> + Clone + Send + 'static,
    R: DeserializeOwned + Send + 'static,
    RingKeeper: Actor<Context = Context<RingKeeper>> + Handler<M>,
{
    let acceptors = proposer.acceptors().into_iter();
    let votes = acceptors.map(async |member| {
        let vote = if member.id == node.me() {
            let vote = node.ring_keeper.send(own.clone()).await;
            vote.ok().and_then(Result::ok)
        } else {
            ask(node, &member, path, call).await
        };
        (member.id, vote.ok_or(Unreachable))
    });
    let mut votes: FuturesUnordered<_> = votes.collect();
    while let Some((member, vote)) = votes.next().await {
        match count(proposer, &member, vote) {
            ProposerStep::Wait => {}
            ProposerStep::Lost(loss) => return Err(loss),
            step @ (ProposerStep::Accept(_) | ProposerStep::Committed { .. }) => return Ok(step),
        }
    }
    Err(Loss::NoMajority)
}

async fn ask<R: DeserializeOwned>(
    node: &NodeContext,
    member: &Member,
    path: &str,
    call: &VoteCall,
) -> Option<R> {
    let body = rmp_serde::to_vec_named(call).ok()?;
    let (peer, to) = (&member.addresses.peer, To::node(None, &member.id));
    let answer = node.peers.post(peer, path, body, to, PHASE_TIME).await;
    let answer = answer.inspect_err(|error| {
        debug!(node.log, "vote request failed";
            "quorate.peer" => %member.id, "error.message" => %error);
    });
    rmp_serde::from_slice(&answer.ok()?).ok()
}

/// Installs the committed ring, and sends it to all old and new members at the same time. Requests
/// between nodes with different rings are retried. A member that misses the ring gets it with the
/// next batch or greeting.
async fn publish(node: &NodeContext, before: &Ring, next: Ring) {
    let body = encode_ring(&next);
    let gone = before
        .members
        .iter()
        .filter(|m| next.member(&m.id).is_none());
    let members: Vec<Member> = next.members.iter().chain(gone).cloned().collect();
    let own = node.ring_keeper.send(InstallRing(next));
    let (own, ()) = join(own, send_ring(node, before, &members, body.ok())).await;
    if let Ok(Err(why)) = own {
        error!(node.log, "installing the committed ring failed"; "error.message" => %why);
    }
}

async fn send_ring(node: &NodeContext, before: &Ring, members: &[Member], body: Option<Vec<u8>>) {
    let Some(body) = body else { return };
    let me = node.me();
    let others = members.iter().filter(|member| member.id != me);
    let sent = others.map(|member| {
        let (peer, body) = (&member.addresses.peer, body.clone());
        let to = To::node(Some(before.cluster), &member.id);
        node.peers.post(peer, "/peer/v1/ring", body, to, PHASE_TIME)
    });
    let reached = join_all(sent).await.iter().flatten().count();
    debug!(node.log, "ring sent to the members"; "quorate.ring.reachable" => reached);
}
