//! Ring changes that an operator requests. They use the same Paxos round as automatic ones.

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::{Context, Handler, Message, ResponseFuture};
use tokio::time::sleep;

use super::Lifecycle;
use crate::actors::ring::proposal::propose;
use crate::actors::view::ring_view::RingView;
use crate::dynamo::membership::promise::Loss;
use crate::dynamo::ring::{Change, Ring};

/// Attempts at a contested epoch before the request fails.
const ATTEMPTS: u32 = 5;

/// Proposes a change of the ring. Returns the new epoch.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<u64, Loss>")]
pub struct ProposeChange {
    /// The epoch to change. The proposal fails if the ring has another one.
    pub epoch: u64,
    /// The requested change.
    pub change: Change,
}

impl Handler<ProposeChange> for Lifecycle {
    type Result = ResponseFuture<Result<u64, Loss>>;

    fn handle(&mut self, wanted: ProposeChange, _ctx: &mut Context<Self>) -> Self::Result {
        let (node, ballots, dice) = (self.node.clone(), self.ballots.clone(), self.parts.dice);
        Box::pin(async move {
            let mut lost = Loss::NoMajority;
            for _attempt in 0..ATTEMPTS {
                let ring = ring_at(&node.view, wanted.epoch)?;
                lost = match propose(&node, ring, &ballots, wanted.change.clone()).await {
                    Ok(()) => return Ok(wanted.epoch + 1),
                    Err(outbid @ Loss::Outbid(_)) => outbid,
                    Err(Loss::WrongEpoch { current }) => {
                        wait_for_epoch(&node.view, current).await;
                        return Err(Loss::WrongEpoch { current });
                    }
                    Err(other) => return Err(other),
                };
                sleep(Duration::from_millis(100 + dice() % 400)).await;
            }
            Err(lost)
        })
    }
}

/// Waits for the competing ring, so that the operator sees the current state.
async fn wait_for_epoch(view: &RingView, epoch: u64) {
    for _ in 0..20 {
        if view.load().epoch() >= epoch {
            return;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

fn ring_at(view: &RingView, epoch: u64) -> Result<Arc<Ring>, Loss> {
    let view = view.load();
    let current = view.epoch();
    let ring = view.ring.clone().filter(|ring| ring.epoch == epoch);
    ring.ok_or(Loss::WrongEpoch { current })
}
