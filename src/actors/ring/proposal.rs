//! Runs the Paxos round for one change of the ring.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr, Context, Handler, Message};
use futures_util::future::{join, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::de::DeserializeOwned;
use slog::{debug, error};

use crate::actors::peers::client::To;
use crate::actors::ring::handover_keeper::{HandoverKeeper, HoldRound, PausedWrites};
use crate::actors::ring::node_context::NodeContext;
use crate::actors::ring::ring_keeper::{Accept, Predict, RingKeeper};
use crate::actors::view::ring_view::{InstallRing, KeeperError};
use crate::dynamo::handover::PlannedStep;
use crate::dynamo::membership::promise::{Ballot, Loss, Proposer, ProposerStep, Unreachable};
use crate::dynamo::node_id::NodeId;
use crate::dynamo::ring::{Change, Member, Ring, plan};
use crate::dynamo::terms::{RuleProgress, TermCall, TermTable};
use crate::wire::membership::VoteCall;
use crate::wire::ring::encode_ring;

/// The timeout of a vote, including the time to store it.
const PHASE_TIME: Duration = Duration::from_secs(3);

/// How long the members may take to confirm that a change of the strong rules may be put in force.
const COMPARED_TIME: Duration = Duration::from_millis(500);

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
    (ballots, handovers): (&Ballots, &Addr<HandoverKeeper>),
    change: Change,
) -> Result<(), Loss> {
    let ballot = ballots.next(node.me());
    let mut proposer = Proposer::new(ring.clone(), ballot, change).map_err(Loss::CannotFollow)?;
    let decided = decide(node, (&ring, handovers), &mut proposer).await;
    let (next, mine, paused) = decided.inspect_err(|loss| ballots.note(loss))?;
    for (member, theirs) in proposer.dissent() {
        error!(node.log, "a member computed a different ring"; "quorate.peer" => %member,
            "quorate.ring.refused_hash" => %theirs);
    }
    let current = next.epoch;
    publish(node, &ring, next, paused).await;
    if mine {
        Ok(())
    } else {
        Err(Loss::WrongEpoch { current })
    }
}

/// Returns the decided ring, whether that ring is the proposer's own, and the guard that pauses the affected writes.
/// The handover runs between the two phases of the vote, since the first phase may find another node's proposal.
async fn decide(
    node: &NodeContext,
    (before, handovers): (&Ring, &Addr<HandoverKeeper>),
    proposer: &mut Proposer,
) -> Result<(Ring, bool, Option<PausedWrites>), Loss> {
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
    let next = plan(Some(before), &proposal.change).map_err(Loss::CannotFollow)?;
    let paused = handovers.send(HoldRound(PlannedStep::Ring(next.into())));
    let paused = paused.await.ok();
    if call.proposal == proposal
        && proposal.change == Change::SettleStrong
        && !all_have_compared(node, before).await
    {
        return Err(Loss::NoMajority);
    }
    call.proposal = proposal;
    let phase = ("/peer/v1/accept", Accept(call.clone()));
    let step = poll(node, proposer, &call, phase, Proposer::on_accept).await?;
    let ProposerStep::Committed { ring, mine } = step else {
        return Err(Loss::NoMajority);
    };
    Ok((*ring, mine, paused))
}

/// Whether every member still reports that it has compared the keys of the pending rules. This is asked while the gates
/// are closed, since a takeover up to that moment may have left a write of a dead holder, which would then merge.
async fn all_have_compared(node: &NodeContext, ring: &Ring) -> bool {
    let call = TermCall {
        epoch: ring.epoch,
        begun: TermTable::clone(&node.boards.terms().begun()),
        asked: TermTable::default(),
    };
    let (me, promises) = (node.me(), node.records.promises().load().promises.clone());
    let own = node
        .boards
        .terms()
        .settlement()
        .progress(ring.epoch, &promises);
    let others = ring.members.iter().filter(|it| it.id != me);
    let reports = join_all(others.map(|it| node.ask_terms(it, &call, COMPARED_TIME))).await;
    let mut progress = reports
        .into_iter()
        .map(|it| it.filter(|it| it.epoch == ring.epoch).map(|it| it.progress));
    own == RuleProgress::Compared && progress.all(|it| it == Some(RuleProgress::Compared))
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
async fn publish(node: &NodeContext, before: &Ring, next: Ring, paused: Option<PausedWrites>) {
    let body = encode_ring(&next);
    let gone = before
        .members
        .iter()
        .filter(|m| next.member(&m.id).is_none());
    let members: Vec<Member> = next.members.iter().chain(gone).cloned().collect();
    let own = async {
        let installed = node.ring_keeper.send(InstallRing(next)).await;
        drop(paused);
        installed
    };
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
