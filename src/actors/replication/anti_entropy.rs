//! Anti-entropy: repairs replicas that no client reads or writes. Each round compares digests with
//! every other owner, and exchanges the records that differ. While all replicas are equal, a round
//! sends one small message to each peer.

mod answers;
mod rounds;
#[cfg(test)]
mod tests;

use std::time::Duration;

use actix::prelude::{Actor, AsyncContext, Context, Handler, Message, MessageResult};
use actix::{ActorFutureExt, WrapFuture};
use serde::Serialize;

pub use answers::{AnswerKeys, AnswerLeaves, AnswerRoots, AnswerSync};

use crate::actors::ring::node_context::NodeContext;
use rounds::Rounds;

/// The pause between two rounds.
const ROUND: Duration = Duration::from_secs(1);

/// Asks for the [`EntropyStatus`].
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "EntropyStatus")]
pub struct GetEntropyStatus;

/// The differences between this node and the other owners.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct EntropyStatus {
    /// Comparisons with the other owners since the start.
    pub rounds: u64,
    /// Messages with leaves, keys or states. Constant while nothing differs.
    pub exchanges: u64,
    /// One for each other member.
    pub pairs: Vec<PairStatus>,
}

/// The differences between this node and one other owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PairStatus {
    /// The other owner.
    pub peer: String,
    /// Partitions that differed in the last round.
    pub partitions_differing: usize,
    /// Keys repaired since the start.
    pub keys_repaired: u64,
    /// Seconds since everything compared was equal; null if it never was.
    pub seconds_since_agreement: Option<u64>,
}

/// Runs the rounds, and answers those of other nodes.
#[derive(Debug)]
pub struct AntiEntropy {
    node: NodeContext,
    /// The pause between two rounds.
    pause: Duration,
    status: EntropyStatus,
}

impl AntiEntropy {
    /// The first round begins when the actor starts.
    pub fn new(node: NodeContext) -> Self {
        Self {
            node,
            pause: ROUND,
            status: EntropyStatus::default(),
        }
    }

    /// Sets the pause between rounds.
    #[cfg(test)]
    pub(crate) fn every(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// Runs one round, and schedules the next.
    fn compare(&mut self, mut rounds: Rounds, ctx: &mut Context<Self>) {
        let round = async move { (rounds.round().await, rounds) };
        ctx.spawn(round.into_actor(self).map(|(status, rounds), act, ctx| {
            act.status = status;
            ctx.run_later(act.pause, |act, ctx| act.compare(rounds, ctx));
        }));
    }
}

impl Actor for AntiEntropy {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.compare(Rounds::new(self.node.clone()), ctx);
    }
}

impl Handler<GetEntropyStatus> for AntiEntropy {
    type Result = MessageResult<GetEntropyStatus>;

    fn handle(&mut self, _: GetEntropyStatus, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.status.clone())
    }
}
