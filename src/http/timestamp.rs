//! Timestamps as other programs write them.

use crate::clock::Stamp;

/// Parses an RFC 3339 timestamp from 1970 on, into milliseconds. Further decimals are dropped.
pub(crate) fn parse(text: &str) -> Option<u64> {
    let (date, rest) = text.split_once(['T', 't', ' '])?;
    let (time, zone) = rest.split_at_checked(rest.find(['Z', 'z', '+', '-'])?)?;
    let (time, decimals) = time.split_once('.').unwrap_or((time, "0"));
    if decimals.is_empty() || !decimals.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let Stamp(local) = format!("{date}T{time}.{decimals:0<3.3}Z").parse().ok()?;
    let millis = |offset| {
        let stamp = format!("1970-01-01T{offset}:00.000Z").parse().ok();
        stamp.map(|Stamp(millis)| millis)
    };
    match zone.split_at_checked(1)? {
        ("Z" | "z", "") => Some(local),
        ("+", offset) => Some(local.saturating_sub(millis(offset)?)),
        ("-", offset) => Some(local + millis(offset)?),
        _ => None,
    }
}
