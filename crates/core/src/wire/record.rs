//! A record as the engine keeps it: a version byte, a CRC-32C of all that follows it, the local
//! writer, and the encoded state.
//!
//! ```text
//! 1 byte version | 4 bytes CRC-32C, big-endian | 1 byte flags | 16 bytes writer, with the flag 1 | state
//! ```
//!
//! The flag 2 marks the copy of a strong key as first-hand.

use bytes::{Buf, BufMut, Bytes};

use crate::dynamo::node_id::Incarnation;
use crate::dynamo::record::State;
use crate::dynamo::version::WriterId;
use crate::wire::state::{append_state, size_hint};

/// The format written here.
pub const RECORD_VERSION: u8 = 1;

const CHECKED_FROM: usize = 5;
const WITHOUT_ACTOR: u8 = 0;
const WITH_ACTOR: u8 = 1;
const FIRST_HAND: u8 = 2;
const LONGEST_HEADER: usize = CHECKED_FROM + 1 + 16;

/// A stored record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// This node's own writer for the record, if it has decided a write to it. Local: never sent.
    pub own_writer: Option<WriterId>,
    /// The encoded state, a slice of the record.
    pub state: Bytes,
    /// See [`stored_checksum`].
    pub checksum: u32,
}

/// Why a record cannot be decoded. The store treats each case as damage, and repairs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// It ends before its header does.
    #[error("the record is truncated")]
    Truncated,
    /// A later program wrote it, or its first byte is damaged.
    #[error("the record has the unknown format {0}")]
    UnknownVersion(u8),
    /// The checksum does not match.
    #[error("the record's checksum is wrong")]
    Checksum,
    /// The checksum matches, but the header is invalid.
    #[error("the record's header is malformed")]
    Header,
}

/// The record of an encoded state.
pub fn encode_record(state: &[u8], own_writer: Option<WriterId>) -> Bytes {
    let mut out = Vec::with_capacity(LONGEST_HEADER + state.len());
    put_header(&mut out, own_writer);
    out.extend_from_slice(state);
    seal(out)
}

/// The record of a state, without a copy between the two encodings. The encoded state is the
/// second result, a slice of the first.
pub fn encode_state_record(state: &State, own_writer: Option<WriterId>) -> (Bytes, Bytes) {
    let mut out = Vec::with_capacity(LONGEST_HEADER + size_hint(state));
    put_header(&mut out, own_writer);
    let header = out.len();
    append_state(&mut out, state);
    let record = seal(out);
    let state = record.slice(header..);
    (record, state)
}

/// The parts of a record; its state is not decoded.
pub fn decode_record(mut record: Bytes) -> Result<Record, RecordError> {
    let (own_writer, state) = record_parts(&record)?;
    let checksum = stored_checksum(&record);
    record.advance(record.len() - state.len());
    Ok(Record {
        own_writer,
        state: record,
        checksum,
    })
}

/// The checksum in the header of a record, without a check of it.
pub fn stored_checksum(record: &[u8]) -> u32 {
    let header = record.first_chunk::<CHECKED_FROM>();
    header.map_or(0, |[_version, sum @ ..]| u32::from_be_bytes(*sum))
}

/// The writer and the encoded state of a borrowed record.
pub fn record_parts(record: &[u8]) -> Result<(Option<WriterId>, &[u8]), RecordError> {
    let (&version, rest) = record.split_first().ok_or(RecordError::Truncated)?;
    if version != RECORD_VERSION {
        return Err(RecordError::UnknownVersion(version));
    }
    let (sum, checked) = rest.split_first_chunk().ok_or(RecordError::Truncated)?;
    if u32::from_be_bytes(*sum) != crc32c::crc32c(checked) {
        return Err(RecordError::Checksum);
    }
    let (&flag, rest) = checked.split_first().ok_or(RecordError::Truncated)?;
    let (own_writer, length) = match flag & !FIRST_HAND {
        WITHOUT_ACTOR => (None, 0),
        WITH_ACTOR => (Some(writer_in(rest).ok_or(RecordError::Truncated)?), 16),
        _ => return Err(RecordError::Header),
    };
    Ok((own_writer, rest.split_at(length).1))
}

/// The encoded state of a record that may be damaged.
pub fn unchecked_state(record: &[u8]) -> &[u8] {
    let has_writer = flags_of(record) & WITH_ACTOR > 0;
    let header = if has_writer {
        LONGEST_HEADER
    } else {
        CHECKED_FROM + 1
    };
    record.get(header..).unwrap_or_default()
}

fn flags_of(record: &[u8]) -> u8 {
    record.get(CHECKED_FROM).copied().unwrap_or_default()
}

fn put_header(out: &mut Vec<u8>, own_writer: Option<WriterId>) {
    out.put_u8(RECORD_VERSION);
    out.put_u32(0);
    if let Some(writer) = own_writer {
        out.put_u8(WITH_ACTOR);
        out.put_u64(writer.incarnation.0);
        out.put_u64(writer.ordinal);
    } else {
        out.put_u8(WITHOUT_ACTOR);
    }
}

fn seal(mut out: Vec<u8>) -> Bytes {
    if let Some((head, checked)) = out.split_first_chunk_mut::<CHECKED_FROM>() {
        let [_version, sum @ ..] = head;
        *sum = crc32c::crc32c(checked).to_be_bytes();
    }
    out.into()
}

fn writer_in(bytes: &[u8]) -> Option<WriterId> {
    let (incarnation, rest) = bytes.split_first_chunk()?;
    let ordinal = rest.first_chunk()?;
    Some(WriterId {
        incarnation: Incarnation(u64::from_be_bytes(*incarnation)),
        ordinal: u64::from_be_bytes(*ordinal),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Just, Strategy, any, prop_oneof, proptest};

    use super::*;
    use crate::wire::state::encode_state;
    use crate::wire::state::tests::{golden, golden_state};

    const ACTOR: WriterId = WriterId {
        incarnation: Incarnation(0x1122_3344_5566_7788),
        ordinal: 65_537,
    };

    fn own_writer() -> impl Strategy<Value = Option<WriterId>> {
        prop_oneof![Just(None), Just(Some(ACTOR))]
    }

    proptest! {
        #[test]
        fn a_record_reads_back(state: Vec<u8>, own_writer in own_writer()) {
            let record = decode_record(encode_record(&state, own_writer)).unwrap();
            assert_eq!((record.own_writer, record.state.as_ref()), (own_writer, state.as_slice()));
        }

        #[test]
        fn a_flipped_bit_or_a_cut_is_noticed(
            state: Vec<u8>,
            own_writer in own_writer(),
            at: proptest::sample::Index,
            bit in 0..8_u8,
        ) {
            let whole = encode_record(&state, own_writer);
            let at = at.index(whole.len());
            let mut flipped = whole.to_vec();
            flipped[at] ^= 1 << bit;
            assert!(decode_record(flipped.into()).is_err());
            assert!(decode_record(whole.slice(..at)).is_err());
        }

        #[test]
        fn any_bytes_at_all_are_read_or_refused(
            noise in proptest::collection::vec(any::<u8>(), 0..64),
        ) {
            let mut out = vec![RECORD_VERSION, 0, 0, 0, 0];
            out.extend_from_slice(&noise);
            let sealed = decode_record(seal(out));
            let whole = match noise.first() {
                Some(0 | 2) => true, Some(1 | 3) => noise.len() > 16,
                _ => false,
            };
            assert_eq!(sealed.is_ok(), whole);
            assert!(decode_record(Bytes::from(noise)).is_err());
        }
    }

    #[test]
    fn each_damage_has_its_error() {
        let good = encode_record(b"state", Some(ACTOR)).to_vec();
        let with = |at: usize, byte: u8| {
            let mut bytes = good.clone();
            bytes[at] = byte;
            bytes
        };
        let resealed = |bytes: Vec<u8>| seal(bytes).to_vec();
        let rows = [
            ("empty", Vec::new(), RecordError::Truncated),
            ("header cut", good[..4].to_vec(), RecordError::Truncated),
            (
                "no flag",
                resealed(good[..5].to_vec()),
                RecordError::Truncated,
            ),
            (
                "actor cut",
                resealed(good[..20].to_vec()),
                RecordError::Truncated,
            ),
            ("version", with(0, 2), RecordError::UnknownVersion(2)),
            ("sum", with(4, good[4] ^ 1), RecordError::Checksum),
            ("state cut", good[..25].to_vec(), RecordError::Checksum),
            ("flag", resealed(with(5, 7)), RecordError::Header),
        ];
        for (name, bytes, error) in rows {
            assert_eq!(decode_record(bytes.into()), Err(error), "{name}");
        }
    }

    #[test]
    fn the_golden_record_is_still_read_and_written() {
        let golden = golden(include_str!("../../../../tests/golden/record-v1.hex"));
        let state = encode_state(&golden_state());
        assert_eq!(encode_record(&state, Some(ACTOR)), golden);
        let (record, slice) = encode_state_record(&golden_state(), Some(ACTOR));
        assert_eq!((record, slice), (golden.clone(), state.clone()));
        let own_writer = Some(ACTOR);
        let checksum = crc32c::crc32c(&golden[CHECKED_FROM..]);
        assert_eq!(
            decode_record(golden),
            Ok(Record {
                own_writer,
                state,
                checksum,
            })
        );
    }
}
