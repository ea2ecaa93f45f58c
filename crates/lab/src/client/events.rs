//! Reads an answer that is a stream of server-sent events, as nodes write them.

use std::io;
use std::time::Duration;

use futures_util::stream::{LocalBoxStream, StreamExt, try_unfold};
use memchr::memmem;
use tokio::time::timeout;

use super::connection::Broken;
use super::{Answer, Client};

/// Nodes send a comment far more often, so a connection that is silent for this long is dead.
const SILENCE_TIME: Duration = Duration::from_secs(30);

/// Why a stream did not begin, or has ended.
#[derive(Debug)]
pub enum StreamLost {
    /// An ordinary answer, or the event `error` as an answer of status 503.
    Refused(Answer),
    Broken(Broken),
}

/// An event's name and its line of data.
#[derive(Debug, PartialEq, Eq)]
pub struct ServerEvent {
    pub name: String,
    pub data: String,
}

/// An open stream.
pub struct EventStream {
    pieces: LocalBoxStream<'static, Result<Vec<u8>, Broken>>,
    /// Received text that is not returned yet.
    text: Vec<u8>,
}

impl<E: Into<Broken>> From<E> for StreamLost {
    fn from(error: E) -> Self {
        Self::Broken(error.into())
    }
}

impl EventStream {
    /// Sends a GET, and waits at most `time` for the head of its answer.
    pub async fn open(client: &Client, path: &str, time: Duration) -> Result<Self, StreamLost> {
        let answer = timeout(time, client.download(path)).await;
        let body = answer
            .or(Err(Broken::TimedOut))??
            .map_err(StreamLost::Refused)?;
        let pieces = try_unfold(body, async |mut body| {
            let piece = timeout(SILENCE_TIME, body.next()).await;
            Ok(piece.or(Err(Broken::TimedOut))??.map(|piece| (piece, body)))
        });
        Ok(Self {
            pieces: pieces.boxed_local(),
            text: Vec::new(),
        })
    }

    /// Waits for the next event. Nothing is lost if this future is dropped.
    pub async fn next(&mut self) -> Result<ServerEvent, Broken> {
        loop {
            let Some(end) = memmem::find(&self.text, b"\n\n") else {
                let ended = || io::Error::new(io::ErrorKind::UnexpectedEof, "the stream has ended");
                self.text
                    .extend(self.pieces.next().await.ok_or_else(ended)??);
                continue;
            };
            let block: Vec<u8> = self.text.drain(..end + 2).collect();
            let block = String::from_utf8_lossy(&block);
            let field = |name| block.lines().find_map(|line| line.strip_prefix(name));
            if let (Some(name), Some(data)) = (field("event: "), field("data: ")) {
                let (name, data) = (name.to_owned(), data.to_owned());
                return Ok(ServerEvent { name, data });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::iter;

    use super::*;

    #[tokio::test]
    async fn events_are_the_same_however_their_bytes_arrive() {
        let body = ":\n\nevent: put\ndata: ä\n\n:\n\nevent: put\ndata: cut off".as_bytes();
        for size in 1..=body.len() {
            let pieces = iter(body.chunks(size).map(|piece| Ok(piece.to_vec()))).boxed_local();
            let text = Vec::new();
            let mut events = EventStream { pieces, text };
            let (name, data) = ("put".to_owned(), "ä".to_owned());
            assert_eq!(events.next().await.unwrap(), ServerEvent { name, data });
            assert!(events.next().await.is_err());
        }
    }
}
