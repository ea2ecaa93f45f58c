//! Moves the bytes of one connection: it reads commands while its pipeline has room, and writes their
//! answers.
//!
//! Many clients send a whole pipeline before they read, so it goes on reading while answers wait.
//! However the connection ends, the commands that were accepted run to their end.

mod messages;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep, timeout};

use super::confirming::SentPops;
use super::metering::ConnectionMeter;
use super::pipeline::{CommandPipeline, CommandWork, PlannedReply};
use super::session::RespSession;
use super::transaction_meter::TransactionMeter;
use crate::commands::reply::RespReply;
use crate::connections::Activity;
use crate::limits::{
    REDIS_BUFFER_BYTES, REDIS_COMMAND_BYTES, REDIS_FULL_TIMEOUT, REDIS_LINE_BYTES, REDIS_TIMEOUT,
    UNCOUNTED_BYTES,
};
use crate::metrics::redis::CloseReason;
use crate::resp::protocol::output::RespOutput;
use crate::resp::protocol::parser::{CommandParser, ProtocolError, READ_BYTES};

/// After this many rounds of reading and writing, other connections get their turn.
const ROUNDS: usize = 4;

/// How long input is discarded before the close. Unread input would reset the connection, and the
/// client would lose its last answers.
const LINGER: Duration = Duration::from_secs(2);
/// The discarding ends when nothing has arrived for this long.
const QUIET: Duration = Duration::from_millis(100);

/// The state of the way to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writing {
    Flushed,
    Unflushed,
    /// Answers are discarded.
    Broken,
}

/// One client's Redis connection. It reads commands from the stream `S`, and writes their answers to that stream.
pub(super) struct RespConnection<S> {
    stream: S,
    activity: Arc<Activity>,
    session: RespSession,
    pipeline: CommandPipeline,
    parser: CommandParser,
    meter: ConnectionMeter,
    transaction: TransactionMeter,
    input: BytesMut,
    /// Whether `input` holds no complete command.
    needs_input: bool,
    output: RespOutput,
    writing: Writing,
    /// Whether it is protected from eviction.
    is_busy: bool,
    /// Why nothing more is read.
    closing: Option<CloseReason>,
    /// Runs while only the client can make progress.
    alarm: Option<Pin<Box<Sleep>>>,
    /// The next change of the tokens, once it has subscribed.
    reload: Option<LocalBoxFuture<'static, ()>>,
    pops: SentPops,
    /// Whether the client has ever sent a pop.
    has_popped: bool,
}

impl<S: AsyncRead + AsyncWrite + Unpin> RespConnection<S> {
    pub(super) fn new(
        stream: S,
        activity: Arc<Activity>,
        session: RespSession,
        pipeline: CommandPipeline,
    ) -> Self {
        let traffic = session.server().connections.traffic();
        Self {
            stream,
            activity,
            meter: ConnectionMeter::new(traffic.clone()),
            transaction: TransactionMeter::new(traffic.transactions.clone()),
            parser: CommandParser::new(session.server().command_bytes),
            session,
            pipeline,
            input: BytesMut::new(),
            needs_input: true,
            output: RespOutput::default(),
            writing: Writing::Flushed,
            is_busy: false,
            closing: None,
            alarm: None,
            reload: None,
            pops: SentPops::default(),
            has_popped: false,
        }
    }

    /// Serves the client until the connection ends. After `stopping`, or when the node is cut off, it
    /// answers what it has read.
    pub(super) async fn serve(mut self, stopping: impl Future<Output = ()>) -> CloseReason {
        let cut_off = self.session.server().cut_off();
        // The set polls its future only when that was woken, and not for each command.
        let mut ending = FuturesUnordered::from_iter([async {
            tokio::select! {
                biased;
                () = stopping => CloseReason::Stopping,
                () = cut_off => CloseReason::NoQuorum,
            }
        }]);
        let serving = poll_fn(|cx| {
            if self.closing.is_none()
                && let Poll::Ready(reason) = ending.poll_next_unpin(cx)
            {
                self.closing = reason;
            }
            let client = &self.session.client;
            client.waker.register(cx.waker());
            if self.closing.is_none() && client.is_killed.load(Relaxed) {
                self.close(CloseReason::Killed);
            }
            self.poll_serve(cx)
        });
        let reason = serving.await;
        drop((self.session, self.pipeline, self.pops));
        // An evicted connection has no answers to lose, and its file descriptor is needed.
        if self.writing != Writing::Broken {
            drop(timeout(LINGER, linger(self.stream)).await);
        }
        reason
    }

    fn poll_serve(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        for _ in 0..ROUNDS {
            let steps = [
                self.meter_transaction(cx),
                self.deliver(cx),
                self.read(cx),
                self.accept_commands(),
                self.pipeline.poll_work(cx),
                self.invalidate(),
                self.pipeline.encode(&mut self.output),
                self.write(cx),
                self.follow_pops(cx),
            ];
            self.check_subscriptions(cx);
            self.meter.update(&self.pipeline);
            self.count_buffers();
            let is_answered = self.pipeline.is_empty() && self.writing != Writing::Unflushed;
            let is_idle = is_answered && self.needs_input;
            if let Some(reason) = self.closing.filter(|_| is_idle) {
                return Poll::Ready(reason);
            }
            if is_idle && std::mem::take(&mut self.is_busy) {
                self.session.rests();
                self.activity.answering();
                self.activity.answered();
            }
            if !steps.contains(&true) || self.is_at_rest(cx) {
                let reason = ready!(self.poll_limits(cx));
                self.abandon(reason);
            }
        }
        // Unlike a plain wake, this lets the worker look at its other sockets first.
        let _pending = pin!(yield_now()).poll(cx);
        Poll::Pending
    }

    /// Whether a further round would change nothing. That saves a client with one plain command at a time half of its rounds.
    fn is_at_rest(&mut self, cx: &mut Context<'_>) -> bool {
        let client = &self.session.client;
        self.closing.is_none()
            && self.needs_input
            && self.writing == Writing::Flushed
            && self.pipeline.is_at_rest()
            && self.transaction.is_unused()
            && !(self.has_popped || client.has_subscribed.load(Relaxed) || client.stale.is_due())
            && !self.read(cx)
    }

    /// Returns whether anything has happened, as the other steps do.
    fn read(&mut self, cx: &mut Context<'_>) -> bool {
        // The close of a client that waits or pops shows only in a read, also if the node is closing the connection.
        let is_watched = (self.has_popped || self.session.may_wait())
            && self.pipeline.is_running()
            && self.input.len() < READ_BYTES
            || self.pipeline.may_wait() && self.input.len() < REDIS_COMMAND_BYTES;
        let may_read = match self.closing {
            None => is_watched || self.needs_input && self.has_room(),
            Some(reason) => {
                is_watched && reason != CloseReason::Client && !self.pipeline.is_deserted
            }
        };
        if !may_read {
            self.meter.stop_waiting();
            return false;
        }
        let (received, expected) = self.command_bytes();
        let held = received + self.session.queued_bytes().unwrap_or(0);
        if self.session.server().connections.must_yield(held) {
            cx.waker().wake_by_ref();
            return false;
        }
        if self.meter.poll_room(cx, received, expected).is_pending() {
            // The client is not the one that is late.
            self.alarm.take_if(|_| self.writing == Writing::Flushed);
            return false;
        }
        // An idle connection holds no buffer.
        let mut space = [MaybeUninit::uninit(); READ_BYTES];
        let mut read = ReadBuf::uninit(&mut space);
        match Pin::new(&mut self.stream).poll_read(cx, &mut read) {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) if !read.filled().is_empty() && self.closing.is_some() => {}
            Poll::Ready(Ok(())) if !read.filled().is_empty() => {
                self.input.extend_from_slice(read.filled());
                (self.session.server().counts.received)
                    .fetch_add(read.filled().len() as u64, Relaxed);
                self.needs_input = false;
            }
            // A client that has closed its side may still read.
            Poll::Ready(_) => {
                self.closing.get_or_insert(CloseReason::Client);
                self.note_departure();
            }
        }
        true
    }

    fn accept_commands(&mut self) -> bool {
        let mut has_accepted = false;
        while !self.needs_input && self.has_room() {
            has_accepted = true;
            let is_authenticated = self.session.authenticate_again();
            match self.parser.next(&mut self.input, is_authenticated) {
                Ok(Some(arguments)) => self.accept(arguments),
                Ok(None) if self.input.is_empty() => self.discard_input(),
                Ok(None) => self.needs_input = true,
                Err(error) => {
                    let is_own_limit = matches!(
                        error,
                        ProtocolError::ManyArguments | ProtocolError::ManyBytes(_)
                    );
                    let reply = RespReply::error(format!("ERR Protocol error: {error}"))
                        .unsupported_if(is_own_limit);
                    if reply.is_unsupported() {
                        self.session.count(&[], &reply);
                    }
                    self.push(CommandWork::Nothing, PlannedReply::Known(reply));
                    self.close(CloseReason::Protocol);
                }
            }
        }
        if has_accepted {
            self.session.show();
        }
        has_accepted
    }

    /// Follows the pops whose answers have left, and ends what a closing connection must not wait for.
    fn follow_pops(&mut self, cx: &mut Context<'_>) -> bool {
        if !(self.pipeline.taken.is_empty() && self.pops.is_empty()) {
            let sent = (self.writing == Writing::Flushed)
                .then(|| std::mem::take(&mut self.pipeline.taken));
            let has_input = self.parser.is_within_command() || !self.input.is_empty();
            self.pops.update(cx, sent.unwrap_or_default(), has_input);
        }
        let hangs_up = self.pipeline.has_hung_up() && (self.closing.is_none() || !self.needs_input);
        if hangs_up {
            let is_stopping = self.session.server().pops.is_stopping();
            self.close(if is_stopping {
                CloseReason::Stopping
            } else {
                CloseReason::NoQuorum
            });
        } else if self.closing.is_some() && (self.session.may_wait() || self.pipeline.may_wait()) {
            self.session.client.closing.notify_one();
        }
        hangs_up
    }

    fn note_departure(&mut self) {
        self.pipeline.is_deserted = true;
    }

    fn accept(&mut self, arguments: Vec<Bytes>) {
        if is_http(&arguments) {
            return self.close(CloseReason::Http);
        }
        let (work, reply) = self.session.accept(arguments);
        if self.session.has_popped() {
            self.has_popped = true;
            self.pops.next_pop();
        }
        self.push(work, reply);
        if self.session.has_quit() {
            self.close(CloseReason::Client);
        }
    }

    fn push(&mut self, work: CommandWork, reply: PlannedReply) {
        self.alarm = None;
        if !std::mem::replace(&mut self.is_busy, true) && self.activity.serving() {
            self.closing.get_or_insert(CloseReason::Evicted);
        }
        self.pipeline.push(work, reply, self.session.version());
        self.meter.command_ends();
        self.meter.update(&self.pipeline);
        self.count_queued(0);
    }

    /// The bytes of the current command that have arrived, and its expected size.
    fn command_bytes(&self) -> (usize, usize) {
        let received = self.parser.taken_bytes() + self.input.len();
        (received, received.max(self.parser.expected_bytes()))
    }

    /// Larger commands and transactions count in the pools, apart from their first bytes.
    fn count_buffers(&self) {
        let queued = self.session.queued_bytes().unwrap_or(0);
        let sizes = [self.command_bytes().0, queued].map(|bytes| bytes.min(2 * UNCOUNTED_BYTES));
        self.activity.set_input(sizes.iter().sum());
    }

    fn count_queued(&mut self, announced: usize) {
        let (queued, is_running) = (self.session.queued_bytes(), self.pipeline.is_running());
        self.transaction.update(queued, announced, is_running);
    }

    /// A large command waits for the turn of its transaction before it reserves its own memory, which
    /// the transaction that has the turn may need.
    fn meter_transaction(&mut self, cx: &mut Context<'_>) -> bool {
        if self.transaction.is_unused() && self.session.queued_bytes().is_none() {
            return false;
        }
        let is_overdue = self.transaction.poll_overdue(cx);
        if is_overdue {
            self.session.give_up_transaction();
        }
        let had_room = self.transaction.has_room();
        let (received, expected) = self.command_bytes();
        let is_large = received >= UNCOUNTED_BYTES && !self.meter.is_filling();
        self.count_queued(if is_large { expected } else { 0 });
        let has_turn = self.transaction.poll_turn(cx);
        if !self.transaction.has_room() {
            // The client is not the one that is late.
            self.alarm.take_if(|_| self.writing == Writing::Flushed);
        }
        is_overdue || has_turn || had_room != self.transaction.has_room()
    }

    fn write(&mut self, cx: &mut Context<'_>) -> bool {
        let before = (self.output.len(), self.writing);
        if self.writing != Writing::Broken {
            match self.poll_flush(cx) {
                Poll::Ready(Err(_)) => self.abandon(CloseReason::Client),
                Poll::Pending if self.activity.unsent().must_close(cx) => {
                    self.abandon(CloseReason::Unread);
                }
                Poll::Ready(Ok(())) | Poll::Pending => {}
            }
        }
        if self.writing == Writing::Broken {
            self.output = RespOutput::default();
        }
        // What is left is stalled, and counts however small it is.
        let unsent = self.output.len().next_multiple_of(UNCOUNTED_BYTES);
        self.activity.unsent().set(unsent);
        if self.output.len() < before.0 {
            self.activity.unsent().progress();
            self.alarm = None;
        }
        before != (self.output.len(), self.writing)
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            self.writing = Writing::Unflushed;
            match ready!(Pin::new(&mut self.stream).poll_write(cx, self.output.first()))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => {
                    self.output.advance(written);
                    (self.session.server().counts.sent).fetch_add(written as u64, Relaxed);
                }
            }
        }
        if self.writing == Writing::Unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            self.writing = Writing::Flushed;
        }
        Poll::Ready(Ok(()))
    }

    /// Waits for an eviction, or until the client has kept the connection waiting for too long.
    fn poll_limits(&mut self, cx: &mut Context<'_>) -> Poll<CloseReason> {
        if !self.is_busy && self.activity.is_evicted(cx) {
            return Poll::Ready(CloseReason::Evicted);
        }
        let is_within_command = self.parser.is_within_command() || !self.input.is_empty();
        let (reason, time) = match self.writing {
            _ if self.pipeline.is_running() => return Poll::Pending,
            Writing::Unflushed if self.has_room() => (CloseReason::Unread, REDIS_TIMEOUT),
            Writing::Unflushed => (CloseReason::Unread, REDIS_FULL_TIMEOUT),
            Writing::Flushed if self.meter.is_waiting() || !self.transaction.has_room() => {
                return Poll::Pending;
            }
            Writing::Flushed if is_within_command => (CloseReason::Unfinished, REDIS_TIMEOUT),
            Writing::Flushed | Writing::Broken => return Poll::Pending,
        };
        let alarm = self.alarm.get_or_insert_with(|| Box::pin(sleep(time)));
        alarm.as_mut().poll(cx).map(|()| reason)
    }

    fn has_room(&self) -> bool {
        let most = if self.session.is_authenticated() {
            REDIS_BUFFER_BYTES
        } else {
            REDIS_LINE_BYTES
        };
        let is_empty = self.pipeline.is_empty() && self.output.is_empty();
        self.pipeline.has_room()
            && self.transaction.has_room()
            && self.pipeline.bytes() + self.output.len() < most
            && (is_empty || !self.meter.is_crowded())
    }

    fn discard_input(&mut self) {
        (self.input, self.needs_input) = (BytesMut::new(), true);
    }

    /// Accepts no further command. The earlier ones are answered.
    fn close(&mut self, reason: CloseReason) {
        self.closing.get_or_insert(reason);
        self.meter.command_ends();
        self.discard_input();
    }

    /// Closes without further answers.
    fn abandon(&mut self, reason: CloseReason) {
        self.close(reason);
        self.writing = Writing::Broken;
        self.note_departure();
    }
}

/// Whether a line belongs to an HTTP request. A web page can make a browser send one with commands in
/// its body.
fn is_http(words: &[Bytes]) -> bool {
    const METHODS: [&[u8]; 7] = [
        b"GET", b"HEAD", b"PUT", b"PATCH", b"DELETE", b"OPTIONS", b"PRI",
    ];
    match words {
        [method, _, version] if METHODS.contains(&&**method) => version.starts_with(b"HTTP/"),
        [first, ..] => first.eq_ignore_ascii_case(b"post") || first.eq_ignore_ascii_case(b"host:"),
        [] => false,
    }
}

async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.shutdown().await?;
    let mut discarded = vec![0; READ_BYTES];
    while timeout(QUIET, stream.read(&mut discarded)).await?? > 0 {}
    Ok(())
}
