//! Stores the last epoch in which this node agreed to reap tombstones. A node that left before that
//! epoch may hold hints with deleted values, and must discard them.

use actix::prelude::{Context, Handler, Message};

use super::{Reply, RingKeeper, encoded, ready};
use crate::actors::view::ring_view::{KeeperError, View};

pub(super) const META_REAPED: &str = "reaped";

/// This node agrees to reap tombstones in an epoch. Durable when answered.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<(), KeeperError>")]
pub struct Forgetting {
    pub epoch: u64,
}

impl Handler<Forgetting> for RingKeeper {
    type Result = Reply<()>;

    fn handle(&mut self, Forgetting { epoch }: Forgetting, _: &mut Context<Self>) -> Self::Result {
        if self.view().reaped >= epoch {
            return ready(Ok(()));
        }
        self.stored(vec![(META_REAPED, encoded(&epoch))], move |act| {
            let mut view = View::clone(&act.view());
            view.reaped = epoch;
            act.publisher.publish(view);
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::fake_node::FakeNode;

    #[actix::test]
    async fn the_last_epoch_in_which_deletes_were_forgotten_outlives_a_restart() {
        let node = FakeNode::new("a");
        for epoch in [4, 7, 5] {
            let noted = node.ring_keeper.send(Forgetting { epoch }).await.unwrap();
            assert_eq!(noted, Ok(()));
        }
        assert_eq!(node.view.load().reaped, 7);
        let again = FakeNode::start("a", node.engine.clone());
        assert_eq!(again.view.load().reaped, 7);
    }
}
