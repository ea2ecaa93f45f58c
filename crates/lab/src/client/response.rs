//! Parses the head of an HTTP/1.1 response: status, length, and whether the connection stays open.

use std::str;

use httparse::Status;

/// The most fields of a head.
const MAX_HEADERS: usize = 64;

/// Longest head in bytes.
const MAX_HEAD_BYTES: usize = 64 * 1024;

/// Longest body in bytes: enough for a hundred siblings of 1 MiB.
const MAX_BODY_BYTES: usize = 128 * 1024 * 1024;

/// The framing of a response whose head has arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame {
    pub status: u16,
    /// Where its body begins.
    pub head: usize,
    /// How long its body is.
    pub body: usize,
    /// Whether the connection ends with it.
    pub close: bool,
}

/// The bytes are not a response this program reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MalformedResponse {
    /// The status line is invalid.
    #[error("not an HTTP/1.1 response")]
    StatusLine,
    /// The head exceeds its limit.
    #[error("the response has more than 64 headers, or 64 KiB of them")]
    HeadTooLong,
    /// No length, two lengths, or one that is not a number.
    #[error("the response has no single valid content-length")]
    Length,
    /// The body exceeds its limit.
    #[error("the response exceeds 128 MiB")]
    BodyTooLong,
}

/// Parses the head at the start of the bytes; `None` while it is incomplete.
pub fn frame(bytes: &[u8]) -> Result<Option<Frame>, MalformedResponse> {
    let mut fields = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut response = httparse::Response::new(&mut fields);
    let head = match response.parse(bytes) {
        Ok(Status::Complete(head)) => head,
        Ok(Status::Partial) if bytes.len() <= MAX_HEAD_BYTES => return Ok(None),
        Ok(Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            return Err(MalformedResponse::HeadTooLong);
        }
        Err(_) => return Err(MalformedResponse::StatusLine),
    };
    let (Some(1), Some(status @ 100..600)) = (response.version, response.code) else {
        return Err(MalformedResponse::StatusLine);
    };
    let values = |name: &'static str| {
        let named = (response.headers.iter()).filter(move |it| it.name.eq_ignore_ascii_case(name));
        named.map(|it| it.value)
    };
    let body = match status {
        100..=199 | 204 | 304 => 0,
        _ => length(values("content-length"))?,
    };
    let close = values("connection").any(|it| it.eq_ignore_ascii_case(b"close"));
    Ok(Some(Frame {
        status,
        head,
        body,
        close,
    }))
}

fn length<'a>(mut lengths: impl Iterator<Item = &'a [u8]>) -> Result<usize, MalformedResponse> {
    let (Some(text), None) = (lengths.next(), lengths.next()) else {
        return Err(MalformedResponse::Length);
    };
    if text.is_empty() || !text.iter().all(u8::is_ascii_digit) {
        return Err(MalformedResponse::Length);
    }
    let length = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
    (length.filter(|it| *it <= MAX_BODY_BYTES)).ok_or(MalformedResponse::BodyTooLong)
}

/// The first header of this name.
pub fn header<'a>(head: &'a [u8], name: &'a str) -> Option<&'a str> {
    let lines = head.split(|b| *b == b'\n').skip(1);
    let mut fields = lines.filter_map(|line| str::from_utf8(line).ok()?.split_once(':'));
    fields
        .find(|(n, _)| n.eq_ignore_ascii_case(name))
        .map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_are_framed_by_their_length() {
        let framed = |status, head, body, close| {
            Ok(Some(Frame {
                status,
                head,
                body,
                close,
            }))
        };
        let rows: [(&str, Result<Option<Frame>, MalformedResponse>); 15] = [
            ("", Ok(None)),
            ("HTTP/1.1 200 OK\r\ncontent-length: 5\r\n", Ok(None)),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello",
                framed(200, 38, 5, false),
            ),
            (
                "HTTP/1.1 404 Not Found\r\nContent-Length:0\r\nConnection: close\r\n\r\n",
                framed(404, 63, 0, true),
            ),
            ("HTTP/1.1 204 No Content\r\n\r\n", framed(204, 27, 0, false)),
            (
                "HTTP/1.1 503\r\ncontent-length: 1\r\n\r\n",
                framed(503, 35, 1, false),
            ),
            (
                "HTTP/1.0 200 OK\r\n\r\n",
                Err(MalformedResponse::StatusLine),
            ),
            (
                "HTTP/1.1 2000 OK\r\n\r\n",
                Err(MalformedResponse::StatusLine),
            ),
            (
                "HTTP/1.1 +20 OK\r\n\r\n",
                Err(MalformedResponse::StatusLine),
            ),
            ("SSH-2.0-x\r\n\r\n", Err(MalformedResponse::StatusLine)),
            ("HTTP/1.1 200 OK\r\n\r\n", Err(MalformedResponse::Length)),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: -1\r\n\r\n",
                Err(MalformedResponse::Length),
            ),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 1\r\ncontent-length: 2\r\n\r\n",
                Err(MalformedResponse::Length),
            ),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 134217729\r\n\r\n",
                Err(MalformedResponse::BodyTooLong),
            ),
            (
                "HTTP/1.1 200 OK\r\ncontent-length: 99999999999999999999\r\n\r\n",
                Err(MalformedResponse::BodyTooLong),
            ),
        ];
        for (text, want) in rows {
            assert_eq!(frame(text.as_bytes()), want, "{text:?}");
        }
    }

    #[test]
    fn a_head_without_end_is_refused() {
        let endless = [&b"HTTP/1.1 200 OK\r\nx: "[..], &vec![b'x'; MAX_HEAD_BYTES]].concat();
        assert_eq!(frame(&endless), Err(MalformedResponse::HeadTooLong));
    }

    #[test]
    fn a_head_that_arrives_byte_by_byte_is_framed_once() {
        let text = b"HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\n{}";
        let whole = frame(text).unwrap().unwrap();
        for n in 0..text.len() {
            let seen = frame(&text[..n]).unwrap();
            assert_eq!(seen.is_some(), n >= whole.head, "{n}");
        }
    }

    #[test]
    fn headers_are_found_in_any_case() {
        let head = b"HTTP/1.1 200 OK\r\nX-Quorate-Acks:  home=2,hinted=0 \r\nA: b";
        assert_eq!(header(head, "x-quorate-acks"), Some("home=2,hinted=0"));
        assert_eq!(header(head, "a"), Some("b"));
        assert_eq!(header(head, "http/1.1 200 ok"), None);
    }
}
