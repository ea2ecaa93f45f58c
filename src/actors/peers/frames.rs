//! The WebSocket frames that carry batches and their replies. A node has streams for each of its
//! workers and peers, so none may keep the buffers of a large frame.

use actix_codec::{Decoder, Encoder, Framed};
use actix_http::ws::{Codec, Frame, Message, ProtocolError};
use bytes::BytesMut;

use crate::limits::MAX_PEER_MESSAGE_BYTES;

/// After a longer frame, its buffer is replaced.
const KEPT_BYTES: usize = 16 * 1024;
/// Room for the head of a frame, and for the free space without which [`Framed`] doubles its buffer.
const SLACK_BYTES: usize = 2048;
/// The length in a frame's second byte that says that eight bytes of length follow.
const LONG_LENGTH: u8 = 127;

/// The WebSocket codec, which also announces large frames.
#[derive(Debug)]
pub struct BatchCodec {
    inner: Codec,
    is_announced: bool,
}

/// What a stream has received.
#[derive(Debug, PartialEq, Eq)]
pub enum Arrival {
    /// The start of a frame of this size, at least 64 KiB. The next arrival is that frame.
    Announced(usize),
    /// A whole frame.
    Frame(Frame),
}

impl BatchCodec {
    /// Wraps the codec of a client or of a server.
    pub fn new(inner: Codec) -> Self {
        Self {
            inner: inner.max_size(MAX_PEER_MESSAGE_BYTES),
            is_announced: false,
        }
    }
}

/// The length of the frame that these bytes begin, if it is large.
fn large_length(start: &[u8]) -> Option<u64> {
    let ([_, second], rest) = start.split_first_chunk()?;
    let length = u64::from_be_bytes(*rest.first_chunk()?);
    (second & LONG_LENGTH == LONG_LENGTH).then_some(length)
}

impl Decoder for BatchCodec {
    type Item = Arrival;
    type Error = ProtocolError;

    fn decode(&mut self, input: &mut BytesMut) -> Result<Option<Arrival>, ProtocolError> {
        if let Some(length) = large_length(input) {
            let length = usize::try_from(length).ok();
            let length = length.filter(|length| *length <= MAX_PEER_MESSAGE_BYTES);
            let length = length.ok_or(ProtocolError::Overflow)?;
            if !std::mem::replace(&mut self.is_announced, true) {
                return Ok(Some(Arrival::Announced(length)));
            }
            input.reserve((length + SLACK_BYTES).saturating_sub(input.len()));
        }
        let before = input.len();
        let Some(frame) = self.inner.decode(input)? else {
            return Ok(None);
        };
        self.is_announced = false;
        if before > KEPT_BYTES {
            *input = BytesMut::from(&input[..]);
        }
        Ok(Some(Arrival::Frame(frame)))
    }
}

impl Encoder<Message> for BatchCodec {
    type Error = ProtocolError;

    fn encode(&mut self, message: Message, output: &mut BytesMut) -> Result<(), ProtocolError> {
        self.inner.encode(message, output)
    }
}

/// The stream after it has sent a frame of this size completely.
pub fn after_sending<T>(frames: Framed<T, BatchCodec>, bytes: usize) -> Framed<T, BatchCodec> {
    if bytes <= KEPT_BYTES {
        return frames;
    }
    let mut parts = frames.into_parts();
    parts.write_buf = BytesMut::new();
    Framed::from_parts(parts)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use futures_util::{SinkExt, StreamExt};

    use super::*;

    #[tokio::test]
    async fn frames_of_any_size_arrive_whole_and_leave_no_large_buffer() {
        let mut random = fastrand::Rng::with_seed(41);
        let edges = [1, 125, 126, KEPT_BYTES, 65_535, 65_536, 3 << 20];
        for piece in [7, 1000, 1 << 22] {
            let (near, far) = tokio::io::duplex(piece);
            let mut sender = Framed::new(near, BatchCodec::new(Codec::new().client_mode()));
            let mut receiver = Framed::new(far, BatchCodec::new(Codec::new()));
            let others: Vec<_> = (0..9).map(|_| random.usize(1..200_000)).collect();
            for size in edges.into_iter().chain(others) {
                let mut body = vec![0; size];
                random.fill(&mut body);
                let body = Bytes::from(body);
                let mut expected = vec![Arrival::Frame(Frame::Binary(body.clone()))];
                if size >= 65_536 {
                    expected.insert(0, Arrival::Announced(size));
                }
                let arrivals = (&mut receiver).take(expected.len()).map(Result::unwrap);
                let (sent, arrivals) = tokio::join!(
                    sender.send(Message::Binary(body)),
                    arrivals.collect::<Vec<_>>()
                );
                assert!(sent.is_ok() && arrivals == expected, "{size} by {piece}");

                let mut ends = [after_sending(sender, size), receiver].map(Framed::into_parts);
                for end in &mut ends {
                    for buffer in [&mut end.read_buf, &mut end.write_buf] {
                        assert!(!buffer.try_reclaim(4 * KEPT_BYTES), "{size} by {piece}");
                    }
                }
                drop(arrivals);
                assert!(!ends[1].read_buf.try_reclaim(4 * KEPT_BYTES));
                [sender, receiver] = ends.map(Framed::from_parts);
            }
        }
    }

    #[test]
    fn a_frame_beyond_the_limit_is_refused_by_its_head() {
        let length = MAX_PEER_MESSAGE_BYTES as u64 + 1;
        let head = [&[0x82, 0xff][..], &length.to_be_bytes()].concat();
        let refusal = BatchCodec::new(Codec::new()).decode(&mut BytesMut::from(&head[..]));
        assert!(matches!(refusal, Err(ProtocolError::Overflow)));
    }
}
