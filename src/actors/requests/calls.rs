//! What the operation on one key waits for. It sets no timer: its coordinator has one for all its keys.

use std::task::{Context, Poll};

use futures_util::future::LocalBoxFuture;
use tokio::time::Instant;

use crate::actors::view::timely::{GRACE, is_belated};

/// Calls and alarms, each of which ends in one event.
pub struct PendingCalls<E>(Vec<PendingCall<E>>);

struct PendingCall<E> {
    /// `None` for an alarm.
    reply: Option<LocalBoxFuture<'static, E>>,
    limit: Option<CallLimit<E>>,
}

/// When a call is given up.
pub(super) struct CallLimit<E> {
    pub(super) until: Instant,
    /// Whether a reply that has arrived during a pause of this process is still read.
    pub(super) has_grace: bool,
    pub(super) event: Box<dyn FnOnce() -> E>,
}

impl<E> CallLimit<E> {
    pub(super) fn new(until: Instant, event: impl FnOnce() -> E + 'static) -> Self {
        Self {
            until,
            has_grace: false,
            event: Box::new(event),
        }
    }

    fn has_passed(&mut self, now: Instant) -> bool {
        if self.until <= now && std::mem::take(&mut self.has_grace) && is_belated(self.until) {
            self.until = now + GRACE;
        }
        self.until <= now
    }
}

impl<E> PendingCalls<E> {
    pub(super) fn new() -> Self {
        Self(Vec::with_capacity(8))
    }

    pub(super) fn add(&mut self, reply: LocalBoxFuture<'static, E>) {
        let (reply, limit) = (Some(reply), None);
        self.0.push(PendingCall { reply, limit });
    }

    pub(super) fn add_limited(&mut self, limit: CallLimit<E>, reply: LocalBoxFuture<'static, E>) {
        let (reply, limit) = (Some(reply), Some(limit));
        self.0.push(PendingCall { reply, limit });
    }

    pub(super) fn add_alarm(&mut self, at: Instant, event: impl FnOnce() -> E + 'static) {
        let (reply, limit) = (None, Some(CallLimit::new(at, event)));
        self.0.push(PendingCall { reply, limit });
    }

    pub(super) fn cancel(&mut self) {
        self.0.clear();
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn first_limit(&self) -> Option<Instant> {
        let limits = self.0.iter().filter_map(|call| call.limit.as_ref());
        limits.map(|limit| limit.until).min()
    }

    /// Ends the first call from `place` on that has its reply, or whose limit has passed by `now`. It leaves
    /// `place` at the next one, so that one pass polls each call once, new ones included.
    pub(super) fn next_event(
        &mut self,
        place: &mut usize,
        now: Option<Instant>,
        cx: &mut Context<'_>,
    ) -> Option<E> {
        while let Some(call) = self.0.get_mut(*place) {
            if let Some(reply) = &mut call.reply
                && let Poll::Ready(event) = reply.as_mut().poll(cx)
            {
                self.0.remove(*place);
                return Some(event);
            }
            if let Some(now) = now
                && let Some(limit) = call.limit.take_if(|it| it.has_passed(now))
            {
                self.0.remove(*place);
                return Some((limit.event)());
            }
            *place += 1;
        }
        None
    }
}
