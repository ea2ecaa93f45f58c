//! The names of rows. The first byte of a name is its kind, and all numbers are big-endian.
//!
//! | kind | rest of the name | content |
//! |---|---|---|
//! | `k` | database, generation, key | the key's [head](crate::head) |
//! | `t` | database, generation, tree, page | a [page](crate::page) below the root of a large value |
//! | `P` | database, generation, position, key | nothing. It orders the keys for `SCAN` |
//! | `X` | database, generation, expiry, key | nothing. It orders the keys that expire |
//! | `c` | nothing | the [table of caches](crate::cache_table) |
//! | `q` | database, generation, part | the counts of a part of a cache |
//! | `Q` | database, generation, part, queue, stamp, key | nothing. It [orders the keys](crate::data::cached) that may be evicted |
//! | `C` | caller | nothing, or one byte if it is in another site. The caller is open |
//! | `a` | caller, slot | the answer to the slot's latest batch that wrote |
//! | `i` | the hash of a key, a request's id | a [write with an `Idempotency-Key`](crate::keyed_writes) |
//! | `j` | slot | the name of the slot's latest row of the kind `i` |
//! | `H` | caller, pop | elements that return to their list unless the caller confirms them |
//! | `e` | nothing | the [table of the keys that the shard serves](crate::moving) |
//! | `s` | nothing | the [table of spans](crate::span_table) |
//! | `o` | number | the run of the previous record, and a record of the [outbox](crate::sharing) |
//! | `n` | nothing | the state of a copy from another site |
//! | `p` | copy, number | a piece of that copy |
//! | `G` | the beginning of other names | the name up to which those rows, which nothing uses, were removed |
//! | `m` | nothing | the totals, and the place of the checkpoint in the log |
//!
//! Only the kinds in upper case can be listed before a checkpoint has them.

use bytes::Bytes;

pub(crate) const HEAD: u8 = b'k';
pub(crate) const PAGE: u8 = b't';
pub(crate) const POSITION: u8 = b'P';
pub(crate) const EXPIRY: u8 = b'X';
pub(crate) const CACHE_TABLE: &[u8] = b"c";
pub(crate) const CACHE_COUNTS: u8 = b'q';
pub(crate) const CACHE_QUEUE: u8 = b'Q';
pub(crate) const CALLER: u8 = b'C';
pub(crate) const ANSWER: u8 = b'a';
pub(crate) const KEYED: u8 = b'i';
pub(crate) const KEYED_SLOT: u8 = b'j';
pub(crate) const HELD: u8 = b'H';
pub(crate) const KEY_TABLE: &[u8] = b"e";
pub(crate) const SPAN_TABLE: &[u8] = b"s";
pub(crate) const OUTBOX: u8 = b'o';
pub(crate) const INBOX: &[u8] = b"n";
pub(crate) const PIECE: u8 = b'p';
pub(crate) const GARBAGE: u8 = b'G';
/// The row that says up to which entry the others have the log.
pub const TOTALS: &[u8] = b"m";

pub(crate) fn is_ordered(name: &[u8]) -> bool {
    name.first().is_some_and(u8::is_ascii_uppercase)
}

/// The first 32 bytes of a name. Names have the order of their fronts, which compare without a look at other memory.
pub(crate) type NameFront = [u64; 4];

pub(crate) fn front_of(name: &[u8]) -> NameFront {
    let mut front = [[0; 8]; 4];
    for (place, byte) in front.as_flattened_mut().iter_mut().zip(name) {
        *place = *byte;
    }
    front.map(u64::from_be_bytes)
}

/// A name made of its beginning, some numbers, and its end.
pub(crate) fn row_name(start: &[u8], numbers: &[u64], end: &[u8]) -> Bytes {
    let mut name = Vec::with_capacity(start.len() + 8 * numbers.len() + end.len());
    name.extend_from_slice(start);
    for number in numbers {
        name.extend_from_slice(&number.to_be_bytes());
    }
    name.extend_from_slice(end);
    name.into()
}

/// The number at this offset, or 0 if the bytes end before it.
pub(crate) fn number_at(bytes: &[u8], offset: usize) -> u64 {
    let digits = bytes.get(offset..).and_then(<[u8]>::first_chunk);
    digits.map_or(0, |digits| u64::from_be_bytes(*digits))
}

/// The lowest name above all names with this beginning, whose first byte is a kind.
pub(crate) fn end_of(start: &[u8]) -> Bytes {
    let mut end = start.to_vec();
    while end.pop_if(|last| *last == u8::MAX).is_some() {}
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}
