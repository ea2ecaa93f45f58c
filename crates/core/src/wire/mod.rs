//! Formats on the network and on the disk. Conversion and validation only.
//!
//! Add only optional fields, and rename none: `tests/golden` holds the bytes of released versions.

pub mod backup;
pub mod clock;
pub mod entropy;
pub mod events;
pub mod export;
pub mod figures;
pub mod findings;
pub mod hello;
pub mod home;
pub mod membership;
pub mod pack;
pub mod peer;
pub mod pulls;
pub mod reaping;
pub mod record;
pub mod removal;
pub mod request_id;
pub mod ring;
pub mod rounds;
pub mod shard_figures;
pub mod site;
pub mod site_status;
pub mod split;
pub mod state;
pub mod top;
pub mod trace;
pub mod transfer;
pub mod transfers;
pub mod value;

/// CRC-32C over the parts, in order.
fn checksum<'a>(parts: impl IntoIterator<Item = &'a bytes::Bytes>) -> u32 {
    let parts = parts.into_iter();
    parts.fold(0, |sum, part| crc32c::crc32c_append(sum, part))
}

#[cfg(test)]
mod tests;

/// Lets a message leave out a number that is zero.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
pub(crate) fn is_zero(number: &u64) -> bool {
    *number == 0
}
