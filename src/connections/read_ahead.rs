//! Passes pipelined requests to the HTTP server a few at a time. The server parses all that it has read,
//! and a parsed request takes about 7 KiB, however short it is.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use memchr::memmem;
use tokio::io::{AsyncRead, ReadBuf};

use super::activity::Activity;

/// The most requests that are passed at once.
const REQUESTS: usize = 16;
/// Every request contains this. A body may too, which only splits its read.
const VERSION: &[u8] = b"HTTP/1.";
/// A shorter read is not searched.
const SHORT_READ: usize = 512;

/// The bytes that were read and not passed on: at most one read.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    held: Bytes,
    /// Whether the last read was left pending until the server wants more.
    is_blocked: bool,
}

impl ReadAhead {
    /// Reads some requests if the connection is idle, and otherwise only the body of the current one.
    pub(super) fn poll_read(
        &mut self,
        stream: Pin<&mut impl AsyncRead>,
        activity: &Activity,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (before, room) = (buf.filled().len(), buf.remaining());
        let passing = |bytes: &[u8]| match activity.awaited_body() {
            Some(body) => bytes.len().min(body),
            None => first_requests(bytes),
        };
        if self.held.is_empty() {
            ready!(stream.poll_read(cx, buf))?;
            let read = buf.filled().get(before..).unwrap_or_default();
            let passed = passing(read);
            if let Some(rest @ [_, ..]) = read.get(passed..) {
                self.held = Bytes::copy_from_slice(rest);
                buf.set_filled(before + passed);
            }
        } else {
            buf.put_slice(&self.held.split_to(passing(&self.held).min(room)));
        }
        let passed = buf.filled().len() - before;
        activity.body_arrived(passed);
        self.is_blocked = passed == 0 && self.holds_bytes();
        if self.is_blocked {
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    pub(super) fn holds_bytes(&self) -> bool {
        !self.held.is_empty()
    }

    /// Wakes the task if its pending read can go on.
    pub(super) fn resume(&mut self, activity: &Activity, cx: &Context<'_>) {
        if self.is_blocked && activity.awaited_body() != Some(0) {
            self.is_blocked = false;
            cx.waker().wake_by_ref();
        }
    }
}

/// The length of a start that has no more than [`REQUESTS`].
fn first_requests(bytes: &[u8]) -> usize {
    if bytes.len() < SHORT_READ {
        return bytes.len();
    }
    let next = memmem::find_iter(bytes, VERSION).nth(REQUESTS);
    next.unwrap_or(bytes.len())
}

#[cfg(test)]
mod tests {
    use futures_util::future::poll_immediate;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::connections::{Connections, TimedStream};
    use crate::limits::REDIS_TIMEOUT;

    const GET: &[u8] = b"GET / HTTP/1.1\r\n\r\n";

    /// Reads until the stream is pending, as the server does.
    async fn available(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
        let mut all = Vec::with_capacity(8192);
        while poll_immediate(Box::pin(stream.read_buf(&mut all)))
            .await
            .is_some()
        {}
        all
    }

    #[tokio::test]
    async fn pipelined_requests_pass_a_few_at_a_time_and_a_body_passes_when_it_is_awaited() {
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let permit = Connections::at_most(1).admit().unwrap();
        let mut server = TimedStream::new(server, permit, REDIS_TIMEOUT);
        let (activity, sent, mut received) = (server.activity(), GET.repeat(200), Vec::new());
        client.write_all(&sent).await.unwrap();
        while received.len() < sent.len() {
            let requests = available(&mut server).await;
            assert!((1..SHORT_READ).contains(&requests.len()));
            received.extend(requests);
            activity.serving();
            assert!(available(&mut server).await.is_empty());
            activity.await_body(5);
            let body = available(&mut server).await;
            assert_eq!(body.len(), 5.min(sent.len() - received.len()));
            received.extend(body);
            activity.answering();
            server.flush().await.unwrap();
        }
        assert!(received == sent);
    }
}
