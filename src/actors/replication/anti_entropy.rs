//! Keeps the owners of a partition equal where no client reads or writes: compares digests with
//! every other owner, round by round, and exchanges the records that differ. While all are equal, a
//! round sends one small message to each peer.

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

/// Between two rounds.
const ROUND: Duration = Duration::from_secs(1);

/// Asks how far the owners are apart.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "EntropyStatus")]
pub struct GetEntropyStatus;

/// How far the owners are apart, as this node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct EntropyStatus {
    /// Comparisons with the other owners since the start.
    pub rounds: u64,
    /// Messages beyond the roots: leaves, keys and states. Rests while nothing differs.
    pub exchanges: u64,
    /// One for each other member.
    pub pairs: Vec<PairStatus>,
}

/// How far one other owner is away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PairStatus {
    /// Which.
    pub peer: String,
    /// Partitions that differed in the last round.
    pub partitions_differing: usize,
    /// Keys brought into agreement since the start.
    pub keys_repaired: u64,
    /// Seconds since everything compared was equal; null if it never was.
    pub seconds_since_agreement: Option<u64>,
}

/// The actor; see the module.
#[derive(Debug)]
pub struct AntiEntropy {
    node: NodeContext,
    /// Between two rounds.
    pause: Duration,
    status: EntropyStatus,
}

impl AntiEntropy {
    /// Compares from its start on.
    #[must_use]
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
