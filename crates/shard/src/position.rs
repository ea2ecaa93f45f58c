//! The position of a field or a member, which orders it in its tree and serves as the cursor of a scan.
//!
//! A position depends only on the name. Its bits are hashes of ever longer beginnings of that name, so names that begin
//! alike lie together. Ids and timestamps that arrive in their order therefore change a few pages again and again. With
//! one hash of the whole name, each new entry would rewrite another page.

use quorate_core::dynamo::key::KeyHash;

/// The bits for each beginning, and for the whole name. They add up to 53, since clients in Lua and JavaScript hold a
/// cursor as a double.
const BEGINNING_BITS: u32 = 13;
const WHOLE_BITS: u32 = 14;

/// The longest beginning lacks so many bytes, which makes groups of a thousand decimal numbers.
const LAST_BYTES: usize = 3;

pub(crate) fn entry_position(name: &[u8]) -> u64 {
    let hash = |length: usize, bits: u32| {
        KeyHash::of(name.get(..length).unwrap_or(name)).as_u64() >> (u64::BITS - bits)
    };
    // A ULID or a UUID of version 7 has its time in the first third, and a number before a random tail about the first half.
    let whole = name.len();
    let beginnings = [whole / 3, whole / 2, whole.saturating_sub(LAST_BYTES)];
    let front = (beginnings.into_iter()).fold(0, |front, length| {
        front << BEGINNING_BITS | hash(length, BEGINNING_BITS)
    });
    front << WHOLE_BITS | hash(whole, WHOLE_BITS)
}
