//! Decides when a client has the elements that it has popped. Redis has no acknowledgement of a pop.
//!
//! The client's next pop confirms them, if it was sent after their reply. By then a worker has noted its job elsewhere.
//! A close confirms them too, and so does a second without either. Elements whose reply was never sent return.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

use crate::commands::reply::HeldElements;

const CONFIRM_TIME: Duration = Duration::from_secs(1);

/// The elements whose replies one connection has sent.
#[derive(Default)]
pub(super) struct SentPops {
    /// Each with the time at which it counts as confirmed. The oldest is first.
    sent: VecDeque<(Instant, Arc<dyn HeldElements>)>,
    /// How many of them were sent before any command that is still to be accepted.
    followed: usize,
    timer: Option<Pin<Box<Sleep>>>,
}

impl SentPops {
    pub(super) fn is_empty(&self) -> bool {
        self.sent.is_empty()
    }

    /// Takes the elements whose replies have just left. `has_input` says whether a further command has begun to arrive.
    pub(super) fn update(
        &mut self,
        cx: &mut Context<'_>,
        sent: Vec<Arc<dyn HeldElements>>,
        has_input: bool,
    ) {
        for taken in sent {
            // From now on they must not return, however the connection ends.
            taken.confirm();
            self.sent.push_back((Instant::now() + CONFIRM_TIME, taken));
        }
        while let Some((due, _)) = self.sent.front() {
            let timer = self
                .timer
                .get_or_insert_with(|| Box::pin(sleep_until(*due)));
            if timer.as_mut().poll(cx).is_pending() {
                break;
            }
            self.timer = None;
            self.release(self.sent.partition_point(|(due, _)| *due <= Instant::now()));
        }
        if !has_input {
            self.followed = self.sent.len();
        }
    }

    /// The client has sent another pop.
    pub(super) fn next_pop(&mut self) {
        self.release(self.followed);
    }

    /// Has the oldest elements removed from their lists.
    fn release(&mut self, count: usize) {
        self.sent.drain(..count);
        self.followed = self.followed.saturating_sub(count);
    }
}
