//! Timestamps as other programs write them.

use crate::clock::Stamp;

/// Parses an RFC 3339 timestamp into milliseconds since 1970.
pub(crate) fn parse(text: &str) -> Option<u64> {
    text.parse().ok().map(|Stamp(millis)| millis)
}
