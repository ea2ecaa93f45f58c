//! Timeouts that grow with the distance to a node. The time that a connection took to set up measures
//! that distance, so the timeouts on a fast network stay as they are.

use std::cell::RefCell;
use std::collections::HashMap;
use std::pin::pin;
use std::time::Duration;

use tokio::time::Instant;
use tokio::time::error::Elapsed;

use crate::actors::view::timely::timely;

/// A call may need a new connection, and the node may need one to call back before it answers.
const SETUPS_PER_CALL: u32 = 2;
/// A longer setup means that this process was stalled.
const LONGEST_SETUP: Duration = Duration::from_secs(2);

/// How long the last connection to each address took to set up.
#[derive(Debug, Default)]
pub(super) struct Distances(RefCell<HashMap<String, Duration>>);

impl Distances {
    /// Records how long a connection took, its handshake included.
    pub(super) fn note(&self, address: &str, setup: Duration) {
        let setup = setup.min(LONGEST_SETUP);
        self.0.borrow_mut().insert(address.to_owned(), setup);
    }

    /// Records how long a connection took until its handshake began.
    pub(super) fn note_at_least(&self, address: &str, setup: Duration) {
        self.note(address, setup.max(self.setup(address)));
    }

    /// The extra time for a call to this address.
    pub(super) fn allowance(&self, address: &str) -> Duration {
        self.setup(address) * SETUPS_PER_CALL
    }

    /// Waits for a call for `time` and the allowance, which the call itself may raise.
    pub(super) async fn limit<F: Future>(
        &self,
        address: &str,
        time: Duration,
        call: F,
    ) -> Result<F::Output, Elapsed> {
        let (mut call, began) = (pin!(call), Instant::now());
        let deadline = || began + time + self.allowance(address);
        loop {
            let outcome = timely(deadline(), &mut call).await;
            if outcome.is_ok() || deadline() <= Instant::now() {
                return outcome;
            }
        }
    }

    fn setup(&self, address: &str) -> Duration {
        self.0.borrow().get(address).copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn a_first_call_to_a_distant_node_succeeds_and_a_near_one_gets_no_more_time() {
        let (distances, time, round_trip) = (Distances::default(), MILLI * 500, MILLI * 300);
        let first = async {
            sleep(round_trip).await;
            distances.note_at_least("far", round_trip);
            sleep(round_trip).await;
            distances.note("far", 2 * round_trip);
            sleep(3 * round_trip).await;
        };
        assert!(distances.limit("far", time, first).await.is_ok());
        distances.note_at_least("far", MILLI);
        distances.note("near", round_trip);
        distances.note("near", MILLI);
        for (address, millis) in [("far", 1700), ("near", 502), ("unknown", 500)] {
            let began = Instant::now();
            let silent = distances.limit(address, time, pending::<()>()).await;
            assert_eq!((silent.is_err(), began.elapsed()), (true, MILLI * millis));
        }
    }
}
