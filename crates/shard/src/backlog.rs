//! Counts the memory of published messages, from their request until the node has passed them to the subscribers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

use crate::request::{RequestStop, RunningRequest, ShardMessage};

/// About the memory of a message beside its channel and its text.
const MESSAGE_OVERHEAD: usize = 256;

#[derive(Default)]
pub(crate) struct MessageBacklog(Arc<AtomicUsize>);

/// The text of a message. It counts until its last copy is dropped.
struct CountedText {
    text: Bytes,
    bytes: usize,
    backlog: Arc<AtomicUsize>,
}

impl AsRef<[u8]> for CountedText {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

impl Drop for CountedText {
    fn drop(&mut self) {
        self.backlog.fetch_sub(self.bytes, Relaxed);
    }
}

impl RunningRequest {
    /// Keeps a message until its request is committed. All messages that wait share the memory of one request.
    pub(crate) fn hold_message(&mut self, message: ShardMessage) {
        let bytes = MESSAGE_OVERHEAD + message.channel.len() + message.text.len();
        let backlog = self.backlog.0.clone();
        self.notes.message_bytes += bytes;
        if self.notes.message_bytes > self.memory.request {
            return self.stop(RequestStop::ManyMessages);
        } else if backlog.load(Relaxed) + bytes > self.memory.request {
            return self.stop(RequestStop::MessagesWait);
        }
        backlog.fetch_add(bytes, Relaxed);
        let text = Bytes::from_owner(CountedText {
            text: message.text,
            bytes,
            backlog,
        });
        self.notes.messages.push(ShardMessage { text, ..message });
    }
}
