//! The answers of a connection that have not been sent.
//!
//! A large answer is encoded piece by piece while it is sent, and its long strings are not copied. It
//! may name one value thousands of times, so its encoded form can be far larger than its memory.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};

use crate::commands::encoder::{RespVersion, begin_string, encoded_bytes};
use crate::commands::reply::RespReply;
use crate::limits::VALUE_BYTES;

/// A piece is full at this size, and a longer string of a large answer is a piece of its own.
const PIECE_BYTES: usize = 128 * 1024;

/// An answer up to this size is encoded at once. Its strings may be slices of a larger buffer, which
/// is then freed.
const COPIED_BYTES: usize = 2 * VALUE_BYTES;

#[derive(Debug)]
enum OutputPart {
    Encoded(Bytes),
    /// The remaining items of a large answer, or of one of its lists.
    Items(RespVersion, std::vec::IntoIter<RespReply>),
}

/// The queue of answers that a connection has not sent yet. An empty queue holds no memory.
#[derive(Debug, Default)]
pub(in crate::resp) struct RespOutput {
    parts: VecDeque<OutputPart>,
    /// Follows the parts.
    last: BytesMut,
    bytes: usize,
}

impl RespOutput {
    /// An upper bound of the bytes to send.
    pub(in crate::resp) fn len(&self) -> usize {
        self.bytes
    }

    pub(in crate::resp) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Appends an answer whose [`encoded_bytes`] are `size`.
    pub(in crate::resp) fn push(&mut self, version: RespVersion, reply: RespReply, size: usize) {
        // All subscribers share one message.
        let is_shared = matches!(reply, RespReply::Push(_)) && size > PIECE_BYTES;
        let is_large = size > COPIED_BYTES || is_shared;
        if !self.last.is_empty() && self.last.len() + size > PIECE_BYTES {
            let full = std::mem::take(&mut self.last).freeze();
            self.parts.push_back(OutputPart::Encoded(full));
        }
        if is_large {
            self.bytes += size;
            let items = vec![reply].into_iter();
            return self.parts.push_back(OutputPart::Items(version, items));
        }
        let before = self.last.len();
        self.last.reserve(size);
        version.encode(reply, &mut self.last);
        self.bytes += self.last.len() - before;
    }

    /// The bytes to send next.
    pub(in crate::resp) fn first(&mut self) -> &[u8] {
        self.encode_piece();
        match self.parts.front() {
            Some(OutputPart::Encoded(piece)) => piece,
            Some(OutputPart::Items(..)) | None => &self.last,
        }
    }

    /// Removes bytes of [`Self::first`].
    pub(in crate::resp) fn advance(&mut self, sent: usize) {
        self.bytes -= sent;
        match self.parts.front_mut() {
            Some(OutputPart::Encoded(piece)) if sent < piece.len() => piece.advance(sent),
            Some(_) => drop(self.parts.pop_front()),
            None => self.last.advance(sent),
        }
        if self.is_empty() {
            *self = Self::default();
        }
    }

    /// Puts a piece in front, if a large answer is next.
    fn encode_piece(&mut self) {
        let mut piece = BytesMut::new();
        while piece.len() < PIECE_BYTES
            && let Some(OutputPart::Items(version, items)) = self.parts.front_mut()
        {
            let (version, item) = (*version, items.next());
            if items.len() == 0 {
                self.parts.pop_front();
            }
            let Some(item) = item else { continue };
            let (size, before) = (encoded_bytes(&item), piece.len());
            let rest = self.begin(version, item, size, &mut piece);
            self.bytes = self.bytes + (piece.len() - before) + rest - size;
        }
        if !piece.is_empty() {
            self.parts.push_front(OutputPart::Encoded(piece.freeze()));
        }
    }

    /// Encodes a small item, or the start of a large one. Returns the size of the rest, which it puts
    /// in front.
    fn begin(
        &mut self,
        version: RespVersion,
        item: RespReply,
        size: usize,
        piece: &mut BytesMut,
    ) -> usize {
        if size <= PIECE_BYTES {
            version.encode(item, piece);
            return 0;
        }
        if let RespReply::Encoded(bytes) = item {
            let rest = bytes.len();
            self.parts.push_front(OutputPart::Encoded(bytes));
            return rest;
        }
        if let RespReply::Bulk(bytes) = item {
            let pieces = begin_string(bytes, piece);
            let rest = pieces.iter().map(Bytes::len).sum();
            for piece in pieces.into_iter().rev() {
                self.parts.push_front(OutputPart::Encoded(piece));
            }
            return rest;
        }
        let items = version.begin(item, piece);
        let rest = items.iter().map(encoded_bytes).sum();
        (self.parts).push_front(OutputPart::Items(version, items.into_iter()));
        rest
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    fn random_reply(random: &mut Rng, text: &Bytes, depth: usize) -> RespReply {
        let (count, kind) = (random.usize(..7), random.usize(..4 + 4 * depth.min(1)));
        let length = random.usize(..text.len()) >> random.usize(..16);
        let mut item = || random_reply(random, text, depth - 1);
        match kind {
            0 => RespReply::Null,
            1 => RespReply::Text("t".repeat(length / 8)),
            2 => RespReply::Encoded(text.slice(..=length)),
            3 => RespReply::Bulk(text.slice(..length)),
            4 => RespReply::Array((0..count).map(|_| item()).collect()),
            5 => RespReply::Set((0..count).map(|_| item()).collect()),
            6 => RespReply::Map((0..count).map(|_| (item(), item())).collect()),
            _ => RespReply::Pairs((0..count).map(|_| (item(), item())).collect()),
        }
    }

    #[test]
    fn answers_leave_as_if_each_were_encoded_whole() {
        let text: Bytes = (0..=250).cycle().take(3 * COPIED_BYTES / 2).collect();
        for seed in 0..40 {
            let (mut random, mut output) = (Rng::with_seed(seed), RespOutput::default());
            let (mut whole, mut sent) = (BytesMut::new(), Vec::new());
            for left in (0..6).rev() {
                let version = [RespVersion::Two, RespVersion::Three][random.usize(..2)];
                let reply = random_reply(&mut random, &text, 2);
                version.encode(reply.clone(), &mut whole);
                let size = encoded_bytes(&reply);
                output.push(version, reply, size);
                while !output.is_empty() && (left == 0 || random.bool()) {
                    assert!(sent.len() + output.len() >= whole.len(), "seed {seed}");
                    let first = output.first();
                    let taken = first.len().min(random.usize(1..2 * PIECE_BYTES));
                    sent.extend_from_slice(&first[..taken]);
                    output.advance(taken);
                }
            }
            assert!(sent == whole, "seed {seed}");
            assert_eq!(output.last.capacity() + output.parts.capacity(), 0);
        }
    }

    #[test]
    fn a_large_answer_takes_one_piece_at_a_time_and_its_long_strings_are_not_copied() {
        let (short, long) = (Bytes::from(vec![1; 999]), Bytes::from(vec![2; VALUE_BYTES]));
        let mut items = vec![RespReply::Bulk(short); 20_000];
        items.push(RespReply::Bulk(long.clone()));
        let (mut output, reply) = (RespOutput::default(), RespReply::Array(items));
        let size = encoded_bytes(&reply);
        output.push(RespVersion::Two, reply, size);
        while output.first().as_ptr() != long.as_ptr() {
            let piece = output.first().len();
            assert!((1..2 * PIECE_BYTES).contains(&piece) && output.parts.len() <= 3);
            output.advance(piece);
        }
    }
}
