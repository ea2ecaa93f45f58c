//! Writes answers in RESP2 or RESP3.

use bytes::{Bytes, BytesMut};

use crate::dynamo::record::Score;
use crate::executor::text::general;
use crate::reply::RespReply;

/// The most bytes that the type, the length and the line ends of one element take.
const FRAME_BYTES: usize = 24;

/// The version of the protocol that a connection has chosen with HELLO.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RespVersion {
    #[default]
    Two,
    Three,
}

impl RespVersion {
    pub fn encoded(self, reply: RespReply) -> Bytes {
        let mut encoded = BytesMut::with_capacity(encoded_bytes(&reply));
        self.encode(reply, &mut encoded);
        encoded.freeze()
    }

    /// Appends an answer to `out`.
    pub fn encode(self, reply: RespReply, out: &mut BytesMut) {
        for item in self.begin(reply, out) {
            if let RespReply::Bulk(bytes) = item {
                string(b'$', b"", &bytes, out);
            } else {
                self.encode(item, out);
            }
        }
    }

    /// Appends an answer without its items, and returns those.
    pub fn begin(self, reply: RespReply, out: &mut BytesMut) -> Vec<RespReply> {
        match (reply, self) {
            (RespReply::Simple(text), _) => line(b'+', text, out),
            // An error may quote a client's argument, which must not end the line.
            (RespReply::Error(text), _) => line(b'-', &text.replace(['\r', '\n'], " "), out),
            (RespReply::Integer(number), _) => head(b':', number, out),
            (RespReply::Bulk(bytes), _) => string(b'$', b"", &bytes, out),
            (RespReply::Text(text), Self::Two) => string(b'$', b"", text.as_bytes(), out),
            (RespReply::Text(text), Self::Three) => string(b'=', b"txt:", text.as_bytes(), out),
            (RespReply::Null, Self::Two) => head(b'$', -1, out),
            (RespReply::NullArray, Self::Two) => head(b'*', -1, out),
            (RespReply::Null | RespReply::NullArray, Self::Three) => line(b'_', "", out),
            (RespReply::Double(score), Self::Two) => {
                string(b'$', b"", digits(score).as_bytes(), out);
            }
            (RespReply::Double(score), Self::Three) => line(b',', &digits(score), out),
            (RespReply::Encoded(bytes), _) => out.extend_from_slice(&bytes),
            (RespReply::Several(items), _) => return items,
            (RespReply::Taken(reply, _), _) => return vec![*reply],
            (RespReply::HangUp, _) => return self.begin(RespReply::Null, out),
            (RespReply::Push(items), Self::Three) => return list(b'>', items, out),
            (RespReply::Array(items), _)
            | (RespReply::Set(items) | RespReply::Push(items), Self::Two) => {
                return list(b'*', items, out);
            }
            (RespReply::Set(items), Self::Three) => return list(b'~', items, out),
            (RespReply::Map(pairs) | RespReply::Pairs(pairs), Self::Two) => {
                return list(b'*', flat(pairs), out);
            }
            (RespReply::Map(pairs) | RespReply::Keyed(pairs), Self::Three) => {
                head(b'%', pairs.len(), out);
                return flat(pairs);
            }
            (RespReply::Pairs(pairs), Self::Three) | (RespReply::Keyed(pairs), Self::Two) => {
                let nested = |(name, value)| RespReply::Array(vec![name, value]);
                return list(b'*', pairs.into_iter().map(nested).collect(), out);
            }
        }
        Vec::new()
    }
}

/// Appends the length of a string, and returns the pieces that follow it.
pub fn begin_string(bytes: Bytes, out: &mut BytesMut) -> [Bytes; 2] {
    head(b'$', bytes.len(), out);
    [bytes, Bytes::from_static(b"\r\n")]
}

/// A score as Redis 7.0 prints it.
pub fn digits(score: Score) -> String {
    general(score.get(), 17)
}

fn list(kind: u8, items: Vec<RespReply>, out: &mut BytesMut) -> Vec<RespReply> {
    head(kind, items.len(), out);
    items
}

fn flat(pairs: Vec<(RespReply, RespReply)>) -> Vec<RespReply> {
    pairs.into_iter().flat_map(<[_; 2]>::from).collect()
}

/// An upper bound of an answer's length in either version.
pub fn encoded_bytes(reply: &RespReply) -> usize {
    let content = match reply {
        RespReply::Integer(_) | RespReply::Null | RespReply::NullArray | RespReply::HangUp => 0,
        RespReply::Taken(reply, _) => encoded_bytes(reply),
        RespReply::Double(_) => FRAME_BYTES,
        RespReply::Simple(text) => text.len(),
        RespReply::Error(text) => text.len(),
        RespReply::Text(text) => text.len(),
        RespReply::Bulk(bytes) | RespReply::Encoded(bytes) => bytes.len(),
        RespReply::Array(items)
        | RespReply::Set(items)
        | RespReply::Push(items)
        | RespReply::Several(items) => items.iter().map(encoded_bytes).sum(),
        RespReply::Map(pairs) | RespReply::Pairs(pairs) | RespReply::Keyed(pairs) => {
            let both = |(name, value): &_| encoded_bytes(name) + encoded_bytes(value);
            pairs.iter().map(both).sum()
        }
    };
    FRAME_BYTES + content
}

fn line(kind: u8, text: &str, out: &mut BytesMut) {
    out.extend_from_slice(&[kind]);
    out.extend_from_slice(text.as_bytes());
    out.extend_from_slice(b"\r\n");
}

pub fn head(kind: u8, number: impl itoa::Integer, out: &mut BytesMut) {
    line(kind, itoa::Buffer::new().format(number), out);
}

fn string(kind: u8, format: &[u8], bytes: &[u8], out: &mut BytesMut) {
    head(kind, format.len() + bytes.len(), out);
    if !format.is_empty() {
        out.extend_from_slice(format);
    }
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_has_its_form_in_both_versions() {
        let pairs = || vec![(RespReply::Bulk("a".into()), RespReply::Null)];
        let one = || vec![RespReply::Integer(1)];
        let least = ":-9223372036854775808|";
        let rows = [
            (RespReply::OK, "+OK|", "+OK|"),
            (RespReply::error("ERR a\r\nb"), "-ERR a  b|", "-ERR a  b|"),
            (RespReply::Integer(i64::MIN), least, least),
            (RespReply::Bulk("".into()), "$0||", "$0||"),
            (RespReply::Text("a".into()), "$1|a|", "=5|txt:a|"),
            (RespReply::Array(one()), "*1|:1|", "*1|:1|"),
            (RespReply::Set(one()), "*1|:1|", "~1|:1|"),
            (RespReply::Map(pairs()), "*2|$1|a|$-1|", "%1|$1|a|_|"),
            (RespReply::Pairs(pairs()), "*2|$1|a|$-1|", "*1|*2|$1|a|_|"),
        ];
        for (reply, two, three) in rows {
            for (version, want) in [(RespVersion::Two, two), (RespVersion::Three, three)] {
                let mut out = BytesMut::new();
                version.encode(reply.clone(), &mut out);
                assert_eq!(out, want.replace('|', "\r\n").as_bytes(), "{version:?}");
                assert!(out.len() <= encoded_bytes(&reply), "{reply:?}");
            }
        }
    }
}
