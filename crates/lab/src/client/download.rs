//! Reads an answer of any length piece by piece, from the chunked encoding of HTTP/1.1.

use std::io;

use quorate_system::security::stream::Stream;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};

use super::connection::{Broken, open_stream, write_request};
use super::response::{self, MalformedResponse, header};
use super::{Answer, Client, HTTPS};

/// The size of the receive buffer and of the largest piece, and the limit of a head or a line.
const PIECE_BYTES: usize = 64 * 1024;

/// The body of a successful answer.
pub struct Download<R = BufReader<Stream>> {
    reader: R,
    /// The unread bytes of the current chunk.
    left: usize,
}

impl Client {
    /// Sends a GET on a connection of its own. Any answer but a chunked 200 is read whole, and is
    /// the inner error. The caller limits the time.
    pub async fn download(&self, path: &str) -> Result<Result<Download, Answer>, Broken> {
        let host = self.endpoint.trim_start_matches(HTTPS);
        let tls = self.credentials.tls.as_ref();
        let opening = open_stream(host, tls.filter(|_| self.endpoint.starts_with(HTTPS)));
        let (mut stream, mut request) = (opening.await.map_err(Broken::Connect)?, Vec::new());
        let fields = &self.credentials.authorization;
        write_request(&mut request, "GET", path, host, fields, None);
        stream.write_all(&request).await?;
        stream.flush().await?;
        let (mut reader, mut head) = (BufReader::with_capacity(PIECE_BYTES, stream), Vec::new());
        while !head.ends_with(b"\r\n\r\n") {
            append_line(&mut reader, &mut head).await?;
        }
        let encoding = header(&head, "transfer-encoding").unwrap_or_default();
        if head.starts_with(b"HTTP/1.1 200") && encoding.eq_ignore_ascii_case("chunked") {
            return Ok(Ok(Download { reader, left: 0 }));
        }
        let frame = response::frame(&head)?.ok_or(MalformedResponse::StatusLine)?;
        let mut body = vec![0; frame.body];
        reader.read_exact(&mut body).await?;
        Ok(Err(Answer::of(frame.status, body)))
    }
}

impl<R: AsyncBufRead + Unpin> Download<R> {
    /// The next piece; `None` at the end. A connection that closes before it is an error.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, Broken> {
        if self.left == 0 {
            // The line break after the previous chunk comes before the size.
            let mut line = Vec::new();
            while line.trim_ascii().is_empty() {
                append_line(&mut self.reader, &mut line).await?;
            }
            let size = match httparse::parse_chunk_size(line.trim_ascii_start()) {
                Ok(httparse::Status::Complete((_, size))) => usize::try_from(size).ok(),
                Ok(httparse::Status::Partial) | Err(_) => None,
            };
            self.left = size.ok_or_else(|| io::Error::other("a chunk has no valid size"))?;
            if self.left == 0 {
                return Ok(None);
            }
        }
        let mut piece = vec![0; self.left.min(PIECE_BYTES)];
        self.reader.read_exact(&mut piece).await?;
        self.left -= piece.len();
        Ok(Some(piece))
    }
}

async fn append_line(
    reader: &mut (impl AsyncBufRead + Unpin),
    text: &mut Vec<u8>,
) -> Result<(), Broken> {
    let room = PIECE_BYTES.saturating_sub(text.len());
    match reader.take(room as u64).read_until(b'\n', text).await? {
        0 if room == 0 => Err(MalformedResponse::HeadTooLong.into()),
        0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn read(reader: &[u8]) -> Result<Vec<u8>, Broken> {
        let (mut download, mut all) = (Download { reader, left: 0 }, Vec::new());
        while let Some(piece) = download.next().await? {
            assert!(piece.len() <= PIECE_BYTES);
            all.extend(piece);
        }
        Ok(all)
    }

    #[tokio::test]
    async fn chunks_are_joined_and_a_body_without_its_last_chunk_is_an_error() {
        let long = "x".repeat(0x2000A);
        let body = format!("2\r\n\r\n\r\n2000A\r\n{long}\r\n0\r\n\r\n");
        let whole = read(body.as_bytes()).await.unwrap();
        assert_eq!(whole, format!("\r\n{long}").as_bytes());
        for broken in ["", "2\r\na", "2\r\nab\r\n", "size\r\n", &long] {
            assert!(read(broken.as_bytes()).await.is_err());
        }
    }
}
