//! What a connection sends unasked: the messages of channels, and the invalidations of its client's cache.

use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite};

use super::RespConnection;
use crate::actors::channels::mailbox::Dismissal;
use crate::commands::encoder::encoded_bytes;
use crate::dynamo::key::Key;
use crate::metrics::redis::CloseReason;
use crate::resp::client::is_redirected;
use crate::resp::commands::channels::message_reply;
use crate::resp::connection::pipeline::{CommandWork, PlannedReply};

/// A subscriber takes no more messages while this many bytes are unsent.
const MESSAGES_BYTES: usize = 32 * 1024;

impl<S: AsyncRead + AsyncWrite + Unpin> RespConnection<S> {
    /// Closes a subscriber whose token has lost a grant, even if no message comes.
    pub(super) fn check_subscriptions(&mut self, cx: &mut Context<'_>) {
        while self.session.client.has_subscribed.load(Relaxed)
            && let Some(tokens) = &self.session.server().tokens
            && (self.reload.as_mut()).is_none_or(|reload| reload.as_mut().poll(cx).is_ready())
        {
            self.reload = Some(Box::pin(tokens.next_reload()));
            if !self.session.may_stay_subscribed() {
                self.close(CloseReason::Revoked);
            }
        }
    }

    /// Takes messages while few bytes are unsent. The others wait where their memory is shared.
    pub(super) fn deliver(&mut self, cx: &Context<'_>) -> bool {
        let mut has_changed = false;
        while self.closing.is_none() && self.session.client.has_subscribed.load(Relaxed) {
            match self
                .session
                .client
                .mailbox
                .poll_next(cx, self.has_room_for_messages())
            {
                Poll::Pending => break,
                Poll::Ready(Ok((pattern, message))) if is_redirected(&message.channel) => {
                    if pattern.is_none() {
                        self.post_redirected(Key::new(message.payload.clone()).ok());
                    }
                }
                Poll::Ready(Ok(message)) if self.session.may_receive(&message.1.channel) => {
                    let reply = PlannedReply::Known(message_reply(message));
                    self.pipeline
                        .push(CommandWork::Nothing, reply, self.session.version());
                }
                // Closing it would change the id that the tracking connections name.
                Poll::Ready(Err(Dismissal::Missed))
                    if self
                        .session
                        .client
                        .mailbox
                        .topics()
                        .iter()
                        .map(is_redirected)
                        .eq([true]) =>
                {
                    self.session.client.mailbox.readmit();
                    self.session.client.stale.post(None);
                }
                Poll::Ready(Ok(_) | Err(Dismissal::Missed)) => self.close(CloseReason::Missed),
                Poll::Ready(Err(Dismissal::Unread)) => self.abandon(CloseReason::Unread),
            }
            has_changed = true;
        }
        has_changed
    }

    /// Takes an invalidation from a tracking connection on another node. `None` stands for all keys.
    fn post_redirected(&mut self, key: Option<Key>) {
        let stale = &self.session.client.stale;
        let Some(key) = key else {
            return stale.post(None);
        };
        if !stale.post_cached(&key, false, self.session.server().tracker.most_bytes()) {
            self.abandon(CloseReason::Unread);
        }
    }

    /// Sends invalidations. They wait behind the replies to earlier commands, so none overtakes the read that it is about.
    pub(super) fn invalidate(&mut self) -> bool {
        let mut has_changed = false;
        // The reply of a blocked command may never come.
        let is_blocked =
            || self.pipeline.len() == 1 && self.pipeline.is_running() && self.session.may_wait();
        let passes = self.session.client.stale.is_due() && is_blocked();
        while self.session.client.stale.is_due()
            && self.closing.is_none()
            && (self.has_room_for_messages() || passes && self.output.len() < MESSAGES_BYTES)
        {
            for message in self.session.next_invalidations() {
                let (version, bytes) = (self.session.version(), encoded_bytes(&message));
                if passes {
                    self.output.push(version, message, bytes);
                } else {
                    self.pipeline
                        .push(CommandWork::Nothing, PlannedReply::Known(message), version);
                }
            }
            has_changed = true;
        }
        has_changed
    }

    fn has_room_for_messages(&self) -> bool {
        self.pipeline.has_room() && self.pipeline.bytes() + self.output.len() < MESSAGES_BYTES
    }
}
