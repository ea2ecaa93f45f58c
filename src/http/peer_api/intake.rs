//! Makes a large batch wait until the node has memory for it. Meanwhile its connection is not read, so
//! its sender sees a slow replica.
//!
//! A batch waits only for other batches, which wait only for this node's store. It must not wait for
//! clients, since they may be waiting for its sender.
//!
//! The limit is needed because a sender may have more memory and more workers than this node.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

use crate::limits::{PoolCharge, Traffic};

/// Smaller batches never wait. Those of reads are among them, unless their keys are long.
const LARGE_BYTES: usize = 64 * 1024;

/// Half of a write's deadline. Without a limit, batches whose senders have given up would pile up.
const PATIENCE: Duration = Duration::from_secs(2);

/// A batch that takes longer to arrive gives its room back, so that a frozen sender blocks nobody.
const ARRIVAL_TIME: Duration = Duration::from_millis(500);

/// The memory of one batch, until it is applied.
pub(super) struct BatchIntake<'a> {
    traffic: &'a Traffic,
    room: Option<PoolCharge>,
    /// Clients of this node wait while the batches of other nodes pile up.
    among_requests: Option<PoolCharge>,
}

impl<'a> BatchIntake<'a> {
    pub(super) fn new(traffic: &'a Traffic) -> Self {
        Self {
            traffic,
            room: None,
            among_requests: None,
        }
    }

    /// Waits for room for a batch of the announced size, and then for the batch. `None` if no room
    /// was free in time.
    pub(super) async fn receive<F: Future>(&mut self, bytes: usize, batch: F) -> Option<F::Output> {
        if bytes < LARGE_BYTES {
            return Some(batch.await);
        }
        let room = timeout(PATIENCE, self.traffic.batches.reserve(bytes)).await;
        let room = self.room.insert(room.ok()?);
        let mut batch = pin!(batch);
        if let Ok(batch) = timeout(ARRIVAL_TIME, &mut batch).await {
            return Some(batch);
        }
        room.resize(0);
        let batch = batch.await;
        room.resize(bytes);
        Some(batch)
    }

    /// Counts a batch that has arrived.
    pub(super) fn received(&mut self, bytes: usize) {
        self.among_requests = Some(self.traffic.requests.charge(bytes));
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::time::Instant;

    use super::*;

    const HUGE: usize = 1 << 30;

    #[tokio::test(start_paused = true)]
    async fn a_large_batch_waits_for_other_batches_but_not_for_clients() {
        let (traffic, start) = (Traffic::default(), Instant::now());
        let _clients = traffic.requests.charge(HUGE);
        let [mut first, mut small, mut second] = [(); 3].map(|()| BatchIntake::new(&traffic));
        assert_eq!(first.receive(HUGE, ready(1)).await, Some(1));
        assert_eq!(small.receive(LARGE_BYTES - 1, ready(2)).await, Some(2));
        assert_eq!(second.receive(LARGE_BYTES, ready(3)).await, None);
        assert_eq!(start.elapsed(), PATIENCE);
        let waiting = second.receive(LARGE_BYTES, ready(3));
        assert_eq!(tokio::join!(waiting, async { drop(first) }).0, Some(3));
    }

    #[tokio::test(start_paused = true)]
    async fn a_sender_that_freezes_holds_others_up_only_briefly() {
        let (traffic, start) = (Traffic::default(), Instant::now());
        let [mut frozen, mut other] = [(); 2].map(|()| BatchIntake::new(&traffic));
        tokio::select! {
            biased;
            _ = frozen.receive(HUGE, pending::<()>()) => panic!("nothing was sent"),
            _ = other.receive(HUGE, ready(())) => assert_eq!(start.elapsed(), ARRIVAL_TIME),
        }
    }
}
