//! A connection with a timeout for slow clients. It limits every request and every answer that
//! trickles, but not the idle time between them.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep_until};

use super::activity::Activity;
use super::limit::ConnectionPermit;
use super::read_ahead::ReadAhead;
use crate::limits::Traffic;

/// The HTTP server reads whatever has arrived into a buffer that never shrinks. After this many bytes
/// the stream reports that it is not ready, so that the server handles them first.
const BURST_BYTES: usize = 32 * 1024;
/// The same for the start of a client's request, so that its buffer is small while it waits for memory.
const FIRST_BURST_BYTES: usize = 4 * 1024;

/// Fails with `TimedOut` if a read is not followed by a write in time, or the client does not take
/// written data. Fails with `ConnectionAborted` if it is evicted while idle, or if the memory of its
/// unsent data is needed.
pub struct TimedStream<T> {
    inner: T,
    permit: ConnectionPermit,
    timeout: Duration,
    /// When the first byte after the last write was read.
    begun: Option<Instant>,
    /// Since when the peer has not accepted all written data.
    stalled: Option<Instant>,
    /// The bytes that were read without a break.
    burst: usize,
    /// The bytes that were read since the last write.
    received: usize,
    /// Whether the server has begun to write its buffer.
    is_writing: bool,
    ahead: ReadAhead,
    /// Fires no later than the next possible timeout.
    alarm: Option<Pin<Box<Sleep>>>,
}

impl<T> TimedStream<T> {
    /// Wraps a fresh connection.
    pub fn new(inner: T, permit: ConnectionPermit, timeout: Duration) -> Self {
        Self {
            inner,
            permit,
            timeout,
            begun: None,
            stalled: None,
            burst: 0,
            received: 0,
            is_writing: false,
            ahead: ReadAhead::default(),
            alarm: None,
        }
    }

    /// The connection itself.
    pub fn inner(&self) -> &T {
        &self.inner
    }

    /// Takes the connection from its listener, which then neither counts nor evicts it.
    pub fn into_inner(self) -> T {
        self.inner
    }

    /// Where the protocol notes that a request begins and is answered.
    pub fn activity(&self) -> Arc<Activity> {
        self.permit.activity()
    }

    /// The bytes in flight on the node.
    pub fn traffic(&self) -> &Arc<Traffic> {
        self.permit.traffic()
    }

    /// Whether the server must handle what it has read before it gets more.
    fn is_burst_over(&self) -> bool {
        let earlier = self.received.saturating_sub(self.burst);
        let is_first = earlier < 2 * FIRST_BURST_BYTES && self.permit.is_of_client();
        let most = if is_first {
            FIRST_BURST_BYTES
        } else {
            BURST_BYTES
        };
        self.burst >= most
            || self.burst > 0 && self.ahead.holds_bytes()
            || self.permit.must_yield(self.received)
    }

    /// Returns an error after the timeout. Otherwise schedules a wake-up for it.
    fn poll_timeout(&mut self, cx: &mut Context<'_>) -> Poll<io::Error> {
        loop {
            let Some(since) = self.begun.into_iter().chain(self.stalled).min() else {
                return Poll::Pending;
            };
            let end = since + self.timeout + self.permit.activity.wait();
            let alarm = self.alarm.get_or_insert_with(|| Box::pin(sleep_until(end)));
            if alarm.deadline() > end {
                alarm.as_mut().reset(end);
            }
            ready!(alarm.as_mut().poll(cx));
            if Instant::now() >= end {
                return Poll::Ready(io::ErrorKind::TimedOut.into());
            }
            // The alarm was set for an earlier exchange, which has completed.
            alarm.as_mut().reset(end);
        }
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for TimedStream<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buf.filled().len();
        let read = if this.permit.activity.is_paused() {
            Poll::Pending
        } else if this.is_burst_over() {
            cx.waker().wake_by_ref();
            Poll::Pending
        } else if this.permit.is_of_client() {
            (this.ahead).poll_read(Pin::new(&mut this.inner), &this.permit.activity, cx, buf)
        } else {
            Pin::new(&mut this.inner).poll_read(cx, buf)
        };
        this.received += buf.filled().len() - before;
        this.permit.activity.has_read(this.received);
        this.burst = match read {
            Poll::Ready(_) => this.burst + buf.filled().len() - before,
            Poll::Pending => 0,
        };
        if buf.filled().len() > before && this.begun.is_none() {
            this.begun = Some(Instant::now());
        }
        if let Poll::Ready(over) = this.poll_timeout(cx) {
            return Poll::Ready(Err(over));
        }
        let activity = &this.permit.activity;
        let is_closed = read.is_ready() && buf.filled().len() == before && buf.remaining() > 0;
        let is_abandoned = is_closed && !activity.wait().is_zero();
        if is_abandoned || read.is_pending() && activity.is_evicted(cx) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for TimedStream<T> {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        (this.begun, this.received) = (None, 0);
        if !std::mem::replace(&mut this.is_writing, true) {
            this.permit.activity.writes(buf.len());
        }
        let written = Pin::new(&mut this.inner).poll_write(cx, buf);
        let unsent = this.permit.activity.unsent();
        if written.is_ready() {
            unsent.progress();
        } else {
            this.stalled.get_or_insert_with(Instant::now);
            this.permit.stalled(buf.len());
            if unsent.must_close(cx) {
                return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
            }
        }
        if let Poll::Ready(over) = this.poll_timeout(cx) {
            return Poll::Ready(Err(over));
        }
        written
    }

    /// The protocol flushes when it has nothing left to write.
    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        (this.stalled, this.is_writing) = (None, false);
        this.permit.activity.answered();
        this.permit.activity.unsent().set(0);
        this.ahead.resume(&this.permit.activity, cx);
        Pin::new(&mut this.inner).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
    use tokio::time::{advance, timeout};

    use super::*;
    use crate::connections::limit::Connections;

    const LIMIT: Duration = Duration::from_secs(30);
    const SECOND: Duration = Duration::from_secs(1);

    fn connection(buffer: usize) -> (DuplexStream, TimedStream<DuplexStream>) {
        let (client, server) = duplex(buffer);
        let permit = Connections::at_most(1).admit().unwrap();
        (client, TimedStream::new(server, permit, LIMIT))
    }

    async fn reads_timed_out(server: &mut TimedStream<DuplexStream>) -> bool {
        let outcome = server.read_u8().await;
        outcome.is_err_and(|error| error.kind() == io::ErrorKind::TimedOut)
    }

    #[tokio::test(start_paused = true)]
    async fn a_head_that_trickles_in_ends_after_the_limit() {
        let (mut client, mut server) = connection(64);
        let start = Instant::now();
        let mut read = 0;
        let ended = loop {
            client.write_u8(b'x').await.unwrap();
            match server.read_u8().await {
                Ok(_) => read += 1,
                Err(error) => break error,
            }
            advance(SECOND).await;
        };
        assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed(), LIMIT);
        assert_eq!(read, 30);
    }

    #[tokio::test(start_paused = true)]
    async fn a_begun_exchange_ends_even_if_nothing_more_comes() {
        let (mut client, mut server) = connection(64);
        client.write_u8(b'x').await.unwrap();
        server.read_u8().await.unwrap();
        let start = Instant::now();
        assert!(reads_timed_out(&mut server).await);
        assert_eq!(start.elapsed(), LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_request_has_more_time_and_the_next_one_has_not() {
        let (mut client, mut server) = connection(64);
        for wait in [10 * LIMIT, Duration::ZERO] {
            client.write_u8(b'x').await.unwrap();
            server.read_u8().await.unwrap();
            if !wait.is_zero() {
                server.activity().waiting(wait);
            }
            let start = Instant::now();
            assert!(reads_timed_out(&mut server).await);
            assert_eq!(start.elapsed(), LIMIT + wait);
            server.activity().answering();
            server.write_u8(b'y').await.unwrap();
            server.flush().await.unwrap();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_ends_the_exchange_and_idling_is_allowed() {
        let (mut client, mut server) = connection(64);
        for _ in 0..10 {
            client.write_u8(b'x').await.unwrap();
            server.read_u8().await.unwrap();
            advance(20 * SECOND).await;
            server.write_u8(b'y').await.unwrap();
            server.flush().await.unwrap();
        }
        let idle = timeout(100 * LIMIT, server.read_u8()).await;
        assert!(idle.is_err(), "an idle connection was ended: {idle:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_ends_when_its_place_is_needed() {
        let connections = Connections::at_most(1);
        let (_client, server) = duplex(64);
        let mut server = TimedStream::new(server, connections.admit().unwrap(), LIMIT);
        let (ended, new) = tokio::join!(server.read_u8(), async { connections.admit() });
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        assert!(new.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_exchange_has_the_whole_limit_again() {
        let (mut client, mut server) = connection(64);
        client.write_u8(b'x').await.unwrap();
        server.read_u8().await.unwrap();
        // Arms the alarm, which then is too early for what follows.
        assert!(timeout(20 * SECOND, server.read_u8()).await.is_err());
        server.write_u8(b'y').await.unwrap();
        server.flush().await.unwrap();
        client.write_u8(b'x').await.unwrap();
        server.read_u8().await.unwrap();
        let start = Instant::now();
        assert!(reads_timed_out(&mut server).await);
        assert_eq!(start.elapsed(), LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_takes_ends_after_the_limit() {
        let (_client, mut server) = connection(4);
        let start = Instant::now();
        let ended = server.write_all(b"more than fits").await.unwrap_err();
        assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed(), LIMIT);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_nobody_takes_ends_sooner_if_its_memory_is_needed() {
        let (_client, mut server) = connection(4);
        let answers = server.traffic().answers.clone();
        let (answer, start) = (vec![0; 64 << 20], Instant::now());
        let (ended, _room) = tokio::join!(server.write_all(&answer), answers.reserve(1 << 20));
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::ConnectionAborted);
        assert!(start.elapsed() < LIMIT / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_taken_byte_by_byte_ends_after_the_limit() {
        let (mut client, mut server) = connection(4);
        let answer = vec![b'y'; 1000];
        let start = Instant::now();
        let write = server.write_all(&answer);
        let sip = async {
            loop {
                client.read_u8().await.unwrap();
                tokio::time::sleep(SECOND).await;
            }
        };
        let ended = tokio::select! {
            outcome = write => outcome.unwrap_err(),
            () = sip => unreachable!("the client reads for ever"),
        };
        assert_eq!(ended.kind(), io::ErrorKind::TimedOut);
        assert_eq!(start.elapsed(), LIMIT);
    }
}
