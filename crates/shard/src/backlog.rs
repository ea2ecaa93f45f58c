//! Counts the memory of published messages, from their request until the node has passed them to the subscribers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;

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

impl MessageBacklog {
    pub(crate) fn bytes(&self) -> usize {
        self.0.load(Relaxed)
    }

    /// Returns the same text, which now counts with so many bytes.
    pub(crate) fn count(&self, text: Bytes, bytes: usize) -> Bytes {
        self.0.fetch_add(bytes, Relaxed);
        let backlog = self.0.clone();
        Bytes::from_owner(CountedText {
            text,
            bytes,
            backlog,
        })
    }
}
