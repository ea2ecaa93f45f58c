//! Timeouts that tolerate a pause of this process. After a pause all timers fire at once, while
//! replies that arrived in time are still unread.

use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

/// A timer that fires this late indicates a paused or starved process.
const BELATED: Duration = Duration::from_millis(100);

/// Extra time to read pending replies. It is well within the margin of P6.
pub(crate) const GRACE: Duration = Duration::from_millis(150);

/// Whether a timer with this deadline has fired much too late.
pub(crate) fn is_belated(due: Instant) -> bool {
    Instant::now() >= due + BELATED
}

/// Like `timeout_at`, but after a pause of this process pending replies are read first.
pub(crate) async fn timely<F: Future>(deadline: Instant, future: F) -> Result<F::Output, Elapsed> {
    let mut future = pin!(future);
    let outcome = timeout_at(deadline, &mut future).await;
    if outcome.is_err() && is_belated(deadline) {
        return timeout(GRACE, future).await;
    }
    outcome
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;
    use tokio::time::{advance, pause};

    use super::*;

    /// The future needs a second step after the timers are over, as an answer in a socket does.
    async fn is_answered(stopped_for: Duration, answered_after: Duration) -> bool {
        let (sender, receiver) = oneshot::channel();
        let deadline = Instant::now() + Duration::from_secs(1);
        let waiting = actix::spawn(timely(deadline, receiver));
        tokio::task::yield_now().await;
        advance(stopped_for).await;
        tokio::task::yield_now().await;
        advance(answered_after).await;
        tokio::task::yield_now().await;
        let _gone = sender.send(());
        waiting.await.unwrap().is_ok()
    }

    #[actix::test]
    async fn only_a_process_that_was_stopped_waits_a_little_longer() {
        pause();
        let milli = Duration::from_millis;
        assert!(is_answered(milli(3000), milli(10)).await);
        assert!(!is_answered(milli(3000), milli(200)).await);
        assert!(!is_answered(milli(1010), milli(10)).await);
        assert!(is_answered(milli(500), milli(10)).await);
    }
}
