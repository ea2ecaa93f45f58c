//! The id that follows a request through every node and log line. Nothing is decided by it.

use std::fmt;
use std::hash::{BuildHasher, Hasher, RandomState};

/// Longest id.
pub const MAX_TRACE_BYTES: usize = 64;

/// 1 to 64 of `A–Z a–z 0–9 . _ -`. It is stored inline: it travels with every operation, and a copy
/// costs less than a reference count.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct TraceId {
    text: [u8; MAX_TRACE_BYTES],
    length: u8,
}

impl TraceId {
    /// Validates an id.
    pub fn new(id: impl AsRef<[u8]>) -> Option<Self> {
        let is_plain = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'_' | b'-');
        let (id, mut text) = (id.as_ref(), [0; MAX_TRACE_BYTES]);
        text.get_mut(..id.len())?.copy_from_slice(id);
        let length = u8::try_from(id.len()).ok()?;
        (length > 0 && id.iter().all(is_plain)).then_some(Self { text, length })
    }

    /// The id of a request: the client's own if that is valid, and otherwise a new one.
    pub fn given_or_new(given: Option<&[u8]>) -> Self {
        // Unique enough for searching logs. It need not be secret.
        let new = || Self::from(RandomState::new().build_hasher().finish());
        given.and_then(Self::new).unwrap_or_else(new)
    }

    /// The id as text.
    pub fn as_str(&self) -> &str {
        let text = self.text.get(..self.length.into()).unwrap_or_default();
        // Checked when it was made.
        std::str::from_utf8(text).unwrap_or_default()
    }
}

impl From<u64> for TraceId {
    fn from(number: u64) -> Self {
        let mut text = [0; MAX_TRACE_BYTES];
        let mut digits = itoa::Buffer::new();
        let digits = digits.format(number).as_bytes();
        // A number has at most 20 digits.
        text.split_at_mut(digits.len()).0.copy_from_slice(digits);
        let length = u8::try_from(digits.len()).unwrap_or(0);
        Self { text, length }
    }
}

impl fmt::Debug for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_an_id() {
        for number in [0, 7, 10, 1_234_567_890, u64::MAX] {
            assert_eq!(TraceId::from(number).as_str(), number.to_string());
        }
    }

    #[test]
    fn an_id_is_short_and_plain() {
        let long = "x".repeat(65);
        for (id, is_one) in [
            ("abc-1._Z", true),
            (&long[..64], true),
            (&long, false),
            ("", false),
            ("a b", false),
            ("a\"b", false),
            ("a\0", false),
            ("é", false),
        ] {
            let trace = TraceId::new(id);
            assert_eq!(trace.is_some(), is_one, "{id}");
            assert!(trace.is_none_or(|trace| trace.as_str() == id), "{id}");
        }
    }
}
