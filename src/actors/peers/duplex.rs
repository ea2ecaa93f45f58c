//! Long-lived connections to other nodes, which carry ordered messages in both directions.
//!
//! A connection begins as a WebSocket upgrade, so it passes the checks of every peer call. Each message then follows its
//! length in four bytes. WebSocket frames would mask every byte, and copy a large message whole.

use std::cell::Cell;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, BufWriter};
use tokio::net::TcpStream;
use tokio::task::yield_now;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::client::{PeerClient, To};
use crate::security::stream;
use crate::socket::Socket;

/// The largest message that a user of a connection may send, apart from a head of its own.
pub const MAX_DUPLEX_BYTES: usize = 160 << 20;
/// The room for that head, and for small messages that travel with a large one.
const SLACK_BYTES: usize = 4 << 20;

/// Each side sends [`KEEP_ALIVE`] this often.
const BEAT: Duration = Duration::from_millis(200);
/// A connection is broken after so many beats without input. Beats are counted, so a pause of this process is only one.
const SILENT_BEATS: u32 = 5;
/// The limit while the other side is known to run, and may be too busy to send. A script may take five seconds.
const EXCUSED_BEATS: u32 = 40;
/// A length that no message follows.
const KEEP_ALIVE: u32 = u32::MAX;

/// The timeout for a new connection, beyond the allowance for the node's distance.
const OPEN_TIME: Duration = Duration::from_secs(1);
/// The size of the buffer for each direction. Longer data bypasses it.
const BUFFER_BYTES: usize = 32 << 10;
/// The thread's other tasks run after each such piece of a large message.
const PIECE_BYTES: usize = 256 << 10;

trait ByteStream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> ByteStream for T {}

/// One end of a connection, on the thread that runs it.
pub struct Duplex {
    io: Box<dyn ByteStream>,
    /// The input that arrived with the answer to the upgrade.
    unread: Bytes,
    is_trusted: Box<dyn Fn() -> bool>,
    is_excused: Box<dyn Fn() -> bool>,
}

/// Makes the accepted end of a connection on the thread that will run it.
pub type AcceptedDuplex = Box<dyn FnOnce() -> Option<Duplex> + Send>;

impl Duplex {
    /// The connection ends once `is_trusted` returns false.
    pub fn new(
        io: impl AsyncRead + AsyncWrite + Unpin + 'static,
        unread: Bytes,
        is_trusted: impl Fn() -> bool + 'static,
    ) -> Self {
        Self {
            io: Box::new(io),
            unread,
            is_trusted: Box::new(is_trusted),
            is_excused: Box::new(|| false),
        }
    }

    /// Allows the other side a longer silence while `is_excused` returns true.
    #[must_use]
    pub fn excusing(self, is_excused: impl Fn() -> bool + 'static) -> Self {
        let is_excused = Box::new(is_excused);
        Self { is_excused, ..self }
    }

    /// Connects to a node. The connection ends when the secrets change, so that both sides authenticate again.
    pub async fn open(peers: &PeerClient, address: &str, path: &str, to: To<'_>) -> Option<Self> {
        let proof = peers.proof.clone();
        let keys = proof.keys();
        let upgrade = Box::pin(peers.upgrade(address, path, to).connect());
        let upgraded = timeout(OPEN_TIME + peers.allowance(address), upgrade).await;
        let parts = upgraded.ok()?.ok()?.1.into_parts();
        let is_trusted = move || Arc::ptr_eq(&keys, &proof.keys());
        Some(Self::new(parts.io, parts.read_buf.freeze(), is_trusted))
    }

    /// Takes an upgraded connection from its listener. The worker that accepted it is not woken for it again.
    pub fn accepted(
        mut io: stream::Stream,
        unread: Bytes,
        is_trusted: impl Fn() -> bool + Send + 'static,
    ) -> AcceptedDuplex {
        Box::new(move || {
            let socket = match &mut io {
                stream::Stream::Plain(socket) => socket,
                stream::Stream::Tls(tls) => tls.get_mut().0,
            };
            if let Socket::Tcp(tcp) = socket {
                let copy = tcp.as_fd().try_clone_to_owned().ok()?;
                *tcp = TcpStream::from_std(copy.into()).ok()?;
            }
            Some(Self::new(io, unread, is_trusted))
        })
    }

    /// Sends and receives messages until `outgoing` ends or the connection breaks. An outgoing message is a list of parts.
    pub async fn run(
        self,
        outgoing: &mut (dyn Stream<Item = Vec<Bytes>> + Unpin),
        receive: &mut dyn FnMut(Bytes),
    ) {
        let (input, output) = tokio::io::split(self.io);
        let input = BufReader::with_capacity(BUFFER_BYTES, self.unread.as_ref().chain(input));
        let output = BufWriter::with_capacity(BUFFER_BYTES, output);
        let silent_beats = Cell::new(0);
        let may_last = |beats| beats < SILENT_BEATS || beats < EXCUSED_BEATS && (self.is_excused)();
        let watch = async {
            while may_last(silent_beats.replace(silent_beats.get() + 1)) && (self.is_trusted)() {
                sleep(BEAT).await;
            }
        };
        tokio::select! {
            biased;
            _ended = read_messages(input, &silent_beats, receive) => {}
            _ended = write_messages(output, outgoing) => {}
            () = watch => {}
        }
    }
}

/// Each message gets an allocation of its own, so a kept message holds no other in memory.
async fn read_messages(
    mut input: impl AsyncRead + Unpin,
    silent_beats: &Cell<u32>,
    receive: &mut dyn FnMut(Bytes),
) -> io::Result<()> {
    loop {
        let length = input.read_u32().await?;
        silent_beats.set(0);
        if length == KEEP_ALIVE {
            continue;
        }
        let length = length as usize;
        if length > MAX_DUPLEX_BYTES + SLACK_BYTES {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut message = Vec::with_capacity(length);
        while message.len() < length {
            let before = message.len();
            let mut piece = (&mut input).take(PIECE_BYTES.min(length - before) as u64);
            if piece.read_buf(&mut message).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            silent_beats.set(0);
            if message.len() / PIECE_BYTES > before / PIECE_BYTES {
                yield_now().await;
            }
        }
        receive(message.into());
    }
}

/// All messages that wait share one write.
async fn write_messages(
    mut output: impl AsyncWrite + Unpin,
    outgoing: &mut (dyn Stream<Item = Vec<Bytes>> + Unpin),
) -> io::Result<()> {
    let mut beats = interval(BEAT);
    beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let next = if let Some(next) = outgoing.next().now_or_never() {
            next
        } else {
            output.flush().await?;
            tokio::select! {
                biased;
                next = outgoing.next() => next,
                _ = beats.tick() => {
                    output.write_u32(KEEP_ALIVE).await?;
                    continue;
                }
            }
        };
        let Some(parts) = next else {
            return output.flush().await;
        };
        let length = u32::try_from(parts.iter().map(Bytes::len).sum::<usize>());
        output.write_u32(length.map_err(io::Error::other)?).await?;
        for piece in parts.iter().flat_map(|part| part.chunks(PIECE_BYTES)) {
            output.write_all(piece).await?;
            if piece.len() == PIECE_BYTES {
                yield_now().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::{iter, pending};
    use tokio::io::duplex;
    use tokio::time::Instant;

    use super::*;

    async fn idle(io: tokio::io::DuplexStream, is_trusted: impl Fn() -> bool + 'static) {
        let end = Duplex::new(io, Bytes::new(), is_trusted);
        end.run(&mut pending(), &mut drop).await;
    }

    #[tokio::test(start_paused = true)]
    async fn messages_of_any_size_arrive_whole_and_in_order_before_the_end() {
        let mut random = fastrand::Rng::with_seed(7);
        let sizes = [0, 1, BUFFER_BYTES, 3, PIECE_BYTES, 3 * PIECE_BYTES + 1, 9];
        let sent = sizes.map(|size| (0..size).map(|_| random.u8(..)).collect::<Bytes>());
        let halves = |it: &Bytes| vec![it.slice(..it.len() / 2), it.slice(it.len() / 2..)];
        let (near, far) = duplex(1000);
        let [near, far] = [near, far].map(|io| Duplex::new(io, Bytes::new(), || true));
        let mut received = Vec::new();
        tokio::join!(
            async {
                near.run(&mut iter(sent.iter().map(halves)), &mut drop)
                    .await;
            },
            async { far.run(&mut pending(), &mut |it| received.push(it)).await },
        );
        assert!(received == sent);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_lasts_while_it_is_trusted() {
        let (near, far) = duplex(1000);
        let until = Instant::now() + Duration::from_secs(60);
        tokio::join!(
            idle(near, || true),
            idle(far, move || Instant::now() < until)
        );
        assert!((until..=until + BEAT).contains(&Instant::now()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_ends_after_about_a_second() {
        let (near, _far) = duplex(1000);
        let began = Instant::now();
        idle(near, || true).await;
        assert!((1000..1300).contains(&began.elapsed().as_millis()));
    }

    #[tokio::test(start_paused = true)]
    async fn an_excused_silence_lasts_while_its_excuse_does_and_at_most_eight_seconds() {
        for (excused, lasted) in [(3000, 3000..3300), (60_000, 8000..8300)] {
            let (near, _far) = duplex(1000);
            let began = Instant::now();
            let end = Duplex::new(near, Bytes::new(), || true);
            let end = end.excusing(move || began.elapsed().as_millis() < excused);
            end.run(&mut pending(), &mut drop).await;
            assert!(lasted.contains(&began.elapsed().as_millis()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_message_beyond_the_limit_is_refused_by_its_length() {
        let (near, mut far) = duplex(1000);
        far.write_u32(200 << 20).await.unwrap();
        let began = Instant::now();
        idle(near, || true).await;
        assert!(began.elapsed() < BEAT);
    }
}
